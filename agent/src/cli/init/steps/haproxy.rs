//! The steps for HAProxy, whose integration needs an admin socket that its unit can open.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use watchfire_convert::AdminSocket;
use watchfire_daemon::credentials::service_user::HIDDEN_DIRS;

use super::change::{Change, Load};
use super::{
    Host, MARK, Phase, Setup, Step, add_drop_in, explain_manual_step, format_command, quote_path,
};

/// The socket that the packaged units use.
pub(super) const DEFAULT_SOCKET: &str = "/run/haproxy/admin.sock";
/// The socket to add if the default one is taken or has no directory.
const SPARE_SOCKET: &str = "/run/haproxy-watchfire.sock";
/// The group that the packaged units have.
const DEFAULT_GROUP: &str = "haproxy";
const UNITS: [&str; 2] = ["watchfire-trial-haproxy", "watchfire-sync-haproxy"];

pub(super) fn socket_lines(path: &str) -> String {
    format!("global\n    stats socket {path} mode 660 group {DEFAULT_GROUP} level admin\n")
}

pub(super) fn plan(
    sockets: &[AdminSocket],
    files: &[PathBuf],
    setup: &Setup,
    host: &dyn Host,
) -> Vec<Step> {
    let mut steps = Vec::new();
    let reachable = Vec::from_iter(sockets.iter().filter_map(|socket| locate(socket, setup)));
    let usable = reachable
        .iter()
        .filter_map(|socket| Some((&*socket.path, find_group(socket)?)));
    let best = usable.min_by_key(|(path, _)| *path != DEFAULT_SOCKET);
    if best.is_none() && setup.is_in_container {
        let text = format!(
            "Add an admin socket in a directory that the container mounts from this server. Reload HAProxy, and \
             run `watchfire init` again. {}",
            explain_manual_step(setup, true)
        );
        let lines = "global\n    stats socket /var/lib/haproxy/admin.sock mode 660 level admin\n";
        return vec![Step::manual(Phase::Trial, text, "global", lines.to_owned())];
    }
    // The socket in these files may belong to another process.
    if setup.has_other_files && !setup.is_in_container {
        let text = format!(
            "Give HAProxy an admin socket like this one, unless it has one, and start {} and later {}. {}",
            UNITS[0],
            UNITS[1],
            explain_manual_step(setup, true)
        );
        let lines = socket_lines(DEFAULT_SOCKET);
        return vec![Step::manual(Phase::Trial, text, "global", lines)];
    }
    let (path, group) = best.unwrap_or_else(|| {
        let is_taken = host.has_file(DEFAULT_SOCKET)
            || sockets.iter().any(|socket| socket.path == DEFAULT_SOCKET);
        let path = if is_taken || !host.has_file("/run/haproxy") {
            SPARE_SOCKET
        } else {
            DEFAULT_SOCKET
        };
        steps.push(add_socket(path, files, setup));
        (path, DEFAULT_GROUP.to_owned())
    });

    let mut settings = Vec::new();
    if path != DEFAULT_SOCKET {
        settings.push(format!("Environment=SOCKET={path}"));
    }
    if group != DEFAULT_GROUP {
        settings.push(format!("SupplementaryGroups={group}"));
    }
    if !settings.is_empty() {
        let drop_ins = UNITS
            .iter()
            .flat_map(|unit| add_drop_in(unit, "socket", &settings));
        let commands = drop_ins.chain(["systemctl daemon-reload".to_owned()]);
        let text = "Let Watchfire's units use HAProxy's admin socket.";
        steps.push(Step::new(Phase::Trial, text, commands));
    }
    let [trial, sync] = UNITS.map(|unit| [format!("systemctl enable --now {unit}")]);
    let text = "Compare the verdicts with HAProxy's checks. `watchfire status` shows the result.";
    steps.push(Step::new(Phase::Trial, text, trial));
    let text = "Start the sync process, which pauses HAProxy's checks. `show stat` then lists a healthy server as \
                `no check` instead of `UP`, so first adapt any tool that waits for `UP`.";
    steps.push(Step::new(Phase::Steering, text, sync));
    steps
}

/// Returns `socket` as this server sees it, or `None` if it exists only in a container.
fn locate(socket: &AdminSocket, setup: &Setup) -> Option<AdminSocket> {
    let mut located = socket.clone();
    if setup.is_in_container {
        let path = setup.find_mounted(socket.path.as_ref())?;
        // The container has other names for its groups.
        located.group = Some(path.metadata().ok()?.gid().to_string());
        path.to_str()?.clone_into(&mut located.path);
    }
    Some(located)
}

/// Returns the group with which the units can open `socket`, or `None` if they cannot.
fn find_group(socket: &AdminSocket) -> Option<String> {
    const SET_GROUP_ID: u32 = 0o2000;
    // Other characters would need the quoting rules of both the shell and systemd.
    let is_plain = |text: &str| {
        text.chars()
            .all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c))
    };
    let path = Path::new(&socket.path);
    if !path.is_absolute()
        || !is_plain(&socket.path)
        || HIDDEN_DIRS.iter().any(|dir| path.starts_with(dir))
    {
        return None;
    }
    match (socket.mode?, &socket.group) {
        (mode, _) if mode & 0o002 != 0 => Some(DEFAULT_GROUP.to_owned()),
        (mode, _) if mode & 0o020 == 0 => None,
        (_, Some(group)) => {
            Some(group.clone()).filter(|group| is_plain(group) && !matches!(&**group, "root" | "0"))
        }
        // Debian's directory passes the group haproxy on to its sockets.
        (_, None) if path.starts_with("/run/haproxy") || path.starts_with("/var/run/haproxy") => {
            Some(DEFAULT_GROUP.to_owned())
        }
        (_, None) => {
            let directory = path.parent()?.metadata().ok()?;
            let has_group = directory.mode() & SET_GROUP_ID != 0 && directory.gid() != 0;
            has_group.then(|| directory.gid().to_string())
        }
    }
}

fn add_socket(path: &str, files: &[PathBuf], setup: &Setup) -> Step {
    let lines = socket_lines(path);
    let file = files.iter().find(|file| file.is_file()).cloned();
    let file = file.or_else(|| Some(files.first()?.join("watchfire.cfg")));
    let (Some(file), Some(program), Some(unit)) = (file, setup.verified_program(), &setup.unit)
    else {
        let text = format!(
            "Add an admin socket for Watchfire. Test the configuration with `haproxy -c`, and then reload HAProxy. {}",
            explain_manual_step(setup, !files.is_empty())
        );
        return Step::manual(Phase::Trial, text, "global", lines);
    };
    let marked = Vec::from_iter(lines.lines().map(|line| format!("{line} {MARK}")));
    let mut change = Change::new(setup);
    change.append(&file, marked.iter().map(String::as_str));
    let loaded = if setup.files.is_empty() {
        files
    } else {
        &setup.files
    };
    let directory = setup.directory.iter().map(|path| ("-C", path));
    let options = (loaded.iter().map(|file| ("-f", file)).chain(directory))
        .map(|(option, path)| format!(" {option} {}", quote_path(path)));
    let arguments = [vec!["-c"], setup.arguments.select(&["-L"])].concat();
    let test =
        format_command(program, &arguments, setup.master.as_ref()) + &String::from_iter(options);
    Step::new(
        Phase::Trial,
        "Add an admin socket that Watchfire can open, and reload HAProxy. After a failure, the last command undoes the change.",
        change.finish(&test, &Load::reload(unit, setup.pid.is_some())),
    )
}
