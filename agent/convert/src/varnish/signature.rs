//! Hashes a probe as the VMOD finds it in a loaded VCL, so that its verdict applies to no other probe.
//! `watchfire_controller_add` in `watchfire.h` defines the text.

use xxhash_rust::xxh3::Xxh3Default;

use super::syntax::Block;
use crate::keys::Timing;
use crate::remark::ConvertError;

/// The part of the hash that does not depend on the backend.
pub(super) struct Signature {
    hasher: Xxh3Default,
    has_own_headers: bool,
}

impl Signature {
    pub(super) fn new(
        probe: &Block<'_>,
        timing: &Timing,
        (window, threshold): (u32, u32),
    ) -> Result<Self, ConvertError> {
        let [interval, timeout] =
            [timing.interval, timing.timeout].map(|time| time.as_secs_f64() * 1e3);
        let status = probe.number("expected_response")?;
        let status = status.filter(|status| *status > 0).unwrap_or(200);
        let lines = probe.texts("request")?;
        let request = match &lines {
            Some(lines) => lines.join("\r\n") + "\r\n\r\n",
            None => format!("GET {} HTTP/1.1\r\n", probe.text("url")?.unwrap_or("/")),
        };
        let mut hasher = Xxh3Default::new();
        let text = format!("{interval:.0} {timeout:.0} {status} {window} {threshold}\n{request}");
        hasher.update(text.as_bytes());
        Ok(Self {
            hasher,
            has_own_headers: lines.is_some(),
        })
    }

    /// Returns the hash for a backend that has the header `host` and this `.proxy_header`.
    pub(super) fn finish(&self, host: &str, proxy_header: u32) -> u64 {
        let mut hasher = self.hasher.clone();
        if !self.has_own_headers {
            hasher.update(format!("Host: {host}\r\nConnection: close\r\n\r\n").as_bytes());
        }
        hasher.update(proxy_header.to_string().as_bytes());
        hasher.digest()
    }
}
