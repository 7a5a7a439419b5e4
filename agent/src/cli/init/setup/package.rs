//! Completes the setup of a distribution's own proxy, and confirms that a proxy without a process is stopped.

use std::path::{Path, PathBuf};

use watchfire_convert::Program;

use super::gap::Gap;
use super::instance::Instance;
use super::invocation::{NginxBuild, read_file};
use super::packaged::{Packaged, describe_package};
use super::process::{Process, is_same_file};
use super::{Flags, Setup, comparison};

impl Setup {
    /// Records a gap if the proxy may be running, although no process was found that has loaded `file`.
    pub(super) fn confirm_stopped(
        &mut self,
        proxy: Program,
        file: &Path,
        instances: &[&Instance],
        all: &[Process],
        flags: &Flags,
        warnings: &mut Vec<String>,
    ) {
        let namesake = instances.iter().find_map(|it| {
            let is_named = |path: &&PathBuf| path.is_absolute() && is_same_file(path, file);
            let path = it.paths.iter().find(is_named)?;
            (!it.process.has_nested_pid()).then_some((it, path))
        });
        let Packaged {
            unit, file: usual, ..
        } = describe_package(proxy);
        let member = all.iter().find(|it| it.service() == Some(unit));
        let member =
            member.filter(|_| is_same_file(file, usual.as_ref()) && flags.unit().is_none());
        match (namesake, member) {
            (Some((it, path)), _) if it.process.enter(path).exists() => {
                let gap = comparison::describe_other_view(it, path);
                self.doubt_files(Some(gap), flags, warnings);
            }
            (Some((it, _)), _) => self.gaps.push(Gap::new(
                format!("the user or the chroot of process {} hides its files", it.process.pid),
                "add --proxy-program and --proxy-unit; unless it has a chroot, running as root is enough",
            )),
            (None, Some(Process { pid, .. })) => self.gaps.push(Gap::new(
                format!(
                    "the service {unit} is running as process {pid}, which does not name {usual}"
                ),
                "give --from the file that it has loaded, or add --proxy-program and --proxy-unit",
            )),
            (None, None) => {}
        }
    }

    /// Completes the setup of a distribution's own proxy.
    pub(super) fn apply_package(&mut self, proxy: Program, file: &Path) {
        let packaged = describe_package(proxy);
        let is_stopped = self.pid.is_none() && self.gaps.is_empty();
        let has_usual_file = is_same_file(file, packaged.file.as_ref());
        if self.is_in_container {
            (self.program, self.unit) = (None, None);
        } else if self.program.is_none()
            && is_stopped
            && has_usual_file
            && Path::new(packaged.program).is_file()
        {
            self.program = Some(packaged.program.into());
        }
        let Some(program) = &self.program else {
            return;
        };
        let is_packaged = is_same_file(program, packaged.program.as_ref());
        // The package's unit does not control a process that was started in another way.
        if is_packaged && is_stopped && self.unit.is_none() {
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
        let release = read_file("/etc/os-release".as_ref());
        self.has_package = is_packaged
            && is_debians
            && release.lines().any(|line| line == "ID=debian")
            && packaged.versions.iter().any(|it| executable.contains(it));
    }
}
