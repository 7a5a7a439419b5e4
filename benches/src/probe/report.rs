//! Collects the probe benchmark's results, and prints them immediately or as one JSON object.

use serde_json::{Map, Value, json};

use super::pairs::rounded;

/// The named figures that the probe benchmark has measured so far.
pub(super) struct BenchReport {
    /// Whether each figure is printed as soon as it is added.
    pub(super) verbose: bool,
    pub(super) figures: Map<String, Value>,
}

impl BenchReport {
    /// Prints all figures as one JSON object if `json` is set.
    pub(super) fn end(self, json: bool) {
        if json {
            println!("{}", Value::Object(self.figures));
        }
    }

    pub(super) fn figure(&mut self, key: &str, figure: Option<f64>) {
        self.note(
            key,
            figure.map_or(Value::Null, |figure| json!(rounded(figure))),
        );
    }

    pub(super) fn note(&mut self, key: &str, value: Value) {
        if self.verbose {
            println!("{key:>28} {value}");
        }
        self.figures.insert(key.to_owned(), value);
    }
}
