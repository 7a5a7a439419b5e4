//! Typed access to the tree, which records every field that the converter reads.
//!
//! Reading one field of a map opens that map. When a [`Scope`] is finished, each field of an opened
//! map that was not read produces a remark, so a converter cannot skip a field by accident. The
//! accessors accept the same spellings as Envoy, and report a value that has the wrong type.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::rc::Rc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;

use super::budget::Budget;
use super::tree::{Entry, Node, Value};
use crate::converted::Converted;
use crate::findings::Findings;

use crate::remark::{Remark, Severity};

/// The units of the conversion's work budget that are charged for each remark.
const REMARK_WORK: usize = 100;
/// The units of the conversion's work budget that are charged for each list item.
const ITEM_WORK: usize = 32;

/// Tracks which fields were read in one part of an Envoy configuration, and collects the remarks
/// about that part.
pub(super) struct Scope {
    budget: Rc<Budget>,
    /// The YAML maps that the converter has accessed, each with one flag per entry that records
    /// whether the entry was read.
    opened: RefCell<Vec<(Rc<Node>, Vec<bool>)>>,
    indices: RefCell<HashMap<*const Node, usize>>,
    findings: RefCell<Findings>,
}

/// The effect of an unknown field on the origins that depend on a [`Scope`].
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Unknown {
    /// An unknown field comments out the origins, because it could change a verdict.
    Disables,
    /// An unknown field only produces a remark, because most fields in the scope affect only
    /// traffic.
    IsReported,
}

impl Scope {
    pub(super) fn new(budget: &Rc<Budget>) -> Self {
        Self {
            budget: Rc::clone(budget),
            opened: RefCell::default(),
            indices: RefCell::default(),
            findings: RefCell::default(),
        }
    }

    pub(super) fn root<'a>(&'a self, node: &'a Rc<Node>) -> Field<'a> {
        Field {
            scope: self,
            node,
            name: "the configuration",
            line: node.line,
        }
    }

    /// Moves the remarks to `out`. Returns the reason to comment out dependent origins, if any.
    pub(super) fn finish(&self, unknown: Unknown, out: &mut Converted) -> Option<String> {
        let mut findings = self.findings.take();
        self.indices.take();
        for (node, read) in self.opened.take() {
            let Value::Map(map) = &node.value else {
                continue;
            };
            let entries = || map.iter().zip(&read);
            let mut known = HashSet::new();
            if read.contains(&false) {
                known.extend(entries().filter(|(_, read)| **read).map(|(it, _)| &it.key));
            }
            for (Entry { line, key, .. }, _) in entries().filter(|(_, read)| !**read) {
                if !self.budget.spend(REMARK_WORK + key.len()) {
                    break;
                }
                let message = format!("the field {key} is not converted");
                let help = "check the field's spelling, and add an equivalent origin key if it \
                            affects the health check";
                if known.contains(key) {
                    let message = format!("{key} appears twice; Envoy uses the last value");
                    findings.remark(*line, message, "remove one of the values");
                } else if unknown == Unknown::Disables {
                    findings.disable(*line, message, help);
                } else {
                    findings.remark(*line, message, help);
                }
            }
        }
        findings.finish(out)
    }

    fn mark(&self, node: &Rc<Node>, entries: usize, read: impl IntoIterator<Item = usize>) {
        if entries == 0 {
            return;
        }
        let (mut indices, mut opened) = (self.indices.borrow_mut(), self.opened.borrow_mut());
        let index = *indices.entry(Rc::as_ptr(node)).or_insert_with(|| {
            opened.push((Rc::clone(node), vec![false; entries]));
            opened.len() - 1
        });
        for entry in read {
            opened[index].1[entry] = true;
        }
    }
}

/// A value in an Envoy configuration, with the name and the line of its key.
#[derive(Clone, Copy)]
pub(super) struct Field<'a> {
    scope: &'a Scope,
    pub(super) node: &'a Rc<Node>,
    pub(super) name: &'a str,
    pub(super) line: usize,
}

impl<'a> Field<'a> {
    /// Returns a copy of this field that records its reads and remarks in `scope`.
    pub(super) const fn within(self, scope: &'a Scope) -> Self {
        Self { scope, ..self }
    }

    /// Calls `write` with the findings of this field's scope, if the budget allows another remark.
    pub(super) fn record(self, write: impl FnOnce(&mut Findings)) {
        if self.scope.budget.spend(REMARK_WORK) {
            write(&mut self.scope.findings.borrow_mut());
        }
    }

    /// Records a warning about a difference from Envoy that does not require commenting out origins.
    pub(super) fn remark(self, message: impl Into<String>, help: &str) {
        self.record(|findings| findings.remark(self.line, message, help));
    }

    /// Records a remark about a difference from Envoy that can cause wrong verdicts. The affected
    /// origins are commented out.
    pub(super) fn disable(self, message: impl Into<String>, help: &str) {
        self.record(|findings| findings.disable(self.line, message, help));
    }

