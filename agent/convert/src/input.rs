//! Reads and decodes another program's configuration.

use std::io::Read;
use std::path::{Path, PathBuf};

use watchfire_config::followed::Mounts;
use watchfire_config::limits::FILE_BYTES;
use watchfire_config::{ConfigError, decode_text};

use crate::converted::Converted;
use crate::options::Dependency;
use crate::remark::SPLIT_HINT;

/// The text of a proxy's configuration. Several files are concatenated, as HAProxy does.
#[derive(Debug)]
pub struct Input {
    pub(super) text: String,
    pub(super) positions: Positions,
    /// The arguments with which the input was read.
    paths: Vec<PathBuf>,
    errors: Vec<ConfigError>,
}

/// One numbering for the lines of several files, each of which continues after the previous one.
#[derive(Clone, Debug, Default)]
pub(super) struct Positions {
    /// Each file, with the number of lines before it.
    files: Vec<(PathBuf, usize)>,
    lines: usize,
    bytes: u64,
    pub(super) dependencies: Vec<Dependency>,
}

impl Input {
    /// Reads `paths` in order. The path `-` is standard input. A directory stands for its files
    /// whose names end with `.cfg`, in lexical order and without hidden files.
    ///
    /// # Errors
    ///
    /// A file is unreadable, there is no file, or the text exceeds [`FILE_BYTES`].
    pub fn read(paths: &[PathBuf]) -> Result<Self, ConfigError> {
        Self::read_without(paths, &[])
    }

    /// Reads `paths` like [`read`](Self::read), but omits the files that have caused the `errors`.
    /// Each becomes a dependency with that error.
    ///
    /// # Errors
    ///
    /// Fails like [`read`](Self::read).
    pub fn read_without(paths: &[PathBuf], errors: &[ConfigError]) -> Result<Self, ConfigError> {
        Self::read_through(paths, errors, &Mounts::default())
    }

    /// Reads the input again with `mounts`, if these can change the files of a directory.
    pub(super) fn read_as_mounted(&self, mounts: &Mounts) -> Result<Option<Self>, ConfigError> {
        let has_directory = self.paths.iter().any(|path| path.is_dir());
        let is_pipe = |path: &PathBuf| !path.is_dir() && !path.is_file();
        if mounts.is_empty() || !has_directory || self.paths.iter().any(is_pipe) {
            return Ok(None);
        }
        Self::read_through(&self.paths, &self.errors, mounts).map(Some)
    }

    fn read_through(
        paths: &[PathBuf],
        errors: &[ConfigError],
        mounts: &Mounts,
    ) -> Result<Self, ConfigError> {
        let (mut text, mut positions) = (String::new(), Positions::default());
        for path in paths {
            let directory = path.is_dir().then(|| Dependency::new(path, None));
            positions.dependencies.extend(directory);
            for mut dependency in list_files(path, mounts, &mut positions.dependencies)? {
                let error = errors.iter().find(|error| error.file == dependency.path);
                dependency.error = error.map(|error| error.message.clone());
                match dependency.error {
                    Some(_) => positions.dependencies.push(dependency),
                    None => text.push_str(&positions.read_file(dependency)?.0),
                }
            }
        }
        if positions.files.is_empty() {
            return Err(ConfigError::for_file(
                paths.first().map_or(Path::new(""), |it| it),
                "the directory has no HAProxy configuration, whose name must end with .cfg",
                "specify the proxy's main configuration file",
            ));
        }
        Ok(Self {
            text,
            positions,
            paths: paths.to_vec(),
            errors: errors.to_vec(),
        })
    }

    pub(super) fn from_text(path: &Path, text: &str) -> Self {
        let (text, mut positions) = (normalize(text), Positions::default());
        positions.append(path, &text);
        Self {
            text,
            positions,
            paths: Vec::new(),
            errors: Vec::new(),
        }
    }

    /// Returns the path and the decoded text of each file.
    pub fn files(&self) -> Vec<(&Path, &str)> {
        let (files, mut rest) = (&self.positions.files, self.text.as_str());
        let ends = files.iter().skip(1).map(|(_, before)| *before);
        let ranges = files.iter().zip(ends.chain([self.positions.lines]));
        let split = ranges.map(|((path, start), end)| {
            let lines = rest.split_inclusive('\n').take(end - start);
            let (text, after) = rest.split_at(lines.map(str::len).sum());
            rest = after;
            (path.as_path(), text)
        });
        split.collect()
    }

    /// Returns the path of the first file.
    pub fn path(&self) -> &Path {
        self.positions.first_file()
    }
}

impl Positions {
    /// Reads and records `file`. Returns its text and the number of lines before it.
    pub(super) fn read_file(&mut self, file: Dependency) -> Result<(String, usize), ConfigError> {
        let text = normalize(&read(&file.path, FILE_BYTES.saturating_sub(self.bytes))?);
        let lines_before = self.append(&file.path, &text);
        self.dependencies.push(file);
        Ok((text, lines_before))
    }

