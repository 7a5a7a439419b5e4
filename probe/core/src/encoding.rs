//! The writer for the canonical encoding from which a check id is derived.

use core::time::Duration;

use crate::stream::TlsSpec;

/// Builds the canonical encoding of a check. Every variable-length field has a length prefix.
pub(crate) struct CanonicalWriter(pub(crate) Vec<u8>);

impl CanonicalWriter {
    pub(crate) fn write_byte(&mut self, byte: u8) {
        self.0.push(byte);
    }

    pub(crate) fn write_u64(&mut self, number: u64) {
        self.0.extend_from_slice(&number.to_be_bytes());
    }

    pub(crate) fn write_str(&mut self, text: &str) {
        self.write_bytes(text.as_bytes());
    }

    pub(crate) fn write_bytes(&mut self, bytes: &[u8]) {
        self.write_u64(bytes.len() as u64);
        self.0.extend_from_slice(bytes);
    }

    pub(crate) fn write_duration(&mut self, duration: Duration) {
        self.write_u64(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX));
    }

    pub(crate) fn write_optional_duration(&mut self, duration: Option<Duration>) {
        match duration {
            None => self.write_byte(0),
            Some(duration) => {
                self.write_byte(1);
                self.write_duration(duration);
            }
        }
    }

    pub(crate) fn write_tls(&mut self, tls: Option<&TlsSpec>) {
        match tls {
            None => self.write_byte(0),
            Some(tls) => {
                self.write_byte(1);
                self.write_str(&tls.server_name);
                match &tls.options {
                    None => self.write_byte(u8::from(tls.verify)),
                    Some(options) => {
                        self.write_byte(2 | u8::from(tls.verify));
                        for byte in options.digest() {
                            self.write_byte(byte);
                        }
                    }
                }
            }
        }
    }
}
