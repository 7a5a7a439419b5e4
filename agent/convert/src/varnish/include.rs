//! Replaces each `include` statement with the tokens of the files that it names.

use std::path::{Path, PathBuf};

use watchfire_config::followed::Mounts;

use super::tokens::{self, Text, Token};
use crate::input::Positions;
use crate::options::{Dependency, Options};
use crate::remark::{ConvertError, TokenCount};

/// The maximum nesting depth of included files.
const DEPTH_MAX: usize = 64;
/// The maximum number of included files. A file counts each time that it is included.
const FILES_MAX: usize = 100_000;

/// The directory of Varnish's default `vcl_path` that follows the one of the main file.
const SHARED_DIRECTORY: &str = "/usr/share/varnish/vcl";

/// Appends `tokens`, which the proxy reads from its path `includer`, to `into`. A statement whose file
/// cannot be read stays, so that the parser reports it.
pub(super) fn expand(
    tokens: Vec<Token>,
    includer: &Path,
    positions: &mut Positions,
    options: &Options,
    depth: usize,
    count: &mut TokenCount,
    into: &mut Vec<Token>,
) -> Result<(), ConvertError> {
    let mounts = &options.mounts;
    let mut tokens = tokens.into_iter();
    while let [first, ..] = tokens.as_slice() {
        let Some((name, is_glob, length)) = parse_statement(tokens.as_slice()) else {
            into.extend(tokens.next());
            continue;
        };
        let (file, line) = positions.locate(first.line);
        let (file, mut is_complete) = (file.to_owned(), true);
        let written = resolve(name, includer, positions.first_file(), options);
        let mut paths = vec![written.clone()];
        if is_glob {
            let matches = find_matches(&written, mounts, &mut positions.dependencies);
            // Varnish rejects a pattern without a match.
            paths = if matches.is_empty() { paths } else { matches };
        }
        for path in paths {
            if depth >= DEPTH_MAX || positions.dependencies.len() >= FILES_MAX {
                return Err(ConvertError::new(
                    first.line,
                    format!(
                        "the VCL has more than {FILES_MAX} includes, or {DEPTH_MAX} nested ones"
                    ),
                    "make sure that no file includes itself",
                ));
            }
            let position = Some((&*file, line));
            let mut dependency =
                Dependency::resolve(&path, position, mounts, &mut positions.dependencies);
            // Opening a FIFO would block.
            let read = match dependency.path.exists() && !dependency.path.is_file() {
                true => Err("it is not a regular file".to_owned()),
                false => (positions.read_file(dependency.clone())).map_err(|error| error.message),
            };
            match read {
                Ok((text, lines_before)) => {
                    let included = tokens::read_from_line(&text, lines_before + 1, count)?;
                    expand(included, &path, positions, options, depth + 1, count, into)?;
                }
                Err(cause) => {
                    (dependency.error, is_complete) = (Some(cause), false);
                    positions.dependencies.push(dependency);
                }
            }
        }
        into.extend(tokens.by_ref().take(length).filter(|_| !is_complete));
    }
    Ok(())
}

/// Returns the file name of the `include` statement that starts `tokens`, whether the name is a
/// pattern, and the number of the statement's tokens.
fn parse_statement(tokens: &[Token]) -> Option<(&str, bool, usize)> {
    let text = |index: usize| tokens.get(index).map(|it| &it.text);
    if !matches!(text(0)?, Text::Word(word) if word == "include") {
        return None;
    }
    let is_glob = *text(1)? == Text::Sign('+');
    let name = if is_glob { 3 } else { 1 };
    match (text(name)?, text(name + 1)?) {
        (Text::Quoted(file), Text::Sign(';')) => Some((file, is_glob, name + 2)),
        _ => None,
    }
}

/// Returns the proxy's paths that match its `pattern`, in its order. Appends each listed directory to
/// `dependencies`.
fn find_matches(
    pattern: &Path,
    mounts: &Mounts,
    dependencies: &mut Vec<Dependency>,
) -> Vec<PathBuf> {
    let mut paths = vec![PathBuf::new()];
    for component in pattern.components() {
        let text = component.as_os_str().to_string_lossy();
        let (true, Ok(names)) = (text.contains(['*', '?', '[']), glob::Pattern::new(&text)) else {
            paths.iter_mut().for_each(|path| path.push(component));
            continue;
        };
        for directory in std::mem::take(&mut paths) {
            let listed = Dependency::resolve(&directory, None, mounts, dependencies);
            let entries = listed.path.join(".").read_dir();
            let entries = entries.into_iter().flatten().flatten();
            // A file can be mounted by itself.
            let mounted = mounts.list_entries(&directory).map(ToOwned::to_owned);
            let entries = entries.map(|entry| entry.file_name()).chain(mounted);
            let entries = entries.filter(|entry| names.matches(&entry.to_string_lossy()));
            let matches = entries.map(|entry| directory.join(entry));
            paths.extend(matches.take(FILES_MAX - paths.len()));
            dependencies.push(listed);
        }
    }
    paths.retain(|path| mounts.to_agent(path).exists());
    paths.sort();
    paths.dedup();
    paths
}

/// Returns the proxy's path of the file `name`, which the file `includer` includes.
fn resolve(name: &str, includer: &Path, main: &Path, options: &Options) -> PathBuf {
    let mounts = &options.mounts;
    if let Some(relative) = name.strip_prefix("./") {
        return includer.with_file_name(relative);
    }
    let candidates = match &options.vcl_path {
        Some(directories) => Vec::from_iter(directories.iter().map(|it| it.join(name))),
        None => vec![
            mounts.to_proxy(main).with_file_name(name),
            Path::new(SHARED_DIRECTORY).join(name),
        ],
    };
    let found = candidates.iter().find(|it| mounts.to_agent(it).exists());
    (found.or(candidates.first()).cloned()).unwrap_or_else(|| name.into())
}
