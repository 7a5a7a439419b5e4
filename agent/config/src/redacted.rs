//! Displays URLs without the values of their queries, which often hold tokens.

use std::fmt;

/// The text that replaces a value.
const HIDDEN: &str = "***";

/// The characters that may follow a URL in a sentence.
const PUNCTUATION: [char; 7] = ['"', '\'', '`', ')', ',', ':', ';'];

/// Displays a URL or a path, or a text that quotes some, without the values of their queries.
///
/// `https://a.example/list?token=s3cret&zone=1` becomes `https://a.example/list?token=***&zone=***`.
/// A parameter without a value is hidden completely, because it may itself be the token.
#[derive(Clone, Copy)]
pub struct Redacted<'a>(pub &'a str);

impl Redacted<'_> {
    /// Returns whether the text contains a query.
    pub fn has_query(self) -> bool {
        (self.0.split_whitespace()).any(|word| split_query(word).is_some())
    }
}

/// Splits `word` into the text before its query, the query, and the punctuation after it.
fn split_query(word: &str) -> Option<(&str, &str, &str)> {
    let (before, rest) = word.split_once('?')?;
    let (query, after) = rest.split_at(rest.trim_end().trim_end_matches(PUNCTUATION).len());
    let is_url = before.contains("://")
        || before.trim_start_matches(PUNCTUATION).starts_with('/')
        || query.find('=').is_some_and(|at| at > 0);
    (is_url && !query.is_empty()).then_some((before, query, after))
}

impl fmt::Display for Redacted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for word in self.0.split_inclusive(char::is_whitespace) {
            let Some((before, query, after)) = split_query(word) else {
                f.write_str(word)?;
                continue;
            };
            f.write_str(before)?;
            for (index, parameter) in query.split('&').enumerate() {
                f.write_str(if index == 0 { "?" } else { "&" })?;
                // The padding of a Base64 token does not introduce a value.
                if let Some((key, _)) = parameter.trim_end_matches('=').split_once('=') {
                    write!(f, "{key}=")?;
                }
                f.write_str(HIDDEN)?;
            }
            f.write_str(after)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_values_of_every_query_are_hidden() {
        for (text, shown) in [
            (
                "https://a/x?token=s3cret&b=1",
                "https://a/x?token=***&b=***",
            ),
            ("https://a?s3cret", "https://a?***"),
            ("https://a/?czNjcmV0==&b=c=d#e", "https://a/?***&b=***"),
            ("https://a/?next=/b?t=s3cret;u=v", "https://a/?next=***"),
            (
                "GET /up?s3cret HTTP/1.1\nA: b\n",
                "GET /up?*** HTTP/1.1\nA: b\n",
            ),
            (
                "skipped \"a:80/?t=s3\": /b?c=d",
                "skipped \"a:80/?t=***\": /b?c=***",
            ),
        ] {
            assert!(Redacted(text).has_query(), "{text}");
            assert_eq!(Redacted(text).to_string(), shown);
            assert_eq!(Redacted(shown).to_string(), shown);
        }
    }

    #[test]
    fn other_question_marks_stay() {
        for text in [
            "https://a/x",
            "https://a/x?",
            "did you mean \"10.0.0.0/8\"?",
            "write ? as %3F",
            "the pattern origins.d/?.toml",
            "colou?r (?=a)",
        ] {
            assert!(!Redacted(text).has_query(), "{text}");
            assert_eq!(Redacted(text).to_string(), text);
        }
    }
}
