//! Warnings about origins files that are valid but likely to surprise.

use std::fmt;
use std::num::NonZeroU32;
use std::time::Duration;

use serde::Serialize;
use watchfire_probe_core::check::CheckSpec;

use super::parsed::{FileOrigin, FileOrigins, WarningFlags};
use crate::keys::Layers;
use crate::{AgentConfig, Redacted};

/// One warning of `watchfire config check`.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct ConfigWarning {
    /// The stable name of this kind of warning.
    key: &'static str,
    file: String,
    /// The line of the first origin that the warning applies to.
    line: usize,
    /// The number of origins in the file that the warning applies to.
    origins: usize,
    #[serde(rename = "what")]
    message: String,
    help: &'static str,
}

/// The key of the warning for [`HAS_FOREIGN_OWNER`].
const FOREIGN_OWNER: &str = "owned_by_tenant";

impl ConfigWarning {
    /// Returns whether the warning matters to `agent`, which may expect the files of tenants.
    pub fn applies_to(&self, agent: &AgentConfig) -> bool {
        self.key != FOREIGN_OWNER || !agent.expects_tenants()
    }
}

impl fmt::Display for ConfigWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (file, line, message, help) = (&self.file, self.line, &self.message, self.help);
        write!(f, "warning: {file}:{line}: {message}\n  help: {help}")
    }
}

/// A check has another default timeout than in release 0.7.0. This flag causes no warning.
pub(super) const HAS_NEW_TIMEOUT: WarningFlags = 1;
/// An HTTP/2 or gRPC check ignores an inherited `connection = "reuse"`.
pub(super) const IGNORES_REUSE: WarningFlags = 2;
/// A check becomes Down much sooner than it notices a recovery.
const RECOVERS_SLOWLY: WarningFlags = 4;
/// A host name is restricted, because another user than the operator owns the file.
const HAS_FOREIGN_OWNER: WarningFlags = 8;

/// The longest default timeout of release 0.7.0, which also limited it to the interval.
const RELEASED_TIMEOUT: Duration = Duration::from_millis(500);

/// The longest interval of a Down check that causes no warning about a slow recovery.
const PROMPT_RECOVERY: Duration = Duration::from_secs(5);

/// Returns the causes of warnings for the check `spec`, whose keys are `layers`.
pub(super) fn flags_of(spec: &CheckSpec, layers: &Layers<'_>) -> WarningFlags {
    let has_new_timeout = layers.first_layer_with(&["timeout"]).is_none()
        && spec.timeout != spec.interval.min(RELEASED_TIMEOUT);
    let ignores_reuse = spec.is_http2() && layers.inherits("connection", "reuse");
    let while_down = spec.down_interval.unwrap_or(spec.interval);
    let falls_fast = |fast: Duration| while_down > PROMPT_RECOVERY.max(10 * fast);
    u8::from(has_new_timeout) * HAS_NEW_TIMEOUT
        + u8::from(ignores_reuse) * IGNORES_REUSE
        + u8::from(spec.fast_interval.is_some_and(falls_fast)) * RECOVERS_SLOWLY
        + u8::from(spec.name.is_some() && !layers.source.is_owned_by_operator()) * HAS_FOREIGN_OWNER
}

/// Returns one warning for each cause that applies to an origin of `file`.
pub(super) fn of_file(file: &FileOrigins) -> impl Iterator<Item = ConfigWarning> {
    let warning = |flag, key, message: fmt::Arguments<'_>, help| {
        let mut affected = file.origins.iter().filter(|it| it.warnings & flag != 0);
        let (first, others) = (affected.next()?, affected.count());
        let name = Redacted(&first.name);
        Some(ConfigWarning {
            key,
            file: file.path.display().to_string(),
            line: first.line,
            origins: others + 1,
            message: match others {
                0 => format!("origin \"{name}\" has {message}"),
                _ => format!("origin \"{name}\" and {others} more in this file have {message}"),
            },
            help,
        })
    };
    let reuse = warning(
        IGNORES_REUSE,
        "reuse_not_inherited",
        format_args!(
            "an HTTP/2 or gRPC check that opens a new connection for each probe, because these \
             kinds do not inherit connection = \"reuse\""
        ),
        "set connection to \"reuse\" or \"new\" on the check itself, or in a named check",
    );
    let recovery = warning(
        RECOVERS_SLOWLY,
        "slow_recovery",
        format_args!(
            "a short fast_interval but a long interval while Down, so a brief restart takes the \
             origin out of service for much longer than it lasts"
        ),
        "set down_interval = \"500ms\" beside fast_interval",
    );
    let uid = file.origins.first().and_then(FileOrigin::tenant_uid);
    let uid = uid.map_or(0, NonZeroU32::get);
    let owner = warning(
        HAS_FOREIGN_OWNER,
        FOREIGN_OWNER,
        format_args!(
            "a host name that is resolved without the hosts file and the search list, because the \
             file is owned by user {uid}, who is neither root nor the agent's user"
        ),
        "unless the file belongs to a tenant, run `chown root` on it; `rsync -a` keeps the owner",
    );
    [reuse, recovery, owner].into_iter().flatten()
}
