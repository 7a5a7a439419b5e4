//! Reads configuration files, and creates errors that refer to their lines.

use std::cell::{OnceCell, RefCell};
use std::fmt;
use std::fs::Metadata;
use std::io::Read as _;
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::ops::{Range, RangeInclusive};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;
use nix::unistd::Uid;
use serde::de::DeserializeOwned;
use toml::Spanned;

use super::limits::{FILE_BYTES, TOKENS};
use super::redacted::Redacted;
use super::stamp::ReferencedFiles;
use super::text::shorten;

pub(crate) type Result<T, E = ConfigError> = std::result::Result<T, E>;

/// The reason why a configuration was rejected, with its location and a remedy. A rejected
/// configuration does not change the agent's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigError {
    /// The file that contains the error.
    pub file: PathBuf,
    /// The line of the error, counted from 1, or `None` if the error concerns the whole file.
    pub line: Option<usize>,
    /// The cause of the error.
    pub message: String,
    /// The remedy, which is displayed after `help:`.
    pub hint: String,
}

impl ConfigError {
    /// Creates an error that concerns all of `file` and has no line number. The values of any query
    /// that `message` or `hint` quotes are hidden.
    pub fn for_file(file: &Path, message: impl Into<String>, hint: impl Into<String>) -> Self {
        let hint = Redacted(&hint.into()).to_string();
        Self {
            file: file.to_owned(),
            line: None,
            message: shorten(Redacted(&message.into()).to_string()),
            hint: Vec::from_iter(hint.lines().map(|line| shorten(line.to_owned()))).join("\n"),
        }
    }

    /// Returns this error with the line number `line`.
    pub const fn at_line(mut self, line: usize) -> Self {
        self.line = Some(line);
        self
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", escape_for_terminal(&self.file.to_string_lossy()))?;
        if let Some(line) = self.line {
            write!(f, ":{line}")?;
        }
        let message = escape_for_terminal(&self.message);
        write!(f, ": {message}\n  help: {}", self.hint)
    }
}

impl std::error::Error for ConfigError {}

/// Returns whether `c` is a control character, a Unicode line separator or a bidirectional
/// formatting character. Such characters can corrupt terminal output.
pub(super) fn is_terminal_control_char(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Converts `text` to one line that is safe for terminals and logs. Error messages need this,
/// because they may quote untrusted file content.
fn escape_for_terminal(text: &str) -> String {
    let one = |c| match c {
        '\n' => " ".to_owned(),
        c if is_terminal_control_char(c) => c.escape_default().to_string(),
        c => c.to_string(),
    };
    text.chars().map(one).collect()
}

/// A list of configuration errors, which are displayed one after another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigErrors(pub Vec<ConfigError>);

impl From<ConfigError> for ConfigErrors {
    fn from(error: ConfigError) -> Self {
        Self(vec![error])
    }
}

impl fmt::Display for ConfigErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, error) in self.0.iter().enumerate() {
            let gap = if index > 0 { "\n" } else { "" };
            write!(f, "{gap}{error}")?;
        }
        Ok(())
    }
}

impl std::error::Error for ConfigErrors {}

/// The path and the text of one configuration file.
pub struct Source {
    path: PathBuf,
    text: String,
    is_unterminated: bool,
    /// Whether a key that otherwise names a file has the file's content as its value.
    pub(super) is_inline: bool,
    /// The byte offset of each newline, which lets a binary search find a line number.
    line_ends: OnceCell<Vec<u32>>,
    named: RefCell<ReferencedFiles>,
    tenant_uid: OnceCell<Option<NonZeroU32>>,
}

