//! Relates the YAML parser's line numbers to the file. The parser also ends a line at a stray CR.

use saphyr_parser::Marker;

use crate::input::has_cr_line_ends;

/// Converts the parser's line numbers to those of the file.
pub(super) struct LineNumbering {
    /// The parser's numbers of the lines that end with a stray CR, in ascending order.
    stray_returns: Vec<usize>,
}

impl LineNumbering {
    pub(super) fn new(text: &str) -> Self {
        let mut stray_returns = Vec::new();
        if !has_cr_line_ends(text) {
            let ends = (1..).zip(find_line_ends(text));
            stray_returns.extend(ends.filter_map(|(line, (_, end))| (end == "\r").then_some(line)));
        }
        Self { stray_returns }
    }

    pub(super) fn line_of(&self, marker: &Marker) -> usize {
        let line = marker.line().max(1);
        line - self.stray_returns.partition_point(|&stray| stray < line)
    }
}

/// Returns the offset at which the parser's `line` begins.
pub(super) fn find_line_start(text: &str, line: usize) -> usize {
    let previous = find_line_ends(text).take(line - 1).last();
    previous.map_or(0, |(at, _)| at + 1)
}

/// Returns the last character of each of the parser's line ends, with its offset.
fn find_line_ends(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let ends = text.match_indices(['\n', '\r']);
    ends.filter(|&(at, _)| !text[at..].starts_with("\r\n"))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use serde_json::json;

    use crate::yaml_to_json;

    #[test]
    fn an_error_has_the_line_of_the_file() {
        for (text, what) in [
            ("a: [1,\r 2]\nb: 3\nc: ]\n", "neither YAML"),
            ("a: [1,\r 2]\r\nb: 3\r\nc: ]\r\n", "neither YAML"),
            ("a: [1, 2]\rb: 3\rc: ]\r", "neither YAML"),
            ("a: [1,\r 2]\nb: &b\n- *b\n", "alias"),
            ("a: [1,\r 2]\n---\nb: 3\n", "first YAML document"),
        ] {
            let error = yaml_to_json(Path::new("a.yaml"), text).unwrap_err();
            assert!(error.what.contains(what), "{text:?}: {error}");
            assert_eq!(error.line, Some(3), "{text:?}: {error}");
        }
    }

    #[test]
    fn any_indentation_between_brackets_is_accepted_after_any_line_end() {
        for end in ["\n", "\r\n", "\r"] {
            let text = format!("a:{end}  b: [1,{end}2]\nc: 3\nd: 4\ne: 5\n");
            let tree = yaml_to_json(Path::new("a.yaml"), &text).unwrap();
            assert_eq!(tree["a"], json!({ "b": ["1", "2"] }), "{text:?}");
        }
    }
}
