//! Parses `[declarations]`.

use serde::Deserialize;

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawDeclarations {
    /// The names or IDs of the users that run [your own proxy](../proxies/own-proxy.md), and that may declare
    /// checks. Such a user can make the agent send requests of its choice to any address that the address
    /// policy permits, in the name of any tenant. It cannot make the agent read a file or send a secret from
    /// `[defaults]`. Root and the agent's user may always declare checks.
    ///
    /// - Type: list of strings
    /// - Default: `[]`
    /// - Example: `["www-data"]`
    #[serde(default)]
    pub(super) users: Vec<String>,
}
