//! Translates the regular expressions of HAProxy and nginx.

/// Rewrites the parts of a PCRE expression that mean something else in the regex crate.
pub(super) fn from_pcre(pattern: &str) -> String {
    let mut regex = String::with_capacity(pattern.len() + 4);
    let mut in_class = false;
    let mut rest = pattern;
    while let Some(first) = rest.chars().next() {
        let after = &rest[first.len_utf8()..];
        let (replacement, length) = match (first, in_class) {
            // In PCRE, `\<` and `\>` are literals and not word boundaries.
            ('\\', _) if after.starts_with(['<', '>']) => (Some(&after[..1]), 2),
            ('\\', _) if after.starts_with("x{") => (None, 3),
            ('\\', _) => (None, 1 + after.chars().next().map_or(0, char::len_utf8)),
            // In PCRE, `$` also matches before a final newline.
            ('$', false) => (Some(r"\n?$"), 1),
            ('{', false) if !starts_repetition(after) => (Some(r"\{"), 1),
            ('[', false) => {
                in_class = true;
                let members = after.strip_prefix('^').unwrap_or(after);
                let members = members.strip_prefix(']').unwrap_or(members);
                (None, rest.len() - members.len())
            }
            ('[', true) => match posix_class_length(after) {
                Some(length) => (None, 1 + length),
                None => (Some(r"\["), 1),
            },
            (']', true) => {
                in_class = false;
                (None, 1)
            }
            ('&', true) => (Some(r"\&"), 1),
            ('~', true) => (Some(r"\~"), 1),
            _ => (None, first.len_utf8()),
        };
        regex.push_str(replacement.unwrap_or(&rest[..length]));
        rest = &rest[length..];
    }
    regex
}

/// Returns the length of `:name:]` at the start of `text`.
fn posix_class_length(text: &str) -> Option<usize> {
    let name = text.strip_prefix(':')?;
    let rest = name.trim_start_matches(|c: char| c.is_ascii_lowercase() || c == '^');
    Some(text.len() - rest.strip_prefix(":]")?.len())
}

/// Returns whether `text`, which follows a `{` in a regular expression, starts with `N}`, `N,}` or `N,M}`.
fn starts_repetition(text: &str) -> bool {
    let rest = text.trim_start_matches(|c: char| c.is_ascii_digit() || c == ',');
    text.starts_with(|c: char| c.is_ascii_digit()) && rest.starts_with('}')
}

#[cfg(test)]
mod tests {
    use watchfire_probe_core::pattern::Pattern;

    use super::*;

    #[test]
    fn pcre_syntax_keeps_its_meaning() {
        for (pcre, matching, other) in [
            ("^ok$", "ok\n", "ok!"),
            (r"5\$", "5$", "5"),
            (r"a\\$", "a\\\n", "a$"),
            ("[$]x", "$x", "x"),
            (r#"{"up":[0-9]{2}}"#, r#"{"up":12}"#, r#"{"up":1}"#),
            (r"^\x{4a}$", "J", "x"),
            (r"\<b\>", "<b>", "b"),
            ("^[[a]b", "[b", "b"),
            ("^[]$]$", "]", "n"),
            ("^[[:digit:]&&x]$", "&", "a"),
        ] {
            let pattern = Pattern::new("expect", &from_pcre(pcre)).unwrap();
            assert!(pattern.is_match(matching.as_bytes()), "{pcre}");
            assert!(!pattern.is_match(other.as_bytes()), "{pcre}");
        }
    }
}
