//! What another program's configuration becomes.

use std::collections::HashMap;

use serde::Serialize;
use watchfire_config::limits::{EXPANDED_BYTES, ORIGINS};

use super::keys::KeyValues;
use super::remark::{ConvertError, Remark};

/// A program whose configuration is understood.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Program {
    /// HAProxy: `defaults`, `backend` and `listen` sections.
    Haproxy,
    /// Envoy: clusters, in YAML or JSON.
    Envoy,
    /// Varnish: backends and probes, in VCL.
    Varnish,
    /// nginx, NGINX Plus or Tengine: `upstream` blocks, from nginx.conf or `nginx -T`.
    Nginx,
}

impl Program {
    /// Its name, as it writes it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Haproxy => "HAProxy",
            Self::Envoy => "Envoy",
            Self::Varnish => "Varnish",
            Self::Nginx => "nginx",
        }
    }
}

/// What a configuration became.
#[derive(Debug, Default)]
pub struct Converted {
    /// The converted origins, including those that are commented out.
    pub origins: Vec<ConvertedOrigin>,
    /// In the order of their lines.
    pub remarks: Vec<Remark>,
    /// Lines that are written as comments at the top of the origins file. They are not remarks.
    pub(super) comments: Vec<String>,
    /// The `FILE:LINE` of each origin that an included file defines, by its index in `origins`.
    pub(super) locations: HashMap<usize, String>,
    /// The size of all names and values. An inherited value counts once for each origin.
    pub(super) expanded_bytes: usize,
}

/// One server of the other program.
#[derive(Debug, Serialize)]
pub struct ConvertedOrigin {
    /// What the proxy looks up.
    pub name: String,
    /// Where it stands in the other configuration.
    pub line: usize,
    /// The origin's keys, except for its name.
    pub keys: KeyValues,
    /// Its checks, if there are several; `keys` has what they have in common.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<KeyValues>,
    /// Why it is written as comments, if it is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub off: Option<String>,
}

impl ConvertedOrigin {
    /// Returns the keys of the origin, and then the keys of each check.
    pub(super) fn key_sets(&self) -> impl Iterator<Item = &KeyValues> {
        std::iter::once(&self.keys).chain(&self.checks)
    }
}

impl Converted {
    pub(super) fn remark(&mut self, line: usize, what: impl Into<String>, help: impl Into<String>) {
        self.remarks.push(Remark::new(line, what, help));
    }

    /// Whether something like this is said of a line, with what to do.
    #[cfg(test)]
    pub(super) fn says(&self, line: usize, what: &str) -> bool {
        let is_it = |it: &Remark| it.line == line && it.what.contains(what) && !it.help.is_empty();
        self.remarks.iter().any(is_it)
    }

    /// Adds an origin.
    ///
    /// # Errors
    ///
    /// The origins exceed the number or the total size that an agent loads from one file.
    pub(super) fn add(&mut self, origin: ConvertedOrigin) -> Result<(), ConvertError> {
        if self.origins.len() >= ORIGINS {
            return Err(ConvertError::new(
                origin.line,
                format!("the configuration has more than {ORIGINS} servers"),
                "convert the configuration in parts; one agent cannot check more origins \
                 than that",
            ));
        }
        let values: usize = origin.key_sets().map(KeyValues::bytes).sum();
        self.expanded_bytes += origin.name.len() + values;
        if self.expanded_bytes > EXPANDED_BYTES {
            return Err(ConvertError::new(
                origin.line,
                format!(
                    "the checks contain more than {} MiB of data after defaults are applied",
                    EXPANDED_BYTES >> 20
                ),
                "split the configuration, and convert each part; an inherited value counts once \
                 for each server",
            ));
        }
        self.origins.push(origin);
        Ok(())
    }
}
