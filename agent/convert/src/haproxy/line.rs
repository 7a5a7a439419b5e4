//! A line of an HAProxy configuration, and the assumptions that it depends on.

use std::borrow::Cow;

use crate::remark::Remark;

/// A set of variables that were assumed to be unset, as bits that index [`Environment::unset`]. The
/// last bit stands for all further variables.
pub(super) type Guesses = u128;

/// The reason why the converter had to assume the result of an `.if` or `.elif` condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Uncertainty {
    pub(super) cause: Cause,
    /// The line of the condition.
    pub(super) line: usize,
    pub(super) guesses: Guesses,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cause {
    UnsetVariable,
    NotEvaluated,
}

/// One word of a line.
#[derive(Debug, Default)]
pub(super) struct Word {
    pub(super) bytes: Vec<u8>,
    /// The name of a variable in the word that is not set.
    pub(super) unset: Option<String>,
    /// The word with its unquoted variables expanded, if it has any. HAProxy expands them only in
    /// addresses.
    pub(super) as_address: Option<Box<Self>>,
    pub(super) guesses: Guesses,
}

impl Word {
    /// Returns the word as text, with U+FFFD for bytes that are not UTF-8.
    pub(super) fn text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.bytes)
    }

    /// Returns the word for comparison with a keyword.
    pub(super) fn keyword(&self) -> &str {
        std::str::from_utf8(&self.bytes).unwrap_or("\u{fffd}")
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.bytes.is_empty() && self.unset.is_none()
    }
}

/// Returns the guesses on which any of `words` depends.
pub(super) fn guesses_in(words: &[Word]) -> Guesses {
    words.iter().fold(0, |all, word| all | word.guesses)
}

/// A line of an HAProxy configuration, split into one or more words.
#[derive(Debug, Default)]
pub(super) struct Line {
    /// The line number, counted from 1.
    pub(super) number: usize,
    pub(super) words: Vec<Word>,
    pub(super) is_indented: bool,
    /// The syntax error that ended the line early. It matters only if the line affects a check.
    pub(super) error: Option<Remark>,
    /// The uncertain `.if` or `.elif` condition that this line depends on, if there is one.
    pub(super) uncertainty: Option<Uncertainty>,
    /// Whether the line is in a conditional branch that the converter assumed is not taken.
    pub(super) is_skipped: bool,
    /// The guesses on which the enclosing conditions depend.
    pub(super) guesses: Guesses,
}

impl Line {
    /// Returns the word at `index`, or an empty string after the last word.
    pub(super) fn word(&self, index: usize) -> &str {
        self.words.get(index).map_or("", Word::keyword)
    }

    pub(super) fn contains(&self, keyword: &str) -> bool {
        self.words.iter().any(|word| word.keyword() == keyword)
    }
}
