//! The grammar of nginx's configuration files.

use std::time::Duration;

use crate::remark::{ConvertError, TokenCount};

/// The maximum length of a directive's argument, in bytes. It exceeds nginx's own limit of 4 KiB,
/// because replacing invalid UTF-8 can lengthen an argument.
pub(super) const WORD_BYTES_MAX: usize = 16 << 10;

/// A directive's name or argument, without quotes and escapes.
#[derive(Debug)]
pub(super) struct Word {
    pub(super) text: String,
    pub(super) line: usize,
}

#[derive(Debug)]
pub(super) struct Directive {
    pub(super) name: String,
    pub(super) line: usize,
    /// The line of the `;` or `{` that ends the directive.
    pub(super) end_line: usize,
    pub(super) args: Vec<Word>,
    pub(super) block: Option<Vec<Directive>>,
}

impl Directive {
    /// Returns the argument at `index`, or an empty string.
    pub(super) fn arg(&self, index: usize) -> &str {
        self.args.get(index).map_or("", |word| &word.text)
    }

    pub(super) fn children(&self) -> &[Self] {
        self.block.as_deref().unwrap_or_default()
    }
}

pub(super) enum Statement {
    /// A directive that ends with `;`.
    Simple(Directive),
    /// A directive that ends with `{`.
    Open(Directive),
    Close,
    End,
}

/// Splits one file into statements.
pub(super) struct Lexer<'a> {
    rest: &'a [u8],
    pub(super) line: usize,
}

impl<'a> Lexer<'a> {
    pub(super) fn new(text: &'a str, first_line: usize) -> Self {
        Self {
            rest: text.as_bytes(),
            line: first_line,
        }
    }

    /// Consumes and returns up to `count` bytes.
    fn advance(&mut self, count: usize) -> &'a [u8] {
        let (taken, rest) = self.rest.split_at(count.min(self.rest.len()));
        self.line += taken.iter().filter(|byte| **byte == b'\n').count();
        self.rest = rest;
        taken
    }

    fn skip_line(&mut self) {
        let end = self.rest.iter().position(|byte| *byte == b'\n');
        self.advance(end.unwrap_or(self.rest.len()));
    }

    pub(super) fn next_statement(
        &mut self,
        tokens: &mut TokenCount,
    ) -> Result<Statement, ConvertError> {
        let mut directive: Option<Directive> = None;
        loop {
            let next = self.rest.first().copied();
            match next {
                Some(b' ' | b'\t' | b'\r' | b'\n') => {
                    self.advance(1);
                }
                Some(b'#') => self.skip_line(),
                None | Some(b';' | b'{' | b'}') => {
                    self.advance(1);
                    if let Some(directive) = &mut directive {
                        directive.end_line = self.line;
                        directive.args.shrink_to_fit();
                        tokens.add(1, self.line)?;
                    }
                    return match (directive, next) {
                        (Some(directive), Some(b';')) => Ok(Statement::Simple(directive)),
                        (Some(directive), Some(b'{')) => Ok(Statement::Open(directive)),
                        (Some(directive), _) => Err(syntax_error(
                            directive.line,
                            format!("the directive {:?} does not end with \";\"", directive.name),
                        )),
                        (None, None) => Ok(Statement::End),
                        (None, Some(b'}')) => Ok(Statement::Close),
                        (None, Some(byte)) => Err(syntax_error(
                            self.line,
                            format!("unexpected \"{}\"", char::from(byte)),
                        )),
                    };
                }
                Some(_) => {
                    tokens.add(1, self.line)?;
                    let word = self.read_word()?;
                    match &mut directive {
                        Some(directive) => directive.args.push(word),
                        None => {
                            directive = Some(Directive {
                                name: word.text,
                                line: word.line,
                                end_line: word.line,
                                args: Vec::new(),
                                block: None,
                            });
                        }
                    }
                }
            }
        }
    }

    fn read_word(&mut self) -> Result<Word, ConvertError> {
        let line = self.line;
        let quote = self.rest.first().copied().filter(|b| b"\"'".contains(b));
        let start = usize::from(quote.is_some());
        let mut end = start;
        while let Some(&byte) = self.rest.get(end) {
            end += match byte {
                b'\\' => 2,
                b'$' if self.rest.get(end + 1) == Some(&b'{') => 2,
                _ if quote == Some(byte) => break,
                // A `}` or `#` inside a word is an ordinary character.
                b' ' | b'\t' | b'\r' | b'\n' | b';' | b'{' if quote.is_none() => break,
                _ => 1,
            };
        }
        if quote.is_some() && end >= self.rest.len() {
            return Err(syntax_error(line, "the quoted string is not closed"));
        }
        if end > WORD_BYTES_MAX {
            return Err(syntax_error(line, "the argument is too long"));
        }
        let text = unescape(&self.advance(end)[start..]);
        if quote.is_some() {
            self.advance(1);
            let next = self.rest.first();
            if next.is_some_and(|byte| !b" \t\r\n;{)".contains(byte)) {
                let message = "unexpected text after the closing quote";
                return Err(syntax_error(self.line, message));
            }
        }
        Ok(Word { text, line })
    }

    /// Consumes the rest of a `*_by_lua_block`, whose `{` is on `line`, and returns its code.
    pub(super) fn read_lua_block(&mut self, line: usize) -> Result<&'a [u8], ConvertError> {
        let code = self.rest;
        let mut depth = 1_usize;
        while depth > 0 {
            if self.skip_long_bracket() {
                continue;
            }
            match self.advance(1) {
                [] => return Err(syntax_error(line, "the block is not closed")),
                b"{" => depth += 1,
                b"}" => depth -= 1,
                b"-" if self.rest.starts_with(b"-") => {
                    self.advance(1);
                    if !self.skip_long_bracket() {
                        self.skip_line();
                    }
                }
                quote @ (b"\"" | b"'") => loop {
                    match self.advance(1) {
                        b"\\" => _ = self.advance(1),
                        [] | b"\n" => break,
                        byte if byte == quote => break,
                        _ => {}
                    }
                },
                _ => {}
            }
        }
        Ok(&code[..code.len() - self.rest.len()])
    }

    /// Consumes a Lua string such as `[==[ ... ]==]`. Returns `false` if none starts here.
    fn skip_long_bracket(&mut self) -> bool {
        let bracket = |text: &[u8], side: u8| {
            let rest = text.strip_prefix(&[side])?;
            let level = rest.iter().take_while(|byte| **byte == b'=').count();
            (rest.get(level) == Some(&side)).then_some(level)
        };
        let Some(level) = bracket(self.rest, b'[') else {
            return false;
        };
        while !self.rest.is_empty() && bracket(self.rest, b']') != Some(level) {
            self.advance(1);
        }
        self.advance(level + 2);
        true
    }
}

