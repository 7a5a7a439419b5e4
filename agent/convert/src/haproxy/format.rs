//! Log formats and variables in check rules (configuration manual, section 8.2.6).
//!
//! A format is converted if its value is the same for every probe of a server.

use std::collections::HashMap;

use toml::Value as Toml;

use super::findings::Words;
use super::variables::Env;
use crate::keys::KeyValues;
use crate::remark::Remark;

/// The placeholders for the names of the server and the backend, which are Unicode noncharacters.
/// They allow a rule to be converted once, and the names to be substituted for each server later.
const SERVER_NAME: &str = "\u{fdd0}";
const BACKEND_NAME: &str = "\u{fdd1}";

/// Maximum length of the value of one expression, in bytes. A longer value is not converted.
const EXPRESSION_BYTES: usize = 1_024;

/// Evaluates the HAProxy log-format strings in one list of `http-check` or `tcp-check` rules.
pub(super) struct Formats<'a> {
    env: Env<'a>,
    /// The variables that `set-var` has set to a constant.
    variables: HashMap<String, String>,
}

impl<'a> Formats<'a> {
    pub(super) fn new(env: Env<'a>) -> Self {
        let variables = HashMap::new();
        Self { env, variables }
    }

    /// Applies the rule if `action` is `set-var`, `set-var-fmt` or `unset-var`. Returns `false` for
    /// any other action.
    pub(super) fn read_action(
        &mut self,
        action: &str,
        words: &mut Words<'_>,
    ) -> Result<bool, Remark> {
        let Some((verb, name)) = call(action) else {
            return Ok(false);
        };
        let value = match verb {
            "set-var" => self.expression(&words.text(verb)?),
            "set-var-fmt" => self.evaluate(&words.text(verb)?),
            "unset-var" => Some(String::new()),
            _ => return Ok(false),
        };
        // Conditions after the name make the result depend on run-time state.
        let (name, conditions) = name.split_once(',').unwrap_or((name, ""));
        match value.filter(|_| conditions.is_empty()) {
            Some(value) => self.variables.insert(name.to_owned(), value),
            None => self.variables.remove(name),
        };
        Ok(true)
    }

    /// Consumes the log-format string that follows the keyword `after`, and evaluates it.
    pub(super) fn read(&self, after: &str, words: &mut Words<'_>) -> Result<String, Remark> {
        let format = words.text(after)?;
        self.require(&format, words)
    }

    pub(super) fn require(&self, format: &str, words: &Words<'_>) -> Result<String, Remark> {
        self.evaluate(format).ok_or_else(|| computed(format, words))
    }

    /// Consumes and evaluates a log-format string like [`Self::read`], but fails if it refers to
    /// the name of the server or the backend.
    pub(super) fn read_constant(
        &self,
        after: &str,
        words: &mut Words<'_>,
    ) -> Result<String, Remark> {
        let format = words.text(after)?;
        let value = self.evaluate(&format).filter(|it| !has_names(it));
        value.ok_or_else(|| computed(&format, words))
    }

    fn evaluate(&self, format: &str) -> Option<String> {
        let mut value = String::new();
        let mut rest = format;
        while let Some((text, tag)) = rest.split_once('%') {
            value.push_str(text);
            let is_alias = |c: char| c.is_ascii_alphanumeric() || c == '_';
            let after_alias = tag.trim_start_matches(is_alias);
            let (part, after) = match (&tag[..tag.len() - after_alias.len()], tag.chars().next()?) {
                ("s", _) => (SERVER_NAME.to_owned(), after_alias),
                ("b", _) => (BACKEND_NAME.to_owned(), after_alias),
                (_, '%') => ("%".to_owned(), &tag[1..]),
                (_, '[') => {
                    let (expression, after) = tag[1..].split_once(']')?;
                    (self.expression(expression)?, after)
                }
                _ => return None,
            };
            value.push_str(&part);
            rest = after;
        }
        Some(value + rest)
    }

    /// Evaluates an HAProxy sample expression such as `str(a)`. Returns `None` if the expression
    /// uses an HAProxy converter or its value is known only at run time.
    pub(super) fn expression(&self, text: &str) -> Option<String> {
        let value = match call(text).unwrap_or((text, "")) {
            ("srv_name", "") => SERVER_NAME,
            ("be_name", "") => BACKEND_NAME,
            ("str" | "int", value) if !value.contains([',', '"', '\'', '\\']) => value,
            ("var", name) => self.variables.get(name)?,
            ("env", name) => &(self.env)(name)?,
            _ => return None,
        };
        (value.len() <= EXPRESSION_BYTES).then(|| value.to_owned())
    }
}

pub(super) fn computed(text: &str, words: &Words<'_>) -> Remark {
    words.remark(
        format!("\"{text}\" is computed at run time, so it is not converted"),
        "replace the expression with a fixed value",
    )
}

/// Splits `name(arguments)`.
fn call(text: &str) -> Option<(&str, &str)> {
    let (name, arguments) = text.strip_suffix(')')?.split_once('(')?;
    (!arguments.contains(')')).then_some((name, arguments))
}

fn has_names(text: &str) -> bool {
    text.contains(SERVER_NAME) || text.contains(BACKEND_NAME)
}

fn any_string(value: &Toml, test: &impl Fn(&str) -> bool) -> bool {
    match value {
        Toml::String(text) => test(text),
        Toml::Array(list) => list.iter().any(|it| any_string(it, test)),
        Toml::Table(table) => table.values().any(|it| any_string(it, test)),
        _ => false,
    }
}

/// Returns whether a value in `keys` contains a placeholder for the server's or the backend's name.
pub(super) fn uses_names(keys: &KeyValues) -> bool {
    keys.iter().any(|(_, value)| any_string(value, &has_names))
}

pub(super) fn uses_server_name(keys: &KeyValues) -> bool {
    let test = |text: &str| text.contains(SERVER_NAME);
    keys.iter().any(|(_, value)| any_string(value, &test))
}

/// Returns a copy of `keys` in which the name placeholders are replaced with `backend` and
/// `server`.
pub(super) fn fill_names(keys: &KeyValues, backend: &str, server: &str) -> KeyValues {
    fn fill(value: &mut Toml, backend: &str, server: &str) {
        match value {
            Toml::String(text) => {
                *text = text
                    .replace(SERVER_NAME, server)
                    .replace(BACKEND_NAME, backend);
            }
            Toml::Array(list) => list.iter_mut().for_each(|it| fill(it, backend, server)),
            Toml::Table(table) => table.iter_mut().for_each(|it| fill(it.1, backend, server)),
            _ => {}
        }
    }
    let mut filled = keys.clone();
    for (key, value) in keys.iter().filter(|it| any_string(it.1, &has_names)) {
        let mut value = value.clone();
        fill(&mut value, backend, server);
        filled.set(key, value);
    }
    filled
}
