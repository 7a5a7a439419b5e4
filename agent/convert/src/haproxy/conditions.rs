//! Conditional blocks: `.if`, `.elif`, `.else` and `.endif` (configuration manual, section 2.4).
//!
//! Some conditions depend on HAProxy's build or environment. Their result is assumed, and it
//! carries a [`Uncertainty`] that becomes a remark if a line in the block affects a check.

use super::line::{Cause, Guesses, Line, Uncertainty, guesses_in};
use super::variables::{VERSION_VARIABLE, Variables};
use crate::remark::ConvertError;

/// Maximum nesting of parentheses and negations. A deeper condition is not evaluated.
const CONDITION_DEPTH: usize = 64;

/// The result of an `.if` or `.elif` condition, with the reason why it is uncertain, if it is.
#[derive(Clone, Copy, Debug)]
pub(super) struct ConditionResult {
    pub(super) value: bool,
    pub(super) uncertainty: Option<Uncertainty>,
}

impl ConditionResult {
    const fn certain(value: bool) -> Self {
        Self {
            value,
            uncertainty: None,
        }
    }

    const fn not(self) -> Self {
        Self {
            value: !self.value,
            ..self
        }
    }

    fn and(self, other: Self) -> Self {
        let is_certainly_false = |it: Self| !it.value && it.uncertainty.is_none();
        if is_certainly_false(self) || is_certainly_false(other) {
            return Self::certain(false);
        }
        Self {
            value: self.value && other.value,
            uncertainty: self.uncertainty.max(other.uncertainty),
        }
    }

    fn or(self, other: Self) -> Self {
        self.not().and(other.not()).not()
    }
}

/// The conditional blocks that are open, from the outermost to the innermost.
#[derive(Default)]
pub(super) struct Blocks(Vec<Block>);

struct Block {
    line: usize,
    /// Whether the current branch of this `.if` block is taken.
    current: ConditionResult,
    /// Whether a later `.elif` or `.else` branch of this block can still be taken.
    remaining: ConditionResult,
    /// The guesses in the conditions of this block so far, and in those of the enclosing blocks.
    guesses: Guesses,
}

impl Blocks {
    /// Returns whether all enclosing conditional branches of the current line are taken.
    pub(super) fn current(&self) -> ConditionResult {
        self.0
            .last()
            .map_or(ConditionResult::certain(true), |it| it.current)
    }

    pub(super) fn guesses(&self) -> Guesses {
        self.0.last().map_or(0, |block| block.guesses)
    }

    /// Updates the open blocks if `line` is a conditional directive such as `.if`. Returns whether
    /// `line` is a preprocessor directive of any kind.
    pub(super) fn apply(
        &mut self,
        line: &Line,
        variables: &Variables<'_>,
    ) -> Result<bool, ConvertError> {
        let directive = line.word(0);
        match directive {
            ".if" => self.0.push(Block {
                line: line.number,
                current: self.current(),
                remaining: self.current(),
                guesses: self.guesses(),
            }),
            ".elif" | ".else" | ".endif" => {}
            _ => return Ok([".diag", ".notice", ".warning", ".alert"].contains(&directive)),
        }
        let Some(block) = self.0.last_mut() else {
            let message = format!("{directive} has no matching .if");
            return Err(ConvertError::new(line.number, message, "remove the line"));
        };
        let condition = match directive {
            ".if" | ".elif" => evaluate(line, variables),
            _ => ConditionResult::certain(true),
        };
        block.guesses |= variables.take_guesses() | guesses_in(&line.words);
        block.current = block.remaining.and(condition);
        block.remaining = block.remaining.and(condition.not());
        if directive == ".endif" {
            self.0.pop();
        }
        Ok(true)
    }

    pub(super) fn finish(&self) -> Result<(), ConvertError> {
        self.0.last().map_or(Ok(()), |block| {
            let message = ".if has no matching .endif";
            Err(ConvertError::new(block.line, message, "add .endif"))
        })
    }
}

pub(super) fn evaluate(line: &Line, variables: &Variables<'_>) -> ConditionResult {
    let words: Vec<_> = line.words[1..].iter().map(|word| word.text()).collect();
    let text = words.join(" ");
    let mut parser = Parser {
        rest: text.trim(),
        line: line.number,
        variables,
    };
    let parsed = match parser.rest {
        "" => Some(ConditionResult::certain(false)),
        _ => parser.disjunction(0),
    };
    let is_valid = parser.rest.is_empty() && line.error.is_none();
    let Some(truth) = parsed.filter(|_| is_valid) else {
        return parser.assume(true, Cause::NotEvaluated);
    };
    let has_unset = guesses_in(&line.words) != 0 || line.words.iter().any(|it| it.unset.is_some());
    let unset = parser.assume(true, Cause::UnsetVariable).uncertainty;
    let assumed = line.uncertainty.max(unset.filter(|_| has_unset));
    ConditionResult {
        uncertainty: truth.uncertainty.max(assumed),
        ..truth
    }
}

