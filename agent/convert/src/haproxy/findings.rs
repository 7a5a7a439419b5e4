//! Tracks which words of a line were consumed, and collects what could not be converted.
//!
//! [`Findings::read`] is the only source of a [`Words`] cursor, and it reports every word that the
//! reader leaves behind. A reader therefore cannot skip input silently.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use super::line::{Cause, Guesses, Line, Uncertainty, Word, guesses_in};
use super::variables::VERSION_VARIABLE;
use crate::converted::Converted;
use crate::remark::Remark;

/// Maximum length of a name, an address or a path, in bytes. A longer value is not converted.
const SETTING_BYTES: usize = 1_024;

/// The remarks about one scope, such as a section or a server, including those that it inherits.
///
/// A remark is reported only if an origin depends on its scope, and only once. Clones share their
/// remarks, so inheritance takes constant time.
#[derive(Clone, Default)]
pub(super) struct Findings {
    last: Option<Rc<Node>>,
    /// The first remark about a difference that could cause wrong verdicts. If it is set, the
    /// affected origins are commented out.
    blocker: Option<Rc<Remark>>,
    pub(super) guesses: Guesses,
}

struct Node {
    remark: Cell<Option<Box<Remark>>>,
    previous: Option<Rc<Node>>,
}

impl Drop for Node {
    /// Drops the list iteratively, because recursion would overflow the stack.
    fn drop(&mut self) {
        let mut previous = self.previous.take();
        while let Some(mut node) = previous.and_then(Rc::into_inner) {
            previous = node.previous.take();
        }
    }
}

impl Findings {
    /// Records a remark about a difference from HAProxy that does not require commenting out
    /// origins.
    pub(super) fn warn(&mut self, remark: Remark) {
        self.last = Some(Rc::new(Node {
            remark: Cell::new(Some(Box::new(remark))),
            previous: self.last.take(),
        }));
    }

    /// Records a remark about a difference from HAProxy that could cause wrong verdicts. The
    /// affected origins are commented out.
    pub(super) fn block(&mut self, mut remark: Remark) {
        self.blocker.get_or_insert_with(|| Rc::new(remark.clone()));
        remark.message +=
            "; the affected origins are commented out, so HAProxy keeps checking their servers";
        self.warn(remark);
    }

    pub(super) fn blocker(&self) -> Option<&Remark> {
        self.blocker.as_deref()
    }

    /// Moves the unreported remarks to `out`. Returns the reason to comment an origin out, if any.
    pub(super) fn report(&self, out: &mut Converted) -> Option<String> {
        let nodes = std::iter::successors(self.last.as_deref(), |it| it.previous.as_deref());
        let start = out.findings.len();
        out.findings
            .extend(nodes.map_while(|node| node.remark.take()).map(|it| *it));
        out.findings[start..].reverse();
        let blocker = self.blocker()?;
        Some(format!("{} (line {})", blocker.message, blocker.line))
    }

    /// Calls `reader` with the words of `line`, omitting the first `skip` words, and returns its
    /// result. If `reader` fails, rejects a word or leaves a word unread, records a remark that
    /// comments out the affected origins.
    pub(super) fn read<'a, T>(
        &mut self,
        line: &'a Line,
        skip: usize,
        reader: impl FnOnce(&mut Words<'a>, &mut Self) -> Result<T, Remark>,
    ) -> Option<T> {
        if let Some(uncertainty) = line.uncertainty {
            self.record_uncertainty(uncertainty);
        }
        if let Some(error) = &line.error {
            self.block(error.clone());
        }
        let at = skip.min(line.words.len());
        let mut words = Words {
            line,
            at,
            rejected: Vec::new(),
            unexpanded: None,
            guesses: guesses_in(&line.words[..at]),
        };
        let result = reader(&mut words, self);
        // An empty default ends the line, but a value would not.
        self.guesses |= words.guesses | line.words.get(words.at).map_or(0, |word| word.guesses);
        if result.is_ok() {
            words.rejected.extend(&line.words[words.at..]);
        }
        let (unset, unknown): (Vec<&Word>, Vec<&Word>) = (words.rejected.iter())
            .filter(|word| !word.is_empty())
            .partition(|word| word.unset.is_some());
        for name in unset.iter().filter_map(|word| word.unset.as_ref()) {
            self.block(words.unset_error(name));
        }
        if !unknown.is_empty() {
            let unknown: Vec<_> = unknown.iter().map(|word| word.text()).collect();
            let (text, directive) = (unknown.join(" "), line.word(0));
            self.block(words.remark(
                format!("\"{text}\" in this {directive} line is not understood"),
                "correct the line; if the text does not affect the check, uncomment the origins",
            ));
        }
        if let Some(word) = words.unexpanded {
            self.warn(words.remark(
                format!(
                    "{} is used literally, because HAProxy does not expand unquoted variables here",
                    word.text()
                ),
                "to expand the variable, put it in double quotes",
            ));
        }
        result.map_err(|error| self.block(error)).ok()
    }