    /// Reports the field `name` as not converted, if it is present.
    pub(super) fn report_unconverted(self, name: &'static str, severity: Severity, help: &str) {
        if let Some(field) = self.get(name) {
            let remark = Remark::new(field.line, format!("{name} is not converted"), help);
            field.record(|findings| findings.remarks.push(remark.with_severity(severity)));
        }
    }

    /// Calls `write` with the list of remarks of this field's scope, so that `write` can append to
    /// it.
    pub(super) fn with_remarks(self, write: impl FnOnce(&mut Vec<Remark>)) {
        write(&mut self.scope.findings.borrow_mut().remarks);
    }

    /// Returns `value`. If it is `None`, reports that the field is not `expected`.
    fn expect<T>(self, value: Option<T>, expected: &str) -> Option<T> {
        if value.is_none() {
            let message = format!("{} is not {expected}", self.name);
            self.disable(message, "correct the value, which Envoy also rejects");
        }
        value
    }

    /// Returns the entries of this map, without enabling remarks about its unread fields.
    pub(super) fn entries(self) -> &'a [Entry] {
        let map = match &self.node.value {
            Value::Map(map) => Some(map.as_slice()),
            Value::Null => Some(&[][..]),
            _ => None,
        };
        let map = self.expect(map, "a map");
        let map = map.filter(|map| self.scope.budget.spend(1 + map.len()));
        map.unwrap_or_default()
    }

    pub(super) const fn child(self, entry: &'a Entry, name: &'a str) -> Self {
        Self {
            scope: self.scope,
            node: &entry.node,
            name,
            line: entry.line,
        }
    }

    /// Reads the field `name`. A null value counts as absent.
    pub(super) fn get(self, name: &'static str) -> Option<Self> {
        let entries = self.entries();
        let index = entries.iter().rposition(|entry| entry.is(name));
        self.scope.mark(self.node, entries.len(), index);
        let entry = &entries[index?];
        (!matches!(entry.node.value, Value::Null)).then(|| self.child(entry, name))
    }

    /// Reads a field that Envoy requires, and reports its absence.
    pub(super) fn require(self, name: &'static str) -> Option<Self> {
        let field = self.get(name);
        if field.is_none() {
            let message = format!("{} has no {name}", self.name);
            self.disable(message, "add the field, which Envoy also requires");
        }
        field
    }

    pub(super) fn at(self, path: &[&'static str]) -> Option<Self> {
        path.iter().try_fold(self, |field, name| field.get(name))
    }

    /// Marks the fields in the space-separated `names` as read, because they do not affect a check.
    pub(super) fn ignore(self, names: &str) {
        let entries = self.entries();
        let ignored = (0..entries.len()).filter(|index| entries[*index].is_any(names));
        self.scope.mark(self.node, entries.len(), ignored);
    }

    /// Marks all fields as read, because a remark already covers the whole map.
    pub(super) fn ignore_all(self) {
        let entries = self.entries().len();
        self.scope.mark(self.node, entries, 0..entries);
    }

    /// Returns the items of this list. As in Envoy, a single value counts as a list of one item,
    /// and nested lists are flattened.
    pub(super) fn items(self) -> Vec<Self> {
        let mut items = Vec::new();
        let is_list = matches!(self.node.value, Value::List(_));
        if !is_list || (self.scope.budget).spend(ITEM_WORK * self.node.flattened as usize) {
            self.flatten(&mut items);
        }
        items
    }

    fn flatten(self, items: &mut Vec<Self>) {
        let Value::List(list) = &self.node.value else {
            return items.push(self);
        };
        for node in list {
            let line = node.line;
            Self { node, line, ..self }.flatten(items);
        }
    }

    pub(super) fn list(self, name: &'static str) -> Vec<Self> {
        self.get(name).map(Self::items).unwrap_or_default()
    }

    pub(super) fn as_text(self) -> Option<&'a str> {
        let text = match &self.node.value {
            Value::Plain(text) | Value::Quoted(text) => Some(&**text),
            _ => None,
        };
        let text = self.expect(text, "a string")?;
        self.scope.budget.spend(text.len()).then_some(text)
    }

    /// Reads a string field. As in protobuf, an empty string counts as absent.
    pub(super) fn text(self, name: &'static str) -> Option<&'a str> {
        self.get(name)?.as_text().filter(|text| !text.is_empty())
    }

    /// Returns the text of a scalar or of a protobuf wrapper (`{value: 3}`), and whether the text
    /// is unquoted. Returns an empty string for any other value.
    fn scalar(self) -> (&'a str, bool) {
        let value = match &self.node.value {
            Value::Map(map) if map.len() == 1 && map[0].is("value") => &map[0].node.value,
            value => value,
        };
        match value {
            Value::Plain(text) if self.scope.budget.spend(text.len()) => (text, true),
            Value::Quoted(text) if self.scope.budget.spend(text.len()) => (text, false),
            _ => ("", false),
        }
    }

    pub(super) fn as_number(self) -> Option<u64> {
        let (text, is_plain) = self.scalar();
        self.expect(parse_integer(text, is_plain), "a non-negative integer")
    }

    pub(super) fn number(self, name: &'static str) -> Option<u64> {
        self.get(name)?.as_number()
    }

    /// Reads a port. As in protobuf, 0 counts as absent.
    pub(super) fn port(self, name: &'static str) -> Option<u16> {
        let field = self.get(name)?;
        let port = field.expect(u16::try_from(field.as_number()?).ok(), "a valid port");
        port.filter(|port| *port > 0)
    }

    pub(super) fn boolean(self, name: &'static str) -> Option<bool> {
        let field = self.get(name)?;
        field.expect(parse_boolean(field.scalar().0), "true or false")
    }

    /// Reads a boolean field, and returns it only if it is true.
    pub(super) fn flag(self, name: &'static str) -> Option<Self> {
        self.get(name).filter(|_| self.boolean(name) == Some(true))
    }

    /// Reads an enum, by its name in any letter case or by its index in `values`.
    pub(super) fn choice(
        self,
        name: &'static str,
        values: &[&'static str],
    ) -> Option<&'static str> {
        let field = self.get(name)?;
        let (text, _) = field.scalar();
        let named = values.iter().find(|it| it.eq_ignore_ascii_case(text));
        let value = named.or_else(|| values.get(text.parse::<usize>().ok()?));
        field.expect(value.copied(), &format!("one of {}", values.join(", ")))
    }

    /// Returns a positive duration, written as `1.5s` or `{seconds: 1, nanos: 500000000}`.
    pub(super) fn as_duration(self) -> Option<Duration> {
        let seconds = match &self.node.value {
            Value::Map(_) => {
                let [seconds, nanos] = ["seconds", "nanos"].map(|it| self.number(it).unwrap_or(0));
                Some(seconds as f64 + nanos as f64 / 1e9)
            }
            _ => (self.scalar().0.strip_suffix('s')).and_then(|text| text.parse().ok()),
        };
        // Envoy's timers have a resolution of one millisecond.
        let duration = seconds
            .filter(|seconds: &f64| seconds.is_finite() && *seconds > 0.0)
            .map(|seconds| Duration::from_millis((seconds * 1e3).round() as u64));
        self.expect(duration, "a valid duration, such as 0.5s")
    }

    /// Returns a `HealthCheck.Payload`, which is hexadecimal `text` or Base64 `binary`.
    pub(super) fn as_payload(self) -> Option<Vec<u8>> {
        if let Some(field) = self.get("binary") {
            let text = field.as_text()?.trim_end_matches('=');
            let standard = text.replace('-', "+").replace('_', "/");
            return field.expect(STANDARD_NO_PAD.decode(standard).ok(), "valid Base64");
        }
        let field = self.require("text")?;
        let bytes = crate::keys::hex(field.as_text()?.as_bytes());
        field.expect(bytes, "a sequence of hexadecimal bytes")
    }

    /// Returns the last part of `@type`, such as `UpstreamTlsContext`.
    pub(super) fn type_name(self) -> Option<&'a str> {
        self.text("@type")?.rsplit('.').next()
    }

    /// Serializes this `google.protobuf.Value` in a canonical form, so that equal values give equal
    /// strings.
    pub(super) fn canonical(self) -> String {
        match &self.node.value {
            Value::Null => "null".to_owned(),
            Value::Plain(_) | Value::Quoted(_) => {
                let (text, is_plain) = self.scalar();
                let boolean = parse_boolean(text).map(|it| it.to_string());
                let typed = boolean.or_else(|| text.parse::<i32>().ok().map(|it| it.to_string()));
                typed
                    .filter(|_| is_plain)
                    .unwrap_or_else(|| format!("{text:?}"))
            }
            Value::List(_) => {
                let items: Vec<String> = self.items().into_iter().map(Self::canonical).collect();
                format!("[{}]", items.join(","))
            }
            Value::Map(_) => format!("{{{}}}", self.pairs().join(",")),
        }
    }

    /// Returns the entries of a `google.protobuf.Struct` as sorted `key:value` strings in canonical
    /// form.
    pub(super) fn pairs(self) -> Vec<String> {
        let entries = self.entries().iter();
        let mut pairs: Vec<String> = entries
            .take_while(|entry| self.scope.budget.spend(8 + entry.key.len()))
            .map(|entry| {
                let value = self.child(entry, self.name).canonical();
                format!("{:?}:{value}", entry.key)
            })
            .collect();
        pairs.sort();
        pairs
    }
}

fn parse_boolean(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "y" | "on" => Some(true),
        "false" | "no" | "n" | "off" => Some(false),
        _ => None,
    }
}

/// Parses an integer. Without quotes, Envoy reads `0x50` as hexadecimal and `0120` as octal.
fn parse_integer(text: &str, is_plain: bool) -> Option<u64> {
    let digits = text.strip_prefix('+').unwrap_or(text).to_ascii_lowercase();
    let prefixed = match digits.strip_prefix("0x") {
        Some(hexadecimal) => u64::from_str_radix(hexadecimal, 16).ok(),
        None => (digits.strip_prefix('0')).and_then(|it| u64::from_str_radix(it, 8).ok()),
    };
    prefixed.filter(|_| is_plain).or_else(|| {
        let number: f64 = digits.parse().ok()?;
        (number >= 0.0 && number.fract() == 0.0).then_some(number as u64)
    })
}
