//! Parses YAML or JSON into a tree with line numbers.

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};
use std::rc::Rc;

use saphyr_parser::{Event, Parser, ScalarStyle, ScanError};

use super::budget::Budget;
use crate::remark::{ConvertError, Remark, TokenCount};

/// Maximum nesting depth of lists and maps, which is also the limit of Envoy's protobuf parser.
const DEPTH: usize = 100;

#[derive(Debug)]
pub(super) struct Node {
    pub(super) line: usize,
    pub(super) value: Value,
    /// The nesting depth below this node, with YAML aliases expanded.
    levels: u32,
    /// The number of nodes that flattening this node's nested lists visits, with YAML aliases expanded.
    pub(super) flattened: u32,
}

/// The content of a YAML or JSON node. A YAML alias shares the node of its anchor.
#[derive(Debug)]
pub(super) enum Value {
    Null,
    /// A scalar without quotes, which can be a number or a boolean.
    Plain(Box<str>),
    Quoted(Box<str>),
    List(Vec<Rc<Node>>),
    Map(Vec<Entry>),
}

#[derive(Clone, Debug)]
pub(super) struct Entry {
    /// The line of the key.
    pub(super) line: usize,
    pub(super) key: Rc<str>,
    pub(super) node: Rc<Node>,
}

impl Entry {
    /// Returns whether the key is the protobuf field `name`, in snake case or camel case.
    pub(super) fn is(&self, name: &str) -> bool {
        let mut is_underscore = false;
        let camel = name.bytes().filter_map(|byte| {
            let capitalize = std::mem::replace(&mut is_underscore, byte == b'_');
            let upper = byte.to_ascii_uppercase();
            (!is_underscore).then_some(if capitalize { upper } else { byte })
        });
        *self.key == *name || self.key.bytes().eq(camel)
    }

    /// Returns whether the key is one of the space-separated protobuf fields in `names`.
    pub(super) fn is_any(&self, names: &str) -> bool {
        names.split(' ').any(|name| self.is(name))
    }
}

pub(super) struct Document {
    pub(super) root: Rc<Node>,
    /// The remark that later YAML documents are ignored, if the file has more than one document.
    pub(super) trailing: Option<Remark>,
}

pub(super) fn parse(text: &str, budget: &Budget) -> Result<Document, ConvertError> {
    // The parser can buffer any number of tokens before its first event, so they are counted first.
    let (mut tokens, mut line) = (TokenCount::default(), 1);
    for pair in text.as_bytes().array_windows() {
        match pair {
            [b'\n', _] => line += 1,
            [b',' | b':' | b'[' | b'{', _] | [b'-' | b'?', b' ' | b'\t' | b'\n'] => {
                tokens.add(1, line)?
            }
            _ => {}
        }
    }
    let mut text = json_as_yaml(text);
    // Without the marker, a JSON document could be a key, and the parser would buffer all of it.
    if text.starts_with(['{', '[']) {
        text = format!("--- {text}").into();
    }
    let mut first_error = None;
    loop {
        let builder = Builder {
            budget,
            open: Vec::new(),
            anchors: HashMap::new(),
            root: None,
        };
        let error = match builder.build(&text)? {
            Ok(document) => return Ok(document),
            Err(error) => error,
        };
        let line = error.marker().line().max(1);
        // Envoy accepts any indentation between brackets, which the YAML specification forbids.
        let is_indentation = matches!(
            error.info(),
            "invalid indentation" | "invalid indentation in flow construct"
        );
        let error: &ScanError = first_error.get_or_insert(error);
        if !is_indentation || !budget.spend(text.len()) {
            return Err(ConvertError::new(
                error.marker().line().max(1),
                format!("the file is neither YAML nor JSON: {}", error.info()),
                "correct this line or the one before it",
            ));
        }
        let lines_before = text.split_inclusive(['\n', '\r']).take(line - 1);
        let start = lines_before.map(str::len).sum();
        text.to_mut().insert_str(start, &" ".repeat(DEPTH));
    }
}

