//! Builds the commands that edit a proxy's files, and that undo the edits if the proxy rejects them.
//!
//! The commands write a file in place. A container that has mounted it would keep the old content if
//! `sed -i` replaced it.

use std::path::Path;

use super::{Setup, quote_path, quote_words, shell_quote};

/// The start of the paths of the original contents. An `include` pattern could match a copy beside its file.
const COPY: &str = "/run/watchfire-undo";

#[derive(Default)]
pub(super) struct Change {
    keeps_times: bool,
    edits: Vec<String>,
    undo: Vec<String>,
    /// Each edited file, after the copy of its original content.
    copies: Vec<(String, String)>,
}

impl Change {
    pub(super) fn new(setup: &Setup) -> Self {
        Self {
            keeps_times: setup.keeps_times,
            ..Self::default()
        }
    }

    /// Returns the path of a copy of `file`, and the command that makes it.
    fn copy(&mut self, file: &str) -> (String, String) {
        let copy = format!("{COPY}.{}", self.copies.len() + 1);
        self.undo.push(format!("cp {copy} {file}"));
        self.copies.push((copy.clone(), file.to_owned()));
        let preserve = if self.keeps_times { " -p" } else { "" };
        let command = format!("install{preserve} -m 600 {file} {copy}");
        (copy, command)
    }

    /// Edits `file` with these `scripts` of sed.
    pub(super) fn substitute(&mut self, file: &Path, scripts: &[String]) {
        let file = quote_path(file);
        let (copy, save) = self.copy(&file);
        let options = quote_words(scripts.iter().flat_map(|script| ["-e", script.as_str()]));
        self.edits
            .push(format!("{save} && sed{options} {copy} > {file}"));
    }

    /// Appends `lines` to `path`, or creates it with them.
    pub(super) fn append<'a>(&mut self, path: &Path, lines: impl IntoIterator<Item = &'a str>) {
        let file = quote_path(path);
        let words = quote_words(lines);
        if path.exists() {
            // The file may lack its final newline.
            let save = self.copy(&file).1;
            self.edits
                .push(format!("{save} && printf '%s\\n' ''{words} >> {file}"));
        } else {
            self.edits.push(format!("printf '%s\\n'{words} > {file}"));
            self.undo.push(format!("rm {file}"));
        }
    }

    /// Adds a command that undoes the operator's own edit.
    pub(super) fn add_undo(&mut self, command: String) {
        self.undo.push(command);
    }

    /// Returns the edits, and a last command that undoes them unless both `test` and `load` succeed.
    pub(super) fn finish(mut self, test: &str, load: &Load) -> Vec<String> {
        let mut clean_up = Vec::new();
        if self.keeps_times {
            for (copy, file) in &self.copies {
                clean_up.push(format!("touch -r {copy} {file}"));
            }
            self.undo.extend(clean_up.clone());
        }
        let copies = Vec::from_iter(self.copies.iter().map(|(copy, _)| copy.as_str()));
        clean_up.push(match *copies {
            [] => ":".to_owned(),
            _ => format!("rm {}", copies.join(" ")),
        });
        self.undo.extend(load.recovery.clone());
        let command = &load.command;
        let [clean_up, undo] = [clean_up, self.undo].map(|commands| commands.join("; "));
        self.edits.push(format!(
            "if {test} && {command}; then {clean_up}; else {undo}; false; fi"
        ));
        self.edits
    }
}

/// The way to make a proxy load its files.
pub(super) struct Load {
    pub(super) command: String,
    /// The command that brings the proxy back after a failure, once the files are restored.
    pub(super) recovery: Option<String>,
}

impl Load {
    pub(super) fn reload(unit: &str, is_running: bool) -> Self {
        let verb = if is_running {
            "reload"
        } else {
            "try-reload-or-restart"
        };
        Self {
            command: format!("systemctl {verb} {}", shell_quote(unit)),
            recovery: None,
        }
    }

    pub(super) fn restart(unit: &str, is_running: bool) -> Self {
        let verb = if is_running { "restart" } else { "try-restart" };
        let unit = shell_quote(unit);
        Self {
            command: format!("systemctl {verb} {unit}"),
            recovery: is_running.then(|| format!("systemctl start {unit}")),
        }
    }
}
