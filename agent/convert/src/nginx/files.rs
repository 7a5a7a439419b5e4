//! Builds the tree of directives from a file and the files that it includes.
//!
//! The lines of all files share one numbering, so that a position is a single number. The input
//! keeps its own numbers, and each file that is read from disk continues after the previous one.

use std::collections::{BTreeMap, HashMap};
use std::io::ErrorKind::{NotADirectory, NotFound};
use std::io::Read as _;
use std::path::{Component, Path, PathBuf};
use std::rc::Rc;

use glob::{MatchOptions, Pattern};
use watchfire_config::followed::Mounts;

use super::report::Report;
use super::syntax::{Directive, Lexer, Statement, syntax_error};
use crate::is_listed;
use crate::options::Dependency;
use crate::remark::{ConvertError, TokenCount};

/// The maximum nesting depth of blocks and included files, counted together.
const DEPTH_MAX: usize = 64;
/// The maximum number of paths that `include` directives may open or compare with a pattern.
const INCLUDE_PATHS_MAX: usize = 1_000_000;
/// The maximum total size of included files, in bytes. A file counts each time that it is included.
const INCLUDED_BYTES_MAX: usize = 64 << 20;

const DUMP_HEADER: &str = "# configuration file ";
const WILDCARDS: [char; 3] = ['*', '?', '['];

/// Files that come with nginx and contain nothing that affects a check.
const STOCK_FILES: &str =
    "mime.types fastcgi.conf fastcgi_params scgi_params uwsgi_params koi-utf koi-win win-utf";

/// Words that occur in the names of Lua libraries and functions for active health checks.
const LUA_CHECK_MARKERS: [&str; 4] = ["healthcheck", "health_check", "spawn_checker", "checkups"];
const LUA_HELP: &str = "set the request and the thresholds of those checks on the origins";

/// Blocks that contain data instead of directives.
const DATA_BLOCKS: [&str; 5] = ["map", "geo", "types", "split_clients", "charset_map"];

/// The rules of glob(3), which nginx uses.
const GLOB_OPTIONS: MatchOptions = MatchOptions {
    case_sensitive: true,
    require_literal_separator: true,
    require_literal_leading_dot: true,
};

struct File {
    path: PathBuf,
    text: Rc<str>,
    first_line: usize,
    /// The line of the input that includes this file, if the file is not part of the input.
    included_at: Option<usize>,
    is_parsed: bool,
}

/// The input and the files that it includes, in the order of their line numbers.
#[derive(Default)]
pub(super) struct Files {
    files: Vec<File>,
    /// The index in `files` of each file in an `nginx -T` dump, by path. The map is empty if the
    /// input is not a dump.
    dumped: BTreeMap<String, usize>,
    from_disk: HashMap<PathBuf, usize>,
    pub(super) dependencies: Vec<Dependency>,
    /// The pattern of each `include` directive, with the context that it is in.
    pub(super) includes: Vec<(Context, PathBuf)>,
    /// The proxy's path of the directory that relative paths start from.
    pub(super) prefix: PathBuf,
    mounts: Mounts,
    next_line: usize,
    include_paths: usize,
    loaded_bytes: usize,
    included_bytes: usize,
    tokens: TokenCount,
}

