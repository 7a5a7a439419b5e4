//! Finds out how the proxy runs on this server: its program, its users, its unit and its mounts.
//!
//! Any user can start a process with the proxy's name and arguments. Root later runs the printed
//! program, and the agent accepts reports from the recorded user, so only a [trusted](is_trusted)
//! process supplies them.
//!
//! A command must address the running proxy. If its unit, its next program or one of its files is in
//! doubt, the setup records a [`Gap`], and the steps list only the lines to add.

mod comparison;
mod executable;
mod gap;
mod identity;
mod instance;
mod invocation;
mod mounts;
mod package;
mod packaged;
mod process;
mod program;
mod unit;

use std::path::{Path, PathBuf};

use clap::Args;
use nix::unistd::{Uid, User, geteuid};
use serde::Serialize;
use watchfire_config::followed::Mounts;
use watchfire_convert::{Converted, Program};
use watchfire_daemon::links::users::look_up_user;
use watchfire_daemon::sources::follow::conversion::proxy_of;

use self::gap::Gap;
pub(super) use self::gap::explain_gaps;
pub(super) use self::identity::Identity;
use self::instance::Instance;
use self::invocation::{Arguments, NginxBuild};
use self::process::Process;
pub(super) use self::process::is_same_file;
use self::unit::Unit;
use crate::cli::transcript::escape_for_terminal;

/// The options that describe a proxy that is not running, or correct what its process shows.
#[derive(Args, Default)]
#[expect(clippy::struct_field_names, reason = "the fields name the options")]
pub(super) struct Flags {
    /// Executable of the proxy; by default, that of the process which has loaded the file
    #[arg(long, value_name = "PATH", requires = "from")]
    pub(super) proxy_program: Option<PathBuf>,
    /// Name or ID of the user of the proxy's workers; `init` also trusts a proxy that this user has
    /// started. Your own proxy may declare its checks as this user, and then needs no --from
    #[arg(long, value_name = "USER", group = "source")]
    pub(super) proxy_user: Option<String>,
    /// Name of the proxy's systemd service
    #[arg(long, value_name = "UNIT", requires = "source")]
    pub(super) proxy_unit: Option<String>,
    /// For a proxy in a container, a file or directory and its path in the container; this option can
    /// be repeated
    #[arg(long, value_name = "PATH:PATH_IN_CONTAINER", requires = "from", value_parser = parse_mount)]
    pub(super) proxy_mount: Vec<(PathBuf, PathBuf)>,
}

impl Flags {
    /// Returns the value of --proxy-unit without its suffix.
    fn unit(&self) -> Option<&str> {
        Some(self.proxy_unit.as_ref()?.trim_end_matches(".service"))
    }
}