/// Replaces the `\u` escapes of surrogate pairs in a JSON document with their characters, because
/// YAML does not support such escapes.
fn json_as_yaml(text: &str) -> Cow<'_, str> {
    if !text.trim_start().starts_with(['{', '[']) || !text.contains("\\u") {
        return text.into();
    }
    let pair = |rest: &str| {
        let unit = |at| u16::from_str_radix(rest.get(at..at + 6)?.strip_prefix("\\u")?, 16).ok();
        let decoded = char::decode_utf16([unit(0)?, unit(6)?]).next()?.ok()?;
        (decoded.len_utf16() == 2).then_some(decoded)
    };
    let (mut yaml, mut rest) = (String::new(), text);
    while let Some(at) = rest.find('\\') {
        yaml.push_str(&rest[..at]);
        rest = &rest[at..];
        if let Some(decoded) = pair(rest) {
            yaml.push(decoded);
            rest = &rest[12..];
        } else {
            let length = if rest.starts_with("\\\\") { 2 } else { 1 };
            yaml.push_str(&rest[..length]);
            rest = &rest[length..];
        }
    }
    (yaml + rest).into()
}

struct Builder<'a> {
    budget: &'a Budget,
    /// The unfinished lists and maps, outermost first.
    open: Vec<Open>,
    anchors: HashMap<usize, Rc<Node>>,
    root: Option<Rc<Node>>,
}

struct Open {
    line: usize,
    anchor: usize,
    is_map: bool,
    /// The items of a list, or the alternating keys and values of a map, each with its line.
    children: Vec<(usize, Rc<Node>)>,
}