    /// Adds a remark that a health check depends on a condition with an assumed
    /// result.
    pub(super) fn record_uncertainty(&mut self, uncertainty: Uncertainty) {
        self.guesses |= uncertainty.guesses;
        match uncertainty.cause {
            Cause::UnsetVariable => self.warn(Remark::new(
                uncertainty.line,
                "the condition affects health checks, and was evaluated with a variable that is \
                 not set",
                "if HAProxy runs with the variable, set it to the same value and convert again",
            )),
            Cause::NotEvaluated => self.block(Remark::new(
                uncertainty.line,
                "the condition affects health checks, but cannot be evaluated without HAProxy",
                format!(
                    "for a version test, set {VERSION_VARIABLE} to HAProxy's version; otherwise \
                     evaluate the condition with `haproxy -cc`, and replace it with 1 or 0"
                ),
            )),
        }
    }
}

/// A cursor that consumes the words of a line.
pub(super) struct Words<'a> {
    line: &'a Line,
    at: usize,
    rejected: Vec<&'a Word>,
    /// A consumed value that contains an unquoted `${...}`, which HAProxy uses literally.
    unexpanded: Option<&'a Word>,
    /// The guesses in the consumed words that can affect the check.
    guesses: Guesses,
}

impl<'a> Words<'a> {
    pub(super) const fn line(&self) -> usize {
        self.line.number
    }

    pub(super) fn remark(&self, message: impl Into<String>, help: impl Into<String>) -> Remark {
        Remark::new(self.line.number, message, help)
    }

    fn unset_error(&self, name: &str) -> Remark {
        self.remark(
            format!("the environment variable {name} is not set"),
            format!(
                "set the variable to the value that HAProxy uses: {name}=... watchfire config \
                 convert ..."
            ),
        )
    }

