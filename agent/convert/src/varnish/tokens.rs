//! Splits VCL into tokens.

use crate::remark::{ConvertError, TokenCount};

/// A VCL token with its line number.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Token {
    pub(super) line: usize,
    pub(super) text: Text,
}

impl Token {
    /// Returns the text of a word or a string.
    pub(super) fn content(&self) -> Option<&str> {
        match &self.text {
            Text::Word(text) | Text::Quoted(text) => Some(text.as_str()),
            Text::Sign(_) => None,
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Text {
    /// An identifier, or a number with its unit. The dot before an attribute name is a separate
    /// token.
    Word(String),
    /// The content of a string literal, without its delimiters.
    Quoted(String),
    Sign(char),
}

/// Splits the VCL source `text` into tokens. Skips comments and inline C. The first line has the
/// number `line`.
pub(super) fn read_from_line(
    text: &str,
    line: usize,
    count: &mut TokenCount,
) -> Result<Vec<Token>, ConvertError> {
    let mut reader = Reader { rest: text, line };
    let mut tokens = Vec::new();
    while let Some(c) = reader.rest.chars().next() {
        let line = reader.line;
        let text = if c.is_whitespace() {
            reader.skip(c.len_utf8());
            continue;
        } else if c == '#' || reader.rest.starts_with("//") {
            reader.skip(reader.rest.find('\n').unwrap_or(reader.rest.len()));
            continue;
        } else if reader.rest.starts_with("/*") {
            reader.until(2, "*/", "a comment")?;
            continue;
        } else if reader.rest.starts_with("C{") {
            reader.until(2, "}C", "inline C")?;
            continue;
        } else if reader.rest.starts_with("\"\"\"") {
            Text::Quoted(reader.until(3, "\"\"\"", "a string")?.to_owned())
        } else if let Some(delimiter) = long_string_delimiter(reader.rest) {
            let end = format!("\"{delimiter}}}");
            Text::Quoted(reader.until(end.len(), &end, "a string")?.to_owned())
        } else if let Some(length) = blob_length(reader.rest) {
            reader.skip(length);
            Text::Sign(':')
        } else if c == '"' {
            let found = reader.until(1, "\"", "a string")?;
            if found.contains('\n') {
                let hint =
                    "close the string on the same line, or use {\"...\"} for a multi-line string";
                return Err(ConvertError::new(line, "a string is not closed", hint));
            }
            Text::Quoted(found.to_owned())
        } else if is_word(c) {
            let end = reader.rest.find(|c| !(is_word(c) || c == '.'));
            let word = &reader.rest[..end.unwrap_or(reader.rest.len())];
            reader.skip(word.len());
            Text::Word(word.to_owned())
        } else {
            reader.skip(c.len_utf8());
            Text::Sign(c)
        };
        count.add(1, line)?;
        tokens.push(Token { line, text });
    }
    Ok(tokens)
}

/// Returns the delimiter of a long string, which is empty in `{"` and `END` in Fastly's `{END"`.
fn long_string_delimiter(text: &str) -> Option<&str> {
    let rest = text.strip_prefix('{')?;
    let after = rest.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || c == '_');
    after
        .starts_with('"')
        .then(|| &rest[..rest.len() - after.len()])
}

/// Returns the length of a Base64 literal such as `:AA//:`, whose slashes start no comment.
fn blob_length(text: &str) -> Option<usize> {
    let is_base64 = |c: char| c.is_ascii_alphanumeric() || "+/=".contains(c);
    let after = text.strip_prefix(':')?.trim_start_matches(is_base64);
    after.starts_with(':').then(|| text.len() - after.len() + 1)
}

fn is_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_' || c == '-'
}

struct Reader<'a> {
    rest: &'a str,
    line: usize,
}

impl<'a> Reader<'a> {
    fn skip(&mut self, bytes: usize) {
        let (gone, rest) = self.rest.split_at(bytes);
        self.line += gone.bytes().filter(|byte| *byte == b'\n').count();
        self.rest = rest;
    }

    /// Consumes an opening delimiter of `opening` bytes and all text through `end`. Returns the
    /// text between the delimiters. `message` names the construct in the error if `end` is missing.
    fn until(&mut self, opening: usize, end: &str, message: &str) -> Result<&'a str, ConvertError> {
        let inner = &self.rest[opening..];
        let length = inner.find(end).ok_or_else(|| {
            let message = format!("{message} that starts here is not closed");
            ConvertError::new(self.line, message, format!("add the closing {end}"))
        })?;
        self.skip(opening + length + end.len());
        Ok(&inner[..length])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_know_their_lines_and_comments_are_none() {
        let text = "# a\n/* b\n */ probe // c\nC{ if (x) {} }C .url = {\"a\n\"b\"\"};";
        let got = read_from_line(text, 1, &mut TokenCount::default()).unwrap();
        let sign = |line, sign| Token {
            line,
            text: Text::Sign(sign),
        };
        let word = |line, word: &str| Token {
            line,
            text: Text::Word(word.to_owned()),
        };
        assert_eq!(got[0], word(3, "probe"));
        assert_eq!(got[1..4], [sign(4, '.'), word(4, "url"), sign(4, '=')]);
        let quoted = Text::Quoted("a\n\"b\"".to_owned());
        assert_eq!(
            got[4],
            Token {
                line: 4,
                text: quoted
            }
        );
        assert_eq!(got[5], sign(5, ';'));
    }

    #[test]
    fn what_is_not_closed_has_its_line() {
        for text in ["\n/* a", "\n\"a", "\n\"a\nb\"", "\n{\"a", "\nC{ a"] {
            assert_eq!(
                read_from_line(text, 1, &mut TokenCount::default())
                    .unwrap_err()
                    .line,
                2,
                "{text}"
            );
        }
    }
}
