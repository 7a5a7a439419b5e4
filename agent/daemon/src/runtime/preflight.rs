//! Validates a configuration against this host: addresses, permissions, groups and filesystems.
//! `watchfire run` and `watchfire config check` report the same errors.
//!
//! These checks leave no socket open. They do not test whether another process currently holds a
//! port or the table, because that is not a configuration error.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use nix::errno::Errno;
use nix::sched::{CpuSet, sched_setaffinity};
use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use nix::unistd::{AccessFlags, Gid, Group, Pid, eaccess, geteuid, getgroups};
use socket2::{Domain, SockAddr, Socket, Type};
use watchfire_config::{AgentConfig, ConfigError, REPORTS_SOCKET};
use watchfire_table::layout::Geometry;

use crate::credentials::admin_token::AdminToken;

/// The maximum length of a Unix socket path that the kernel accepts, in bytes.
const SOCKET_PATH_BYTES: usize = 107;

/// Returns all errors that prevent the configuration `agent` from running on this host.
pub(crate) fn collect_errors(agent: &AgentConfig) -> Vec<ConfigError> {
    let (probe, table, admin_tcp) = (&agent.probe, &agent.table, agent.admin_tcp.as_ref());
    let mut found = Vec::new();
    for (key, addr) in [
        ("gossip.bind", Some(agent.gossip.bind)),
        ("metrics.listen", agent.metrics_listen),
        ("agent_check.listen", agent.agent_check_listen),
        ("admin.listen", admin_tcp.map(|tcp| tcp.listen)),
    ] {
        found.push(addr.and_then(|addr| check_bind_address(key, addr.ip())));
    }
    for &ip in &probe.source_addrs {
        found.push(check_bind_address("probe.source_addresses", ip));
    }
    found.extend([
        probe.mark.and_then(check_firewall_mark),
        probe.pin_cores.as_deref().and_then(check_pinned_cores),
        check_probe_backend(agent),
        check_port_range(agent),
        check_table_on_tmpfs(&table.path),
        check_table_space(&table.path, table.capacity),
        check_group("table.group", table.group.as_deref()),
    ]);
    if agent.admin_group != table.group {
        found.push(check_group("admin.group", agent.admin_group.as_deref()));
    }
    if let Some(file) = &agent.events.file {
        found.push(check_events_file(&file.path));
    }
    for to in &agent.events.to {
        found.push(to.ca_file().and_then(|file| check_ca_file(to.name(), file)));
        found.push(to.credentials_file().and_then(check_credentials_file));
    }
    found.push(check_socket_path("admin", &agent.admin_socket));
    if let Some(reports) = &agent.reports {
        found.push(check_socket_path("reports", &reports.socket));
        found.push(check_reports_path(agent, &reports.socket));
        if reports.group != table.group {
            found.push(check_group("reports.group", reports.group.as_deref()));
        }
    }
    let mut errors = agent.host_errors.clone();
    for (message, hint) in found.into_iter().flatten() {
        errors.push(ConfigError::for_file(&agent.file, message, hint));
    }
    errors.extend(admin_tcp.and_then(|tcp| AdminToken::read(&tcp.token_file).err()));
    errors
}

/// Returns an error and a hint if `ip`, configured under `key`, cannot be bound.
fn check_bind_address(key: &str, ip: IpAddr) -> Option<(String, String)> {
    let source = bind_any_port(ip).err()?;
    let message = format!("{key}: failed to bind to {ip}: {source}");
    let hint = if source.kind() == io::ErrorKind::AddrNotAvailable {
        "use an address that is assigned to this host; `ip address` lists them".to_owned()
    } else {
        "use another address".to_owned()
    };
    Some((message, hint))
}

fn bind_any_port(ip: IpAddr) -> io::Result<()> {
    let addr = SocketAddr::new(ip, 0);
    let socket = Socket::new(Domain::for_address(addr), Type::DGRAM, None)?;
    socket.bind(&SockAddr::from(addr))
}

fn check_firewall_mark(mark: u32) -> Option<(String, String)> {
    let set = Socket::new(Domain::IPV4, Type::STREAM, None).and_then(|s| s.set_mark(mark));
    let source = set.err()?;
    Some((
        format!("probe.mark = {mark}: failed to set the firewall mark on a socket: {source}"),
        "grant the agent CAP_NET_ADMIN (systemd: AmbientCapabilities= and CapabilityBoundingSet=), or remove \
         probe.mark"
            .into(),
    ))
}

