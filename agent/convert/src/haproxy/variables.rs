//! Environment variables, and the directives that change them (configuration manual, section 3.1).

use std::cell::Cell;
use std::collections::HashMap;

use super::conditions::Uncertainty;
use super::lexer::Line;
use crate::remark::ConvertError;

/// Maximum total size of all expansions of variables in one configuration, in bytes. A
/// configuration that exceeds the limit is rejected.
const EXPANSION_BYTES: usize = 16 << 20;

/// A function that looks up an environment variable by name.
pub(super) type Env<'a> = &'a dyn Fn(&str) -> Option<String>;

/// The environment variables as HAProxy would see them at the current line of the configuration.
pub(super) struct Variables<'a> {
    env: Env<'a>,
    /// The variables that directives such as `setenv` have changed. `Err` means that the variable
    /// has no value, and holds the name of the unset variable that is the cause.
    changed: HashMap<String, Result<String, String>>,
    /// The variables that are changed under an `.if` condition whose result is uncertain.
    doubts: HashMap<String, Uncertainty>,
    /// Whether `resetenv` has removed the environment.
    is_reset: bool,
    expanded_bytes: Cell<usize>,
}

impl<'a> Variables<'a> {
    pub(super) fn new(env: Env<'a>) -> Self {
        Self {
            env,
            changed: HashMap::new(),
            doubts: HashMap::new(),
            is_reset: false,
            expanded_bytes: Cell::new(0),
        }
    }

    pub(super) fn get(&self, name: &str) -> Option<String> {
        if self.expanded_bytes.get() > EXPANSION_BYTES {
            return None;
        }
        let value = match self.changed.get(name) {
            Some(value) => value.as_ref().ok()?.clone(),
            None if self.is_reset => return None,
            None => (self.env)(name)?,
        };
        self.expanded_bytes
            .set(self.expanded_bytes.get() + value.len());
        Some(value)
    }

    /// Returns the name of the unset variable that causes `name` to have no value. The result is
    /// `name` itself, unless `setenv` defined `name` from another unset variable.
    pub(super) fn missing(&self, name: String) -> String {
        match self.changed.get(&name) {
            Some(Err(cause)) => cause.chars().take(256).collect(),
            _ => name,
        }
    }

    pub(super) fn uncertainty(&self, name: &str) -> Option<Uncertainty> {
        self.doubts.get(name).copied()
    }

    pub(super) fn enter_section(&mut self, name: &str) {
        let name = Ok(name.to_owned());
        self.changed.insert(".SECTION".to_owned(), name);
    }

    /// Applies `line` if it is `setenv`, `presetenv`, `unsetenv` or `resetenv`.
    pub(super) fn apply(&mut self, line: &Line) {
        let directive = line.word(0);
        let names = match (directive, &line.words[1..]) {
            ("presetenv", [name, ..]) if self.get(name.keyword()).is_some() => return,
            ("setenv" | "presetenv", [name, _]) => std::slice::from_ref(name),
            ("unsetenv" | "resetenv", names) => names,
            _ => return,
        };
        let names = names.iter().map(|name| name.keyword().to_owned());
        if let Some(uncertainty) = line.uncertainty {
            self.doubts
                .extend(names.clone().map(|name| (name, uncertainty)));
        }
        if line.is_skipped {
            return;
        }
        let values = names.map(|name| {
            let value = match (directive, line.words.get(2)) {
                ("resetenv", _) => self.get(&name).ok_or_else(|| name.clone()),
                ("setenv" | "presetenv", Some(value)) => match &value.unset {
                    Some(cause) => Err(cause.clone()),
                    None => Ok(value.text().into_owned()),
                },
                _ => Err(name.clone()),
            };
            (name, value)
        });
        let values: HashMap<_, _> = values.collect();
        if directive == "resetenv" {
            (self.changed, self.is_reset) = (values, true);
        } else {
            self.changed.extend(values);
        }
    }

    pub(super) fn check_limit(&self, line: usize) -> Result<(), ConvertError> {
        if self.expanded_bytes.get() <= EXPANSION_BYTES {
            return Ok(());
        }
        Err(ConvertError::new(
            line,
            format!(
                "the variables expand to more than {} MiB",
                EXPANSION_BYTES >> 20
            ),
            "use shorter values, or split the configuration",
        ))
    }
}
