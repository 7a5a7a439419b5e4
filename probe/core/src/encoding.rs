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
        self.write_optional(duration, |duration, out| out.write_duration(duration));
    }

    /// Writes whether `value` is present, and then calls `write` if it is.
    pub(crate) fn write_optional<T>(&mut self, value: Option<T>, write: impl FnOnce(T, &mut Self)) {
        self.write_byte(u8::from(value.is_some()));
        if let Some(value) = value {
            write(value, self);
        }
    }

    /// Writes the number of `items`, and then calls `write` for each.
    pub(crate) fn write_list<T>(&mut self, items: &[T], write: impl Fn(&T, &mut Self)) {
        self.write_u64(items.len() as u64);
        for item in items {
            write(item, self);
        }
    }

    /// Writes the `tag` of an enum variant, followed by its `content`.
    pub(crate) fn write_variant(&mut self, tag: u8, content: impl AsRef<[u8]>) {
        self.write_byte(tag);
        self.write_bytes(content.as_ref());
    }

    pub(crate) fn write_headers(&mut self, headers: &[(String, String)]) {
        self.write_list(headers, |(name, value), out| {
            out.write_str(name);
            out.write_str(value);
        });
    }

    pub(crate) fn write_tls(&mut self, tls: Option<&TlsSpec>) {
        self.write_optional(tls, |tls, out| {
            out.write_str(&tls.server_name);
            out.write_byte(u8::from(tls.options.is_some()) << 1 | u8::from(tls.verify));
            if let Some(options) = &tls.options {
                out.0.extend(options.digest);
            }
        });
    }
}