    /// Returns the next word without consuming it. As in HAProxy, an empty word ends the line.
    pub(super) fn peek(&self) -> Option<&'a str> {
        let word = self.line.words.get(self.at).filter(|it| !it.is_empty())?;
        Some(word.unset.as_ref().map_or(word.keyword(), |_| "$"))
    }

    /// Consumes the next word. The caller must call [`Self::reject`] if it is not a known keyword.
    pub(super) fn keyword(&mut self) -> Option<&'a str> {
        let word = self.peek()?;
        self.guesses |= self.line.words[self.at].guesses;
        self.at += 1;
        Some(word)
    }

    /// Consumes the next word if it is `keyword`.
    pub(super) fn accept(&mut self, keyword: &str) -> bool {
        self.peek() == Some(keyword) && self.keyword().is_some()
    }

    /// Marks the word that was consumed last as not understood.
    pub(super) fn reject(&mut self) {
        self.rejected.push(&self.line.words[self.at - 1]);
    }

    /// Consumes up to `count` values that do not affect the check.
    pub(super) fn skip(&mut self, count: usize) {
        self.at = self.line.words.len().min(self.at.saturating_add(count));
    }

    fn next_word(&mut self, after: &str) -> Result<&'a Word, Remark> {
        if self.keyword().is_none() {
            let message = format!("expected a value after {after}");
            return Err(self.remark(message, "add the value, which HAProxy also requires"));
        }
        self.expanded(&self.line.words[self.at - 1])
    }

    fn expanded(&self, word: &'a Word) -> Result<&'a Word, Remark> {
        let unset = word.unset.as_ref();
        unset.map_or(Ok(word), |name| Err(self.unset_error(name)))
    }

    /// Consumes the next word as raw bytes. `after` names the preceding keyword in error messages.
    pub(super) fn bytes(&mut self, after: &str) -> Result<&'a [u8], Remark> {
        let word = self.next_word(after)?;
        if word.as_address.is_some() && word.bytes.windows(2).any(|pair| pair == b"${") {
            self.unexpanded = Some(word);
        }
        Ok(&word.bytes)
    }

    pub(super) fn text(&mut self, after: &str) -> Result<String, Remark> {
        Ok(String::from_utf8_lossy(self.bytes(after)?).into_owned())
    }

    /// Consumes the value of the keyword `after` as a shared string, which many servers can
    /// inherit. Fails if the value is longer than `SETTING_BYTES`.
    pub(super) fn setting(&mut self, after: &str) -> Result<Rc<str>, Remark> {
        let text = self.text(after)?;
        self.limited(&text, after)
    }

    /// Consumes an address, in which HAProxy also expands unquoted variables.
    pub(super) fn address(&mut self, after: &str) -> Result<Rc<str>, Remark> {
        let word = self.next_word(after)?;
        let word = self.expanded(word.as_address.as_deref().unwrap_or(word))?;
        self.guesses |= word.guesses;
        self.limited(&word.text(), after)
    }

    fn limited(&self, text: &str, after: &str) -> Result<Rc<str>, Remark> {
        if text.len() > SETTING_BYTES {
            let message = format!("the value after {after} is longer than {SETTING_BYTES} bytes");
            return Err(self.remark(message, "use a shorter value"));
        }
        Ok(text.into())
    }

    /// Consumes a positive number.
    pub(super) fn number(&mut self, after: &str) -> Result<u64, Remark> {
        let text = self.text(after)?;
        let number = leading_number(text.strip_prefix('+').unwrap_or(&text));
        let number = number.map(|(number, _)| number).filter(|it| *it > 0);
        number.ok_or_else(|| {
            let message = format!("{after} {text}: the value is not a positive number");
            self.remark(message, "use a positive integer")
        })
    }

    pub(super) fn port(&mut self, after: &str) -> Result<u16, Remark> {
        let number = self.number(after)?;
        u16::try_from(number).map_err(|_| {
            let message = format!("{number} is not a valid port");
            self.remark(message, "use a port from 1 to 65535")
        })
    }

    /// Consumes a duration (configuration manual, section 2.5).
    pub(super) fn duration(&mut self, after: &str) -> Result<Duration, Remark> {
        let text = self.text(after)?;
        parse_duration(&text).ok_or_else(|| {
            self.remark(
                format!("{after} {text}: the value is not a valid duration"),
                "use a number followed by us, ms, s, m, h or d; the default unit is ms",
            )
        })
    }
}

/// Splits `text` after its leading digits. Like C's `atoi`, HAProxy ignores text after a number.
pub(super) fn leading_number(text: &str) -> Option<(u64, &str)> {
    let rest = text.trim_start_matches(|c: char| c.is_ascii_digit());
    Some((text[..text.len() - rest.len()].parse().ok()?, rest))
}

/// Parses an HAProxy duration, and rounds it up to whole milliseconds. As in HAProxy, only the
/// start of the unit is read, so `2sec` and `1min` are valid.
pub(super) fn parse_duration(text: &str) -> Option<Duration> {
    let (count, unit) = leading_number(text)?;
    let millis = match unit.as_bytes() {
        [b'u', b's', ..] => count.div_ceil(1_000),
        [] | [b'm', b's', ..] => count,
        [b's', ..] => count.checked_mul(1_000)?,
        [b'm', ..] => count.checked_mul(60_000)?,
        [b'h', ..] => count.checked_mul(3_600_000)?,
        [b'd', ..] => count.checked_mul(86_400_000)?,
        _ => return None,
    };
    Some(Duration::from_millis(millis))
}
