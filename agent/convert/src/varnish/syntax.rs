//! Parses the `backend` and `probe` declarations of a VCL program.
//!
//! A [`Block`] records which attributes were read, so that the others can be reported.

use std::cell::Cell;
use std::time::Duration;

use super::tokens::{Text, Token};
use crate::converted::Converted;
use crate::findings::Findings;
use crate::is_listed;
use crate::remark::ConvertError;

/// The top-level statements of Varnish and Fastly that declare no backend and no probe.
const UNRELATED: &str = "acl director import penaltybox pragma ratecounter sub table vcl";

#[derive(Default)]
pub(super) struct Declarations<'a> {
    pub(super) backends: Vec<(&'a str, Block<'a>)>,
    pub(super) probes: Vec<(&'a str, Block<'a>)>,
}

/// The attributes of a backend or a probe.
pub(super) struct Block<'a> {
    pub(super) line: usize,
    attributes: Vec<Attribute<'a>>,
}

pub(super) struct Attribute<'a> {
    pub(super) line: usize,
    pub(super) name: &'a str,
    /// The tokens between the equals sign and the semicolon.
    tokens: &'a [Token],
    /// The value of an inline `.probe`.
    pub(super) block: Option<Block<'a>>,
    is_read: Cell<bool>,
}

impl<'a> Block<'a> {
    /// Returns the attribute `name`, and marks it as read.
    pub(super) fn get(&self, name: &str) -> Option<&Attribute<'a>> {
        let attribute = self.attributes.iter().find(|it| it.name == name)?;
        attribute.is_read.set(true);
        Some(attribute)
    }

    /// Returns the line of the attribute `name`, or else the line of the block.
    pub(super) fn line_of(&self, name: &str) -> usize {
        let attribute = self.attributes.iter().find(|it| it.name == name);
        attribute.map_or(self.line, |it| it.line)
    }

    /// Marks the attributes in the space-separated `names` as read, because they do not affect a probe.
    pub(super) fn ignore(&self, names: &str) {
        for name in names.split(' ') {
            self.get(name);
        }
    }

    /// Returns whether an attribute is in `names`, without marking it as read.
    pub(super) fn has_any(&self, names: &str) -> bool {
        self.attributes.iter().any(|it| is_listed(names, it.name))
    }

    /// Reports every attribute that was not read, because any of them can change a verdict.
    pub(super) fn report_unread(&self, findings: &mut Findings) {
        for Attribute { line, name, .. } in self.attributes.iter().filter(|it| !it.is_read.get()) {
            if *name == "include" {
                findings.disable(*line, "the included file was not read", INCLUDE_HELP);
            } else {
                findings.disable(
                    *line,
                    format!(".{name} is not converted"),
                    "check that the attribute is spelled correctly and conflicts with no other, \
                     and add an equivalent origin key if it affects the probe",
                );
            }
        }
    }

    fn parse<T>(
        &self,
        name: &str,
        expected: &str,
        parse: impl FnOnce(&[&'a str]) -> Option<T>,
    ) -> Result<Option<T>, ConvertError> {
        let Some(attribute) = self.get(name) else {
            return Ok(None);
        };
        let words: Option<Vec<&str>> = attribute.tokens.iter().map(Token::content).collect();
        let value = words.and_then(|words| parse(&words)).ok_or_else(|| {
            let message = format!("the value of .{name} is not {expected}");
            ConvertError::new(attribute.line, message, "correct the value")
        });
        value.map(Some)
    }

    pub(super) fn texts(&self, name: &str) -> Result<Option<Vec<&'a str>>, ConvertError> {
        self.parse(name, "a list of strings", |words| Some(words.to_vec()))
    }

    pub(super) fn text(&self, name: &str) -> Result<Option<&'a str>, ConvertError> {
        self.parse(name, "one string", single)
    }

    pub(super) fn number(&self, name: &str) -> Result<Option<u32>, ConvertError> {
        self.parse(name, "a valid number", |words| single(words)?.parse().ok())
    }

    pub(super) fn boolean(&self, name: &str) -> Result<Option<bool>, ConvertError> {
        self.parse(name, "true or false", |words| match single(words)? {
            "true" | "1" | "always" => Some(true),
            "false" | "0" | "never" => Some(false),
            _ => None,
        })
    }

    /// Returns a duration. Its number and its unit can be separate tokens.
    pub(super) fn duration(&self, name: &str) -> Result<Option<Duration>, ConvertError> {
        self.parse(name, "a valid duration", |words| {
            let text = words.concat();
            let unit = text.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.');
            let count: f64 = text[..text.len() - unit.len()].parse().ok()?;
            let seconds = match unit {
                "ms" => 0.001,
                "s" => 1.0,
                "m" => 60.0,
                "h" => 3_600.0,
                "d" => 86_400.0,
                "w" => 7.0 * 86_400.0,
                "y" => 365.0 * 86_400.0,
                _ => return None,
            };
            Some(Duration::from_micros((count * seconds * 1e6).round() as u64))
        })
    }
}

const INCLUDE_HELP: &str = "make the file readable; a relative name starts from the main file's \
                            directory";

fn single<'a>(words: &[&'a str]) -> Option<&'a str> {
    words.first().copied().filter(|_| words.len() == 1)
}

