//! The steps of a send/expect script, with their parser and matcher.

use crate::encoding::CanonicalWriter;
use crate::keys::{KeyError, KeyValue};
use crate::pattern::Pattern;

/// The maximum length of one step's data, in bytes. A longer step is rejected.
const STEP_BYTES: usize = 4 * 1_024;

/// One step of a send/expect script.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Step {
    /// Send these bytes.
    Send(Vec<u8>),
    /// Wait for these bytes, skipping any data before them.
    Expect(Vec<u8>),
    /// Wait for data that matches this regular expression.
    Matches(Pattern),
}

impl Step {
    /// Returns the offset just past the first match of this step in `received`. A send step never
    /// matches.
    pub(crate) fn find_match_end(&self, received: &[u8]) -> Option<usize> {
        match self {
            Self::Send(_) => None,
            Self::Expect(bytes) => received
                .windows(bytes.len())
                .position(|part| part == bytes)
                .map(|start| start + bytes.len()),
            Self::Matches(pattern) => pattern.end_of_match(received),
        }
    }

    pub(crate) fn write_canonical(&self, out: &mut CanonicalWriter) {
        match self {
            Self::Send(bytes) => out.write_variant(0, bytes),
            Self::Expect(bytes) => out.write_variant(1, bytes),
            Self::Matches(pattern) => out.write_variant(2, pattern.as_str()),
        }
    }

    pub(crate) fn from_value(value: KeyValue) -> Result<Self, KeyError> {
        let hint = "write each step as a table, such as { send = \"PING\r\n\" }, { send_hex = \
            \"00ff\" }, { expect = \"+PONG\" }, { expect_hex = \"00ff\" } or { expect_regex \
            = \"^220\" }";
        let error = |message: String| KeyError::new("steps", message, hint);
        let KeyValue::Table(mut entries) = value else {
            return Err(error("each step must be a table".to_owned()));
        };
        let (Some((step_type, KeyValue::Text(text))), true) = (entries.pop(), entries.is_empty())
        else {
            return Err(error(
                "each step must have exactly one key with a string value".to_owned(),
            ));
        };
        let invalid_hex = || {
            error(format!(
                "\"{text}\" is not an even number of hexadecimal digits"
            ))
        };
        let step = match step_type.as_str() {
            "send" => Self::Send(text.into_bytes()),
            "expect" => Self::Expect(text.into_bytes()),
            "send_hex" => Self::Send(decode_hex(&text).ok_or_else(invalid_hex)?),
            "expect_hex" => Self::Expect(decode_hex(&text).ok_or_else(invalid_hex)?),
            "expect_regex" => Self::Matches(Pattern::new("steps", &text)?),
            other => return Err(error(format!("\"{other}\" is not a valid step type"))),
        };
        match &step {
            Self::Send(bytes) | Self::Expect(bytes) if bytes.is_empty() => {
                Err(error("a step is empty".to_owned()))
            }
            Self::Send(bytes) | Self::Expect(bytes) if bytes.len() > STEP_BYTES => {
                Err(error(format!(
                    "a step is {} bytes long; the limit is {STEP_BYTES}",
                    bytes.len()
                )))
            }
            _ => Ok(step),
        }
    }
}

fn decode_hex(hex: &str) -> Option<Vec<u8>> {
    let digits: Vec<u32> = hex
        .chars()
        .filter(|c| !c.is_ascii_whitespace())
        .map(|c| c.to_digit(16))
        .collect::<Option<_>>()?;
    digits
        .chunks(2)
        .map(|pair| match pair {
            [high, low] => u8::try_from(high * 16 + low).ok(),
            _ => None,
        })
        .collect()
}