/// Returns an error and a hint if the kernel refuses to pin a thread to one of `cores`.
///
/// The inherited affinity mask is not a limit. With `isolcpus=`, it lacks the isolated CPUs, although
/// a thread may move to any online CPU of its cpuset.
fn check_pinned_cores(cores: &[usize]) -> Option<(String, String)> {
    let pin = |core| {
        let mut set = CpuSet::new();
        set.set(core)?;
        sched_setaffinity(Pid::from_raw(0), &set)
    };
    let find_refused = || cores.iter().find_map(|&it| Some((it, pin(it).err()?)));
    // The calling thread must keep its mask, which the agent's other threads inherit.
    let (core, errno) = std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, find_refused);
        thread.ok()?.join().ok()?
    })?;
    let (cause, hint) = match errno {
        Errno::EINVAL => (
            "the CPU is not online, or is outside the cpuset of this process".to_owned(),
            "list only CPUs that `lscpu` shows as online, and that the agent's cpuset contains \
             (systemd: AllowedCPUs=)",
        ),
        _ => (
            io::Error::from(errno).to_string(),
            "allow the system call sched_setaffinity (systemd: SystemCallFilter=), or remove \
             probe.pin_cores",
        ),
    };
    Some((
        format!("probe.pin_cores: failed to pin a thread to core {core}: {cause}"),
        hint.into(),
    ))
}

fn check_probe_backend(agent: &AgentConfig) -> Option<(String, String)> {
    let error = watchfire_probe::Prober::try_backend(&agent.probe).err()?;
    Some((
        format!("probe.backend: {error}"),
        "set probe.backend = \"auto\" to fall back to epoll when io_uring is unavailable".into(),
    ))
}

fn check_port_range(agent: &AgentConfig) -> Option<(String, String)> {
    let (low, high) = agent.probe.port_range?;
    let error = watchfire_probe::try_port_range(&agent.probe).err()?;
    Some((
        format!("probe.port_range = [{low}, {high}]: failed to bind a port of the range: {error}"),
        "use ports from 1024 upward, or remove probe.port_range".into(),
    ))
}

/// Returns the nearest ancestor of `path` that exists. For a relative path, that may be the working
/// directory.
pub(crate) fn nearest_existing_ancestor(path: &Path) -> Option<&Path> {
    let mut ancestors = path.ancestors().skip(1);
    let found = ancestors.find(|ancestor| ancestor.exists());
    found.or_else(|| path.is_relative().then_some(Path::new(".")))
}

/// Returns an error and a hint if `table` is not on a tmpfs, because its readers would then wait
/// for disk I/O.
fn check_table_on_tmpfs(table: &Path) -> Option<(String, String)> {
    let folder = nearest_existing_ancestor(table)?;
    let found = statfs(folder).ok()?;
    if found.filesystem_type() == TMPFS_MAGIC {
        return None;
    }
    Some((
        format!("table.path: {} is not on a tmpfs", table.display()),
        "mount a tmpfs on the directory, or use a path on one that `findmnt -t tmpfs` lists".into(),
    ))
}

/// Returns an error and a hint if the filesystem lacks the space for a table of `names` origins. A
/// table's memory is allocated when it is created, so an existing table needs no more.
fn check_table_space(table: &Path, names: usize) -> Option<(String, String)> {
    let folder = nearest_existing_ancestor(table)?;
    let found = statfs(folder).ok()?;
    let free = found.blocks_available() * u64::try_from(found.block_size()).ok()?;
    let needed = Geometry::for_names(names, 0)?.words() as u64 * 8;
    // A tmpfs without a size limit reports zero blocks.
    if table.exists() || found.blocks() == 0 || needed <= free {
        return None;
    }
    Some((
        format!(
            "table.capacity: a table for {names} origins needs {needed} bytes, but the filesystem \
             of {} has only {free} bytes free",
            table.display()
        ),
        "free space on the tmpfs, increase its size, or lower table.capacity".into(),
    ))
}

