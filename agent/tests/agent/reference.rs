//! Generates the pages in `docs/reference/` from the code, and fails if a committed page is stale.
//!
//! To regenerate the pages, run `SNAPSHOTS=overwrite tools/test reference`.

mod admin_api;
mod cli;
mod limits;
mod metrics;
mod reasons;

use std::fs;
use std::path::{Path, PathBuf};

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Reads a file, given its path from the root of the repository.
fn read(path: &str) -> String {
    fs::read_to_string(repository().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// A Markdown page under construction.
struct Markdown(String);

impl Markdown {
    /// Starts a page with a comment that names its `source`, followed by `introduction`.
    fn new(source: &str, introduction: &str) -> Self {
        Self(format!(
            "<!-- This page is generated from {source}. Do not edit it.\n     To regenerate it, \
             run: SNAPSHOTS=overwrite tools/test reference -->\n\n{}\n",
            introduction.trim()
        ))
    }

    /// Appends a heading, a paragraph or a code block.
    fn block(&mut self, markdown: &str) {
        self.0.push_str(&format!("\n{}\n", markdown.trim_end()));
    }

    /// Appends a list, unless `items` is empty.
    fn list(&mut self, items: impl IntoIterator<Item = String>) {
        let lines: Vec<_> = items.into_iter().map(|it| format!("- {it}")).collect();
        if !lines.is_empty() {
            self.block(&lines.join("\n"));
        }
    }

    /// Compares the page with `docs/reference/{name}`, or overwrites it if `SNAPSHOTS=overwrite`.
    fn assert_committed(self, name: &str) {
        let path = repository().join("docs/reference").join(name);
        let page = watchfire_testkit::wrap_markdown(&self.0);
        snapbox::assert_data_eq!(page, snapbox::Data::read_from(&path, None).raw());
    }
}

/// Joins the lines of `text` and escapes Markdown syntax outside its code spans.
fn prose(text: &str) -> String {
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let (mut escaped, mut in_code) = (String::new(), false);
    for character in text.chars() {
        in_code ^= character == '`';
        if !in_code && matches!(character, '<' | '[' | ']' | '*' | '\\') {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}

fn code(text: &str) -> String {
    format!("`{text}`")
}

/// Returns `text` with an initial capital and a final period.
fn sentence(text: &str) -> String {
    let mut characters = text.trim().trim_end_matches('.').chars();
    let first = characters.next().expect("a description is not empty");
    format!("{}{}.", first.to_uppercase(), characters.as_str())
}

#[test]
fn markdown_syntax_is_escaped_only_outside_code_spans() {
    assert_eq!(prose("a <b>\n  [c]* `<d>*`"), r"a \<b> \[c\]\* `<d>*`");
}