/// Returns the path in the container, and then the one on this server.
fn parse_mount(text: &str) -> Result<(PathBuf, PathBuf), String> {
    let mount = text
        .split_once(':')
        .filter(|(_, inner)| inner.starts_with('/') && !inner.contains(':'));
    let (outer, inner) = mount.ok_or("expected two paths, such as /srv/proxy:/etc/nginx")?;
    let outer = std::path::absolute(outer).map_err(|error| error.to_string())?;
    Ok((inner.into(), outer))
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
    /// The reasons why commands might not address the running proxy.
    #[serde(rename = "unknown", skip_serializing_if = "Vec::is_empty")]
    pub(super) gaps: Vec<Gap>,
    /// Whether the running proxy may use other files than the converted ones.
    #[serde(skip)]
    pub(super) has_other_files: bool,
    #[serde(skip)]
    pub(super) instance: Option<Instance>,
    /// The working directory in which to test the configuration.
    #[serde(skip)]
    pub(super) directory: Option<PathBuf>,
    /// All mounts, including those of sockets.
    #[serde(skip)]
    pub(super) all_mounts: Mounts,
    /// The credentials of the master process, unless it runs as root.
    #[serde(skip)]
    pub(super) master: Option<Identity>,
    /// The credentials of a running worker, unless it runs as root.
    #[serde(skip)]
    pub(super) worker: Option<Identity>,
    /// Whether systemd cannot reload the unit.
    #[serde(skip)]
    pub(super) lacks_reload: bool,
    /// Whether the agent cannot read the files of a snapshot, and notices an edit only by their
    /// modification times. The steps must then keep those times.
    #[serde(skip)]
    pub(super) keeps_times: bool,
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

impl Setup {
    /// Describes the `proxy` that has loaded `files`, of which there is at least one. Appends a warning for
    /// each contradiction between those files and the running processes.
    pub(super) fn find(
        proxy: Program,
        files: &[&Path],
        flags: &Flags,
        warnings: &mut Vec<String>,
    ) -> Self {
        let all = process::list();
        let usual = if proxy == Program::Haproxy {
            "haproxy"
        } else {
            proxy_of(proxy).usual_user()
        };
        let users = [flags.proxy_user.as_deref(), Some(usual)];
        let users = Vec::from_iter(users.into_iter().flatten().filter_map(look_up_user));
        let (trusted, untrusted): (Vec<_>, Vec<_>) = (all.iter())
            .filter_map(|process| Instance::read(proxy, process))
            .partition(|it| users.contains(&it.process.uid) || is_trusted(it, &all));
        let loaders = trusted.iter();
        let mut loaders =
            Vec::from_iter(loaders.filter(|it| it.loads_any(files) || it.subscribes_to(files[0])));
        let unit = flags.unit();
        let is_selected = |it: &&Instance| unit.is_some() && it.process.service() == unit;
        if loaders.iter().any(is_selected) {
            loaders.retain(is_selected);
        }
        // An older process of the same service can still be closing its connections.
        if let [oldest, _, ..] = &*loaders
            && let Some(main) = Unit::query(&oldest.process).and_then(|unit| unit.main_pid)
            && let Some(index) = loaders.iter().position(|other| other.process.pid == main)
        {
            loaders.swap(0, index);
        }
        let mut setup = Self::default();
        if let Some((first, others)) = loaders.split_first() {
            setup = Self::examine(first, files, &all);
            if !setup.is_in_container {
                setup.find_program_and_unit(first, flags, &all, warnings);
                let rival = others
                    .iter()
                    .find_map(|other| describe_rival(first, other, &all));
                setup.doubt_files(rival.filter(|_| unit.is_none()), flags, warnings);
            }
        } else if let Some(ignored) = untrusted.iter().find(|it| it.loads_any(files)) {
            let Process { pid, uid, .. } = ignored.process;
            warnings.push(format!(
                "process {pid} of user {uid} names this file, but is ignored, because any user could have \
                 started it\n  help: if it is the proxy, add --proxy-user {uid}"
            ));
        }
        if loaders.is_empty() && flags.proxy_mount.is_empty() {
            let roots = untrusted.iter().filter(|it| it.process.uid == 0);
            let instances = Vec::from_iter(trusted.iter().chain(roots));
            setup.confirm_stopped(proxy, files[0], &instances, &all, flags, warnings);
        }
        setup.apply_flags(proxy, flags);
        setup.apply_package(proxy, files[0]);
        setup
    }

    /// Sets the program and the unit of `instance`, or records why they are unknown.
    fn find_program_and_unit(
        &mut self,
        instance: &Instance,
        flags: &Flags,
        all: &[Process],
        warnings: &mut Vec<String>,
    ) {
        let unit = Unit::find(instance, all);
        let program = program::find_next(instance, unit.as_ref().ok());
        if let Err(gap) = &program
            && instance.proxy != Program::Haproxy
        {
            warnings.push(gap.format_warning());
        }
        match program.map(|it| (program::check_owner(instance, &it), it)) {
            Ok((None, program)) => self.program = Some(program),
            Ok((Some(gap), _)) | Err(gap) if flags.proxy_program.is_none() => self.gaps.push(gap),
            _ => {}
        }
        match unit {
            Ok(unit) => {
                self.doubt_files(unit.compare_files(instance), flags, warnings);
                self.lacks_reload =
                    unit.lacks_reload && flags.unit().is_none_or(|name| name == unit.name);
                // nginx and Varnish have their own commands for that.
                if self.lacks_reload && instance.proxy == Program::Haproxy {
                    let cause = format!("systemd cannot reload the service {}", unit.name);
                    self.gaps
                        .push(Gap::new(cause, "add ExecReload= to that service"));
                }
                self.unit = Some(unit.name);
            }
            // nginx can reload itself.
            Err(_) if flags.unit().is_some() || instance.proxy == Program::Nginx => {}
            Err(gap) => self.gaps.push(gap),
        }
    }

    /// Compares the `given` files, which have been `converted` with `settings`, with those of the running
    /// proxy. Appends a warning if they differ.
    pub(super) fn compare_files(
        &mut self,
        given: &[&Path],
        converted: &Converted,
        settings: &watchfire_convert::Options,
        flags: &Flags,
        warnings: &mut Vec<String>,
    ) {
        let Some(instance) = &self.instance else {
            return;
        };
        // The mounts can add files to a directory of HAProxy's.
        let read = match instance.proxy {
            Program::Haproxy if self.is_in_container => comparison::list_read_files(converted),
            _ => given.to_vec(),
        };
        let (mut gap, mut signal_gap) = (comparison::compare_arguments(instance, &read), None);
        if !self.is_in_container {
            gap = gap
                .or_else(|| comparison::compare_namespaces(instance, converted))
                .or_else(|| comparison::compare_includes(instance, given[0], converted, settings));
            if instance.proxy == Program::Nginx && (self.unit.is_none() || self.lacks_reload) {
                signal_gap = comparison::check_pid_file(instance, converted);
            }
        }
        self.doubt_files(gap, flags, warnings);
        if let Some(gap) = signal_gap.filter(|_| flags.proxy_program.is_none()) {
            self.gaps.push(gap);
        }
    }

    /// Warns about `gap`, and withholds the commands unless `flags` describe the proxy completely.
    fn doubt_files(&mut self, gap: Option<Gap>, flags: &Flags, warnings: &mut Vec<String>) {
        let Some(gap) = gap else { return };
        warnings.push(gap.format_warning());
        if flags.proxy_program.is_none() || flags.proxy_unit.is_none() {
            self.has_other_files = true;
            self.gaps.push(gap);
        }
    }

    /// Returns the path on this server of a container's `path`, if it leads to a mount.
    pub(super) fn find_mounted(&self, path: &Path) -> Option<PathBuf> {
        let Some(instance) = &self.instance else {
            return self.all_mounts.find(path);
        };
        // Only the process shows the symlinks in its image, such as /var/run.
        let path = instance.process.resolve(path);
        let names = [&instance.process.canonicalize(&path), &path];
        let mut found = names.iter().filter_map(|name| self.all_mounts.find(name));
        found.find(|outer| instance.finds(&path, outer))
    }

    /// Returns the executable for the steps' commands, or `None` if they might not address the running proxy.
    pub(super) fn verified_program(&self) -> Option<&Path> {
        self.program.as_deref().filter(|_| self.gaps.is_empty())
    }

    /// Returns the running nginx's prefix as an absolute path, if its command line or its working directory
    /// determines that.
    pub(super) fn nginx_prefix(&self) -> Option<PathBuf> {
        let it = self.instance.as_ref()?;
        let is_default =
            it.arguments.last("-p").is_none() && it.arguments.prefix(&it.nginx).is_absolute();
        (!is_default).then(|| it.nginx_prefix())
    }

    pub(super) fn nginx_modules_dir(&self) -> PathBuf {
        self.nginx
            .modules_dir(&self.nginx_prefix().unwrap_or_default())
    }

    /// Returns the users and the mounts of `instance`, which has loaded `files`.
    fn examine(instance: &Instance, files: &[&Path], all: &[Process]) -> Self {
        let (proxy, process) = (instance.proxy, &instance.process);
        let is_in_container = !process.shares_namespace("pid")
            || !is_same_file(&process.entry("root"), Path::new("/"));
        let (mut all_mounts, mut mounts) = Default::default();
        if is_in_container {
            all_mounts = process.find_mounts();
            mounts = mounts::select(&all_mounts, instance, files);
        }
        let worker = all
            .iter()
            .rfind(|child| child.parent == process.pid && child.program() == process.program());
        let worker = worker.unwrap_or(process);
        let reporter = match proxy {
            Program::Haproxy => 0,
            Program::Nginx | Program::Envoy => process.effective_uid,
            Program::Varnish => worker.effective_uid,
        };
        let is_usual =
            reporter == 0 || look_up_user(proxy_of(proxy).usual_user()) == Some(reporter);
        let name_user = |uid: u32| {
            let user = User::from_uid(Uid::from_raw(uid)).ok().flatten();
            user.filter(|_| !is_in_container)
                .map_or_else(|| uid.to_string(), |user| user.name)
        };
        Self {
            pid: Some(process.pid),
            user: Some(name_user(worker.effective_uid)),
            is_in_container,
            mounts,
            all_mounts,
            master: (process.uid != 0).then(|| Identity::of_process(process)),
            worker: (worker.effective_uid != 0).then(|| Identity::of_process(worker)),
            reporter: (!is_usual).then(|| name_user(reporter)),
            files: instance.paths.clone(),
            directory: instance.find_directory(),
            arguments: instance.arguments.clone(),
            nginx: instance.nginx.clone(),
            instance: Some(instance.clone()),
            ..Self::default()
        }
    }

    fn apply_flags(&mut self, proxy: Program, flags: &Flags) {
        if let Some(program) = &flags.proxy_program {
            self.program = Some(std::path::absolute(program).unwrap_or_else(|_| program.clone()));
        }
        if let Some(unit) = flags.unit() {
            self.unit = Some(unit.to_owned());
        }
        if self.pid.is_none() && flags.proxy_program.is_some() && flags.proxy_unit.is_some() {
            self.gaps.clear();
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

    /// Returns a sentence about the running process, if there is one.
    pub(super) fn describe(&self, proxy: Program) -> Option<String> {
        let mut parts = vec![format!("process {}", self.pid?)];
        parts.extend(self.is_in_container.then(|| "in a container".to_owned()));
        let program = self.program.as_deref().map(Path::display);
        parts.extend(program.map(|it| format!("program {it}")));
        parts.extend(self.user.iter().map(|it| format!("user {it}")));
        parts.extend(self.unit.iter().map(|it| format!("unit {it}")));
        let parts = Vec::from_iter(parts.iter().map(escape_for_terminal));
        Some(format!("found {}: {}", proxy.name(), parts.join(", ")))
    }
}

/// Returns whether root or the current user has started `instance`, directly, as a service, or as a
/// container. Without a user namespace, only root can create a namespace of processes.
fn is_trusted(instance: &Instance, all: &[Process]) -> bool {
    let process = &instance.process;
    let is_start = |leader: &Process| {
        leader.pid == process.pid
            || leader.pid == process.parent
                && leader.uid == process.uid
                && instance.is_wrapped_by(leader)
    };
    process.shares_namespace("user")
        && (process.uid == 0
            || process.uid == geteuid().as_raw()
            || process.service().is_some() && process.find_leader(all).is_some_and(is_start)
            || !process.shares_namespace("pid") && !process.is_in_session())
}

/// Returns a gap if `other` is a second proxy, and not a worker or a successor of `first`.
fn describe_rival(first: &Instance, other: &Instance, all: &[Process]) -> Option<Gap> {
    let (own, process) = (&first.process, &other.process);
    // A reload of HAProxy without a master, and a hot restart of Envoy, start an unrelated process.
    let is_successor =
        matches!(first.proxy, Program::Haproxy | Program::Envoy) && own.cgroup == process.cgroup;
    let (own_pid, pid) = (own.pid, process.pid);
    (!is_successor && !process.descends_from(own_pid, all)).then(|| {
        Gap::new(
            format!("both process {own_pid} and process {pid} load this file"),
            "select one with --proxy-unit; an edit of the file affects both",
        )
    })
}
