//! A running proxy, and the files that it loads, resolved by that proxy's own rules.

use std::path::{Path, PathBuf};

use watchfire_convert::Program;

use super::invocation::{Arguments, NginxBuild, find_default_vcl_path, has_name_of, read_file};
use super::packaged::describe_package;
use super::process::{Process, is_same_file};

#[derive(Clone, Debug)]
pub(in crate::cli::init) struct Instance {
    pub(super) proxy: Program,
    pub(super) process: Process,
    pub(super) arguments: Arguments,
    pub(super) nginx: NginxBuild,
    /// The directories in which Varnish searches for a relative path.
    pub(super) vcl_path: Vec<PathBuf>,
    /// The files and directories on the command line, as absolute paths in the process's view.
    pub(super) paths: Vec<PathBuf>,
}

impl Instance {
    /// Returns `None` unless `process` is a `proxy` that serves requests.
    pub(super) fn read(proxy: Program, process: &Process) -> Option<Self> {
        let arguments = Arguments::new(&process.command_line())?;
        // Only root can see the executable of another user's process.
        let (program, executable) = match process.program() {
            Some(program) => (program, process.entry("exe")),
            None => (
                arguments.program().into(),
                describe_package(proxy).program.into(),
            ),
        };
        if !has_name_of(proxy, program.file_name()?.to_str()?) || arguments.is_one_shot(proxy) {
            return None;
        }
        let (mut nginx, mut vcl_path) = (NginxBuild::default(), Vec::new());
        if proxy == Program::Nginx {
            nginx = NginxBuild::new(&read_file(&executable));
        } else if proxy == Program::Varnish {
            let executable = read_file(&executable);
            let directories = (arguments.find_parameter("vcl_path"))
                .or_else(|| find_default_vcl_path(&executable));
            let directories = directories.into_iter().flat_map(|list| list.split(':'));
            vcl_path.extend(directories.map(|it| process.resolve(it.as_ref())));
        }
        let resolve = |path: &PathBuf| match proxy {
            Program::Varnish if path.is_relative() => {
                let mut candidates = vcl_path.iter().map(|directory| directory.join(path));
                candidates.find(|candidate| process.enter(candidate).is_file())
            }
            _ => Some(process.resolve(path)),
        };
        let paths = arguments.list_files(proxy, &nginx);
        let paths = paths.iter().filter_map(resolve).collect();
        Some(Self {
            proxy,
            process: process.clone(),
            arguments,
            nginx,
            vcl_path,
            paths,
        })
    }

    /// Returns [`Self::paths`], with each directory replaced by the files that HAProxy loads from it.
    pub(super) fn list_files(&self) -> Vec<PathBuf> {
        let expand = |path: &PathBuf| {
            let entries = self.process.enter(path).read_dir().ok();
            let Some(entries) = entries.filter(|_| self.proxy == Program::Haproxy) else {
                return vec![path.clone()];
            };
            let names = entries.flatten().map(|entry| entry.file_name());
            let names = names.filter(|name| {
                let name = name.as_encoded_bytes();
                name.ends_with(b".cfg") && !name.starts_with(b".")
            });
            let mut files = Vec::from_iter(names.map(|name| path.join(name)));
            files.retain(|file| self.process.enter(file).is_file());
            files.sort();
            files
        };
        self.paths.iter().flat_map(expand).collect()
    }

    /// Returns whether `parent` is a wrapper, such as a shell, whose command line has started this proxy.
    pub(super) fn is_wrapped_by(&self, parent: &Process) -> bool {
        let command_line = parent.command_line().join(" ");
        self.arguments.find_in_wrapper(&command_line).is_some()
    }

    /// Returns whether the process finds `file` at its own `path`.
    pub(super) fn finds(&self, path: &Path, file: &Path) -> bool {
        is_same_file(&self.process.enter(path), file)
    }

    /// Returns whether the command line names one of `files`.
    pub(super) fn loads_any(&self, files: &[&Path]) -> bool {
        let own = self.list_files();
        (own.iter()).any(|path| files.iter().any(|file| self.finds(path, file)))
    }

    /// Returns whether this is an Envoy whose bootstrap file names `file`. The process must be trusted,
    /// because root must not open a path that any user has chosen, which could be a device.
    pub(super) fn subscribes_to(&self, file: &Path) -> bool {
        let names_file = |bootstrap: &PathBuf| {
            let text = read_file(&self.process.enter(bootstrap));
            list_path_fields(&text).any(|it| self.finds(&self.process.resolve(it.as_ref()), file))
        };
        self.proxy == Program::Envoy && self.paths.iter().any(names_file)
    }

    /// Returns the directory from which nginx resolves most relative paths.
    pub(super) fn nginx_prefix(&self) -> PathBuf {
        self.process.resolve(self.arguments.prefix(&self.nginx))
    }

    /// Returns the working directory, unless a test of the configuration is better off without it. An
    /// unprivileged process may have inherited one that its user cannot enter.
    pub(super) fn find_directory(&self) -> Option<PathBuf> {
        let files = self.arguments.list_files(self.proxy, &self.nginx);
        let is_used =
            self.arguments.last("-C").is_some() || files.iter().any(|it| it.is_relative());
        let directory = self.process.directory()?;
        let is_public = directory == Path::new("/");
        (directory.is_dir() && (is_used || is_public || self.process.uid == 0)).then_some(directory)
    }
}

/// Returns the value of each field `path` in the YAML or JSON `text`.
fn list_path_fields(text: &str) -> impl Iterator<Item = &str> {
    const QUOTES: [char; 2] = ['"', '\''];
    let starts = text.match_indices("path").filter(|(index, _)| {
        let line = text[..*index].rsplit('\n').next().unwrap_or_default();
        let is_comment = line.starts_with('#') || line.contains(" #");
        !is_comment && !line.ends_with('_')
    });
    starts.filter_map(|(index, key)| {
        let rest = text[index + key.len()..].trim_start_matches(QUOTES);
        let value = rest.trim_start().strip_prefix(':')?.trim_start();
        match value.strip_prefix(QUOTES) {
            Some(quoted) => quoted.split(QUOTES).next(),
            None => Some(value.split(['\n', ',', '}', '#']).next()?.trim_end()),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_fields_of_a_bootstrap_file_name_other_files() {
        let text = "a: {path: /a b.yaml, c: 1}\n# path: /old\nb:\n  path: cds.yaml # path: /older\n\
                    access_log_path: /log\nc: {\"path\" : \"/c,d\"}\n";
        let fields = Vec::from_iter(list_path_fields(text));
        assert_eq!(fields, ["/a b.yaml", "cds.yaml", "/c,d"]);
    }
}
