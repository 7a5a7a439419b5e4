//! Converts the health checks in another program's configuration to an origins file.
//!
//! Each program has a module that parses its grammar and expresses its behaviour, including its
//! defaults, as origin keys. A setting that cannot be converted exactly produces a [`remark`] with
//! its line number. Every origin is validated with [`watchfire_config::parse`] before it is
//! written, so that the agent accepts the file. An invalid origin is commented out, and a remark
//! gives the cause.

#![forbid(unsafe_code)]

mod avoidance;
mod converted;
mod detect;
mod envoy;
mod findings;
mod finish;
mod following;
mod haproxy;
mod input;
mod keys;
mod layout;
mod nginx;
mod options;
mod pcre;
mod proxy_server;
pub mod remark;
mod value;
mod varnish;
mod write;

use std::cell::RefCell;
use std::collections::BTreeMap;

use watchfire_config::{ConfigError, Source};

pub use self::converted::{
    Converted, ConvertedOrigin, OwnCheck, OwnCheckCause, Program, Uncovered,
};
pub use self::envoy::json::yaml_to_json;
pub use self::finish::PATH_KEYS;
pub use self::input::Input;
pub use self::keys::KeyValues;
pub use self::layout::{AdminSocket, EnvoyCluster, Layout, NginxBlock, NginxLayout};
pub use self::options::{Checks, Dependency, Options};
pub use self::proxy_server::ProxyServer;
pub use self::write::file;

/// Converts the configuration of `program` in `source`. All paths in the result are absolute.
///
/// # Errors
///
/// The configuration is invalid, defines no server, or exceeds the limits of one origins file.
pub fn convert(program: Program, source: &Source) -> Result<Converted, ConfigError> {
    Input::from_text(source.path(), source.text()).convert(program)
}

impl Input {
    /// Returns the proxy whose syntax the input has, or `None` if the content does not decide.
    pub fn detect_program(&self) -> Option<Program> {
        detect::detect_program(&self.text)
    }

    /// Converts the input as a configuration of `program`.
    ///
    /// # Errors
    ///
    /// Fails like [`convert`], and if several files are given for another proxy than HAProxy.
    pub fn convert(&self, program: Program) -> Result<Converted, ConfigError> {
        self.convert_with(program, &Options::default())
    }

    /// Converts the input like [`convert`](Self::convert), but with `options`.
    ///
    /// # Errors
    ///
    /// Fails like [`convert`](Self::convert).
    pub fn convert_with(
        &self,
        program: Program,
        options: &Options,
    ) -> Result<Converted, ConfigError> {
        if self.positions.has_several_files() && program != Program::Haproxy {
            let name = program.name();
            let message = format!("failed to convert several {name} files together");
            let hint = "specify only the main configuration file";
            return Err(ConfigError::for_file(self.path(), message, hint));
        }
        let mounted = self.read_as_mounted(&options.mounts)?;
        let input = mounted.as_ref().unwrap_or(self);
        let mut positions = input.positions.clone();
        let converted = convert_text(program, &input.text, &mut positions, options);
        let mut converted = converted.map_err(|mut error| {
            if input.text.contains('\r') {
                error.hint += "; if the lines end with a carriage return alone, save the file with LF line ends";
            }
            positions.locate_error(error)
        })?;
        positions.locate_results(&mut converted);
        converted.dependencies.splice(..0, positions.dependencies);
        Ok(converted)
    }
}

/// Converts `text`, each of whose lines ends with an LF.
fn convert_text(
    program: Program,
    text: &str,
    positions: &mut input::Positions,
    options: &Options,
) -> Result<Converted, ConfigError> {
    let path = &positions.first_file().to_owned();
    let used = RefCell::new(BTreeMap::new());
    // Every proxy rejects this result of concatenating files, and it would hide a keyword.
    if let Some((before, _)) = text.split_once("\n\u{feff}") {
        let message = "the line begins with a byte order mark";
        let error =
            ConfigError::for_file(path, message, "save each file without a byte order mark");
        return Err(error.at_line(before.matches('\n').count() + 2));
    }
    let look_up = |name: &str| {
        let value = match &options.variables {
            Some(variables) => variables.get(name)?.clone(),
            None => std::env::var(name).ok()?,
        };
        used.borrow_mut().insert(name.to_owned(), value.clone());
        Some(value)
    };
    let read = match program {
        Program::Haproxy => haproxy::read(text, &look_up),
        Program::Envoy => envoy::read(text, options.checks),
        Program::Varnish => varnish::read(text, positions, options),
        Program::Nginx => nginx::read(text, path, options),
    };
    let mut converted = read.map_err(|error| error.in_file(path))?;
    let mut variables = used.take();
    if options.variables.is_none() {
        haproxy::relevance::retain_relevant(&mut variables, text, &converted);
    }
    converted.variables = variables;
    converted.health_path.clone_from(&options.health_path);
    converted.mounts.clone_from(&options.mounts);
    converted.is_bootstrap = program == Program::Envoy
        && ["static_resources", "staticResources"]
            .iter()
            .any(|key| text.contains(key));
    finish::finish(converted, program, path)
}

/// Returns whether `word` is in the space-separated `list`, where a trailing `*` matches any suffix.
fn is_listed(list: &str, word: &str) -> bool {
    list.split(' ').any(|entry| match entry.strip_suffix('*') {
        Some(start) => word.starts_with(start),
        None => word == entry,
    })
}

#[cfg(test)]
mod tests;
