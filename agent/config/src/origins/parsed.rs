//! The parsed content of one origins file.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use watchfire_host::OriginChecks;
use watchfire_host::per_address::is_template;
use watchfire_probe_core::CheckSpec;

use crate::source::Source;

/// The causes of warnings that apply to an origin, as a set of bits.
pub(super) type WarningFlags = u8;

/// The start of the line that holds the [`Annotations`] as JSON.
pub(super) const ANNOTATIONS: &str = "#@ ";

/// The start of the comment that identifies the proxy configuration from which an origins file was
/// converted.
pub const CONVERTED_FROM: &str = "# Source: ";

/// The properties of a generated file that the syntax of origins files cannot express.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub(super) struct Annotations {
    /// The names of the member origins of each service discovery target group, by group name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) groups: BTreeMap<String, Vec<String>>,
    /// The backends or clusters that have at least one origin, or `None` unless the file was
    /// generated from a proxy's server list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) pools: Option<BTreeSet<String>>,
    /// See [`FileOrigins::departed`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) departed: Option<BTreeMap<String, u64>>,
}

impl Annotations {
    /// Parses the annotations from the second line of `source`. They are ignored unless the file is
    /// owned by root or the agent's user.
    pub(super) fn from_source(source: &Source) -> Self {
        let second_line = source.text().strip_prefix(HEADER);
        let second_line = second_line.and_then(|text| text.lines().nth(1));
        let json = second_line.and_then(|line| line.strip_prefix(ANNOTATIONS));
        let json = json.filter(|_| source.is_owned_by_operator());
        json.and_then(|json| serde_json::from_str(json).ok())
            .unwrap_or_default()
    }

    pub(super) fn to_json(&self) -> String {
        serde_json::to_string(self).expect("all map keys are strings")
    }
}

/// The parsed origins of one origins file.
#[derive(Debug, PartialEq)]
pub struct FileOrigins {
    /// The path of the origins file.
    pub path: PathBuf,
    /// The origins in file order, followed by the reference addresses.
    pub origins: Vec<FileOrigin>,
    pub(super) annotations: Annotations,
}

impl FileOrigins {
    /// Returns the names of the backends or clusters that have origins in this file. Returns `None`
    /// unless the file was generated from a proxy's server list.
    pub const fn pools(&self) -> Option<&BTreeSet<String>> {
        self.annotations.pools.as_ref()
    }

    /// Returns the names that this file keeps although their control plane no longer lists them, each
    /// with the time at which it left, in Unix milliseconds. Returns `None` unless the file was generated
    /// from a polled list, to whose pools the quotas have already been applied.
    pub const fn departed(&self) -> Option<&BTreeMap<String, u64>> {
        self.annotations.departed.as_ref()
    }

    /// Returns whether `name` is one of the [departed](Self::departed) names.
    pub fn has_departed(&self, name: &str) -> bool {
        self.departed()
            .is_some_and(|names| names.contains_key(name))
    }
}

/// One parsed origin or reference address of an origins file.
#[derive(Debug, PartialEq)]
pub struct FileOrigin {
    /// The name that proxies use to look up the origin.
    pub name: Arc<str>,
    pub(super) line: usize,
    pub(crate) checks: OriginChecks,
    /// The definition of each check, in the order of the IDs in `checks`.
    pub(super) specs: Box<[Arc<CheckSpec>]>,
    pub(super) is_reference: bool,
    pub(super) warnings: WarningFlags,
    /// The origin's tenant: the value of its `tenant` key, or else the path of its file.
    pub tenant: Arc<str>,
}

impl FileOrigin {
    /// Returns whether the origin's file belongs neither to root nor to the agent's user.
    pub fn is_in_tenant_file(&self) -> bool {
        self.tenant_uid().is_some()
    }

    /// Returns the owner of the origin's file, unless that is root or the agent's user.
    pub(super) fn tenant_uid(&self) -> Option<NonZeroU32> {
        self.specs[0].tenant_uid
    }

    /// Returns the definitions of the origin's checks.
    pub const fn specs(&self) -> &[Arc<CheckSpec>] {
        &self.specs
    }

    /// Returns whether the origin has `addresses = "each"`.
    pub fn is_per_address(&self) -> bool {
        self.specs.iter().any(|spec| is_template(spec))
    }

    /// Returns the line of the origin's name in its file, counted from 1.
    pub const fn line(&self) -> usize {
        self.line
    }
}

/// The start of the first line of a generated file.
pub(super) const HEADER: &str = "# Written by the agent";
