//! Finds out how the proxy runs on this server: its program, its users, its unit and its mounts.
//!
//! Any user can start a process with the proxy's name and arguments. Root later runs the printed
//! program, and the agent accepts reports from the recorded user, so only a [trusted](is_trusted)
//! process supplies them.

mod identity;
mod invocation;
mod process;

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use clap::Args;
use nix::unistd::{Uid, User, geteuid};
use serde::Serialize;
use watchfire_config::followed::Mounts;
use watchfire_convert::Program;

pub(super) use self::identity::Identity;
use self::invocation::{Arguments, NginxBuild, has_name_of, read_file};
use self::process::{Process, is_same_file};
use crate::cli::transcript::escape_for_terminal;
use crate::links::users::look_up_user;
use crate::sources::follow::conversion::proxy_of;

/// The paths in a container, and on its host, that hold no configuration of a proxy.
const RUNTIME_PATHS: [&str; 11] = [
    "/dev",
    "/etc/group",
    "/etc/hostname",
    "/etc/hosts",
    "/etc/localtime",
    "/etc/passwd",
    "/etc/resolv.conf",
    "/proc",
    "/run",
    "/sys",
    "/var/run",
];

/// The options that describe a proxy that is not running, or correct what its process shows.
#[derive(Args, Default)]
#[expect(clippy::struct_field_names, reason = "the fields name the options")]
pub(super) struct Flags {
    /// Executable of the proxy; by default, that of the process which has loaded the file
    #[arg(long, value_name = "PATH", requires = "from")]
    pub(super) proxy_program: Option<PathBuf>,
    /// Name or ID of the user of the proxy's workers; `init` also trusts a proxy that this user has
    /// started
    #[arg(long, value_name = "USER", requires = "from")]
    pub(super) proxy_user: Option<String>,
    /// Name of the proxy's systemd service
    #[arg(long, value_name = "UNIT", requires = "from")]
    pub(super) proxy_unit: Option<String>,
    /// For a proxy in a container, a file or directory and its path in the container; this option can
    /// be repeated
    #[arg(long, value_name = "PATH:PATH_IN_CONTAINER", requires = "from", value_parser = parse_mount)]
    pub(super) proxy_mount: Vec<(PathBuf, PathBuf)>,
}

/// Returns the path in the container, and then the one on this server.
fn parse_mount(text: &str) -> Result<(PathBuf, PathBuf), String> {
    let mount = text
        .split_once(':')
        .filter(|(_, inner)| inner.starts_with('/') && !inner.contains(':'));
    let (outer, inner) = mount.ok_or("expected two paths, such as /srv/proxy:/etc/nginx")?;
    Ok((
        inner.into(),
        std::path::absolute(outer).map_err(|error| error.to_string())?,
    ))
}

/// The way in which the proxy runs. A field is `None` if it is unknown.
#[derive(Debug, Default, Serialize)]
pub(super) struct Setup {
    /// The process that has loaded the file.
    pub(super) pid: Option<u32>,
    /// The executable, if root can safely run it on this server.
    pub(super) program: Option<PathBuf>,
    /// The systemd service, without its suffix.
    pub(super) unit: Option<String>,
    /// The name or ID of the workers' user.
    pub(super) user: Option<String>,
    pub(super) is_in_container: bool,
    /// The mounts that can hold the configuration.
    pub(super) mounts: Mounts,
    /// All mounts, including those of sockets.
    #[serde(skip)]
    pub(super) all_mounts: Mounts,
    /// The credentials of the master process, unless it runs as root.
    #[serde(skip)]
    pub(super) master: Option<Identity>,
    /// The user that reports the proxy's loads, unless the agent trusts it by default.
    #[serde(skip)]
    pub(super) reporter: Option<String>,
    /// Whether a release has a module package for the program.
    #[serde(skip)]
    pub(super) has_package: bool,
    /// All files on the process's command line.
    #[serde(skip)]
    pub(super) files: Vec<PathBuf>,
    #[serde(skip)]
    pub(super) arguments: Arguments,
    #[serde(skip)]
    pub(super) nginx: NginxBuild,
}

/// The proxy in Debian 12 and 13.
struct Packaged {
    program: &'static str,
    unit: &'static str,
    file: &'static str,
    /// A text in the executable of each version that has a module package.
    versions: &'static [&'static str],
}

const fn describe_package(proxy: Program) -> Packaged {
    let (program, unit, file, versions): (_, _, _, &[_]) = match proxy {
        Program::Haproxy => (
            "/usr/sbin/haproxy",
            "haproxy",
            "/etc/haproxy/haproxy.cfg",
            &[],
        ),
        Program::Nginx => (
            "/usr/sbin/nginx",
            "nginx",
            "/etc/nginx/nginx.conf",
            &["nginx/1.22.1", "nginx/1.26.3"],
        ),
        Program::Varnish => (
            "/usr/sbin/varnishd",
            "varnish",
            "/etc/varnish/default.vcl",
            &["varnish-7.1.", "varnish-7.7."],
        ),
        Program::Envoy => ("/usr/bin/envoy", "envoy", "/etc/envoy/envoy.yaml", &[]),
    };
    Packaged {
        program,
        unit,
        file,
        versions,
    }
}

