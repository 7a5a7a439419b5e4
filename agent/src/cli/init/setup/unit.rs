//! Finds the systemd service that controls a proxy.
//!
//! A control group does not prove that. A proxy that someone has started by hand can be in the service of
//! cron or sshd, and a second proxy can be in the service of the first.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::gap::Gap;
use super::instance::Instance;
use super::invocation::{Arguments, has_name_of, is_name_of};
use super::process::Process;

/// The directory that exists if systemd runs this server, as in sd_booted(3).
const SYSTEMD_DIR: &str = "/run/systemd/system";

#[derive(Debug, Default, PartialEq)]
pub(super) struct Unit {
    pub(super) name: String,
    /// The main process, which is 0 if the service has none, or `None` if systemd did not respond.
    main_pid: Option<u32>,
    /// The executable of `ExecStart=`.
    pub(super) program: Option<PathBuf>,
    /// The words of `ExecStart=`, which systemd prints without quotes and with unexpanded variables.
    command_line: String,
}

impl Unit {
    /// Returns the service that controls `instance`, among `all` processes.
    pub(super) fn find(instance: &Instance, all: &[Process]) -> Result<Self, Gap> {
        const REMEDY: &str = "start the proxy as a service, or add --proxy-unit";
        let (process, pid) = (&instance.process, instance.process.pid);
        let Some(name) = process.service() else {
            let cause = format!("no systemd service has started process {pid}");
            return Err(Gap::new(cause, REMEDY));
        };
        let unit = Self::parse(name, &query_systemd(name).unwrap_or_default());
        let leader = process.find_leader(all).map(|leader| leader.pid);
        let has_usual_name = is_name_of(instance.proxy, name.split('@').next().unwrap_or(name));
        let is_own = match unit.main_pid.or(leader) {
            // The service of an init script.
            Some(0) => has_usual_name && leader == Some(pid),
            // The main process can be a wrapper, such as Envoy's hot restarter.
            Some(main) => main == pid || has_usual_name && process.descends_from(main, all),
            None => false,
        };
        let cause = format!("process {pid} is in the service {name}, but is not its main process");
        is_own.then_some(unit).ok_or(Gap::new(cause, REMEDY))
    }

    /// Parses the `properties` that `systemctl show` has printed.
    fn parse(name: &str, properties: &str) -> Self {
        let read = |key| properties.lines().find_map(|line| line.strip_prefix(key));
        let start = read("ExecStart={ path=").and_then(|it| it.split_once(" ; argv[]="));
        let words = start.and_then(|(_, rest)| rest.rsplit_once(" ; ignore_errors="));
        Self {
            name: name.to_owned(),
            main_pid: read("MainPID=").and_then(|pid| pid.parse().ok()),
            program: start.map(|(path, _)| path.into()),
            command_line: words.unwrap_or_default().0.to_owned(),
        }
    }

    /// Returns a gap if the next start will load other files than `instance` has.
    pub(super) fn compare_files(&self, instance: &Instance) -> Option<Gap> {
        let proxy = instance.proxy;
        let name = self.program.as_deref()?.file_name()?.to_str()?;
        // A wrapper or a variable can add any argument.
        let is_literal = has_name_of(proxy, name)
            && !self.command_line.contains('$')
            && super::program::is_executable(self.program.as_deref()?);
        // Both sides are split at every space, because the unit's quotes are unknown.
        let list_files = |line: &str| {
            let words = Vec::from_iter(line.split(' ').map(str::to_owned));
            Some(Arguments::new(&words)?.list_files(proxy, &instance.nginx))
        };
        let running = list_files(&instance.arguments.join());
        (is_literal && list_files(&self.command_line) != running).then(|| {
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
        .args(["show", "--property=MainPID,ExecStart", "--"])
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
        };
        assert_eq!(Unit::parse("nginx", properties), expected);
        assert_eq!(Unit::parse("nginx", "").main_pid, None);
    }
}