struct Parser<'a> {
    rest: &'a str,
    line: usize,
    variables: &'a Variables<'a>,
}

impl Parser<'_> {
    fn disjunction(&mut self, depth: usize) -> Option<ConditionResult> {
        let mut any = ConditionResult::certain(false);
        loop {
            let mut all = self.term(depth)?;
            while self.skip("&&") {
                all = all.and(self.term(depth)?);
            }
            any = any.or(all);
            if !self.skip("||") {
                return Some(any);
            }
        }
    }

    fn term(&mut self, depth: usize) -> Option<ConditionResult> {
        if depth > CONDITION_DEPTH {
            return None;
        }
        if self.skip("!") {
            return Some(self.term(depth + 1)?.not());
        }
        if self.skip("(") {
            return self.disjunction(depth + 1).filter(|_| self.skip(")"));
        }
        let is_name = |c: char| c.is_ascii_alphanumeric() || "_-".contains(c);
        let end = self.rest.find(|c| !is_name(c)).unwrap_or(self.rest.len());
        let (name, rest) = self.rest.split_at(end);
        let Some(rest) = rest.strip_prefix('(') else {
            self.rest = rest.trim_start();
            return Some(ConditionResult::certain(name.parse::<i64>().ok()? != 0));
        };
        let (arguments, rest) = rest.split_once(')')?;
        self.rest = rest.trim_start();
        self.predicate(name, arguments)
    }

    fn predicate(&self, name: &str, arguments: &str) -> Option<ConditionResult> {
        let pair = || {
            let (first, second) = arguments.split_once(',')?;
            let quotes = ['"', '\''];
            Some((first.trim_matches(quotes), second.trim_matches(quotes)))
        };
        Some(match name {
            "defined" => match self.variables.get(arguments) {
                Some(_) => ConditionResult {
                    value: true,
                    uncertainty: self.variables.uncertainty(arguments),
                },
                None => self.assume(false, Cause::UnsetVariable),
            },
            "streq" => ConditionResult::certain(pair().map(|(a, b)| a == b)?),
            "strneq" => ConditionResult::certain(pair().map(|(a, b)| a != b)?),
            "strstr" => ConditionResult::certain(pair().map(|(a, b)| a.contains(b))?),
            "version_atleast" => self.version_at_least(&version(arguments)),
            "version_before" => self.version_at_least(&version(arguments)).not(),
            // Every packaged HAProxy has these features.
            "feature" if ["OPENSSL", "THREAD"].contains(&arguments) => {
                ConditionResult::certain(true)
            }
            _ => self.assume(true, Cause::NotEvaluated),
        })
    }

    fn version_at_least(&self, required: &[u32]) -> ConditionResult {
        let actual = self.variables.get(VERSION_VARIABLE).map(|it| version(&it));
        match actual {
            // `3.2` does not determine whether the version is at least `3.2.5`.
            Some(actual) if actual == required || !required.starts_with(&actual) => {
                ConditionResult::certain(*actual >= *required)
            }
            // Conditional blocks exist since version 2.4.
            _ if *required <= [2, 4][..] => ConditionResult::certain(true),
            _ => self.assume(true, Cause::NotEvaluated),
        }
    }

    const fn assume(&self, value: bool, cause: Cause) -> ConditionResult {
        let line = self.line;
        ConditionResult {
            value,
            uncertainty: Some(Uncertainty {
                cause,
                line,
                guesses: 0,
            }),
        }
    }

    fn skip(&mut self, token: &str) -> bool {
        let rest = self.rest.strip_prefix(token);
        self.rest = rest.map_or(self.rest, str::trim_start);
        rest.is_some()
    }
}

/// Returns the components of a version, without a suffix such as `-dev4` or a patch level of 0.
pub(super) fn version(text: &str) -> Vec<u32> {
    let numbers = text.split('-').next().unwrap_or_default().split('.');
    let mut numbers: Vec<u32> = numbers.map_while(|it| it.parse().ok()).collect();
    if numbers.get(2) == Some(&0) {
        numbers.truncate(2);
    }
    numbers
}