impl Setup {
    /// Describes the `proxy` that has loaded `file`. Appends a warning if only an untrusted process has.
    pub(super) fn find(
        proxy: Program,
        file: &Path,
        flags: &Flags,
        warnings: &mut Vec<String>,
    ) -> Self {
        let processes = process::list();
        let usual = if proxy == Program::Haproxy {
            "haproxy"
        } else {
            proxy_of(proxy).usual_user()
        };
        let users = [flags.proxy_user.as_deref(), Some(usual)];
        let users = Vec::from_iter(users.into_iter().flatten().filter_map(look_up_user));
        let (trusted, untrusted): (Vec<_>, Vec<_>) = (processes.iter())
            .partition(|process| users.contains(&process.uid) || is_trusted(process, &processes));
        let examine =
            |process, is_trusted| Self::examine(proxy, file, process, is_trusted, &processes);
        let found = trusted
            .into_iter()
            .find_map(|process| examine(process, true));
        if found.is_none()
            && let Some(Process { pid, uid, .. }) = untrusted
                .into_iter()
                .find(|process| examine(process, false).is_some())
        {
            warnings.push(format!(
                "process {pid} of user {uid} names this file, but is ignored, because any user could have \
                 started it\n  help: if it is the proxy, add --proxy-user {uid}"
            ));
        }
        let mut setup = found.unwrap_or_default();
        setup.apply_flags(proxy, flags);
        setup.apply_package(proxy, file);
        setup
    }

    /// Returns the setup of `process`, if it is a `proxy` that has loaded `file`.
    fn examine(
        proxy: Program,
        file: &Path,
        process: &Process,
        is_trusted: bool,
        all: &[Process],
    ) -> Option<Self> {
        let program = process.program()?;
        has_name_of(proxy, program.file_name()?.to_str()?).then_some(())?;
        let arguments = Arguments::new(&process.command_line())?;
        let nginx = match proxy {
            Program::Nginx => NginxBuild::new(&read_file(&process.entry("exe"))),
            _ => NginxBuild::default(),
        };
        let files = arguments.list_files(proxy, &nginx);
        let files = Vec::from_iter(files.iter().map(|file| process.resolve(file)));
        let is_in_container = !process.shares_namespace("pid")
            || !is_same_file(&process.entry("root"), Path::new("/"));
        let all_mounts = if is_in_container {
            process.find_mounts()
        } else {
            Mounts::default()
        };
        let is_loaded = |own: &PathBuf| {
            // Envoy's bootstrap file names the file of its clusters. Root must not open a path that any
            // user has chosen, which could be a device.
            let names_file = || {
                read_file(&process.enter(own))
                    .contains(&*all_mounts.to_proxy(file).to_string_lossy())
            };
            is_same_file(&process.enter(own), file)
                || proxy == Program::Envoy && is_trusted && file.is_absolute() && names_file()
        };
        files.iter().any(is_loaded).then_some(())?;

        let worker = all.iter().rfind(|child| {
            child.parent == process.pid && child.program().as_ref() == Some(&program)
        });
        let worker = worker.unwrap_or(process).effective_uid;
        let reporter = match proxy {
            Program::Haproxy => 0,
            Program::Nginx | Program::Envoy => process.effective_uid,
            Program::Varnish => worker,
        };
        let is_usual =
            reporter == 0 || look_up_user(proxy_of(proxy).usual_user()) == Some(reporter);
        let name_user = |uid: u32| {
            let user = User::from_uid(Uid::from_raw(uid)).ok().flatten();
            user.filter(|_| !is_in_container)
                .map_or_else(|| uid.to_string(), |user| user.name)
        };
        let is_safe =
            process.uid == 0 || process.uid == geteuid().as_raw() || is_protected(&program);
        // A proxy that someone has started by hand can be in the service of cron or sshd.
        let unit = process
            .service()
            .filter(|unit| has_name_of(proxy, unit) || leads_its_group(process, all));
        Some(Self {
            pid: Some(process.pid),
            program: Some(program).filter(|_| is_safe && !is_in_container),
            unit: unit.filter(|_| !is_in_container).map(str::to_owned),
            user: Some(name_user(worker)),
            is_in_container,
            mounts: select_mounts(&all_mounts, file),
            all_mounts,
            master: (process.uid != 0).then(|| Identity::of_process(process)),
            reporter: (!is_usual).then(|| name_user(reporter)),
            has_package: false,
            files,
            arguments,
            nginx,
        })
    }

