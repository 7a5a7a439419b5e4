//! A server as the running proxy presents it to its integration.

use std::time::Duration;

use watchfire_config::followed::AddressFamily;

/// The names and addresses by which an integration matches a server to an origin.
#[derive(Clone, Debug, Default)]
pub struct ProxyServer {
    /// The upstream, backend or cluster, or an empty string.
    pub pool: String,
    /// The server's name, or an empty string if the integration does not know it.
    pub name: String,
    /// The server's IP address or host name, or the name of its SRV records.
    pub host: String,
    /// The server's port, which is 0 if SRV records supply it, or `None` if it is not fixed.
    pub port: Option<u16>,
    /// The origin that the proxy's configuration specifies for the server, or an empty string.
    pub origin: String,
    /// The host and the port of the proxy's own check, if the integration knows them.
    pub check: Option<(String, u16)>,
    /// Whether the proxy needs an entry for each address of the host name to match the server.
    pub needs_address_entries: bool,
    /// Whether the proxy has no active check of the server, so that the origin's check is a default.
    pub is_unchecked: bool,
    /// Whether the configuration takes the server out of service.
    pub is_disabled: bool,
    /// The reason why the integration leaves the server to the proxy even if it matches, worded to
    /// follow "because".
    pub obstacle: Option<&'static str>,
    /// Whether the server belongs to an HAProxy that has no Unix socket with `level admin`.
    pub lacks_socket: bool,
    /// Whether the configuration does not apply Watchfire's module to this server.
    pub lacks_module: bool,
    /// The environment variables that affect the check, and were assumed not to be set.
    pub guessed_variables: Vec<String>,
    /// The addresses of the host name that the proxy uses.
    pub family: AddressFamily,
    /// Whether the integration cannot tell which addresses belong to this server's host name.
    pub hides_addresses: bool,
    /// The period at which the proxy resolves the host name, if a failed check makes it do so earlier.
    pub resolve_period: Option<Duration>,
    /// The time for which HAProxy waits for the connection of a request.
    pub connect_timeout: Option<Duration>,
    /// The hash by which the integration recognizes the server's probe, or `None` if it cannot.
    pub probe_signature: Option<u64>,
    /// Whether the proxy uses the server only if the others have failed.
    pub(crate) is_backup: bool,
    /// Whether the pool has at most one primary server.
    pub(crate) is_only_primary: bool,
    /// Whether each address of the host name is a separate server of the pool.
    pub(crate) has_several_addresses: bool,
    /// The reason why early avoidance is useless or harmful for this server, worded to follow "because".
    pub avoidance_obstacle: Option<&'static str>,
    /// The proxy's setting that causes that obstacle, or an empty string.
    pub(crate) avoidance_setting: String,
    /// Whether the server's check is a request for [`Options::health_path`](crate::Options::health_path).
    pub has_health_path: bool,
    /// A sentence about that request's guessed `Host`, or about the reason for a TCP check in its place.
    pub probe_note: Option<&'static str>,
    /// Whether the server has HAProxy's `init-state`.
    pub has_init_state: bool,
    /// Whether a rule of HAProxy counts the pool's usable servers, and can then route elsewhere.
    pub has_fallback: bool,
    /// Whether nginx's module steers the server, but does not report its responses with the status 500.
    pub omits_status_500: bool,
}

impl ProxyServer {
    /// Returns the reason why early avoidance is off for this server, with the setting that causes it.
    pub fn describe_avoidance_obstacle(&self) -> Option<String> {
        let reason = self.avoidance_obstacle?;
        Some(match &*self.avoidance_setting {
            "" => reason.to_owned(),
            setting => format!("{reason} (`{setting}`)"),
        })
    }

    /// Returns whether the only obstacle to early avoidance is that clients would move to other servers.
    pub fn is_avoidable_by_moving_clients(&self) -> bool {
        self.avoidance_obstacle.is_some_and(only_moves_clients)
    }

    /// Records `obstacle`, unless the server has one that is at least as strong.
    pub(super) fn set_avoidance_obstacle(&mut self, obstacle: Option<&Obstacle>) {
        if let Some(obstacle) = obstacle
            && (self.avoidance_obstacle.is_none()
                || self.is_avoidable_by_moving_clients() && !only_moves_clients(obstacle.reason))
        {
            self.avoidance_obstacle = Some(obstacle.reason);
            self.avoidance_setting.clone_from(&obstacle.setting);
        }
    }

    pub(super) fn new(pool: &str, name: &str, host: &str, port: Option<u16>) -> Self {
        Self {
            pool: pool.to_owned(),
            name: name.to_owned(),
            host: host.to_owned(),
            port,
            ..Self::default()
        }
    }
}

/// The reason why a pool must not be avoided early, and the proxy's setting that causes it.
#[derive(Clone, Debug)]
pub(super) struct Obstacle {
    pub(super) reason: &'static str,
    pub(super) setting: String,
}

impl Obstacle {
    pub(super) fn new(reason: &'static str, setting: &str) -> Self {
        let setting = crate::remark::printable(&format!("{setting:.80}"));
        Self { reason, setting }
    }

    /// Returns the first of `obstacles` that the operator cannot accept, or else the first.
    pub(super) fn strongest(obstacles: impl IntoIterator<Item = Option<Self>>) -> Option<Self> {
        obstacles
            .into_iter()
            .flatten()
            .min_by_key(|obstacle| only_moves_clients(obstacle.reason))
    }

    /// Returns the obstacle for a `setting` that is on no list of safe ones.
    pub(super) fn unknown(setting: &str) -> Self {
        Self::new("a setting is not known to be safe", setting)
    }
}

/// Returns whether the operator can accept the obstacle `reason` with `move_clients`.
pub(super) fn only_moves_clients(reason: &str) -> bool {
    matches!(reason, AFFINITY | HASHING)
}

pub(super) const AFFINITY: &str = "clients would move to another server";

pub(super) const HASHING: &str = "the pool's hashing is not consistent";