impl Files {
    pub(super) fn new(text: &str, path: &Path, mounts: &Mounts) -> Result<Self, ConvertError> {
        let is_dump = (text.lines())
            .find(|line| !line.trim().is_empty() && !is_log_line(line))
            .and_then(parse_dump_header)
            // A configuration that was restored from a dump may still have its header.
            .is_some_and(|first| !is_same_file(Path::new(first), path));
        let mut sections = vec![(path.to_owned(), 1, String::new())];
        let mut dumped = BTreeMap::new();
        for (line, number) in text.split_inclusive('\n').zip(1..) {
            let follows_header = sections.len() > 1 && sections[sections.len() - 1].1 == number;
            let header = (parse_dump_header(line).map(|name| normalize(Path::new(name))))
                .filter(|name| is_dump && !follows_header && !dumped.contains_key(name));
            if let Some(name) = header {
                dumped.insert(name.clone(), sections.len());
                sections.push((name.into(), number + 1, String::new()));
            } else if line.starts_with("nginx: ") && line.trim_end().ends_with("test failed") {
                return Err(ConvertError::new(
                    number,
                    "`nginx -T` failed, so the input contains no configuration",
                    "correct the error that `nginx -t` prints; it usually needs to run as root",
                ));
            } else if let Some((_, _, text)) = sections.last_mut() {
                text.push_str(if is_log_line(line) { "\n" } else { line });
            }
        }
        let files = sections.into_iter().map(|(path, first_line, text)| File {
            path,
            text: text.into(),
            first_line,
            included_at: None,
            is_parsed: false,
        });
        let files: Vec<File> = files.collect();
        let main = if is_dump {
            &files[1].path
        } else {
            &mounts.to_proxy(path)
        };
        Ok(Self {
            prefix: main.parent().unwrap_or(main).to_owned(),
            mounts: mounts.clone(),
            files,
            dumped,
            next_line: text.lines().count() + 2,
            ..Self::default()
        })
    }

    /// Maps `line`, in the numbering that all files share, to a line of the top-level input. If
    /// `line` is in an included file or in a file of an `nginx -T` dump, also returns its
    /// `FILE:LINE` position.
    pub(super) fn locate(&self, line: usize) -> (usize, Option<String>) {
        let index = self.files.partition_point(|file| file.first_line <= line);
        if index <= 1 {
            return (line, None);
        }
        let file = &self.files[index - 1];
        let position = format!("{}:{}", file.path.display(), line - file.first_line + 1);
        let position = position.replace(char::is_control, "?");
        (file.included_at.unwrap_or(line), Some(position))
    }

    /// Maps `line`, in the numbering that all files share, to its file and its line in that file.
    pub(super) fn find_file(&self, line: usize) -> (&Path, usize) {
        let index = self.files.partition_point(|file| file.first_line <= line);
        let file = &self.files[index.saturating_sub(1)];
        (&file.path, line + 1 - file.first_line)
    }

    /// Returns whether the input is the output of `nginx -T`.
    pub(super) fn is_dump(&self) -> bool {
        !self.dumped.is_empty()
    }

    /// Parses the main file. An `include` remains in the tree only if it could not be followed.
    pub(super) fn parse(&mut self, report: &mut Report) -> Result<Vec<Directive>, ConvertError> {
        let mut directives = Vec::new();
        let main = usize::from(!self.dumped.is_empty());
        self.parse_file(main, Nesting::default(), &mut directives, report)?;
        for file in self.files.iter().skip(1).filter(|file| !file.is_parsed) {
            report.warn(
                file.first_line,
                "no include directive refers to this file, so it is not converted",
                "convert the unchanged output of `nginx -T`",
            );
        }
        Ok(directives)
    }

    fn parse_file(
        &mut self,
        index: usize,
        nesting: Nesting,
        into: &mut Vec<Directive>,
        report: &mut Report,
    ) -> Result<(), ConvertError> {
        let file = &mut self.files[index];
        file.is_parsed = true;
        let text = Rc::clone(&file.text);
        let mut lexer = Lexer::new(&text, file.first_line);
        self.parse_block(&mut lexer, None, nesting, into, report)
    }