fn check_group(key: &str, name: Option<&str>) -> Option<(String, String)> {
    let name = name?;
    let Ok(Some(group)) = Group::from_name(name) else {
        return Some((
            format!("{key}: the group \"{name}\" does not exist on this host"),
            "use an existing group (`getent group` lists them), or remove the setting".into(),
        ));
    };
    let is_root = geteuid().is_root();
    let is_own = Gid::effective() == group.gid;
    if is_root || is_own || getgroups().is_ok_and(|own| own.contains(&group.gid)) {
        return None;
    }
    Some((
        format!("{key}: the agent's user is not a member of the group \"{name}\""),
        format!(
            "add the user to the group (systemd: SupplementaryGroups={name}), or use one of the \
             user's groups"
        ),
    ))
}

/// Returns an error and a hint if the events `file` is not writable. At run time, the agent would
/// only buffer the events in memory.
fn check_events_file(file: &Path) -> Option<(String, String)> {
    let source = if file.exists() {
        std::fs::File::options().append(true).open(file).err()
    } else {
        let folder = nearest_existing_ancestor(file)?;
        if folder.is_dir() {
            let may = AccessFlags::W_OK | AccessFlags::X_OK;
            eaccess(folder, may).err().map(Into::into)
        } else {
            Some(io::ErrorKind::NotADirectory.into())
        }
    };
    Some((
        format!(
            "events.file: {} is not writable: {}",
            file.display(),
            source?
        ),
        "use a file in a directory that the agent's user can write to, such as \
         /var/log/watchfire/events.jsonl"
            .into(),
    ))
}

fn check_ca_file(to: &str, file: &Path) -> Option<(String, String)> {
    let error = watchfire_probe::load_ca_certificates(Some(file)).err()?;
    Some((
        format!("events.{to}.ca_file: {error}"),
        "correct the path, or remove ca_file to trust the system's CA certificates".into(),
    ))
}

fn check_credentials_file(file: &Path) -> Option<(String, String)> {
    let error = std::fs::File::open(file).err()?;
    Some((
        format!("events.nats.credentials_file: {}: {error}", file.display()),
        "set the path of the file that `nsc generate creds` created, and make the file readable \
         by the agent's user"
            .into(),
    ))
}

/// Returns an error and a hint if the agent cannot create the reports socket at `path`, or if the
/// admin socket or the table has the same path.
fn check_reports_path(agent: &AgentConfig, path: &Path) -> Option<(String, String)> {
    let cause = if path == agent.admin_socket {
        "admin.socket has the same path".to_owned()
    } else if path == agent.table.path {
        "table.path has the same path".to_owned()
    } else {
        let directory = nearest_existing_ancestor(path)?;
        if !directory.is_dir() {
            format!("{} is not a directory", directory.display())
        } else if path.parent() == agent.table.path.parent() {
            // The service manager may create this directory only when it starts the agent.
            return None;
        } else {
            let error = eaccess(directory, AccessFlags::W_OK | AccessFlags::X_OK).err()?;
            let error = io::Error::from(error);
            format!("{} is not writable: {error}", directory.display())
        }
    };
    Some((
        format!("reports.socket: cannot create {}: {cause}", path.display()),
        format!("use an unused path in a directory of the agent's user, such as {REPORTS_SOCKET}"),
    ))
}

/// Returns an error and a hint if `path`, the `socket` setting in the configuration section
/// `section`, is too long or names an existing file that is not a socket.
fn check_socket_path(section: &str, path: &Path) -> Option<(String, String)> {
    let bytes = path.as_os_str().len();
    if bytes > SOCKET_PATH_BYTES {
        return Some((
            format!(
                "{section}.socket: the path is {bytes} bytes long, but a Unix socket path is \
                 limited to {SOCKET_PATH_BYTES} bytes"
            ),
            format!("use a shorter path, such as /run/watchfire/{section}.sock"),
        ));
    }
    let meta = std::fs::symlink_metadata(path).ok()?;
    use std::os::unix::fs::FileTypeExt as _;
    if meta.file_type().is_socket() {
        return None;
    }
    Some((
        format!(
            "{section}.socket: {} already exists and is not a socket",
            path.display()
        ),
        "use another path, or remove the file if nothing needs it".into(),
    ))
}
