//! Collects the remarks of a conversion.

use std::collections::BTreeSet;

use super::syntax::{Directive, Word};
use crate::remark::{Remark, Severity};

/// The maximum number of arguments that are examined in one directive. The limit bounds the work,
/// because many checks can inherit the same directive.
pub(super) const ARGUMENTS_MAX: usize = 16;

pub(super) const SET_KEYS: &str = "set origin keys that have the same effect";

#[derive(Default)]
pub(super) struct Report {
    /// The line, message, help text and severity of each remark. The set removes the duplicates that
    /// arise when many checks inherit one directive.
    pub(super) remarks: BTreeSet<(usize, String, String, Severity)>,
    /// The first reason why the check that is being converted would give wrong verdicts.
    pub(super) defect: Option<String>,
    /// The total size of the directive arguments that were read, in bytes. An inherited argument
    /// counts once for each check.
    pub(super) argument_bytes: usize,
}

impl Report {
    /// Records a remark about a difference from nginx that does not affect verdicts.
    pub(super) fn warn(&mut self, line: usize, message: impl Into<String>, help: &str) {
        self.remarks
            .insert((line, message.into(), help.into(), Severity::Warning));
    }

    /// Records a remark about a difference from nginx that can change a verdict. The affected
    /// origins are commented out.
    pub(super) fn reject(&mut self, line: usize, message: impl Into<String>, help: &str) {
        let message = message.into();
        self.warn(
            line,
            format!("{message}; the affected origins are commented out"),
            &format!("{help}, then uncomment the origins"),
        );
        self.defect.get_or_insert(message);
    }

    /// Rejects a directive that the converter does not know.
    pub(super) fn reject_unknown(&mut self, directive: &Directive) {
        self.reject(directive.line, describe_unknown(directive), SET_KEYS);
    }

    /// Reports a directive that the converter does not know, and that is not part of a check.
    pub(super) fn warn_unknown(&mut self, directive: &Directive) {
        let help = "no action is needed unless the directive affects health checks";
        self.warn(directive.line, describe_unknown(directive), help);
    }

    /// Reports an unknown argument of a directive that does not define a check.
    pub(super) fn warn_argument(&mut self, directive: &Directive, word: &Word) {
        let help = "no action is needed unless the parameter affects health checks";
        self.warn(word.line, describe_argument(directive, word), help);
    }

    /// Rejects an argument of `directive` that is unknown or has an invalid value.
    pub(super) fn reject_argument(&mut self, directive: &Directive, word: &Word) {
        self.reject(word.line, describe_argument(directive, word), SET_KEYS);
    }

    /// Returns the arguments of `directive`. Rejects it unless it has exactly `N` of them.
    pub(super) fn arguments<'a, const N: usize>(
        &mut self,
        directive: &'a Directive,
    ) -> Option<[&'a str; N]> {
        for (index, word) in directive.args.iter().take(ARGUMENTS_MAX).enumerate() {
            self.argument_bytes += word.text.len();
            if index >= N {
                self.reject_argument(directive, word);
            }
        }
        if directive.args.len() < N {
            let message = format!("{} has too few arguments", directive.name);
            self.reject(directive.line, message, SET_KEYS);
            return None;
        }

        Some(std::array::from_fn(|index| directive.arg(index)))
    }

    /// Parses the only argument of `directive`, and rejects an invalid one.
    pub(super) fn value<'a, T>(
        &mut self,
        directive: &'a Directive,
        parse: impl FnOnce(&'a str) -> Option<T>,
    ) -> Option<T> {
        let [text] = self.arguments(directive)?;
        let value = parse(text);
        if value.is_none() {
            self.reject_argument(directive, &directive.args[0]);
        }
        value
    }

    pub(super) fn extend(&mut self, remarks: Vec<Remark>) {
        for remark in remarks {
            self.remarks
                .insert((remark.line, remark.message, remark.help, remark.severity));
        }
    }
}

fn describe_unknown(directive: &Directive) -> String {
    format!("the directive {:?} is not converted", directive.name)
}

fn describe_argument(directive: &Directive, word: &Word) -> String {
    let (text, name) = (&word.text, &directive.name);
    format!("the parameter {text:?} of {name} is not converted")
}
