//! Decides which users may report for a proxy.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use nix::unistd::{User, geteuid};
use serde_json::{Value, json};
use watchfire_config::AgentConfig;
use watchfire_config::followed::Proxy;

use super::ProxyKind;
use crate::declarations::Rights;

const DYNAMIC_USER_SERVICE: &str = "io.systemd.DynamicUser";
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
const RESPONSE_BYTES: u64 = 16 << 10;

#[derive(Clone, Default, PartialEq)]
pub(super) struct TrustedUsers {
    /// The proxy and the `user` of each followed configuration, and `reports.announcer`.
    reporters: Vec<(ProxyKind, Option<String>)>,
    declarers: Vec<String>,
}

impl TrustedUsers {
    pub(super) fn new(agent: &AgentConfig) -> Self {
        let followed = agent.followed.iter();
        let followed =
            followed.map(|section| (ProxyKind::Stock(section.proxy.kind), section.user.clone()));
        let announcer = agent.reports.as_ref().and_then(|it| it.announcer.clone());
        Self {
            reporters: followed.chain([(ProxyKind::Own, announcer)]).collect(),
            declarers: agent.declarers.clone(),
        }
    }

    /// Returns the rights of `user` on a link that declares pools. The lookups can block.
    pub(super) fn find_rights(&self, user: u32) -> Rights {
        let mut declarers = self.declarers.iter();
        Rights {
            user,
            may_declare: is_operator(user) || declarers.any(|it| look_up_user(it) == Some(user)),
            may_announce: self.include(ProxyKind::Own, user),
        }
    }

    /// Returns whether `uid` may report for `proxy`. The ID of a dynamic user changes, so each call
    /// looks the names up, which can block.
    pub(super) fn include(&self, proxy: ProxyKind, uid: u32) -> bool {
        let sections = self.reporters.iter().filter(|(kind, _)| *kind == proxy);
        let mut names = Vec::from_iter(sections.map(|(_, user)| user.as_deref()));
        if names.is_empty() {
            names.push(None);
        }
        let usual = proxy.stock().map(Proxy::usual_user);
        let mut ids = names
            .into_iter()
            .filter_map(|name| look_up_user(name.or(usual)?));
        is_operator(uid) || ids.any(|id| id == uid)
    }
}

fn is_operator(uid: u32) -> bool {
    uid == 0 || uid == geteuid().as_raw()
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
    u32::try_from(response["parameters"]["record"]["uid"].as_u64()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_announcer_and_the_declarers_gain_no_other_right() {
        let users = TrustedUsers {
            reporters: vec![(ProxyKind::Own, Some("4242".to_owned()))],
            declarers: vec!["4243".to_owned()],
        };
        let rights = [4242, 4243].map(|user| users.find_rights(user));
        assert_eq!(
            rights.map(|it| [it.may_announce, it.may_declare]),
            [[true, false], [false, true]]
        );
        let trusted = ProxyKind::all().filter(|kind| users.include(*kind, 4242));
        assert_eq!(Vec::from_iter(trusted), [ProxyKind::Own]);
        assert!(!users.include(ProxyKind::Own, 4243));
        assert!(!TrustedUsers::default().include(ProxyKind::Own, 4242));
    }
}
