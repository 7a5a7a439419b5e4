//! Tracks which directives and parameters the converter has consumed.
//!
//! The converter reaches directives only through a [`Scope`], and parameters only through
//! [`Parameters`]. Both return the parts that were never requested, and those become remarks.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, HashMap};

use super::report::Report;
use super::syntax::{Directive, Word};

/// The directives of one nginx block, with a link to the enclosing block. It tracks which
/// directives the converter has consumed.
pub(super) struct Scope<'a> {
    parent: Option<&'a Scope<'a>>,
    by_name: HashMap<&'a str, Group<'a>>,
    /// The name prefixes of the directives that a check in or below this block can inherit.
    inherited_prefixes: RefCell<BTreeSet<String>>,
}

#[derive(Default)]
struct Group<'a> {
    directives: Vec<&'a Directive>,
    is_consumed: Cell<bool>,
}

impl<'a> Scope<'a> {
    pub(super) fn new(directives: &'a [Directive], parent: Option<&'a Self>) -> Self {
        let mut by_name: HashMap<&str, Group<'_>> = HashMap::new();
        for directive in directives {
            let group = by_name.entry(&directive.name).or_default();
            group.directives.push(directive);
        }
        Self {
            parent,
            by_name,
            inherited_prefixes: RefCell::default(),
        }
    }

    /// Consumes and returns the directives called `name` in this block.
    pub(super) fn own(&self, name: &str) -> &[&'a Directive] {
        self.by_name.get(name).map_or(&[], |group| {
            group.is_consumed.set(true);
            &group.directives
        })
    }

    /// Returns the directives called `name` from the innermost enclosing block that has any. Marks
    /// them as consumed, along with the overridden directives in outer blocks.
    pub(super) fn inherited(&self, name: &str) -> &[&'a Directive] {
        let outer = self.parent.map_or(&[][..], |parent| parent.inherited(name));
        match self.own(name) {
            [] => outer,
            own => own,
        }
    }

    /// Returns the same directives as [`inherited`](Self::inherited), without consuming them.
    pub(super) fn peek(&self, name: &str) -> &[&'a Directive] {
        match (self.by_name.get(name), self.parent) {
            (Some(group), _) => &group.directives,
            (None, Some(parent)) => parent.peek(name),
            (None, None) => &[],
        }
    }

    /// Parses the argument of the directive `name` that applies in this block.
    pub(super) fn value<T>(
        &self,
        name: &str,
        report: &mut Report,
        parse: impl FnOnce(&'a str) -> Option<T>,
    ) -> Option<T> {
        report.value(self.inherited(name).last()?, parse)
    }

    /// Records that a check inherits directives whose names start with `prefix`.
    pub(super) fn inherit_prefix(&self, prefix: &str) {
        let is_new = self.inherited_prefixes.borrow_mut().insert(prefix.into());
        if let Some(parent) = self.parent.filter(|_| is_new) {
            parent.inherit_prefix(prefix);
        }
    }

    /// Returns whether a check in or below this block can inherit the directive `name`.
    pub(super) fn is_inherited(&self, name: &str) -> bool {
        let prefixes = self.inherited_prefixes.borrow();
        prefixes.iter().any(|prefix| name.starts_with(prefix))
    }

    /// Returns the directives of this block that were not consumed, in the order of their lines.
    pub(super) fn unconsumed(&self) -> Vec<&'a Directive> {
        let groups = self.by_name.values().filter(|it| !it.is_consumed.get());
        let mut rest: Vec<_> = groups.flat_map(|it| &it.directives).copied().collect();
        rest.sort_by_key(|directive| (directive.line, &directive.name));
        rest
    }
}

/// The `name` and `name=value` parameters of one directive.
pub(super) struct Parameters<'a> {
    directive: &'a Directive,
    pub(super) unconsumed: Vec<&'a Word>,
}

impl<'a> Parameters<'a> {
    /// Collects the parameters of `directive`, skipping its first `positional` arguments.
    pub(super) fn new(directive: &'a Directive, positional: usize) -> Self {
        Self {
            directive,
            unconsumed: directive.args.iter().skip(positional).collect(),
        }
    }

    /// Consumes the parameter `name`, and returns whether it was present.
    pub(super) fn flag(&mut self, name: &str) -> bool {
        let before = self.unconsumed.len();
        self.unconsumed.retain(|word| word.text != name);
        self.unconsumed.len() < before
    }

    /// Consumes `name=value` and returns the last value. An invalid value stays unconsumed.
    pub(super) fn value<T>(
        &mut self,
        name: &str,
        parse: impl Fn(&'a str) -> Option<T>,
    ) -> Option<T> {
        let mut last = None;
        self.unconsumed.retain(|&word| {
            let text = word.text.strip_prefix(name);
            let value = text.and_then(|text| parse(text.strip_prefix('=')?));
            value.map(|value| last = Some(value)).is_none()
        });
        last
    }

    /// Rejects every parameter that was not consumed.
    pub(super) fn finish(self, report: &mut Report) {
        for word in self.unconsumed {
            report.reject_argument(self.directive, word);
        }
    }
}
