//! Reads the facts about running processes from /proc.

use std::fmt::Display;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::str::SplitWhitespace;

use watchfire_config::followed::Mounts;

#[derive(Clone, Debug)]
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

/// Returns the content of the file `name` in the directory of the process `pid`.
fn read_text(pid: impl Display, name: &str) -> Option<String> {
    let bytes = std::fs::read(format!("/proc/{pid}/{name}")).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// Returns the words of the field `name` in the text of /proc/PID/status.
pub(super) fn split_status_field<'a>(status: &'a str, name: &str) -> SplitWhitespace<'a> {
    let line = status.lines().find_map(|line| line.strip_prefix(name));
    line.unwrap_or_default().split_whitespace()
}

pub(in crate::cli::init) fn is_same_file(left: &Path, right: &Path) -> bool {
    let identify = |path: &Path| path.metadata().ok().map(|file| (file.dev(), file.ino()));
    identify(left).is_some_and(|id| identify(right) == Some(id))
}

impl Process {
    fn read(pid: u32) -> Option<Self> {
        let (stat, status) = (read_text(pid, "stat")?, read_text(pid, "status")?);
        // A process chooses its name, which can contain parentheses.
        let mut fields = stat.rsplit_once(") ")?.1.split(' ');
        let mut uids = split_status_field(&status, "Uid:");
        let cgroups = read_text(pid, "cgroup").unwrap_or_default();
        Some(Self {
            pid,
            parent: fields.nth(1)?.parse().ok()?,
            started: fields.nth(17)?.parse().ok()?,
            uid: uids.next()?.parse().ok()?,
            effective_uid: uids.next()?.parse().ok()?,
            cgroup: find_systemd_cgroup(&cgroups).to_owned(),
            status,
        })
    }

    /// Returns the path of the process's entry `name` in /proc.
    pub(super) fn entry(&self, name: &str) -> PathBuf {
        format!("/proc/{}/{name}", self.pid).into()
    }

    /// Returns the path of the executable. After an upgrade, that path can have another version.
    pub(super) fn program(&self) -> Option<PathBuf> {
        let link = self.entry("exe").read_link().ok()?;
        Some(link.to_str()?.trim_end_matches(" (deleted)").into())
    }

    pub(super) fn command_line(&self) -> Vec<String> {
        let text = read_text(self.pid, "cmdline").unwrap_or_default();
        let words = text.trim_end_matches('\0').split('\0');
        words.map(str::to_owned).collect()
    }

    /// Returns whether the process has replaced its command line with a title that fills all the memory of
    /// its arguments and its environment.
    pub(super) fn has_truncated_title(&self) -> bool {
        let stat = read_text(self.pid, "stat").unwrap_or_default();
        // The fields are numbered as in proc_pid_stat(5), and the third follows the name.
        let read = |number: usize| {
            let field = stat.rsplit_once(") ")?.1.split(' ').nth(number - 3)?;
            field.parse::<usize>().ok()
        };
        let capacity = read(51).zip(read(48));
        let capacity = capacity.and_then(|(end, start)| end.checked_sub(start + 2));
        let title = self.command_line().swap_remove(0);
        title.starts_with("nginx: ") && capacity.is_some_and(|bytes| title.len() >= bytes)
    }

    /// Returns the value that the environment variable `name` had at the start.
    pub(super) fn find_variable(&self, name: &str) -> Option<String> {
        let text = read_text(self.pid, "environ")?;
        let mut entries = text.split('\0');
        let value = entries.find_map(|entry| entry.strip_prefix(name)?.strip_prefix('='));
        value.map(str::to_owned)
    }

    /// Returns the working directory, as the process sees it.
    pub(super) fn directory(&self) -> Option<PathBuf> {
        let read = |name| self.entry(name).read_link().ok();
        let (directory, root) = (read("cwd")?, read("root")?);
        Some(Path::new("/").join(directory.strip_prefix(root).ok()?))
    }

    /// Returns the process's `path` as an absolute one, if its working directory is known.
    pub(super) fn resolve(&self, path: &Path) -> PathBuf {
        let path = self.directory().unwrap_or_default().join(path);
        path.components().collect()
    }

    /// Returns the process's absolute `path` without symlinks. Below /proc/PID/root, the kernel would
    /// follow an absolute symlink back to the root of this process.
    pub(super) fn canonicalize(&self, path: &Path) -> PathBuf {
        let root = Mounts::from_iter([("/".into(), self.entry("root"))]);
        root.canonicalize(&Path::new("/").join(path))
    }

