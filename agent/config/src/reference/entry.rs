//! The documentation of one key: how it is parsed, verified and rendered.

use std::fmt::Debug;
use std::fs;
use std::path::Path;
use std::time::Duration;

use toml::Value;

const RESOLVES_TO: &str = "Resolves to";

/// The documentation of one key or section.
pub(super) struct Entry {
    pub(super) key: String,
    pub(super) description: String,
    /// The `- Label: text` lines, in order.
    pub(super) facts: Vec<(String, String)>,
}

impl Entry {
    /// Parses a description that is followed by `- Label: text` lines.
    pub(super) fn parse(key: &str, text: &str) -> Self {
        let (description, facts) = text.split_once("\n\n- ").unwrap_or((text, ""));
        let description = description.trim().to_owned();
        assert!(!description.is_empty(), "{key} is not documented");
        let facts = facts.trim().split("\n- ").map(|line| {
            let fact = line.split_once(": ");
            let (label, text) = fact.unwrap_or_else(|| panic!("{key} has no `- Label: text` list"));
            (label.to_owned(), text.to_owned())
        });
        Self {
            key: key.to_owned(),
            description,
            facts: facts.collect(),
        }
    }

    /// Parses the doc comments on the fields of the struct `name` in the source file `file`.
    pub(super) fn parse_struct_docs(file: &str, name: &str) -> Vec<Self> {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("src").join(file);
        let source = fs::read_to_string(path).unwrap();
        let (_, body) = source
            .split_once(&format!("struct {name} {{\n"))
            .expect(name);
        let (mut entries, mut comment) = (Vec::new(), String::new());
        for line in body.lines().take_while(|line| *line != "}").map(str::trim) {
            if let Some(text) = line.strip_prefix("///") {
                comment += text.trim();
                comment.push('\n');
            } else if !line.starts_with("#[") {
                let (field, _) = line.split_once(':').expect(line);
                let key = field.rsplit(' ').next().unwrap_or(field);
                entries.push(Self::parse(key, &std::mem::take(&mut comment)));
            }
        }
        entries
    }

    pub(super) fn find(&self, label: &str) -> Option<&str> {
        let fact = self.facts.iter().find(|(name, _)| name == label);
        fact.map(|(_, text)| text.as_str())
    }

    pub(super) fn required_fact(&self, label: &str) -> &str {
        let fact = self.find(label);
        fact.unwrap_or_else(|| panic!("{} has no `- {label}:` line", self.key))
    }

    pub(super) fn is_required(&self) -> bool {
        self.required_fact("Default") == "required"
    }

    /// Returns the default, if it is a constant.
    pub(super) fn default(&self) -> Option<Value> {
        parse_toml_literal(self.required_fact("Default"))
    }

    pub(super) fn example(&self) -> Value {
        parse_toml_literal(self.required_fact("Example")).expect(&self.key)
    }

    /// Asserts that the parser agrees with the key's documented default, range and values. `parse`
    /// runs the real parser with the key set to a value, or with the key omitted.
    pub(super) fn verify<T: PartialEq + Debug>(
        &self,
        parse: impl Fn(Option<&Value>) -> Result<T, String>,
    ) {
        let key = &self.key;
        let accept = |value: &Value| {
            parse(Some(value)).unwrap_or_else(|error| panic!("{key} = {value}: {error}"))
        };
        accept(&self.example());
        if self.is_required() {
            assert!(parse(None).is_err(), "{key} is not required");
        }
        let derived = self
            .find(RESOLVES_TO)
            .map(|text| parse_toml_literal(text).expect(key));
        if let Some(default) = self.default().or(derived) {
            let message = format!("{default} is not the default of {key}");
            assert_eq!(Ok(accept(&default)), parse(None), "{message}");
        }
        for value in code_spans(self.find("Values").unwrap_or_default()) {
            accept(&value.parse().expect(key));
        }
        let range = self.find("Range").filter(|range| range.starts_with('`'));
        if let Some(range) = range {
            let (low, high) = range.split_once(" to ").expect(key);
            for (end, direction) in [(low, -1), (high, 1)] {
                let end = parse_toml_literal(end).expect(key);
                accept(&end);
                let beyond = offset_value(&end, direction);
                assert!(parse(Some(&beyond)).is_err(), "{key} accepts {beyond}");
            }
        }
    }

    /// Renders the entry as Markdown under the heading `title`. `extra` holds additional
    /// `- Label: text` lines, which precede the example.
    fn render(&self, title: &str, extra: &str) -> String {
        let mut text = format!("### `{title}`\n\n{}\n\n", self.description);
        for (label, fact) in &self.facts {
            let is_implied = label == "Type" && self.find("Values").is_some();
            if !is_implied && label != RESOLVES_TO && label != "Example" {
                text += &format!("- {label}: {fact}\n");
            }
        }
        text + &format!("{extra}- Example: {}\n\n", self.required_fact("Example"))
    }
}

/// Renders a Markdown section for each key in `rows`, with `prefix` before the key in its heading.
/// The string in each row, unless it is empty, follows `label` in the key's section. If all rows
/// have the same string, it appears only once, at the end of a sentence that starts with `shared`.
pub(super) fn render_keys(
    prefix: &str,
    [label, shared]: [&str; 2],
    rows: &[(&Entry, String)],
) -> String {
    let (_, first) = &rows[0];
    let is_shared = !first.is_empty() && rows.iter().all(|(_, extra)| extra == first);
    let mut text = String::new();
    if is_shared {
        text += &format!("{shared} {first}.\n\n");
    }
    for (entry, extra) in rows {
        let extra = if is_shared || extra.is_empty() {
            String::new()
        } else {
            format!("- {label}: {extra}\n")
        };
        text += &entry.render(&format!("{prefix}{}", entry.key), &extra);
    }
    text
}

/// Returns the keys of `entries` in sorted order.
pub(super) fn sorted_keys<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> Vec<String> {
    let mut keys: Vec<_> = entries.into_iter().map(|it| it.key.clone()).collect();
    keys.sort();
    keys
}

/// Returns the parts of `text` that are enclosed in backticks.
pub(super) fn code_spans(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

/// Parses `text` as a TOML value if it consists of exactly one code span.
pub(super) fn parse_toml_literal(text: &str) -> Option<Value> {
    let code = text.strip_prefix('`')?.strip_suffix('`')?;
    (!code.contains('`')).then(|| code.parse().expect(code))
}

/// Adds `direction` to an integer, or `direction` milliseconds to a duration.
fn offset_value(value: &Value, direction: i64) -> Value {
    if let Value::Integer(number) = value {
        return Value::Integer(number + direction);
    }
    let duration: Duration = humantime::parse_duration(value.as_str().unwrap()).unwrap();
    let millis = i64::try_from(duration.as_millis()).unwrap();
    format!("{}ms", millis + direction).into()
}
