//! Reads the facts about running processes from /proc.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use watchfire_config::followed::Mounts;

pub(super) struct Process {
    pub(super) pid: u32,
    pub(super) parent: u32,
    /// The real user ID.
    pub(super) uid: u32,
    pub(super) effective_uid: u32,
    /// The content of /proc/PID/status.
    pub(super) status: String,
    /// The start time, in clock ticks since the boot.
    pub(super) started: u64,
    /// The path in systemd's hierarchy of control groups, or an empty string.
    pub(super) cgroup: String,
}

/// Returns all processes, the oldest first. A process that ends in the meantime is omitted.
pub(super) fn list() -> Vec<Process> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let mut processes = Vec::from_iter(pids.filter_map(Process::read));
    processes.sort_by_key(|process| (process.started, process.pid));
    processes
}

fn read_text(path: &str) -> Option<String> {
    Some(String::from_utf8_lossy(&std::fs::read(path).ok()?).into_owned())
}

pub(super) fn is_same_file(left: &Path, right: &Path) -> bool {
    let identify = |path: &Path| path.metadata().ok().map(|file| (file.dev(), file.ino()));
    identify(left).is_some_and(|id| identify(right) == Some(id))
}

impl Process {
    fn read(pid: u32) -> Option<Self> {
        let read = |name: &str| read_text(&format!("/proc/{pid}/{name}"));
        let (stat, status) = (read("stat")?, read("status")?);
        // A process chooses its name, which can contain parentheses.
        let mut fields = stat.rsplit_once(") ")?.1.split(' ');
        let mut uids = status
            .lines()
            .find_map(|line| line.strip_prefix("Uid:"))?
            .split_whitespace();
        let cgroups = read("cgroup").unwrap_or_default();
        let find = |hierarchy| {
            cgroups
                .lines()
                .find_map(|line| line.split_once(':')?.1.strip_prefix(hierarchy))
        };
        Some(Self {
            pid,
            parent: fields.nth(1)?.parse().ok()?,
            started: fields.nth(17)?.parse().ok()?,
            uid: uids.next()?.parse().ok()?,
            effective_uid: uids.next()?.parse().ok()?,
            cgroup: find("name=systemd:")
                .or_else(|| find(":"))
                .unwrap_or_default()
                .to_owned(),
            status,
        })
    }

    /// Returns the path of the process's entry `name` in /proc.
    pub(super) fn entry(&self, name: &str) -> PathBuf {
        format!("/proc/{}/{name}", self.pid).into()
    }

    /// Returns the path of the executable. After an upgrade, that path has the new version.
    pub(super) fn program(&self) -> Option<PathBuf> {
        let link = self.entry("exe").read_link().ok()?;
        Some(link.to_str()?.trim_end_matches(" (deleted)").into())
    }

    pub(super) fn command_line(&self) -> Vec<String> {
        let text = read_text(&format!("/proc/{}/cmdline", self.pid)).unwrap_or_default();
        text.trim_end_matches('\0')
            .split('\0')
            .map(str::to_owned)
            .collect()
    }

    /// Returns the process's `path` as an absolute one.
    pub(super) fn resolve(&self, path: &Path) -> PathBuf {
        self.entry("cwd").read_link().unwrap_or_default().join(path)
    }

    /// Returns a path at which this process sees the other's absolute `path`.
    pub(super) fn enter(&self, path: &Path) -> PathBuf {
        self.entry("root")
            .join(path.strip_prefix("/").unwrap_or(path))
    }

    pub(super) fn shares_namespace(&self, kind: &str) -> bool {
        let name = format!("ns/{kind}");
        is_same_file(&self.entry(&name), &Path::new("/proc/self").join(&name))
    }

    /// Returns the system service that contains the process, without its suffix.
    pub(super) fn service(&self) -> Option<&str> {
        let mut groups = self.cgroup.split('/');
        let unit = groups.find(|group| !group.is_empty() && !group.ends_with(".slice"))?;
        unit.strip_suffix(".service")
            .filter(|_| !self.is_in_session())
    }

    pub(super) fn is_in_session(&self) -> bool {
        self.cgroup.starts_with("/user.slice/")
    }

    /// Returns the process's mounts of files that this process can reach too.
    pub(super) fn find_mounts(&self) -> Mounts {
        let read = |pid: &str| {
            parse_mounts(&read_text(&format!("/proc/{pid}/mountinfo")).unwrap_or_default())
        };
        let own = read("self");
        let locate = |inner: Mount| {
            let mut outer_paths = own
                .iter()
                .filter(|outer| outer.device == inner.device)
                .filter_map(|outer| {
                    let rest = inner.root.strip_prefix(&outer.root).ok()?;
                    Some(PathBuf::from_iter(
                        outer.point.components().chain(rest.components()),
                    ))
                });
            let outer = outer_paths.find(|outer| is_same_file(outer, &self.enter(&inner.point)))?;
            Some((inner.point, outer))
        };
        read(&self.pid.to_string())
            .into_iter()
            .filter_map(locate)
            .collect()
    }
}

#[derive(Debug, PartialEq)]
struct Mount {
    device: String,
    /// The mounted path within the device's file system.
    root: PathBuf,
    point: PathBuf,
}

fn parse_mounts(mountinfo: &str) -> Vec<Mount> {
    let unescape = |field: &str| {
        let escapes = [
            ("\\040", " "),
            ("\\011", "\t"),
            ("\\012", "\n"),
            ("\\134", "\\"),
        ];
        let replace = |text: String, (escape, plain)| text.replace(escape, plain);
        PathBuf::from(escapes.into_iter().fold(field.to_owned(), replace))
    };
    let parse = |line: &str| {
        let mut fields = line.split(' ').skip(2);
        Some(Mount {
            device: fields.next()?.to_owned(),
            root: unescape(fields.next()?),
            point: unescape(fields.next()?),
        })
    };
    mountinfo.lines().filter_map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_can_have_spaces() {
        let expected = Mount {
            device: "8:1".to_owned(),
            root: "/srv/my proxy".into(),
            point: "/etc/a\\040".into(),
        };
        let line = r"90 71 8:1 /srv/my\040proxy /etc/a\134040 ro - ext4 /dev/sda1 rw";
        assert_eq!(parse_mounts(line), [expected]);
    }

    #[test]
    fn only_a_system_service_is_a_unit() {
        for (cgroup, service) in [
            ("/system.slice/openresty.service", Some("openresty")),
            (
                "/system.slice/system-lb.slice/lb@a.service/payload",
                Some("lb@a"),
            ),
            (
                "/system.slice/docker-1f.scope/system.slice/nginx.service",
                None,
            ),
            (
                "/user.slice/user-1000.slice/user@1000.service/nginx.service",
                None,
            ),
            ("", None),
        ] {
            let mut process = Process::read(std::process::id()).unwrap();
            process.cgroup = cgroup.to_owned();
            assert_eq!(process.service(), service, "{cgroup}");
        }
    }
}
