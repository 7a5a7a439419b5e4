//! Splits a configuration into lines of words, and applies quotes, escapes, variables and
//! conditional blocks (configuration manual, sections 2.2 to 2.4).

use watchfire_config::limits::ORIGINS;

use super::conditions::Blocks;
use super::keywords::is_section;
use super::line::{Line, Word};
use super::variables::{Env, Environment, Variables};
use crate::remark::{ConvertError, Remark, SPLIT_HINT, TokenCount};

/// The maximum number of words in a line. HAProxy accepts only 64, unless it was built for more.
const LINE_WORDS: usize = 4_096;

/// Splits each line of `text` into words and passes it to `accept`. Omits preprocessor directives,
/// and the lines in conditional branches that are certainly not taken.
///
/// # Errors
///
/// The conditional blocks are unbalanced, or the variables expand beyond their limit.
pub(super) fn read(
    text: &str,
    env: Env<'_>,
    mut accept: impl FnMut(Line),
) -> Result<Environment, ConvertError> {
    let mut variables = Variables::new(env);
    let mut blocks = Blocks::default();
    check_size(text)?;
    for (index, text) in text.lines().enumerate() {
        variables.start_line();
        let mut line = split(text, index + 1, &variables);
        variables.check_limit(line.number)?;
        if line.words.is_empty() || blocks.apply(&line, &variables)? {
            continue;
        }
        let branch = blocks.current();
        line.is_skipped = !branch.value;
        if line.is_skipped && branch.uncertainty.is_none() {
            continue;
        }
        line.uncertainty = line.uncertainty.max(branch.uncertainty);
        line.guesses = blocks.guesses();
        if let Some(uncertainty) = &mut line.uncertainty {
            uncertainty.guesses |= line.guesses;
        }
        variables.apply(&line);
        variables.take_guesses();
        if is_section(line.word(0)) && !line.is_skipped {
            variables.enter_section(line.word(line.words.len().min(2) - 1));
        }
        accept(line);
    }
    blocks.finish().map(|()| variables.finish())
}

/// Fails if `text` has too many words or sections, before any of them takes memory.
fn check_size(text: &str) -> Result<(), ConvertError> {
    let (mut tokens, mut sections) = (TokenCount::default(), 0);
    for (line, number) in text.lines().zip(1..) {
        let mut words = line
            .split_ascii_whitespace()
            .take_while(|it| !it.starts_with('#'));
        let Some(first) = words.next() else { continue };
        tokens.add(1 + words.count(), number)?;
        sections += usize::from(is_section(first));
        if sections > ORIGINS {
            let message = format!("the configuration has more than {ORIGINS} sections");
            return Err(ConvertError::new(number, message, SPLIT_HINT));
        }
    }
    Ok(())
}

fn split(text: &str, number: usize, variables: &Variables<'_>) -> Line {
    let mut lexer = Lexer {
        rest: text.as_bytes(),
        variables,
        line: Line {
            number,
            is_indented: text.starts_with([' ', '\t']),
            ..Line::default()
        },
        word: None,
    };
    lexer.line.error = lexer.read_words().err();
    lexer.end_word();
    lexer.line
}

struct Lexer<'a> {
    rest: &'a [u8],
    variables: &'a Variables<'a>,
    line: Line,
    /// The current word. A pair of quotes starts a word even if it stays empty.
    word: Option<Word>,
}

