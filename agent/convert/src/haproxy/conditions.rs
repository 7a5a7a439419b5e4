//! Conditional blocks: `.if`, `.elif`, `.else` and `.endif` (configuration manual, section 2.4).
//!
//! Some conditions depend on HAProxy's build or environment. Their result is assumed, and it
//! carries a [`Doubt`] that becomes a remark if a line in the block affects a check.

use super::findings::Findings;
use super::lexer::Line;
use super::variables::Variables;
use crate::remark::{ConvertError, Remark};

/// The environment variable that specifies HAProxy's version, such as `3.2`. HAProxy sets the same
/// variable when it runs.
pub(super) const VERSION_VARIABLE: &str = "HAPROXY_BRANCH";

/// Maximum nesting of parentheses and negations. A deeper condition is not evaluated.
const CONDITION_DEPTH: usize = 64;

/// The reason why the converter had to assume the result of an `.if` or `.elif` condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Doubt {
    cause: Cause,
    /// The line of the condition.
    line: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    UnsetVariable,
    NotEvaluated,
}

impl Doubt {
    /// Adds a remark to `findings` that a health check depends on a condition with an assumed
    /// result.
    pub(super) fn record(self, findings: &mut Findings) {
        match self.cause {
            Cause::UnsetVariable => findings.warn(Remark::new(
                self.line,
                "the condition affects health checks, and was evaluated with a variable that is \
                 not set",
                "if HAProxy runs with the variable, set it to the same value and convert again",
            )),
            Cause::NotEvaluated => findings.block(Remark::new(
                self.line,
                "the condition affects health checks, but cannot be evaluated without HAProxy",
                format!(
                    "for a version test, set {VERSION_VARIABLE} to HAProxy's version; otherwise \
                     evaluate the condition with `haproxy -cc`, and replace it with 1 or 0"
                ),
            )),
        }
    }
}

/// The result of an `.if` or `.elif` condition, with the reason why it is uncertain, if it is.
#[derive(Clone, Copy, Debug)]
pub(super) struct Truth {
    pub(super) value: bool,
    pub(super) doubt: Option<Doubt>,
}

impl Truth {
    const fn certain(value: bool) -> Self {
        Self { value, doubt: None }
    }

    const fn not(self) -> Self {
        Self {
            value: !self.value,
            ..self
        }
    }

    fn and(self, other: Self) -> Self {
        let is_certainly_false = |it: Self| !it.value && it.doubt.is_none();
        if is_certainly_false(self) || is_certainly_false(other) {
            return Self::certain(false);
        }
        Self {
            value: self.value && other.value,
            doubt: self.doubt.max(other.doubt),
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
    current: Truth,
    /// Whether a later `.elif` or `.else` branch of this block can still be taken.
    remaining: Truth,
}

impl Blocks {
    /// Returns whether all enclosing conditional branches of the current line are taken.
    pub(super) fn current(&self) -> Truth {
        self.0.last().map_or(Truth::certain(true), |it| it.current)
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
            }),
            ".elif" | ".else" | ".endif" => {}
            _ => return Ok([".diag", ".notice", ".warning", ".alert"].contains(&directive)),
        }
        let Some(block) = self.0.last_mut() else {
            let what = format!("{directive} has no matching .if");
            return Err(ConvertError::new(line.number, what, "remove the line"));
        };
        let condition = match directive {
            ".if" | ".elif" => evaluate(line, variables),
            _ => Truth::certain(true),
        };
        block.current = block.remaining.and(condition);
        block.remaining = block.remaining.and(condition.not());
        if directive == ".endif" {
            self.0.pop();
        }
        Ok(true)
    }

    pub(super) fn finish(&self) -> Result<(), ConvertError> {
        self.0.last().map_or(Ok(()), |block| {
            let what = ".if has no matching .endif";
            Err(ConvertError::new(block.line, what, "add .endif"))
        })
    }
}

fn evaluate(line: &Line, variables: &Variables<'_>) -> Truth {
    let words: Vec<_> = line.words[1..].iter().map(|word| word.text()).collect();
    let text = words.join(" ");
    let mut parser = Parser {
        rest: text.trim(),
        line: line.number,
        variables,
    };
    let parsed = match parser.rest {
        "" => Some(Truth::certain(false)),
        _ => parser.disjunction(0),
    };
    let is_valid = parser.rest.is_empty() && line.error.is_none();
    let Some(truth) = parsed.filter(|_| is_valid) else {
        return parser.assume(true, Cause::NotEvaluated);
    };
    let has_unset = line.words.iter().any(|word| word.unset.is_some());
    let unset = parser.assume(true, Cause::UnsetVariable).doubt;
    Truth {
        doubt: truth.doubt.max(line.doubt).max(unset.filter(|_| has_unset)),
        ..truth
    }
}

struct Parser<'a> {
    rest: &'a str,
    line: usize,
    variables: &'a Variables<'a>,
}

impl Parser<'_> {
    fn disjunction(&mut self, depth: usize) -> Option<Truth> {
        let mut any = Truth::certain(false);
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

    fn term(&mut self, depth: usize) -> Option<Truth> {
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
            return Some(Truth::certain(name.parse::<i64>().ok()? != 0));
        };
        let (arguments, rest) = rest.split_once(')')?;
        self.rest = rest.trim_start();
        self.predicate(name, arguments)
    }

    fn predicate(&self, name: &str, arguments: &str) -> Option<Truth> {
        let pair = || {
            let (first, second) = arguments.split_once(',')?;
            let quotes = ['"', '\''];
            Some((first.trim_matches(quotes), second.trim_matches(quotes)))
        };
        Some(match name {
            "defined" => match self.variables.get(arguments) {
                Some(_) => Truth {
                    value: true,
                    doubt: self.variables.doubt(arguments),
                },
                None => self.assume(false, Cause::UnsetVariable),
            },
            "streq" => Truth::certain(pair().map(|(a, b)| a == b)?),
            "strneq" => Truth::certain(pair().map(|(a, b)| a != b)?),
            "strstr" => Truth::certain(pair().map(|(a, b)| a.contains(b))?),
            "version_atleast" => self.version_at_least(&version(arguments)),
            "version_before" => self.version_at_least(&version(arguments)).not(),
            // Every packaged HAProxy has these features.
            "feature" if ["OPENSSL", "THREAD"].contains(&arguments) => Truth::certain(true),
            _ => self.assume(true, Cause::NotEvaluated),
        })
    }

    fn version_at_least(&self, required: &[u32]) -> Truth {
        let actual = self.variables.get(VERSION_VARIABLE).map(|it| version(&it));
        match actual {
            // `3.2` does not determine whether the version is at least `3.2.5`.
            Some(actual) if actual == required || !required.starts_with(&actual) => {
                Truth::certain(*actual >= *required)
            }
            // Conditional blocks exist since version 2.4.
            _ if *required <= [2, 4][..] => Truth::certain(true),
            _ => self.assume(true, Cause::NotEvaluated),
        }
    }

    const fn assume(&self, value: bool, cause: Cause) -> Truth {
        let line = self.line;
        Truth {
            value,
            doubt: Some(Doubt { cause, line }),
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