impl Source {
    /// Reads the file at `path`. Only a regular file is read, because a FIFO could block and a
    /// device may never end.
    ///
    /// # Errors
    ///
    /// The file is missing, unreadable, not a regular file, too large or not UTF-8.
    pub fn read(path: &Path) -> Result<Self> {
        let error = |message: String, hint: &str| ConfigError::for_file(path, message, hint);
        let (meta, bytes) = read_regular_file(path, FILE_BYTES).map_err(|unread| match unread {
            ReadError::Failed(e, hint) => error(format!("failed to read the file: {e}"), hint),
            ReadError::NotRegularFile => error(
                "the path is not a regular file".into(),
                "specify a regular file; to load a directory of origins files, use a pattern \
                 such as \"origins.d/*.toml\"",
            ),
            ReadError::TooLong => error(
                format!("the file contains more than {FILE_BYTES} bytes"),
                "split the origins across several files",
            ),
        })?;
        let author = effective_file_owner(path);
        if !is_operator(author) && author.as_raw() != meta.uid() {
            return Err(error(
                "the symlink and its target are owned by different users".into(),
                "replace the symlink with a copy of the file, or have the file's owner create \
                 the symlink",
            ));
        }
        let (text, is_malformed) = crate::decode_text(&bytes);
        if is_malformed && let Some(offset) = text.find(char::REPLACEMENT_CHARACTER) {
            let message = "the file is not valid UTF-8".into();
            let line = line_number_at(text.as_bytes(), offset);
            return Err(error(message, "save the file as UTF-8").at_line(line));
        }
        Ok(Self::from_text(path, text.into_owned()))
    }

    /// Returns whether the file lacks its final newline, as it would if it were truncated.
    #[must_use]
    pub const fn is_unterminated(&self) -> bool {
        self.is_unterminated
    }

    /// Creates a source from `text`, which was already read from `path`, and adds a missing final newline.
    #[must_use]
    pub fn from_text(path: &Path, mut text: String) -> Self {
        let is_unterminated = !text.is_empty() && !text.ends_with('\n');
        if is_unterminated {
            text.push('\n');
        }
        Self {
            is_unterminated,
            is_inline: false,
            path: path.to_owned(),
            text,
            line_ends: OnceCell::new(),
            named: RefCell::default(),
            tenant_uid: OnceCell::new(),
        }
    }

    /// Determines the file's owner only if `known` is empty, and stores the result there.
    pub(super) fn share_ownership(&self, known: &OnceCell<Option<NonZeroU32>>) {
        let _ = self
            .tenant_uid
            .set(*known.get_or_init(|| self.tenant_uid()));
    }

    /// Records that a key refers to the file `path`. Call this before the file is read, so that a
    /// concurrent change is detected later.
    pub(super) fn record_referenced_file(&self, path: &Path) {
        self.named.borrow_mut().record_file(path);
    }

    /// Records the files that the unchanged parts of an earlier version referred to.
    pub(super) fn inherit_referenced_files(&self, files: &ReferencedFiles) {
        self.named.borrow_mut().extend(files);
    }

    /// Returns the files that the keys parsed so far refer to.
    pub fn referenced_files(&self) -> ReferencedFiles {
        self.named.borrow().clone()
    }

    /// Deserializes the text as TOML into a `T`.
    ///
    /// # Errors
    ///
    /// The text is not TOML, a key is unknown or missing, or a value is of
    /// another type.
    pub fn parse<T: DeserializeOwned>(&self) -> Result<T> {
        self.check_tokens(0..self.text.len())?;
        toml::from_str(&self.text).map_err(|e| {
            let message = e.message().trim_end().to_owned();
            let is_in_last_line = e.span().is_some_and(|span| {
                let rest = self.text.get(span.start..).unwrap_or_default();
                !rest.trim_end().contains('\n')
            });
            let hint = if message.starts_with("unknown field") {
                "remove the setting, or correct its spelling"
            } else if message.starts_with("missing field") {
                "add the missing key or section"
            } else if message.starts_with("invalid type: map, expected a sequence") {
                "use double brackets for a list of tables, such as [[origin]]"
            } else if message.starts_with("duplicate key") {
                "remove one of the two definitions"
            } else if self.is_unterminated && is_in_last_line {
                "correct the line; the file ends in the middle of it, and may be incomplete"
            } else {
                "correct the line; agent-toml.md and origin-keys.md in \
                 /usr/share/doc/watchfire/reference/ describe every key"
            };
            let message = strip_url_credentials(&simplify_serde_message(&message));
            match e.span() {
                Some(span) => self.error(span, message, hint),
                None => ConfigError::for_file(&self.path, message, hint),
            }
        })
    }