impl Builder<'_> {
    /// Builds the tree of the first YAML document in `text`. A syntax error is returned in the
    /// inner `Result`, and any other error in the outer one.
    fn build(mut self, text: &str) -> Result<Result<Document, ScanError>, ConvertError> {
        let mut events = Parser::new_from_str(text);
        for event in events.by_ref() {
            match event {
                Ok((Event::DocumentEnd, _)) if self.root.is_some() => break,
                Ok((event, span)) => self.add(event, span.start.line())?,
                Err(error) => return Ok(Err(error)),
            }
        }
        let trailing = events.find_map(|event| match event {
            Ok((Event::MappingStart(..) | Event::SequenceStart(..), span)) => {
                Some(span.start.line())
            }
            Ok(_) => None,
            Err(error) => Some(error.marker().line().max(1)),
        });
        let trailing = trailing.map(|line| {
            Remark::new(
                line,
                "only the first YAML document is converted, because Envoy reads no others",
                "to convert another document, put it in its own file",
            )
        });
        let root = self.root.ok_or_else(|| {
            ConvertError::new(1, "the file is empty", "specify Envoy's configuration file")
        })?;
        Ok(Ok(Document { root, trailing }))
    }

    fn add(&mut self, event: Event<'_>, line: usize) -> Result<(), ConvertError> {
        let is_map = matches!(event, Event::MappingStart(..));
        let (anchor, start, value) = match event {
            Event::Scalar(text, style, anchor, tag) => {
                let tag = tag.as_ref().map(|tag| tag.suffix.as_str());
                let is_plain = style == ScalarStyle::Plain && tag != Some("str");
                let value = match text.as_ref() {
                    // Envoy skips a key with this tag, which is meant to hold anchors.
                    _ if tag == Some("ignore") => Value::Null,
                    "" | "~" | "null" | "Null" | "NULL" if is_plain => Value::Null,
                    text if is_plain => Value::Plain(text.into()),
                    text => Value::Quoted(text.into()),
                };
                (anchor, line, value)
            }
            Event::SequenceStart(anchor, _) | Event::MappingStart(anchor, _) => {
                self.open.push(Open {
                    line,
                    anchor,
                    is_map,
                    children: Vec::new(),
                });
                return check_depth(self.open.len(), line);
            }
            Event::SequenceEnd | Event::MappingEnd => match self.open.pop() {
                Some(open) => (open.anchor, open.line, self.close(open)?),
                None => return Ok(()),
            },
            Event::Alias(anchor) => {
                let node = self.anchors.get(&anchor).cloned().ok_or_else(|| {
                    let message = "an alias refers to the value that contains it";
                    ConvertError::new(line, message, "replace the alias with an explicit value")
                })?;
                self.attach(line, node);
                return Ok(());
            }
            _ => return Ok(()),
        };
        let levels = match &value {
            Value::List(list) => list.iter().map(|node| node.levels + 1).max(),
            Value::Map(map) => map.iter().map(|entry| entry.node.levels + 1).max(),
            _ => None,
        };
        let flattened = match &value {
            Value::List(list) => list
                .iter()
                .map(|it| it.flattened)
                .fold(1, u32::saturating_add),
            _ => 1,
        };
        let node = Rc::new(Node {
            line: start,
            flattened,
            value,
            levels: levels.unwrap_or_default(),
        });
        check_depth(node.levels as usize, start)?;
        if anchor > 0 {
            self.anchors.insert(anchor, Rc::clone(&node));
        }
        self.attach(start, node);
        Ok(())
    }

    fn attach(&mut self, line: usize, node: Rc<Node>) {
        match self.open.last_mut() {
            Some(parent) => parent.children.push((line, node)),
            None => self.root = Some(node),
        }
    }

    /// Completes a list or a map, and applies the merge keys (`<<`) of a map.
    fn close(&self, open: Open) -> Result<Value, ConvertError> {
        let mut children = open.children.into_iter();
        if !open.is_map {
            return Ok(Value::List(children.map(|(_, node)| node).collect()));
        }
        let (mut entries, mut merges) = (Vec::new(), Vec::new());
        while let Some(((line, key), (_, node))) = children.next().zip(children.next()) {
            let is_mergeable = matches!(node.value, Value::Map(_) | Value::List(_));
            let key = match &key.value {
                Value::Null => continue,
                Value::Plain(key) if &**key == "<<" && is_mergeable => {
                    merges.push(node);
                    continue;
                }
                Value::Plain(key) | Value::Quoted(key) => &**key,
                // This is how a template placeholder such as {{ port }} parses.
                Value::List(_) | Value::Map(_) => "{...}",
            };
            self.budget.spend(key.len());
            self.budget.check(line)?;
            let key = key.into();
            entries.push(Entry { line, key, node });
        }
        if !merges.is_empty() {
            self.merge(&merges, &mut entries)?;
        }
        Ok(Value::Map(entries))
    }

    /// Appends the entries of `sources` whose keys are not yet in `entries`.
    fn merge(&self, sources: &[Rc<Node>], entries: &mut Vec<Entry>) -> Result<(), ConvertError> {
        let mut known: HashSet<Rc<str>> = entries.iter().map(|it| Rc::clone(&it.key)).collect();
        let sources = sources.iter().flat_map(|source| match &source.value {
            Value::List(list) => list.as_slice(),
            _ => std::slice::from_ref(source),
        });
        for source in sources {
            let Value::Map(map) = &source.value else {
                let message = "a merge key (<<) refers to a value that is not a map";
                return Err(ConvertError::new(source.line, message, "merge only maps"));
            };
            let keys: usize = map.iter().map(|entry| entry.key.len()).sum();
            self.budget.spend(1 + keys + 8 * map.len());
            self.budget.check(source.line)?;
            let new = map.iter().filter(|it| known.insert(Rc::clone(&it.key)));
            entries.extend(new.cloned());
        }
        Ok(())
    }
}

fn check_depth(depth: usize, line: usize) -> Result<(), ConvertError> {
    if depth <= DEPTH {
        return Ok(());
    }
    let message = format!("the document is nested more than {DEPTH} levels deep");
    let hint = "check that the file is an Envoy configuration";
    Err(ConvertError::new(line, message, hint))
}
