//! The writer for the canonical encoding from which a check id is derived.

use core::time::Duration;

use crate::stream::TlsSpec;

/// Builds the canonical encoding of a check. Every variable-length field has a length prefix.
pub(crate) struct Canonical(pub(super) Vec<u8>);

impl Canonical {
    pub(crate) fn byte(&mut self, byte: u8) {
        self.0.push(byte);
    }

    pub(crate) fn number(&mut self, number: u64) {
        self.0.extend_from_slice(&number.to_be_bytes());
    }

    pub(crate) fn text(&mut self, text: &str) {
        self.bytes(text.as_bytes());
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        self.number(bytes.len() as u64);
        self.0.extend_from_slice(bytes);
    }

    pub(crate) fn duration(&mut self, duration: Duration) {
        self.number(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX));
    }

    pub(crate) fn optional_duration(&mut self, duration: Option<Duration>) {
        match duration {
            None => self.byte(0),
            Some(duration) => {
                self.byte(1);
                self.duration(duration);
            }
        }
    }

    pub(crate) fn tls(&mut self, tls: Option<&TlsSpec>) {
        match tls {
            None => self.byte(0),
            Some(tls) => {
                self.byte(1);
                self.text(&tls.server_name);
                match &tls.options {
                    None => self.byte(u8::from(tls.verify)),
                    Some(options) => {
                        self.byte(2 | u8::from(tls.verify));
                        for byte in options.canonical() {
                            self.byte(byte);
                        }
                    }
                }
            }
        }
    }
}
