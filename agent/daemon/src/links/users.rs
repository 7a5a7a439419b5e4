//! Decides which users may report for a proxy.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use nix::unistd::{User, geteuid};
use serde_json::{Value, json};
use watchfire_config::AgentConfig;
use watchfire_config::followed::Proxy;

use super::ProxyKind;

const DYNAMIC_USER_SERVICE: &str = "io.systemd.DynamicUser";
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
const RESPONSE_BYTES: u64 = 16 << 10;

/// The proxy and the `user` of each followed configuration, and `reports.announcer`.
#[derive(Clone, Default, PartialEq)]
pub(super) struct TrustedUsers(Vec<(ProxyKind, Option<String>)>);

impl TrustedUsers {
    pub(super) fn new(agent: &AgentConfig) -> Self {
        let followed = agent.followed.iter();
        let followed =
            followed.map(|section| (ProxyKind::Stock(section.proxy.kind), section.user.clone()));
        let announcer = agent.reports.as_ref().and_then(|it| it.announcer.clone());
        Self(followed.chain([(ProxyKind::Own, announcer)]).collect())
    }

    /// Returns whether `uid` may report for `proxy`. The ID of a dynamic user changes, so each call
    /// looks the names up, which can block.
    pub(super) fn include(&self, proxy: ProxyKind, uid: u32) -> bool {
        let sections = self.0.iter().filter(|(kind, _)| *kind == proxy);
        let mut names = Vec::from_iter(sections.map(|(_, user)| user.as_deref()));
        if names.is_empty() {
            names.push(None);
        }
        let usual = proxy.stock().map(Proxy::usual_user);
        let mut ids = names
            .into_iter()
            .filter_map(|name| look_up_user(name.or(usual)?));
        uid == 0 || uid == geteuid().as_raw() || ids.any(|id| id == uid)
    }
}

/// Returns the ID of the user `name`, which may be a number or a dynamic user of systemd.
pub fn look_up_user(name: &str) -> Option<u32> {
    let in_database = || Some(User::from_name(name).ok()??.uid.as_raw());
    name.parse()
        .ok()
        .or_else(in_database)
        .or_else(|| look_up_dynamic(name))
}

/// Queries systemd directly, because its NSS module is an optional package.
fn look_up_dynamic(name: &str) -> Option<u32> {
    let mut stream =
        UnixStream::connect(format!("/run/systemd/userdb/{DYNAMIC_USER_SERVICE}")).ok()?;
    stream.set_read_timeout(Some(LOOKUP_TIMEOUT)).ok()?;
    let request = json!({
        "method": "io.systemd.UserDatabase.GetUserRecord",
        "parameters": { "userName": name, "service": DYNAMIC_USER_SERVICE },
    });
    stream.write_all(format!("{request}\0").as_bytes()).ok()?;
    let response = BufReader::new(stream.take(RESPONSE_BYTES))
        .split(0)
        .next()?
        .ok()?;
    let response: Value = serde_json::from_slice(&response).ok()?;
    response["parameters"]["record"]["uid"]
        .as_u64()?
        .try_into()
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_announcer_is_trusted_for_no_stock_proxy() {
        let users = TrustedUsers(vec![(ProxyKind::Own, Some("4242".to_owned()))]);
        let trusted = ProxyKind::all().filter(|kind| users.include(*kind, 4242));
        assert_eq!(Vec::from_iter(trusted), [ProxyKind::Own]);
        assert!(!users.include(ProxyKind::Own, 4243));
        assert!(!TrustedUsers::default().include(ProxyKind::Own, 4242));
    }
}