    fn append(&mut self, path: &Path, text: &str) -> usize {
        let lines_before = self.lines;
        self.files.push((path.to_owned(), lines_before));
        self.lines += text.matches('\n').count();
        self.bytes += text.len() as u64;
        lines_before
    }

    pub(super) fn first_file(&self) -> &Path {
        &self.files[0].0
    }

    pub(super) fn has_several_files(&self) -> bool {
        self.files.len() > 1
    }

    /// Maps a `line` of the concatenated text to a file and a line in it.
    pub(super) fn locate(&self, line: usize) -> (&Path, usize) {
        let index = self.files.partition_point(|it| it.1 < line);
        let (path, before) = &self.files[index.saturating_sub(1)];
        (path, line - before)
    }

    /// Replaces each "line N" in `message` with the position in its file.
    fn locate_in_text(&self, message: &str) -> String {
        let mut parts = message.split("line ");
        let mut located = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let rest = part.trim_start_matches(|it: char| it.is_ascii_digit());
            let number = part[..part.len() - rest.len()].parse::<usize>();
            located += &match number.map(|it| self.locate(it)) {
                Ok((path, line)) => format!("{}:{line}{rest}", path.display()),
                Err(_) => format!("line {part}"),
            };
        }
        located
    }

    pub(super) fn locate_error(&self, mut error: ConfigError) -> ConfigError {
        if let Some(line) = error.line.filter(|_| self.has_several_files()) {
            let (path, line) = self.locate(line);
            (error.file, error.line) = (path.to_owned(), Some(line));
            error.hint = self.locate_in_text(&error.hint);
        }
        error
    }

    /// Makes the line numbers in `converted` refer to the individual files.
    pub(super) fn locate_results(&self, converted: &mut Converted) {
        if !self.has_several_files() {
            return;
        }
        for remark in &mut converted.findings {
            let (path, line) = self.locate(remark.line);
            (remark.file, remark.line) = (Some(path.to_owned()), line);
            remark.message = self.locate_in_text(&remark.message);
        }
        for (index, origin) in converted.origins.iter_mut().enumerate() {
            let (path, line) = self.locate(origin.line);
            origin.line = line;
            if let Some(reason) = &mut origin.disabled_reason {
                *reason = self.locate_in_text(reason);
            }
            (converted.locations).insert(index, format!("{}:{line}", path.display()));
        }
    }
}

/// Returns the files for which `path` stands. Appends the symlinks that were resolved to `links`.
fn list_files(
    path: &Path,
    mounts: &Mounts,
    links: &mut Vec<Dependency>,
) -> Result<Vec<Dependency>, ConfigError> {
    if path == Path::new("-") || !path.is_dir() {
        return Ok(vec![Dependency::new(path, None)]);
    }
    let entries = path.read_dir().map_err(|it| read_error(path, &it))?;
    let entries: Result<Vec<_>, _> = entries.map(|it| Ok(it?.file_name())).collect();
    let mut names = entries.map_err(|it| read_error(path, &it))?;
    let directory = mounts.to_proxy(path);
    names.extend(mounts.list_entries(&directory).map(ToOwned::to_owned));
    names.retain(|name| {
        let name = name.as_encoded_bytes();
        name.ends_with(b".cfg") && !name.starts_with(b".")
    });
    names.sort();
    names.dedup();
    let files = names
        .iter()
        .map(|name| Dependency::resolve(&directory.join(name), None, mounts, links));
    Ok(files.filter(|file| file.path.is_file()).collect())
}

fn read_error(path: &Path, error: &std::io::Error) -> ConfigError {
    let message = format!("failed to read the configuration: {error}");
    ConfigError::for_file(path, message, "check the path and the file's permissions")
}

/// Returns the decoded text of the file or pipe at `path`, or of standard input if `path` is `-`.
/// Fails if it has more than `budget_bytes`.
fn read(path: &Path, budget_bytes: u64) -> Result<String, ConfigError> {
    let mut bytes = Vec::new();
    let mut fill = |from: &mut dyn Read| from.take(budget_bytes + 1).read_to_end(&mut bytes);
    let filled = match path.to_str() {
        Some("-") => fill(&mut std::io::stdin().lock()),
        _ => std::fs::File::open(path).and_then(|mut file| fill(&mut file)),
    };
    filled.map_err(|error| read_error(path, &error))?;
    if bytes.len() as u64 > budget_bytes {
        let mib = FILE_BYTES >> 20;
        let message = format!("the configuration exceeds the size limit of {mib} MiB");
        return Err(ConfigError::for_file(path, message, SPLIT_HINT));
    }
    Ok(decode_text(&bytes).0.into_owned())
}

/// Returns `text` with an LF at the end of each line.
fn normalize(text: &str) -> String {
    let lines = text.lines().map(|line| line.trim_end_matches('\r'));
    lines.flat_map(|line| [line, "\n"]).collect()
}