    /// Fails if `range` of the text exceeds [`TOKENS`]. The TOML parser needs about 100 bytes for each.
    pub(super) fn check_tokens(&self, range: Range<usize>) -> Result<()> {
        let mut tokens = toml_parser::Source::new(&self.text[range.clone()]).lex();
        let Some(token) = (range.len() > TOKENS).then(|| tokens.nth(TOKENS)).flatten() else {
            return Ok(());
        };
        let at = range.start + token.span().start();
        let error = ConfigError::for_file(
            &self.path,
            format!("the file has more than {TOKENS} tokens"),
            "split the file, or define each origin in an [[origin]] table after all other tables",
        );
        // An index of all lines could be larger than the file.
        Err(error.at_line(line_number_at(self.text.as_bytes(), at)))
    }

    /// Creates an error at the line that contains the start of the byte range `span`.
    pub fn error(
        &self,
        span: Range<usize>,
        message: impl Into<String>,
        hint: impl Into<String>,
    ) -> ConfigError {
        ConfigError::for_file(&self.path, message, hint).at_line(self.line(span))
    }

    /// Returns the number of the line that contains the start of the byte range `span`, counted
    /// from 1.
    pub(crate) fn line(&self, span: Range<usize>) -> usize {
        let ends = memchr::memchr_iter(b'\n', self.text.as_bytes());
        let ends =
            (self.line_ends).get_or_init(|| ends.map_while(|at| at.try_into().ok()).collect());
        1 + ends.partition_point(|end| (*end as usize) < span.start)
    }

    /// Returns the full content of the file.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns the path of the file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Resolves `path` from the directory of the file.
    pub(super) fn resolve(&self, path: impl AsRef<Path>) -> PathBuf {
        self.path.parent().unwrap_or(Path::new(".")).join(path)
    }

    /// Returns whether the file belongs to root or to the agent's user.
    pub(super) fn is_owned_by_operator(&self) -> bool {
        self.tenant_uid().is_none()
    }

    /// Returns the owner of the file, unless that is root or the agent's user.
    pub(super) fn tenant_uid(&self) -> Option<NonZeroU32> {
        *self.tenant_uid.get_or_init(|| {
            let owner = effective_file_owner(&self.path);
            NonZeroU32::new(owner.as_raw()).filter(|_| !is_operator(owner))
        })
    }
}

