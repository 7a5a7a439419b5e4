//! The credentials with which a proxy's configuration is tested.
//!
//! A test as root would load files that the proxy's user controls, and nginx's would also change the
//! owner of its temporary directories.

use std::ffi::CString;

use nix::unistd::{Uid, User, getgrouplist};
use watchfire_daemon::links::users::look_up_user;

use super::process::{Process, split_status_field};

/// The bit of `CAP_NET_BIND_SERVICE`, without which nginx's test cannot bind a port below 1,024.
const BIND_CAPABILITY: u64 = 1 << 10;

#[derive(Debug, PartialEq, Eq)]
pub(in crate::cli::init) struct Identity {
    uid: u32,
    gid: u32,
    groups: Vec<u32>,
    can_bind_low_ports: bool,
}

impl Identity {
    pub(super) fn of_process(process: &Process) -> Self {
        Self::parse(process.uid, &process.status)
    }

    /// Returns the identity with which systemd starts a service of the user `name`, unless that is root or
    /// unknown. Such a proxy may have been given the right to bind low ports.
    pub(in crate::cli::init) fn of_user(name: &str) -> Option<Self> {
        let uid = look_up_user(name).filter(|uid| *uid != 0)?;
        let user = User::from_uid(Uid::from_raw(uid)).ok()??;
        let groups = getgrouplist(&CString::new(user.name).ok()?, user.gid).ok()?;
        Some(Self {
            uid,
            gid: user.gid.as_raw(),
            groups: groups.iter().map(|group| group.as_raw()).collect(),
            can_bind_low_ports: true,
        })
    }

    /// Returns the identity of a process of the user `uid`, whose file in /proc is `status`.
    pub(in crate::cli::init) fn parse(uid: u32, status: &str) -> Self {
        let read = |name: &str| split_status_field(status, name);
        let capabilities = read("CapEff:").find_map(|word| u64::from_str_radix(word, 16).ok());
        Self {
            uid,
            gid: read("Gid:").find_map(|id| id.parse().ok()).unwrap_or(uid),
            groups: read("Groups:").flat_map(str::parse).collect(),
            can_bind_low_ports: capabilities.is_some_and(|bits| bits & BIND_CAPABILITY != 0),
        }
    }

    pub(in crate::cli::init) fn has_group(&self, gid: u32) -> bool {
        self.gid == gid || self.groups.contains(&gid)
    }

    /// Returns the words that make root run the following command with this identity. The new session keeps
    /// that command from typing into root's terminal.
    pub(in crate::cli::init) fn format_prefix(&self) -> String {
        let groups = Vec::from_iter(self.groups.iter().map(u32::to_string));
        let groups = match &*groups {
            [] => "--clear-groups".to_owned(),
            groups => format!("--groups {}", groups.join(",")),
        };
        let capability = match self.can_bind_low_ports {
            true => " --inh-caps +net_bind_service --ambient-caps +net_bind_service",
            false => "",
        };
        let Self { uid, gid, .. } = self;
        format!("setsid -w setpriv --reuid {uid} --regid {gid} {groups}{capability} ")
    }
}
