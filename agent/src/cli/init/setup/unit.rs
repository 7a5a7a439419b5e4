//! Finds the systemd service that controls a proxy.
//!
//! A control group does not prove that. A proxy that someone has started by hand can be in the service of
//! cron or sshd, and a second proxy can be in the service of the first.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use watchfire_convert::Program;

use super::executable::{identify, search};
use super::gap::Gap;
use super::instance::Instance;
use super::invocation::{Arguments, has_name_of, is_name_of};
use super::process::{Process, is_same_file};

/// The directory that exists if systemd runs this server, as in sd_booted(3).
const SYSTEMD_DIR: &str = "/run/systemd/system";
/// The directories in which systemd searches for a program by default, as in systemd.service(5).
const SEARCH_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const PROPERTIES: &str = "MainPID,ActiveState,CanReload,ExecStart,ExecSearchPath,Environment";

#[derive(Debug, Default, PartialEq)]
pub(super) struct Unit {
    pub(super) name: String,
    /// The main process, which is 0 if the service has none, or `None` if systemd did not respond.
    pub(super) main_pid: Option<u32>,
    is_stopped: bool,
    pub(super) lacks_reload: bool,
    /// The executable of `ExecStart=`, which can be a name without a directory.
    program: Option<PathBuf>,
    /// The words of `ExecStart=`, which systemd prints without quotes and with unexpanded variables.
    command_line: String,
    /// The directories in which systemd searches for `program`, separated by colons.
    search_path: String,
    /// The variable `PATH` of the service, which only its own processes use.
    path_variable: String,
}

/// The way in which a service will next start the proxy.
pub(super) struct Start {
    /// Whether systemd runs the proxy without a wrapper.
    pub(super) is_direct: bool,
    /// The proxy's executable, if it is known.
    pub(super) program: Option<PathBuf>,
    /// The proxy's command line, unless a variable or a shell can change it.
    command_line: Option<String>,
}

impl Unit {
    /// Returns the service that contains `process`.
    pub(super) fn query(process: &Process) -> Option<Self> {
        let name = process.service()?;
        Some(Self::parse(name, &query_systemd(name).unwrap_or_default()))
    }

    /// Returns the service that controls `instance`, among `all` processes.
    pub(super) fn find(instance: &Instance, all: &[Process]) -> Result<Self, Gap> {
        const REMEDY: &str = "start the proxy as a service, or add --proxy-unit";
        let (process, pid) = (&instance.process, instance.process.pid);
        let Some(unit) = Self::query(process) else {
            let cause = format!("no systemd service has started process {pid}");
            return Err(Gap::new(cause, REMEDY));
        };
        let name = &unit.name;
        let has_usual_name = is_name_of(instance.proxy, name.split('@').next().unwrap_or(name));
        let is_own = match unit.main_pid {
            Some(main) if main == pid => true,
            // The main process can be a wrapper, such as a shell or Envoy's hot restarter.
            Some(main) if main != 0 => {
                let is_wrapper =
                    |other: &Process| other.pid == main && instance.is_wrapped_by(other);
                process.descends_from(main, all) && (has_usual_name || all.iter().any(is_wrapper))
            }
            // The service of an init script has no main process, but neither has that of a boot script
            // which has left the proxy behind.
            _ => {
                let leader = process.find_leader(all);
                leader.is_some_and(|leader| leader.pid == pid)
                    && (has_usual_name || matches!(unit.find_start(instance), Ok(Some(_))))
            }
        };
        let doubt = match unit.main_pid {
            _ if unit.is_stopped => "that service is not active",
            _ if is_own => return Ok(unit),
            Some(_) => "is not its main process",
            None => "systemd has not reported its main process",
        };
        let cause = format!("process {pid} is in the service {name}, but {doubt}");
        Err(Gap::new(cause, REMEDY))
    }

    /// Parses the `properties` that `systemctl show` has printed.
    fn parse(name: &str, properties: &str) -> Self {
        let read = |key| properties.lines().find_map(|line| line.strip_prefix(key));
        let start = read("ExecStart={ path=").and_then(|it| it.split_once(" ; argv[]="));
        let words = start.and_then(|(_, rest)| rest.rsplit_once(" ; ignore_errors="));
        let search_path = read("ExecSearchPath=").filter(|list| !list.is_empty());
        let search_path = search_path.unwrap_or(SEARCH_PATH).replace(" /", ":/");
        let mut variables = read("Environment=").unwrap_or_default().split(' ');
        let path_variable = variables.find_map(|variable| variable.strip_prefix("PATH="));
        Self {
            name: name.to_owned(),
            main_pid: read("MainPID=").and_then(|pid| pid.parse().ok()),
            is_stopped: !matches!(read("ActiveState="), None | Some("active" | "reloading")),
            lacks_reload: read("CanReload=") == Some("no"),
            program: start.map(|(path, _)| path.into()),
            command_line: words.unwrap_or_default().0.to_owned(),
            path_variable: path_variable.unwrap_or(&search_path).to_owned(),
            search_path,
        }
    }