impl Lexer<'_> {
    fn read_words(&mut self) -> Result<(), Remark> {
        let mut quote = None;
        while let Some(byte) = self.next_byte() {
            match (byte, quote) {
                _ if self.line.words.len() >= LINE_WORDS => {
                    let message = format!("the line has more than {LINE_WORDS} words");
                    return Err(self.error(&message, "split the line"));
                }
                (b'\'' | b'"', None) => {
                    quote = Some(byte);
                    self.word.get_or_insert_default();
                }
                (_, Some(open)) if byte == open => quote = None,
                (b'\r', _) => {
                    return Err(self.error(
                        "the line contains a carriage return",
                        "use the same line end throughout the file",
                    ));
                }
                (_, Some(b'\'')) => self.push(byte),
                (b'#', None) => break,
                (b'\\', _) => self.read_escape(quote.is_some())?,
                (b'$', Some(_)) => self.read_variable()?,
                (b' ' | b'\t' | 0x0b | 0x0c, None) => self.end_word(),
                _ => self.push(byte),
            }
        }
        match quote {
            Some(_) => Err(self.error("a quote is not closed", "close the quote on the same line")),
            None => Ok(()),
        }
    }

    fn next_byte(&mut self) -> Option<u8> {
        let (&byte, rest) = self.rest.split_first()?;
        self.rest = rest;
        Some(byte)
    }

    fn push(&mut self, byte: u8) {
        self.word.get_or_insert_default().bytes.push(byte);
    }

    fn end_word(&mut self) {
        let Some(mut word) = self.word.take() else {
            return;
        };
        // HAProxy stores a word as a C string.
        if let Some(end) = word.bytes.iter().position(|byte| *byte == 0) {
            word.bytes.truncate(end);
        }
        if word.bytes.contains(&b'$') {
            word.as_address = self.expand_address(&word.bytes).map(Box::new);
        }
        self.line.words.push(word);
    }

    fn expand_address(&mut self, bytes: &[u8]) -> Option<Word> {
        if bytes.windows(3).any(|bytes| bytes == b"[*]") {
            return None;
        }
        let mut lexer = Lexer {
            rest: bytes,
            variables: self.variables,
            line: Line::default(),
            word: None,
        };
        while let Some(byte) = lexer.next_byte() {
            match byte {
                b'$' => lexer.read_variable().ok()?,
                _ => lexer.push(byte),
            }
        }
        self.line.uncertainty = self.line.uncertainty.max(lexer.line.uncertainty);
        lexer.word
    }

    /// Reads the bytes after a backslash. An unknown escape such as `\d` keeps its backslash.
    fn read_escape(&mut self, is_quoted: bool) -> Result<(), Remark> {
        let (byte, length) = match self.rest {
            [b't', ..] => (b'\t', 1),
            [b'n', ..] => (b'\n', 1),
            [b'r', ..] => (b'\r', 1),
            [b'$', ..] if is_quoted => (b'$', 1),
            [byte @ (b' ' | b'\\' | b'#' | b'\'' | b'"'), ..] => (*byte, 1),
            [b'x', rest @ ..] => {
                let digit = |at: usize| rest.get(at).and_then(|&d| char::from(d).to_digit(16));
                let (Some(high), Some(low)) = (digit(0), digit(1)) else {
                    let help = "follow \\x with two hexadecimal digits";
                    return Err(self.error("\\x is not followed by two digits", help));
                };
                (u8::try_from(high * 16 + low).unwrap_or_default(), 3)
            }
            _ => (b'\\', 0),
        };
        self.push(byte);
        self.rest = &self.rest[length..];
        Ok(())
    }

    /// Reads `$NAME`, `${NAME}`, `${NAME-default}`, or `${NAME[*]}`, which expands to several words.
    fn read_variable(&mut self) -> Result<(), Remark> {
        let has_braces = self.skip(b"{");
        let dot = if self.skip(b".") { "." } else { "" };
        let name = self.take_while(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        if name.is_empty() {
            let help = "use \\$ for a literal dollar sign inside double quotes";
            return Err(self.error("a dollar sign is not followed by a variable name", help));
        }
        let name = format!("{dot}{name}");
        let is_list = has_braces && self.skip(b"[*]");
        let has_default = has_braces && self.skip(b"-");
        let default = has_default.then(|| self.take_while(|byte| byte != b'}'));
        if has_braces && !self.skip(b"}") {
            let help = "add the closing brace";
            return Err(self.error("the brace of a variable is not closed", help));
        }
        self.line.uncertainty = self.line.uncertainty.max(self.variables.uncertainty(&name));
        let value = match name.as_str() {
            ".LINE" => Some(self.line.number.to_string()),
            _ => self.variables.get(&name).or(default),
        };
        let word = self.word.get_or_insert_default();
        word.guesses |= self.variables.take_guesses();
        let Some(value) = value else {
            word.unset = Some(self.variables.missing(name));
            return Ok(());
        };
        for byte in value.bytes() {
            if is_list && byte.is_ascii_whitespace() {
                self.end_word();
            } else {
                self.push(byte);
            }
        }
        Ok(())
    }

    fn skip(&mut self, prefix: &[u8]) -> bool {
        let rest = self.rest.strip_prefix(prefix);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn take_while(&mut self, accept: impl Fn(u8) -> bool) -> String {
        let end = self.rest.iter().position(|byte| !accept(*byte));
        let (taken, rest) = self.rest.split_at(end.unwrap_or(self.rest.len()));
        self.rest = rest;
        String::from_utf8_lossy(taken).into_owned()
    }

    fn error(&self, message: &str, help: &str) -> Remark {
        Remark::new(self.line.number, message, help)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn last_line(text: &str) -> Line {
        let env = |name: &str| (name == "HOSTS").then(|| "a b".to_owned());
        let mut last = Line::default();
        read(text, &env, |line| last = line).unwrap();
        last
    }

    fn words(text: &str) -> Vec<String> {
        let line = last_line(text);
        line.words.iter().map(|it| it.text().into_owned()).collect()
    }

    #[test]
    fn quotes_and_escapes_follow_the_manual() {
        for (line, expected) in [
            ("a  b\t c # d", vec!["a", "b", "c"]),
            ("a\\ b \"a b\" 'a b'", vec!["a b"; 3]),
            ("\\# \"#\" \"\\#\" '#'", vec!["#"; 4]),
            ("\\\" '\"' \"\\\"\"", vec!["\""; 3]),
            ("\\' \"'\" \"\\'\"", vec!["'"; 3]),
            ("\\\\ \"\\\\\" '\\'", vec!["\\"; 3]),
            ("\\$ \\x24", vec!["\\$", "$"]),
            ("\"\\$\" '$'", vec!["$"; 2]),
            ("a\\r\\nb \"a\\x0d\\x0ab\"", vec!["a\r\nb"; 2]),
            ("^\\d+ '^\\d+'", vec!["^\\d+"; 2]),
            ("\"\" ''", vec![""; 2]),
            ("a\\x00b", vec!["a"]),
            ("a\"b c\"'d e'f", vec!["ab cd ef"]),
            ("\"$HOSTS.c\" \"x${HOSTS}\"", vec!["a b.c", "xa b"]),
            ("\"${HOSTS[*]}\" $HOSTS", vec!["a", "b", "$HOSTS"]),
            ("\"${NONE-1}:${.LINE}\"", vec!["1:1"]),
            ("backend shop\n\"${.SECTION}\"", vec!["shop"]),
        ] {
            assert_eq!(words(line), expected, "{line}");
        }
    }

    #[test]
    fn directives_set_and_remove_variables_for_later_lines() {
        for (text, expected) in [
            ("setenv A /x\n\"$A$HOSTS\"", "/xa b"),
            (
                "setenv HOSTS b\npresetenv HOSTS c\npresetenv A d\n\"$HOSTS$A\"",
                "bd",
            ),
            ("setenv A b\nresetenv HOSTS\n\"$HOSTS${A-no}\"", "a bno"),
        ] {
            assert_eq!(words(text), [expected], "{text}");
        }
        for (text, unset) in [
            ("unsetenv HOSTS", "HOSTS"),
            ("resetenv", "HOSTS"),
            ("setenv HOSTS \"x$NONE\"", "NONE"),
        ] {
            let line = last_line(&format!("{text}\n\"$HOSTS\""));
            assert_eq!(line.words[0].unset.as_deref(), Some(unset), "{text}");
        }
    }

    #[test]
    fn a_syntax_error_stays_with_its_line() {
        for (line, message) in [
            ("a 'b", "not closed"),
            ("a \"b", "not closed"),
            ("a \\x0", "two digits"),
            ("\"$\"", "not followed by a variable name"),
            ("\"${A\"", "brace"),
        ] {
            let error = last_line(&format!("\n{line}")).error.unwrap();
            assert_eq!(error.line, 2, "{line}");
            assert!(error.message.contains(message), "{line}: {}", error.message);
        }
    }

    #[test]
    fn a_variable_that_doubles_on_each_line_reaches_the_limit() {
        let text = format!("setenv A a\n{}", "setenv A \"$A$A\"\n".repeat(64));
        let error = read(&text, &|_| None, drop).err().unwrap();
        assert!(error.message.contains("variables expand"), "{error:?}");
    }
}
