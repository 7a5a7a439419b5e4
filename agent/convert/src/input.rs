//! Reads and decodes another program's configuration.

use std::io::Read;
use std::path::Path;

use watchfire_config::ConfigError;
use watchfire_config::limits::FILE_BYTES;

/// Returns the decoded text of the file or pipe at `path`, or of standard input if `path` is `-`.
pub(super) fn read(path: &Path) -> Result<String, ConfigError> {
    let mut bytes = Vec::new();
    let mut fill = |from: &mut dyn Read| from.take(FILE_BYTES + 1).read_to_end(&mut bytes);
    let filled = match path.to_str() {
        Some("-") => fill(&mut std::io::stdin().lock()),
        _ => std::fs::File::open(path).and_then(|mut file| fill(&mut file)),
    };
    if let Err(error) = filled {
        let hint = match error.kind() {
            std::io::ErrorKind::IsADirectory => {
                "specify a file, or concatenate the files and pass them on standard input with -"
            }
            _ => "check the path and the file's permissions",
        };
        let what = format!("failed to read the configuration: {error}");
        return Err(ConfigError::for_file(path, what, hint));
    }
    if bytes.len() as u64 > FILE_BYTES {
        return Err(ConfigError::for_file(
            path,
            format!(
                "the configuration exceeds the size limit of {} MiB",
                FILE_BYTES >> 20
            ),
            "split the configuration, and convert each part",
        ));
    }
    Ok(decode(&bytes))
}

/// Decodes UTF-8, or UTF-16 with a byte order mark. Invalid bytes become U+FFFD.
fn decode(bytes: &[u8]) -> String {
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let units = bytes.chunks_exact(2).map(|pair| unit([pair[0], pair[1]]));
        String::from_utf16_lossy(&units.collect::<Vec<_>>())
    };
    match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        _ => String::from_utf8_lossy(bytes).into_owned(),
    }
}

/// Returns `text` with LF line ends and a final line end.
///
/// A CR without an LF ends a line only if most lines end that way, so that a stray CR does not
/// shift line numbers or end a comment. A byte order mark is removed from the start of any line,
/// because concatenated files contain several.
pub(super) fn normalize(text: &str) -> String {
    let line_feeds = text.matches('\n').count();
    let runs = text.split('\n').map(|line| line.trim_end_matches('\r'));
    let lone_returns: usize = runs.map(|line| line.matches('\r').count()).sum();
    let ends: &[char] = match lone_returns > 0 && lone_returns >= line_feeds {
        true => &['\r'],
        false => &[],
    };
    let mut normalized = String::with_capacity(text.len() + 1);
    for run in text.split_terminator('\n') {
        for line in run.trim_end_matches('\r').split(ends) {
            normalized.push_str(line.trim_start_matches('\u{feff}'));
            normalized.push('\n');
        }
    }
    normalized
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_line_end_and_encoding_gives_the_same_text() {
        for bytes in [
            &b"a\n\nb\n"[..],
            b"a\n\nb",
            b"a\r\n\r\nb\r\n",
            b"a\r\r\n\r\r\nb\r\r\n",
            b"a\r\rb\r",
            b"a\r\rb\n",
            b"\xef\xbb\xbfa\n\n\xef\xbb\xbfb\n",
            b"\xff\xfea\0\r\0\n\0\r\0\n\0b\0",
            b"\xfe\xff\0a\0\n\0\n\0b",
        ] {
            assert_eq!(normalize(&decode(bytes)), "a\n\nb\n", "{bytes:?}");
        }
    }

    #[test]
    fn a_stray_carriage_return_does_not_end_a_comment() {
        assert_eq!(normalize("# a\rb\nc\nd\n"), "# a\rb\nc\nd\n");
    }
}