    fn apply_flags(&mut self, proxy: Program, flags: &Flags) {
        if let Some(program) = &flags.proxy_program {
            self.program = Some(std::path::absolute(program).unwrap_or_else(|_| program.clone()));
        }
        if let Some(unit) = &flags.proxy_unit {
            self.unit = Some(unit.trim_end_matches(".service").to_owned());
        }
        if let Some(user) = &flags.proxy_user {
            self.user = Some(user.clone());
            if matches!(proxy, Program::Envoy | Program::Varnish) {
                self.reporter = Some(user.clone());
            }
            // Envoy has only one process.
            if proxy == Program::Envoy && self.pid.is_none() {
                self.master = Identity::of_user(user);
            }
        }
        if !flags.proxy_mount.is_empty() {
            self.mounts = flags.proxy_mount.iter().cloned().collect();
            (self.all_mounts, self.is_in_container) = (self.mounts.clone(), true);
        }
    }

    /// Completes the setup of a distribution's own proxy.
    fn apply_package(&mut self, proxy: Program, file: &Path) {
        let packaged = describe_package(proxy);
        let is_stopped = self.pid.is_none() && is_same_file(file, packaged.file.as_ref());
        if self.is_in_container {
            (self.program, self.unit) = (None, None);
        } else if self.program.is_none() && is_stopped && Path::new(packaged.program).is_file() {
            self.program = Some(packaged.program.into());
        }
        let Some(program) = &self.program else {
            return;
        };
        let is_packaged = is_same_file(program, packaged.program.as_ref());
        if is_packaged && self.unit.is_none() {
            self.unit = Some(packaged.unit.to_owned());
        }
        if packaged.versions.is_empty() {
            // One package fits every build of Envoy.
            self.has_package = Path::new("/etc/debian_version").exists();
            return;
        }
        let executable = read_file(program);
        self.nginx = NginxBuild::new(&executable);
        // The packages of nginx.org have the same versions, but another directory.
        let is_debians =
            proxy != Program::Nginx || self.nginx.option("--prefix") == Some("/usr/share/nginx");
        self.has_package = is_packaged
            && is_debians
            && read_file("/etc/os-release".as_ref())
                .lines()
                .any(|line| line == "ID=debian")
            && packaged
                .versions
                .iter()
                .any(|version| executable.contains(version));
    }

    /// Returns a sentence about the running process, if there is one.
    pub(super) fn describe(&self, proxy: Program) -> Option<String> {
        let mut parts = vec![format!("process {}", self.pid?)];
        parts.extend(self.is_in_container.then(|| "in a container".to_owned()));
        parts.extend(
            self.program
                .iter()
                .map(|it| format!("program {}", it.display())),
        );
        parts.extend(self.user.iter().map(|it| format!("user {it}")));
        parts.extend(self.unit.iter().map(|it| format!("unit {it}")));
        let parts = Vec::from_iter(
            parts
                .iter()
                .map(|part| escape_for_terminal(part.as_bytes())),
        );
        Some(format!("found {}: {}", proxy.name(), parts.join(", ")))
    }
}

/// Returns whether root or the current user has started `process`, directly, as a service, or as a
/// container. Without a user namespace, only root can create a namespace of processes.
fn is_trusted(process: &Process, all: &[Process]) -> bool {
    process.shares_namespace("user")
        && (process.uid == 0
            || process.uid == geteuid().as_raw()
            || process.service().is_some() && leads_its_group(process, all)
            || !process.shares_namespace("pid") && !process.is_in_session())
}

fn leads_its_group(process: &Process, all: &[Process]) -> bool {
    let oldest = all.iter().find(|other| other.cgroup == process.cgroup);
    oldest.is_some_and(|oldest| oldest.pid == process.pid)
}

/// Returns whether only root can replace the file at `path`.
fn is_protected(path: &Path) -> bool {
    let is_roots = |path: &Path| {
        path.symlink_metadata()
            .is_ok_and(|it| it.uid() == 0 && it.mode() & 0o022 == 0)
    };
    path.ancestors().all(is_roots)
}

/// Returns the mounts for `agent.toml`, which every server of the POP uses: the one that contains
/// `file`, and those that the operator has probably chosen.
fn select_mounts(all: &Mounts, file: &Path) -> Mounts {
    let file = file.canonicalize().unwrap_or_default();
    let is_chosen = |inner: &Path, outer: &Path| {
        !RUNTIME_PATHS.iter().any(|path| inner.starts_with(path))
            && !["/var/lib/docker", "/var/lib/containers", "/run"]
                .iter()
                .any(|path| outer.starts_with(path))
    };
    let selected = all.iter().filter(|&(inner, outer)| {
        inner != outer
            && inner.parent().is_some()
            && (file.starts_with(outer) || is_chosen(inner, outer))
    });
    selected
        .map(|(inner, outer)| (inner.to_owned(), outer.to_owned()))
        .collect()
}