    /// Returns how the service will next start the proxy of `instance`, or `None` if `ExecStart=` does not
    /// show that. Fails if systemd will not find the proxy.
    pub(super) fn find_start(&self, instance: &Instance) -> Result<Option<Start>, Gap> {
        let Some(name) = &self.program else {
            return Ok(None);
        };
        let path = match name.is_absolute() {
            true => Some(name.clone()),
            false => search(&instance.process, self.search_path.split(':'), name),
        };
        if path.is_none() && has_name_of(instance.proxy, &name.to_string_lossy()) {
            return Err(Gap::new(
                format!(
                    "{}, with which the service {} would next start, is not in {}",
                    name.display(),
                    self.name,
                    self.search_path
                ),
                "install the proxy there, or give ExecStart= its absolute path",
            ));
        }
        // A missing script is not the proxy.
        let program = path.and_then(|path| identify(instance, &path));
        let is_proxy = |path: &PathBuf| {
            let name = path.file_name().unwrap_or_default();
            has_name_of(instance.proxy, &name.to_string_lossy())
        };
        let Some(program) = program.filter(is_proxy) else {
            return Ok(self.find_wrapped_start(instance));
        };
        Ok(Some(Start {
            is_direct: true,
            program: Some(program),
            command_line: Some(self.command_line.clone()).filter(|line| !line.contains('$')),
        }))
    }

    /// Returns the start of the proxy among the arguments of a wrapper, such as `sh -c` or `env`.
    fn find_wrapped_start(&self, instance: &Instance) -> Option<Start> {
        let process = &instance.process;
        let words = instance.arguments.find_in_wrapper(&self.command_line)?;
        let name = Path::new(words[0]);
        // nginx overwrites its environment. The service's PATH stands for its own if it can have led to it.
        let running = process.entry("exe");
        let has_running = |directory: &str| {
            is_same_file(&process.enter(&Path::new(directory).join(name)), &running)
        };
        let path = if name.is_absolute() {
            Some(name.to_owned())
        } else if !words[0].contains('/')
            && process.find_variable("PATH").is_none()
            && !self.command_line.contains("PATH=")
            && self.path_variable.split(':').any(has_running)
        {
            search(process, self.path_variable.split(':'), name)
        } else {
            None
        };
        // Only nginx's option -g has semicolons that separate no commands.
        let is_literal = !words
            .iter()
            .any(|word| word.contains(['$', '`', '*', '?', '~', '|', '&', '\\']))
            && (instance.proxy == Program::Nginx || !self.command_line.contains(';'));
        Some(Start {
            is_direct: false,
            program: path
                .filter(|path| !path.to_string_lossy().contains('$'))
                .and_then(|path| identify(instance, &path)),
            command_line: is_literal.then(|| words.join(" ")),
        })
    }

    /// Returns a gap if the next start will load other files than `instance` has.
    pub(super) fn compare_files(&self, instance: &Instance) -> Option<Gap> {
        let next = self.find_start(instance).ok()??.command_line?;
        // Both sides are split at every space, because the unit's quotes are unknown.
        let list_files = |line: &str| {
            let words = Vec::from_iter(line.split(' ').map(str::to_owned));
            Some(Arguments::new(&words)?.list_files(instance.proxy, &instance.nginx))
        };
        (list_files(&next) != list_files(&instance.arguments.join())).then(|| {
            Gap::new(
                format!(
                    "the service {} will next start with other files than process {} has loaded",
                    self.name, instance.process.pid
                ),
                "restart the proxy, and run `watchfire init` again",
            )
        })
    }
}

fn query_systemd(name: &str) -> Option<String> {
    Path::new(SYSTEMD_DIR).is_dir().then_some(())?;
    let output = Command::new("systemctl")
        .args(["show", "--property", PROPERTIES, "--"])
        .arg(format!("{name}.service"))
        .stdin(Stdio::null())
        .output()
        .ok()?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    output.status.success().then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_argument_of_a_unit_can_have_semicolons() {
        let properties = "MainPID=412\nExecStart={ path=/usr/sbin/nginx ; argv[]=/usr/sbin/nginx -g daemon on; \
                          master_process on; ; ignore_errors=no ; start_time=[n/a] ; pid=0 ; status=0/0 }\n";
        let expected = Unit {
            name: "nginx".to_owned(),
            main_pid: Some(412),
            program: Some("/usr/sbin/nginx".into()),
            command_line: "/usr/sbin/nginx -g daemon on; master_process on;".to_owned(),
            search_path: SEARCH_PATH.to_owned(),
            path_variable: SEARCH_PATH.to_owned(),
            ..Unit::default()
        };
        assert_eq!(Unit::parse("nginx", properties), expected);
        assert_eq!(Unit::parse("nginx", "").main_pid, None);
    }
}