    /// Parses directives into `into` until the block that was opened on line `opened_at` ends. If
    /// `opened_at` is `None`, parses until the end of the file.
    fn parse_block(
        &mut self,
        lexer: &mut Lexer<'_>,
        opened_at: Option<usize>,
        nesting: Nesting,
        into: &mut Vec<Directive>,
        report: &mut Report,
    ) -> Result<(), ConvertError> {
        loop {
            let directive = match (lexer.next_statement(&mut self.tokens)?, opened_at) {
                (Statement::End, None) | (Statement::Close, Some(_)) => return Ok(()),
                (Statement::End, Some(line)) => {
                    return Err(syntax_error(line, "the block is not closed"));
                }
                (Statement::Close, None) => {
                    return Err(syntax_error(lexer.line, "unexpected \"}\""));
                }
                (Statement::Simple(directive), _) => {
                    if directive.name == "include"
                        && self.include(&directive, nesting, into, report)?
                    {
                        continue;
                    }
                    if directive.name.ends_with("_by_lua") {
                        report_lua_checks(directive.arg(0), directive.line, report);
                    } else if directive.name.ends_with("_by_lua_file") {
                        self.inspect_lua_file(&directive, report);
                    }
                    // A state file of NGINX Plus contains `server` directives.
                    if directive.name == "state" && nesting.context == Context::Upstream {
                        self.include(&directive, nesting, into, report)?;
                    }
                    directive
                }
                (Statement::Open(directive), _) if is_script_block(&directive.name) => {
                    let code = String::from_utf8_lossy(lexer.read_lua_block(directive.line)?);
                    report_lua_checks(&code, directive.line, report);
                    directive
                }
                (Statement::Open(mut directive), _) => {
                    let mut inner = nesting.enter(directive.line)?;
                    inner.is_data |= DATA_BLOCKS.contains(&directive.name.as_str());
                    inner.context = nesting.context.enter(&directive.name);
                    let mut block = Vec::new();
                    self.parse_block(lexer, Some(directive.line), inner, &mut block, report)?;
                    block.shrink_to_fit();
                    directive.block = Some(block);
                    directive
                }
            };
            if !nesting.is_data {
                into.push(directive);
            }
        }
    }

    /// Reports the health checks in the script that `directive` runs at the start of nginx.
    fn inspect_lua_file(&mut self, directive: &Directive, report: &mut Report) {
        if !directive.name.starts_with("init_") {
            return;
        }
        let file = self.resolve(&self.prefix.join(directive.arg(0)), directive.line);
        let path = &file.path;
        match self.load(&file, directive.line) {
            Ok(index) => {
                self.files[index].is_parsed = true;
                report_lua_checks(&self.files[index].text, directive.line, report);
            }
            Err(error) => report.warn(
                directive.line,
                format!(
                    "failed to read the Lua script {path:?}, which may start health checks: {error}"
                ),
                LUA_HELP,
            ),
        }
    }

    /// Parses the files that `directive` names. Returns `false` if one of them is missing.
    fn include(
        &mut self,
        directive: &Directive,
        nesting: Nesting,
        into: &mut Vec<Directive>,
        report: &mut Report,
    ) -> Result<bool, ConvertError> {
        let (name, line) = (directive.arg(0), directive.line);
        if nesting.is_data && self.dumped.is_empty() {
            return Ok(true);
        }
        if let context @ (Context::Main | Context::Http | Context::Stream) = nesting.context {
            self.includes.push((context, self.prefix.join(name)));
        }
        let found = match self.dumped.is_empty() {
            true => self.find_on_disk(name, line),
            false => self.find_in_dump(name),
        };
        let limit_error = |message: String| {
            let hint = "convert the files that contain the upstream blocks separately";
            Err(ConvertError::new(line, message, hint))
        };
        if self.include_paths > INCLUDE_PATHS_MAX {
            return limit_error(format!(
                "the include directives cover more than {INCLUDE_PATHS_MAX} paths"
            ));
        }
        let mut is_complete = true;
        for file in found {
            match file {
                Ok(index) => {
                    self.included_bytes += self.files[index].text.len();
                    if self.included_bytes.max(self.loaded_bytes) > INCLUDED_BYTES_MAX {
                        return limit_error(format!(
                            "the included files contain more than {INCLUDED_BYTES_MAX} bytes"
                        ));
                    }
                    self.parse_file(index, nesting.enter(line)?, into, report)?;
                }
                Err(_) if nesting.is_data || is_irrelevant(name) => {}
                Err(cause) => {
                    is_complete = false;
                    report.warn(
                        line,
                        format!("failed to include {cause}; its content is not converted"),
                        "run `nginx -T` on the proxy, and convert its complete output",
                    );
                }
            }
        }
        Ok(is_complete)
    }