    /// Returns a path at which this process sees the other's absolute `path`.
    pub(super) fn enter(&self, path: &Path) -> PathBuf {
        let path = self.canonicalize(path);
        self.entry("root")
            .join(path.strip_prefix("/").unwrap_or(&path))
    }

    /// Returns the oldest of `all` processes in the same control group.
    pub(super) fn find_leader<'a>(&self, all: &'a [Self]) -> Option<&'a Self> {
        all.iter().find(|other| other.cgroup == self.cgroup)
    }

    pub(super) fn descends_from(&self, ancestor: u32, all: &[Self]) -> bool {
        let find_parent = |child: &&Self| all.iter().find(|it| it.pid == child.parent);
        let mut lineage = std::iter::successors(Some(self), find_parent).take(all.len());
        lineage.any(|process| process.parent == ancestor)
    }

    /// Returns whether the process is in a nested PID namespace. Any user can read that.
    pub(super) fn has_nested_pid(&self) -> bool {
        split_status_field(&self.status, "NSpid:").count() > 1
    }

    pub(super) fn shares_namespace(&self, kind: &str) -> bool {
        let name = format!("ns/{kind}");
        is_same_file(&self.entry(&name), &Path::new("/proc/self").join(&name))
    }

    /// Returns the system service that contains the process, without its suffix.
    pub(super) fn service(&self) -> Option<&str> {
        let mut groups = self.cgroup.split('/');
        let unit = groups.find(|group| !group.is_empty() && !group.ends_with(".slice"))?;
        // systemd prefixes a name that the kernel might use for a file of the control group.
        let unit = unit.strip_prefix('_').unwrap_or(unit);
        unit.strip_suffix(".service")
            .filter(|_| !self.is_in_session())
    }

    pub(super) fn is_in_session(&self) -> bool {
        self.cgroup.starts_with("/user.slice/")
    }

    /// Returns the process's mounts of files that this process can reach too.
    pub(super) fn find_mounts(&self) -> Mounts {
        let read = |pid: &str| parse_mounts(&read_text(pid, "mountinfo").unwrap_or_default());
        let own = read("self");
        let locate = |inner: Mount| {
            let on_device = own.iter().filter(|outer| outer.device == inner.device);
            let mut outer_paths = on_device.filter_map(|outer| {
                let rest = inner.root.strip_prefix(&outer.root).ok()?;
                Some(PathBuf::from_iter(outer.point.join(rest).components()))
            });
            let outer = outer_paths.find(|outer| is_same_file(outer, &self.enter(&inner.point)))?;
            Some((inner.point, outer))
        };
        // The root of a chroot need not be a mount point.
        let root = self.entry("root").read_link().ok();
        let root = root.filter(|path| is_same_file(path, &self.entry("root")));
        let mounts = read(&self.pid.to_string()).into_iter().filter_map(locate);
        mounts.chain(root.map(|path| ("/".into(), path))).collect()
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

/// Returns the control group that systemd manages, from the text of `/proc/PID/cgroup`.
///
/// In a container that uses cgroup v2 on a host with v1, the v1 hierarchy is listed, but unused.
fn find_systemd_cgroup(cgroups: &str) -> &str {
    let find = |hierarchy| {
        let mut lines = cgroups.lines();
        lines.find_map(|line| line.split_once(':')?.1.strip_prefix(hierarchy))
    };
    let (v1, v2) = (find("name=systemd:"), find(":"));
    v1.filter(|&it| it != "/").or(v2).or(v1).unwrap_or_default()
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
    fn the_cgroup_comes_from_the_hierarchy_in_use() {
        for (text, cgroup) in [
            ("0::/a.service\n", "/a.service"),
            ("1:name=systemd:/a.service\n0::/\n", "/a.service"),
            ("9:name=systemd:/\n1:cpu:/\n0::/a.service\n", "/a.service"),
            ("1:name=systemd:/\n", "/"),
            ("", ""),
        ] {
            assert_eq!(find_systemd_cgroup(text), cgroup, "{text}");
        }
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
            ("/system.slice/_cpu.service", Some("cpu")),
            ("", None),
        ] {
            let mut process = Process::read(std::process::id()).unwrap();
            process.cgroup = cgroup.to_owned();
            assert_eq!(process.service(), service, "{cgroup}");
        }
    }
}