pub(super) fn syntax_error(line: usize, message: impl Into<String>) -> ConvertError {
    ConvertError::new(
        line,
        message,
        "correct the file until `nginx -t` accepts it, or convert the output of `nginx -T`",
    )
}

/// Decodes nginx's backslash escapes. An unknown escape keeps its backslash, so that regular
/// expressions remain intact.
fn unescape(mut raw: &[u8]) -> String {
    let mut bytes = Vec::with_capacity(raw.len());
    loop {
        let (byte, rest) = match raw {
            [] => return String::from_utf8_lossy(&bytes).into_owned(),
            [b'\\', byte @ (b'"' | b'\'' | b'\\'), rest @ ..] => (*byte, rest),
            [b'\\', b't', rest @ ..] => (b'\t', rest),
            [b'\\', b'r', rest @ ..] => (b'\r', rest),
            [b'\\', b'n', rest @ ..] => (b'\n', rest),
            [byte, rest @ ..] => (*byte, rest),
        };
        bytes.push(byte);
        raw = rest;
    }
}

/// Parses a number that consists only of digits.
pub(super) fn parse_number(text: &str) -> Option<u64> {
    let is_digits = text.bytes().all(|byte| byte.is_ascii_digit());
    text.parse().ok().filter(|_| is_digits)
}

pub(super) fn parse_port(text: &str) -> Option<u16> {
    u16::try_from(parse_number(text)?).ok().filter(|n| *n > 0)
}

pub(super) fn parse_flag(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "on" => Some(true),
        "off" => Some(false),
        _ => None,
    }
}

/// Parses a time such as `500ms` or `1m 30s`. A number without a unit is in seconds.
pub(super) fn parse_time(text: &str) -> Option<Duration> {
    const UNITS: [(&str, u64); 7] = [
        ("ms", 1),
        ("s", 1000),
        ("m", 60_000),
        ("h", 3_600_000),
        ("d", 86_400_000),
        ("w", 604_800_000),
        ("", 1000),
    ];
    let mut rest = text;
    let mut total_ms = 0_u64;
    loop {
        let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
        let (number, after) = rest.split_at(digits);
        let (unit, ms) = UNITS.iter().find(|(unit, _)| after.starts_with(unit))?;
        total_ms = total_ms.checked_add(parse_number(number)?.checked_mul(*ms)?)?;
        rest = after[unit.len()..].trim_start_matches(' ');
        if rest.is_empty() {
            return Some(Duration::from_millis(total_ms));
        }
    }
}
