//! Regular expressions over bytes, matched in linear time, within limits of
//! length and size.

use core::cell::RefCell;
use core::hash::{Hash, Hasher};
use std::sync::Arc;

use regex::bytes::{Regex, RegexBuilder};

use crate::keys::KeyError;
use crate::limits::{PATTERN_BYTES, PATTERN_SIZE};
use crate::weak_cache::WeakCache;

thread_local! {
    /// The expressions that this thread has compiled and that are still in use, by their text.
    static COMPILED: RefCell<WeakCache<Box<str>, Regex>> = RefCell::default();
}

/// A regular expression in the syntax of the `regex` crate. If the pattern is pure ASCII, Unicode
/// mode is off, so `.` matches any single byte except a newline.
#[derive(Clone, Debug)]
pub struct Pattern(Arc<Regex>);

impl Pattern {
    /// Compiles `text`, the value of `key`. Equal patterns that one thread creates share their
    /// compiled form.
    ///
    /// # Errors
    ///
    /// Fails if `text` is invalid, is too long, or exceeds the size limit when compiled.
    pub fn new(key: &'static str, text: &str) -> Result<Self, KeyError> {
        if let Some(regex) = COMPILED.with_borrow(|compiled| compiled.get(text)) {
            return Ok(Self(regex));
        }
        let regex = Arc::new(Self::compile(key, text)?);
        COMPILED.with_borrow_mut(|compiled| compiled.insert(text.into(), &regex));
        Ok(Self(regex))
    }

    fn compile(key: &'static str, text: &str) -> Result<Regex, KeyError> {
        let hint = "use a shorter or simpler regular expression";
        if text.len() > PATTERN_BYTES {
            return Err(KeyError::new(
                key,
                format!(
                    "the regular expression is {} bytes long; at most {PATTERN_BYTES} are allowed",
                    text.len()
                ),
                hint,
            ));
        }
        RegexBuilder::new(text)
            .unicode(!text.is_ascii())
            .size_limit(PATTERN_SIZE)
            .dfa_size_limit(PATTERN_SIZE)
            .build()
            .map_err(|cause| {
                let hint = match cause {
                    regex::Error::Syntax(_) => {
                        "use the syntax of Rust's regex crate, which does not support \
                         look-around or backreferences"
                    }
                    _ => hint,
                };
                let message = format!("invalid regular expression {text:?}: {cause}");
                KeyError::new(key, message, hint)
            })
    }

    /// Returns the source text of the pattern.
    #[must_use]
    pub(crate) fn as_str(&self) -> &str {
        self.0.as_str()
    }

    /// Returns `true` if the pattern matches anywhere in `bytes`.
    #[must_use]
    pub fn is_match(&self, bytes: &[u8]) -> bool {
        self.0.is_match(bytes)
    }

    /// Returns the offset in `bytes` at which the first match ends.
    #[must_use]
    pub(crate) fn end_of_match(&self, bytes: &[u8]) -> Option<usize> {
        self.0.find(bytes).map(|part| part.end())
    }
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        self.as_str() == other.as_str()
    }
}

impl Eq for Pattern {}

impl Hash for Pattern {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_str().hash(state);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn non_ascii_patterns_use_unicode_mode() {
        let matches = |pattern, text: &str| {
            let pattern = Pattern::new("expect_body_regex", pattern).unwrap();
            pattern.is_match(text.as_bytes())
        };
        assert!(matches("^[éè]tat$", "état") && matches("(?i)ÉTAT", "état"));
        assert!(matches("^..tat$", "état"), "two bytes");
    }

    #[test]
    fn equal_patterns_share_their_compiled_form() {
        let [first, other, equal] =
            ["a+", "b+", "a+"].map(|text| Pattern::new("steps", text).unwrap());
        assert!(Arc::ptr_eq(&first.0, &equal.0));
        assert!(other.is_match(b"b") && !other.is_match(b"a"));
    }

    #[test]
    fn oversized_and_invalid_patterns_are_rejected() {
        let large = "a".repeat(PATTERN_BYTES + 1);
        for text in [large.as_str(), "(a{1000}){1000}", "(", "\\p{Greek}"] {
            let error = Pattern::new("expect_body_regex", text).unwrap_err();
            assert_eq!(error.key, "expect_body_regex", "{text:.20}");
        }
    }
}