    fn find_in_dump(&mut self, name: &str) -> Vec<Result<usize, String>> {
        let path = normalize(&self.prefix.join(name));
        self.include_paths += 1;
        let (Some(wildcard), Ok(pattern)) = (path.find(WILDCARDS), parse_glob(&path)) else {
            let index = self.dumped.get(&path).copied();
            return vec![index.ok_or_else(|| format!("{path:?}: the input does not contain it"))];
        };
        let start = &path[..wildcard];
        (self.dumped.range(start.to_owned()..))
            .take_while(|(path, _)| path.starts_with(start))
            .inspect(|_| self.include_paths += 1)
            .filter(|(path, _)| pattern.matches_with(path, GLOB_OPTIONS))
            .map(|(_, index)| Ok(*index))
            .collect()
    }

    fn find_on_disk(&mut self, name: &str, line: usize) -> Vec<Result<usize, String>> {
        // The pattern is expanded one component at a time, so that every directory entry counts
        // towards the limit and an unreadable directory is reported.
        let mut paths = vec![self.prefix.clone()];
        let mut found = Vec::new();
        let mut follows_wildcard = false;
        // nginx accepts a pattern in an absent directory. If the input is a pipe, a relative
        // pattern may instead have been resolved from the wrong directory.
        let is_resolved = Path::new(name).is_absolute() || self.files[0].path.is_file();
        let is_absent = |kind| is_resolved && matches!(kind, NotFound | NotADirectory);
        for component in Path::new(name).components() {
            let text = component.as_os_str().to_string_lossy();
            let Some(pattern) = parse_glob(&text).ok().filter(|_| text.contains(WILDCARDS)) else {
                paths.iter_mut().for_each(|path| path.push(component));
                self.include_paths += paths.len();
                paths.retain(|path| !follows_wildcard || self.exists(path));
                continue;
            };
            for directory in std::mem::take(&mut paths) {
                let listed = self.resolve(&directory, line);
                let local = &listed.path;
                self.dependencies.push(listed.clone());
                let entries = match std::fs::read_dir(local.join(".")) {
                    Ok(entries) => Some(entries),
                    Err(_) if follows_wildcard && !local.is_dir() => None,
                    Err(error) if is_absent(error.kind()) => None,
                    Err(error) => {
                        self.record_failure(name, &listed, &error);
                        found.push(Err(format!("{:?}: {error}", local.join(component))));
                        continue;
                    }
                };
                let entries = entries.into_iter().flatten().flatten();
                let mounted = self.mounts.list_entries(&directory).map(ToOwned::to_owned);
                for entry in entries.map(|entry| entry.file_name()).chain(mounted) {
                    self.include_paths += 1;
                    if self.include_paths > INCLUDE_PATHS_MAX {
                        return Vec::new();
                    }
                    if pattern.matches_with(&entry.to_string_lossy(), GLOB_OPTIONS) {
                        paths.push(directory.join(entry));
                    }
                }
            }
            follows_wildcard = true;
        }
        paths.sort();
        paths.dedup();
        for path in paths {
            let file = self.resolve(&path, line);
            let index = self.load(&file, line);
            let index = index.inspect_err(|error| self.record_failure(name, &file, error));
            found.push(index.map_err(|error| format!("{:?}: {error}", file.path)));
        }
        found
    }

    /// Returns whether the proxy has a file or a directory at `path`.
    fn exists(&self, path: &Path) -> bool {
        self.mounts.to_agent(path).exists() || self.mounts.list_entries(path).next().is_some()
    }

    /// Records that the directive `include name;` has failed to read `file`.
    fn record_failure(&mut self, name: &str, file: &Dependency, error: &std::io::Error) {
        self.dependencies.push(Dependency {
            error: (!is_irrelevant(name)).then(|| error.to_string()),
            ..file.clone()
        });
    }

    /// Returns the file at the proxy's `path`, which the directive on `line` names.
    fn resolve(&mut self, path: &Path, line: usize) -> Dependency {
        let index = self.files.partition_point(|file| file.first_line <= line);
        let includer = &self.files[index.saturating_sub(1)];
        let position = (&*includer.path, line - includer.first_line + 1);
        Dependency::resolve(path, Some(position), &self.mounts, &mut self.dependencies)
    }