/// Parses the backend and probe declarations in `tokens`. Adds a remark to `out` for each skipped
/// statement, such as `include`, that may contain further declarations.
pub(super) fn parse<'a>(
    tokens: &'a [Token],
    out: &mut Converted,
) -> Result<Declarations<'a>, ConvertError> {
    let mut parser = Parser { tokens, at: 0 };
    let mut declarations = Declarations::default();
    while let Some(&Token { line, .. }) = parser.tokens.get(parser.at) {
        if parser.accept(';') {
            continue;
        }
        let keyword = parser.word("a statement").unwrap_or_default();
        match keyword {
            "backend" => {
                let name = parser.word("the backend's name")?;
                if matches!(parser.peek(), Some(Text::Word(none)) if none.eq_ignore_ascii_case("none"))
                {
                    parser.at += 1;
                    out.note(
                        line,
                        format!("backend {name} is declared as none, so no origin was created"),
                        "no action is needed, because this backend serves no requests",
                    );
                } else {
                    let block = parser.block(line, true)?;
                    declarations.backends.push((name, block));
                }
            }
            "probe" => {
                let name = parser.word("the probe's name")?;
                declarations.probes.push((name, parser.block(line, false)?));
            }
            _ => {
                if keyword == "include" {
                    out.remark(line, "the included file was not read", INCLUDE_HELP);
                } else if !is_listed(UNRELATED, keyword) {
                    let help = "check that the file is VCL, and expand any template in it";
                    out.remark(line, "this statement is not VCL, so it was skipped", help);
                }
                parser.skip_statement(line, out)?;
            }
        }
    }
    Ok(declarations)
}

struct Parser<'a> {
    tokens: &'a [Token],
    at: usize,
}

impl<'a> Parser<'a> {
    fn peek(&self) -> Option<&'a Text> {
        self.tokens.get(self.at).map(|token| &token.text)
    }

    fn line(&self) -> usize {
        let token = self.tokens.get(self.at).or(self.tokens.last());
        token.map_or(1, |token| token.line)
    }

    fn expected(&self, message: &str) -> ConvertError {
        let message = format!("expected {message}");
        ConvertError::new(self.line(), message, "correct the VCL syntax")
    }

    fn word(&mut self, message: &str) -> Result<&'a str, ConvertError> {
        let Some(Text::Word(word)) = self.peek() else {
            return Err(self.expected(message));
        };
        self.at += 1;
        Ok(word)
    }

    /// Consumes the next token if it is `sign`.
    fn accept(&mut self, sign: char) -> bool {
        let is_next = self.peek() == Some(&Text::Sign(sign));
        self.at += usize::from(is_next);
        is_next
    }

    fn sign(&mut self, sign: char) -> Result<(), ConvertError> {
        match self.accept(sign) {
            true => Ok(()),
            false => Err(self.expected(&format!("\"{sign}\""))),
        }
    }

    /// Parses `{ .name = value; ... }`. Only the block of a backend can contain another block.
    fn block(&mut self, line: usize, is_backend: bool) -> Result<Block<'a>, ConvertError> {
        self.sign('{')?;
        let mut attributes = Vec::new();
        while !self.accept('}') {
            let line = self.line();
            let is_include = matches!(self.peek(), Some(Text::Word(word)) if word == "include");
            if !is_include {
                self.sign('.')?;
            }
            let name = self.word("an attribute's name")?;
            if !is_include {
                self.sign('=')?;
            }
            let start = self.at;
            let mut block = None;
            if is_backend && self.peek() == Some(&Text::Sign('{')) {
                block = Some(self.block(line, false)?);
            } else {
                while !matches!(self.peek(), None | Some(Text::Sign(';' | '=' | '{' | '}'))) {
                    self.at += 1;
                }
            }
            let tokens = &self.tokens[start..self.at];
            if tokens.is_empty() {
                return Err(self.expected("a value"));
            }
            if !self.accept(';') && block.is_none() {
                return Err(self.expected("\";\""));
            }
            attributes.push(Attribute {
                line,
                name,
                tokens,
                block,
                is_read: Cell::new(false),
            });
        }
        Ok(Block { line, attributes })
    }

    /// Skips to the end of a statement or to the next declaration, and reports the probes that
    /// the statement passes to a director.
    fn skip_statement(&mut self, line: usize, out: &mut Converted) -> Result<(), ConvertError> {
        let mut depth = 0_usize;
        while let Some(text) = self.peek() {
            let ahead = |offset: usize| self.tokens.get(self.at + offset).map(|it| &it.text);
            match text {
                Text::Word(word) if depth == 0 && (word == "backend" || word == "probe") => {
                    if matches!(ahead(1), Some(Text::Word(_))) {
                        return Ok(());
                    }
                }
                Text::Word(word) if word == "probe" && ahead(1) == Some(&Text::Sign('=')) => {
                    out.remark(
                        self.line(),
                        "this probe is not converted, because a director creates its backends",
                        "add an origin for each of those backends",
                    );
                }
                Text::Sign('{') => depth += 1,
                Text::Sign('}') => depth = depth.saturating_sub(1),
                _ => {}
            }
            self.at += 1;
            if depth == 0 && matches!(text, Text::Sign(';' | '}')) {
                return Ok(());
            }
        }
        if depth > 0 {
            let message = "the block that starts here is not closed";
            return Err(ConvertError::new(line, message, "close the block with }"));
        }
        Ok(())
    }
}
