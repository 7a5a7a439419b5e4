//! Wraps the prose of generated Markdown pages.

/// The line length that `.rumdl.toml` allows.
const COLUMNS: usize = 120;

/// Breaks the prose lines of `page` that exceed 120 columns. Leaves headings, tables and code blocks
/// unchanged.
#[must_use]
pub fn wrap_markdown(page: &str) -> String {
    let (mut wrapped, mut in_code_block) = (String::new(), false);
    for line in page.lines() {
        let text = line.trim_start();
        in_code_block ^= text.starts_with("```");
        if in_code_block || text.starts_with(['#', '|']) {
            wrapped.push_str(line);
        } else {
            wrapped.push_str(&wrap_line(line));
        }
        wrapped.push('\n');
    }
    wrapped
}

/// Wraps one line, and indents its continuation like the text of its list item.
fn wrap_line(line: &str) -> String {
    let text = line.trim_start();
    let text = text.strip_prefix("- ").unwrap_or(text);
    let indent = line.len() - text.len();
    let (mut wrapped, mut column) = (line[..indent].to_owned(), indent);
    for word in split_words(text) {
        if column > indent && column + word.trim_end().chars().count() > COLUMNS {
            wrapped = format!("{}\n{:indent$}", wrapped.trim_end(), "");
            column = indent;
        }
        wrapped.push_str(word);
        column += word.chars().count();
    }
    wrapped
}

/// Splits `text` after each space at which a line may end. That excludes the spaces in code spans and
/// links, and those before a word that could start a block, such as `-` or `1.`.
fn split_words(text: &str) -> Vec<&str> {
    let (mut words, mut start) = (Vec::new(), 0);
    let (mut in_code, mut in_link) = (false, false);
    for (index, character) in text.char_indices() {
        match character {
            '`' => in_code = !in_code,
            '[' | ']' if !in_code => in_link = character == '[',
            ' ' if !in_code && !in_link && !may_start_block(&text[index + 1..]) => {
                words.push(&text[start..=index]);
                start = index + 1;
            }
            _ => {}
        }
    }
    words.push(&text[start..]);
    words
}

fn may_start_block(text: &str) -> bool {
    let after_number = text.trim_start_matches(|it: char| it.is_ascii_digit());
    text.starts_with(['-', '+', '*', '#', '>', '<', '=', '|', ' '])
        || after_number.starts_with(['.', ')'])
}

#[cfg(test)]
mod tests {
    use super::wrap_markdown;

    #[test]
    fn a_break_splits_no_span_and_starts_no_block() {
        let start = "x".repeat(114);
        for end in ["`a b c`", "[a b](c)", "abc - d", "abc 1. d"] {
            assert_eq!(
                wrap_markdown(&format!("- {start} {end}\n")),
                format!("- {start}\n  {end}\n")
            );
        }
    }

    #[test]
    fn headings_tables_and_code_blocks_are_unchanged() {
        let long = "word ".repeat(30);
        let page = format!("# {long}\n\n| {long}|\n\n```text\n{long}\n```\n");
        assert_eq!(wrap_markdown(&page), page);
    }
}