    /// Reads `file`, unless it is already loaded, and returns its index.
    fn load(&mut self, file: &Dependency, included_at: usize) -> std::io::Result<usize> {
        let path = &file.path;
        if let Some(index) = self.from_disk.get(path) {
            return Ok(*index);
        }
        // Opening a FIFO would block.
        if !std::fs::metadata(path)?.is_file() {
            return Err(std::io::Error::other("it is not a regular file"));
        }
        let mut bytes = Vec::new();
        let budget = (INCLUDED_BYTES_MAX + 1).saturating_sub(self.loaded_bytes);
        (std::fs::File::open(path)?.take(budget as u64)).read_to_end(&mut bytes)?;
        self.loaded_bytes += bytes.len();
        let text: Rc<str> = watchfire_config::decode_text(&bytes).0.into();
        let first_line = self.next_line;
        self.next_line += text.lines().count() + 1;
        self.dependencies.push(file.clone());
        self.from_disk.insert(path.to_owned(), self.files.len());
        self.files.push(File {
            path: path.to_owned(),
            text,
            first_line,
            included_at: Some(self.locate(included_at).0),
            is_parsed: false,
        });
        Ok(self.files.len() - 1)
    }
}

#[derive(Clone, Copy, Default)]
struct Nesting {
    depth: usize,
    /// Whether the position is inside one of [`DATA_BLOCKS`].
    is_data: bool,
    context: Context,
}

impl Nesting {
    fn enter(mut self, line: usize) -> Result<Self, ConvertError> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(ConvertError::new(
                line,
                format!("blocks and included files are nested more than {DEPTH_MAX} levels deep"),
                "make sure that no file includes itself",
            ));
        }
        Ok(self)
    }
}

/// Parses a pattern of glob(3), where `**` equals `*` and `[^` equals `[!`.
fn parse_glob(text: &str) -> Result<Pattern, glob::PatternError> {
    let mut chars: Vec<char> = text.replace("[^", "[!").chars().collect();
    chars.dedup_by(|next, previous| (*previous, *next) == ('*', '*'));
    Pattern::new(&String::from_iter(chars))
}

/// Returns whether the included file `name` is known to have no effect on any check.
fn is_irrelevant(name: &str) -> bool {
    let mut parts = name.rsplit('/');
    is_listed(STOCK_FILES, parts.next().unwrap_or(name))
        || matches!(parts.next(), Some("modules" | "modules-enabled"))
}

fn report_lua_checks(code: &str, line: usize, report: &mut Report) {
    let code = code.to_ascii_lowercase();
    if code.contains("require") && LUA_CHECK_MARKERS.iter().any(|it| code.contains(it)) {
        let message = "health checks that are written in Lua are not converted";
        report.warn(line, message, LUA_HELP);
    }
}

/// Returns whether a block contains code, as `content_by_lua_block` does.
fn is_script_block(name: &str) -> bool {
    name.contains("_by_") && name.ends_with("_block")
}

/// Removes repeated separators and `.` components.
fn normalize(path: &Path) -> String {
    let components = path.components().filter(|it| *it != Component::CurDir);
    PathBuf::from_iter(components)
        .to_string_lossy()
        .into_owned()
}

fn parse_dump_header(line: &str) -> Option<&str> {
    line.strip_prefix(DUMP_HEADER)?.trim_end().strip_suffix(':')
}

/// Returns whether `line` is a message that `nginx -T` writes to standard error.
fn is_log_line(line: &str) -> bool {
    const TIMESTAMP: &[u8] = b"0000/00/00 00:00:00 [";
    let zeroed = (line.bytes().take(TIMESTAMP.len()))
        .map(|byte| if byte.is_ascii_digit() { b'0' } else { byte });
    line.starts_with("nginx: ") || zeroed.eq(TIMESTAMP.iter().copied())
}

fn is_same_file(left: &Path, right: &Path) -> bool {
    (left.canonicalize()).is_ok_and(|left| right.canonicalize().is_ok_and(|right| left == right))
}

/// The kind of block that directly contains a directive.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Context {
    #[default]
    Main,
    Http,
    Stream,
    Upstream,
    Other,
}

impl Context {
    /// Returns the context inside the block `name` of this context.
    pub(super) fn enter(self, name: &str) -> Self {
        match (self, name) {
            (Self::Main, "http") => Self::Http,
            (Self::Main, "stream") => Self::Stream,
            (_, "upstream") => Self::Upstream,
            _ => Self::Other,
        }
    }
}
