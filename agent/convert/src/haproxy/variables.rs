//! Environment variables, and the directives that change them (configuration manual, section 3.1).

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap, HashSet};

use super::line::{Guesses, Line, Uncertainty, guesses_in};
use crate::remark::ConvertError;

/// Maximum total size of all expansions of variables in one configuration, in bytes. A
/// configuration that exceeds the limit is rejected.
const EXPANSION_BYTES: usize = 16 << 20;

/// A function that looks up an environment variable by name.
pub(super) type Env<'a> = &'a dyn Fn(&str) -> Option<String>;

/// The environment that a conversion has assumed.
#[derive(Default)]
pub(super) struct Environment {
    /// The variables that were not set, in the order of their first use.
    unset: Vec<String>,
    /// The value of each variable that was looked up, after the configuration's own directives.
    /// A variable is missing if those directives erase the value that was looked up.
    pub(super) values: BTreeMap<String, Option<String>>,
}

impl Environment {
    pub(super) fn names_in(&self, guesses: Guesses) -> impl Iterator<Item = &String> {
        let names = self.unset.iter().enumerate();
        let names = names.take_while(move |_| guesses != 0);
        names.filter_map(move |(index, name)| (guesses & guess_at(index) != 0).then_some(name))
    }
}

fn guess_at(index: usize) -> Guesses {
    1 << index.min(Guesses::BITS as usize - 1)
}

/// Maximum number of unset variables that are tracked. Each origin lists those that it depends on.
const UNSET_VARIABLES: usize = 256;

/// The environment variables as HAProxy would see them at the current line of the configuration.
pub(super) struct Variables<'a> {
    env: Env<'a>,
    /// The variables that directives such as `setenv` have changed. `Err` means that the variable
    /// has no value, and holds the name of the unset variable that is the cause.
    changed: HashMap<String, Result<String, String>>,
    /// The variables that are changed under an `.if` condition whose result is uncertain.
    uncertainties: HashMap<String, Uncertainty>,
    /// The variables whose original values a running HAProxy may no longer reveal.
    erased: HashSet<String>,
    /// Whether `resetenv` has removed the environment.
    is_reset: bool,
    expanded_bytes: Cell<usize>,
    environment: RefCell<Environment>,
    /// The guesses on which each variable's value depends.
    guesses: RefCell<HashMap<String, Guesses>>,
    /// The guesses of all lookups since the last call of `take_guesses`.
    used: Cell<Guesses>,
    /// The variables that the current line is the first to look up.
    new_names: RefCell<Vec<String>>,
}

impl<'a> Variables<'a> {
    pub(super) fn new(env: Env<'a>) -> Self {
        Self {
            env,
            changed: HashMap::new(),
            uncertainties: HashMap::new(),
            erased: HashSet::new(),
            is_reset: false,
            expanded_bytes: Cell::new(0),
            environment: RefCell::default(),
            guesses: RefCell::default(),
            used: Cell::new(0),
            new_names: RefCell::default(),
        }
    }

    pub(super) fn get(&self, name: &str) -> Option<String> {
        if self.expanded_bytes.get() > EXPANSION_BYTES {
            return None;
        }
        let value = match self.changed.get(name) {
            Some(value) => value.clone().ok(),
            None if self.is_reset => return None,
            None => self.look_up(name),
        };
        let guesses = self.guesses.borrow().get(name).copied();
        self.used.update(|used| used | guesses.unwrap_or(0));
        value.inspect(|value| self.expanded_bytes.update(|bytes| bytes + value.len()))
    }

    fn look_up(&self, name: &str) -> Option<String> {
        let value = (self.env)(name);
        let Environment { unset, values } = &mut *self.environment.borrow_mut();
        // HAProxy defines these variables itself.
        let is_built_in = name == VERSION_VARIABLE || name.starts_with('.');
        if is_built_in || values.insert(name.to_owned(), value.clone()).is_some() {
            return value;
        }
        self.new_names.borrow_mut().push(name.to_owned());
        if value.is_none() {
            let guess = guess_at(unset.len());
            self.guesses.borrow_mut().insert(name.to_owned(), guess);
            if unset.len() < UNSET_VARIABLES {
                unset.push(name.to_owned());
            }
        }
        value
    }

    pub(super) fn take_guesses(&self) -> Guesses {
        self.used.take()
    }

    pub(super) fn finish(self) -> Environment {
        let mut environment = self.environment.into_inner();
        environment.values.retain(|name, value| {
            if let Some(changed) = self.changed.get(name) {
                *value = changed.clone().ok();
            }
            !self.erased.contains(name)
        });
        environment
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
        self.uncertainties.get(name).copied()
    }

    pub(super) fn enter_section(&mut self, name: &str) {
        let name = Ok(name.to_owned());
        self.changed.insert(".SECTION".to_owned(), name);
    }

    /// Forgets the lookups of the previous line.
    pub(super) fn start_line(&mut self) {
        self.new_names.get_mut().clear();
    }

    /// Records the variables whose original values `directive` makes unrecognizable. A value that is
    /// derived from the variable's first lookup still reveals it.
    fn record_erasure(&mut self, directive: &str, names: &[String]) {
        let new_names = self.new_names.get_mut();
        let known = self.environment.get_mut().values.keys();
        let erased: Vec<&String> = match directive {
            "resetenv" => known.filter(|name| !names.contains(name)).collect(),
            "unsetenv" => names.iter().collect(),
            _ => names.iter().filter(|it| !new_names.contains(it)).collect(),
        };
        self.erased.extend(erased.into_iter().cloned());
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
        self.record_erasure(directive, &Vec::from_iter(names.clone()));
        if let Some(uncertainty) = line.uncertainty {
            self.uncertainties
                .extend(names.clone().map(|name| (name, uncertainty)));
        }
        let guesses = self.take_guesses() | guesses_in(&line.words) | line.guesses;
        for name in names.clone() {
            *self.guesses.get_mut().entry(name).or_default() |= guesses;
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
        let mib = EXPANSION_BYTES >> 20;
        let message = format!("the variables expand to more than {mib} MiB");
        let hint = "use shorter values, or split the configuration";
        Err(ConvertError::new(line, message, hint))
    }
}

/// The environment variable that specifies HAProxy's version, such as `3.2`. HAProxy sets the same
/// variable when it runs.
pub(super) const VERSION_VARIABLE: &str = "HAPROXY_BRANCH";