/// The reason why [`read_regular_file`] failed.
pub(super) enum ReadError {
    /// The operating system's error, and its remedy.
    Failed(std::io::Error, &'static str),
    /// The path is not a regular file but, for example, a directory, a FIFO or a device.
    NotRegularFile,
    TooLong,
}

impl From<std::io::Error> for ReadError {
    fn from(error: std::io::Error) -> Self {
        let hint = match error.kind() {
            std::io::ErrorKind::NotFound => "create the file, or correct its path",
            _ => "give the agent's user read access to the file",
        };
        Self::Failed(error, hint)
    }
}

/// Returns the metadata and the content of the regular file at `path`. Fails if the content exceeds
/// `most` bytes.
///
/// Other file types are rejected, because a FIFO could block and a device may never end. The limit
/// applies to the bytes that are read, because some kernel files are endless although they appear
/// regular and empty.
pub(super) fn read_regular_file(path: &Path, most: u64) -> Result<(Metadata, Vec<u8>), ReadError> {
    let regular = |meta: Metadata| {
        meta.is_file()
            .then_some(meta)
            .ok_or(ReadError::NotRegularFile)
    };
    // The type is checked before the file is opened, because opening a device can have side
    // effects.
    regular(std::fs::metadata(path)?)?;
    let file = std::fs::File::options()
        .read(true)
        .custom_flags((OFlag::O_NONBLOCK | OFlag::O_CLOEXEC).bits())
        .open(path)?;
    // The type is checked again, because the file may have been replaced in the meantime.
    let meta = regular(file.metadata()?)?;
    let mut bytes = Vec::with_capacity(meta.len().min(most) as usize + 1);
    file.take(most + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > most {
        return Err(ReadError::TooLong);
    }
    Ok((meta, bytes))
}

/// Returns the user whose privileges apply to the file at `path`.
///
/// If `path` is a symlink that is owned by neither root nor the agent's user, the result is the
/// owner of the link. A user therefore cannot use a link to make the agent read a file that the
/// user cannot read. Otherwise, the result is the owner of the file.
///
/// If the file no longer exists, its last valid content may still be active. The result is then the
/// owner of the nearest existing parent directory, who could have removed the file.
pub(super) fn effective_file_owner(path: &Path) -> Uid {
    let owner = |meta: Metadata| Uid::from_raw(meta.uid());
    let Ok(link) = std::fs::symlink_metadata(path).map(owner) else {
        let whole = std::path::absolute(path).unwrap_or_default();
        let mut folders = whole.ancestors().skip(1);
        let folder = folders.find_map(|it| std::fs::metadata(it).ok());
        return folder.map_or(Uid::from_raw(u32::MAX), owner);
    };
    if !is_operator(link) {
        return link;
    }
    std::fs::metadata(path).map_or(link, owner)
}

/// Returns whether the file at `path` has the privileges of root or of the agent's user.
pub fn is_operators_file(path: &Path) -> bool {
    is_operator(effective_file_owner(path))
}

/// Returns whether `account` is root or the agent's user. Any other user is an untrusted tenant,
/// whose files may neither name another tenant nor make the agent read secrets that the user cannot
/// read.
pub(super) fn is_operator(account: Uid) -> bool {
    account.is_root() || account == nix::unistd::geteuid()
}

/// Replaces Rust and serde terms in the parser's error message `message` with terms that operators
/// know.
fn simplify_serde_message(message: &str) -> String {
    let words = [
        ("a sequence", "a list"),
        ("invalid type: map", "invalid type: a table"),
        ("invalid type: sequence", "invalid type: a list"),
        ("unknown variant", "unknown value"),
        ("a borrowed string", "a quoted string"),
        ("expected a string", "expected a quoted string"),
        ("expected string", "expected a quoted string"),
        ("expected u8", "expected an integer from 0 to 255"),
        ("expected u16", "expected an integer from 0 to 65535"),
        ("expected u32", "expected an integer from 0 to 4294967295"),
        ("expected usize", "expected a non-negative integer"),
        ("expected a boolean", "expected true or false"),
    ];
    words
        .iter()
        .fold(message.to_owned(), |message, (from, to)| {
            message.replace(from, to)
        })
}

/// Removes the credentials from URLs that the parser quotes in a type error.
fn strip_url_credentials(message: &str) -> String {
    let around = message.split_once("://").and_then(|(before, rest)| {
        let (_, after) = rest.rsplit_once('@')?;
        Some(format!("{before}://{after}"))
    });
    around.unwrap_or_else(|| message.to_owned())
}

fn line_number_at(text: &[u8], offset: usize) -> usize {
    let upto = &text[..offset.min(text.len())];
    1 + upto.iter().filter(|&&byte| byte == b'\n').count()
}

/// Returns the number in `value`, if it is set. Returns an error about `key` if it is outside `range`.
pub(super) fn validate_range<T: Copy + PartialOrd + fmt::Display>(
    source: &Source,
    value: &Option<Spanned<T>>,
    range: RangeInclusive<T>,
    key: &str,
) -> Result<Option<T>> {
    match value {
        Some(value) if !range.contains(value.get_ref()) => Err(source.error(
            value.span(),
            format!("{key} = {} is out of range", value.get_ref()),
            format!("use a value from {} to {}", range.start(), range.end()),
        )),
        _ => Ok(value.as_ref().map(|value| *value.get_ref())),
    }
}

/// Parses `text` as an IP address and port.
pub(super) fn parse_socket_address(source: &Source, text: &Spanned<String>) -> Result<SocketAddr> {
    text.get_ref().parse().map_err(|_| {
        source.error(
            text.span(),
            format!("\"{}\" is not an IP address and port", text.get_ref()),
            "use the form \"192.0.2.1:7946\" or \"[2001:db8::1]:7946\"",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, serde::Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Shape {
        #[allow(dead_code, reason = "only its presence matters")]
        known: u8,
    }

    fn source_from_text(text: &str) -> Source {
        Source::from_text(Path::new("a.toml"), text.to_owned())
    }

    #[test]
    fn an_unknown_key_is_named_with_its_line() {
        let error = source_from_text("known = 1\n\nunknwon = 2\n")
            .parse::<Shape>()
            .unwrap_err();
        assert_eq!(error.line, Some(3));
        assert!(error.message.contains("unknwon"), "{error}");
    }

    #[test]
    fn types_are_named_in_plain_words() {
        let message = |text: &str| source_from_text(text).parse::<Shape>().unwrap_err().message;
        let error = message("known = \"x\"\n");
        assert!(error.contains("an integer from 0 to 255"), "{error}");
        let error = message("known = 300\n");
        assert!(error.contains("an integer from 0 to 255"), "{error}");
    }

    #[test]
    fn a_type_error_does_not_quote_the_credentials_of_a_url() {
        let text = "known = \"nats://user:secret@a,nats://token@b\"\n";
        let error = source_from_text(text).parse::<Shape>().unwrap_err();
        assert!(error.message.contains("\"nats://b\""), "{error}");
    }

    #[test]
    fn a_missing_final_newline_is_added() {
        let source = source_from_text("known = 1");
        assert_eq!(
            (source.text(), source.is_unterminated()),
            ("known = 1\n", true)
        );
    }

    #[test]
    fn text_that_is_not_utf8_is_refused_with_its_line() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), b"known = 1\n\xff\n").unwrap();
        assert_eq!(Source::read(file.path()).err().unwrap().line, Some(2));
    }

    #[test]
    fn a_byte_order_mark_selects_the_encoding() {
        let text = "name = \"zürich\"\n";
        let marked = format!("\u{feff}{text}");
        let encode = |unit: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(unit).collect();
        for bytes in [
            marked.as_bytes().to_vec(),
            encode(u16::to_le_bytes),
            encode(u16::to_be_bytes),
        ] {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(file.path(), &bytes).unwrap();
            assert_eq!(Source::read(file.path()).unwrap().text(), text, "{bytes:?}");
        }
    }

    #[test]
    fn fifos_devices_and_directories_are_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let fifo = dir.path().join("fifo");
        nix::unistd::mkfifo(&fifo, nix::sys::stat::Mode::S_IRWXU).unwrap();
        let endless = dir.path().join("endless");
        std::os::unix::fs::symlink("/dev/zero", &endless).unwrap();
        for path in [&fifo, &endless, &dir.path().to_owned()] {
            let error = Source::read(path).err().unwrap();
            assert!(error.message.contains("not a regular file"), "{error}");
        }
    }

    #[test]
    fn a_file_past_the_limit_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(FILE_BYTES + 1).unwrap();
        let error = Source::read(file.path()).err().unwrap();
        assert!(error.message.contains("more than"), "{error}");
    }
}
