//! What a bench found: printed as it comes, or as one JSON object.

use serde_json::{Map, Value, json};

use super::pairs::rounded;

/// What was found so far.
pub(super) struct BenchReport {
    /// Whether it is printed as it comes.
    pub(super) verbose: bool,
    pub(super) figures: Map<String, Value>,
}

impl BenchReport {
    /// Prints all of it once more, for machines.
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
