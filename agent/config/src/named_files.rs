//! Reads the files that configuration keys refer to, such as headers, certificates and private
//! keys.

use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use http::{HeaderMap, HeaderName, HeaderValue};
use watchfire_probe_core::keys::{KeyError, KeyValue};
use watchfire_probe_core::stream::tls::CLIENT_KEY;

use super::limits::{HEADERS_FILE_BYTES, PEM_FILE_BYTES};
use super::source::{ReadError, effective_file_owner, is_operator, read_regular_file};

/// The configuration key whose value is the path of a file with HTTP headers.
pub(super) const HEADERS_FILE: &str = "headers_file";

/// Reads the file `path` that `key` in the configuration file `by` refers to. Returns a table for a
/// headers file, and the text for any other file.
pub(super) fn read_referenced_value(
    key: &'static str,
    path: &Path,
    by: &Path,
) -> Result<KeyValue, KeyError> {
    match key {
        HEADERS_FILE => {
            let text = |(name, value)| (name, KeyValue::Text(value));
            let headers = parse_header_lines(path, &read_referenced_text(key, path, by)?)?;
            Ok(KeyValue::Table(headers.into_iter().map(text).collect()))
        }
        _ => read_referenced_text(key, path, by).map(KeyValue::Text),
    }
}

/// Reads the file `path` that `key` in the configuration file `by` refers to.
///
/// A headers file or a private key is rejected if its group or other users have any access to it.
/// If `by` belongs to a tenant, such a file is also rejected unless it has the same owner as `by`.
fn read_referenced_text(key: &'static str, path: &Path, by: &Path) -> Result<String, KeyError> {
    let error = |message: String, hint: &str| {
        KeyError::new(key, format!("{}: {message}", path.display()), hint)
    };
    let is_secret = key == HEADERS_FILE || key == CLIENT_KEY;
    let (most, holds) = match key {
        HEADERS_FILE => (
            HEADERS_FILE_BYTES,
            "use a text file with one \"Name: value\" header per line",
        ),
        _ => (
            PEM_FILE_BYTES,
            "use a PEM file that contains only the required certificates or key",
        ),
    };
    let (meta, bytes) = read_regular_file(path, most).map_err(|unread| match unread {
        ReadError::Failed(cause, hint) => error(cause.to_string(), hint),
        ReadError::NotRegularFile => error("the path is not a regular file".to_owned(), holds),
        ReadError::TooLong => error(format!("the file contains more than {most} bytes"), holds),
    })?;
    if is_secret && meta.permissions().mode() & 0o077 != 0 {
        return Err(error(
            "the file is accessible to other users".to_owned(),
            "run chmod 600 on the file, because it may contain a secret",
        ));
    }
    let author = effective_file_owner(by);
    if is_secret && !is_operator(author) && author.as_raw() != meta.uid() {
        return Err(error(
            "the secret and the origins file are owned by different users".to_owned(),
            "use a secret file that has the same owner as the origins file",
        ));
    }
    match crate::decode_text(&bytes) {
        (text, false) => Ok(text.into_owned()),
        (_, true) => Err(error("the file is not valid UTF-8".to_owned(), holds)),
    }
}

/// Reads a headers file that `agent.toml` refers to, with one `Name: value` header per line.
/// Headers may be secrets, so the file is rejected if users other than its owner can access it.
pub fn read_headers_file(path: &Path) -> Result<Vec<(String, String)>, KeyError> {
    parse_header_lines(path, &read_referenced_text(HEADERS_FILE, path, path)?)
}

/// Reads a secret file that `agent.toml` refers to. Rejects the file if users other than its owner
/// can access it.
#[cfg(feature = "nats")]
pub(super) fn read_secret_file(path: &Path) -> Result<String, KeyError> {
    read_referenced_text(CLIENT_KEY, path, path)
}

/// Reads a PEM certificate file that `agent.toml` refers to.
#[cfg(feature = "nats")]
pub(super) fn read_pem_file(path: &Path) -> Result<String, KeyError> {
    read_referenced_text("cert_file", path, path)
}

fn parse_header_lines(path: &Path, text: &str) -> Result<Vec<(String, String)>, KeyError> {
    let lines = text.lines().enumerate();
    let written = lines.filter(|(_, line)| !line.trim().is_empty() && !line.starts_with('#'));
    let header = |(index, line): (usize, &str)| {
        let (name, value) = line.split_once(':').ok_or_else(|| {
            let (path, number) = (path.display(), index + 1);
            KeyError::new(
                HEADERS_FILE,
                format!("{path}: line {number} is not a valid header"),
                "write one \"Name: value\" header per line",
            )
        })?;
        Ok((name.to_owned(), value.trim().to_owned()))
    };
    written.map(header).collect()
}

/// Converts the lines of a headers file into sensitive headers.
///
/// # Errors
///
/// Returns a message that identifies the first invalid header by its position, because
/// the text before a misplaced colon may be a secret.
pub fn to_sensitive_headers(lines: Vec<(String, String)>) -> Result<HeaderMap, String> {
    let mut headers = HeaderMap::new();
    for (index, (name, value)) in lines.into_iter().enumerate() {
        let (Ok(name), Ok(mut value)) = (name.parse::<HeaderName>(), value.parse::<HeaderValue>())
        else {
            let number = index + 1;
            return Err(format!(
                "header {number} of headers_file has an invalid name or value"
            ));
        };
        value.set_sensitive(true);
        headers.append(name, value);
    }
    Ok(headers)
}
