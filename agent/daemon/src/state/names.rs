//! Persists the addresses of names, so that a restart neither waits for the resolver nor depends
//! on it.
//!
//! Each line has a name, its addresses, and optionally `|` and its backup addresses. The prefix
//! `local:` marks a result of the hosts file or the search list, which a tenant must not receive.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use watchfire_host::dns::check_addresses::CheckAddresses;
use watchfire_host::resolve::Resolution;
use watchfire_probe_core::HostName;

use super::{WriteFailures, background};

const LOCAL: &str = "local:";

/// The file that persists resolved addresses, and its last written content.
#[derive(Debug)]
pub(crate) struct ResolvedNamesFile {
    file: PathBuf,
    written: String,
    failures: WriteFailures,
}

impl ResolvedNamesFile {
    /// Loads the persisted addresses of `node`. An unreadable file and damaged lines are ignored.
    pub(crate) fn load(state_dir: &Path, node: &str) -> (Self, BTreeMap<HostName, Resolution>) {
        let file = state_dir.join(format!("{node}.names"));
        let written = std::fs::read_to_string(&file).unwrap_or_default();
        let remembered = written.lines().filter_map(parse_line).collect();
        let kept = Self {
            file,
            written,
            failures: WriteFailures::default(),
        };
        (kept, remembered)
    }

    /// Persists the resolved addresses in `address_cache`, if they differ from the last written
    /// content.
    pub(crate) fn store(&mut self, address_cache: &CheckAddresses) {
        let mut text = String::new();
        let resolutions = address_cache
            .resolutions()
            .filter(|(_, it)| !it.addresses.is_empty());
        for (name, known) in resolutions {
            let prefix = if known.source.is_some() { LOCAL } else { "" };
            let _ = write!(text, "{prefix}{}", name.to_key());
            for address in &*known.addresses {
                let _ = write!(text, " {address}");
            }
            for (index, address) in known.backups.iter().enumerate() {
                let _ = write!(text, "{} {address}", if index == 0 { " |" } else { "" });
            }
            text.push('\n');
        }
        if text == self.written {
            return;
        }
        let (file, failures) = (self.file.clone(), self.failures.clone());
        background::write(&self.file, text.as_str(), move |result| {
            if let Some(error) = failures.take_first(result.err()) {
                tracing::warn!(
                    file = %file.display(), %error,
                    "failed to persist resolved DNS addresses for the next start; check that \
                     node.state_dir is writable and has free space"
                );
            }
        });
        self.written = text;
    }
}

fn parse_line(line: &str) -> Option<(HostName, Resolution)> {
    let parse = |text: &str| -> Option<Arc<[SocketAddr]>> {
        text.split_whitespace().map(|it| it.parse().ok()).collect()
    };
    let (key, addresses) = line.split_once(' ')?;
    let (addresses, backups) = addresses.split_once('|').unwrap_or((addresses, ""));
    let local = key.strip_prefix(LOCAL);
    let name = HostName::from_key(local.unwrap_or(key))?;
    let known = Resolution {
        addresses: parse(addresses).filter(|it| !it.is_empty())?,
        backups: parse(backups)?,
        source: local.map(|_| "the previous run".into()),
        ..Resolution::default()
    };
    Some((name.with_trust(local.is_some()), known))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn persisted_addresses_are_loaded_and_damaged_lines_are_skipped() {
        let dir = tempfile::tempdir().unwrap();
        let lines = "a.example 192.0.2.1:0 [2001:db8::1]:0\nb.example x\nc.example\n\
                     _http._tcp.a.example 192.0.2.1:80\n";
        std::fs::write(dir.path().join("n.names"), lines).unwrap();
        let (mut kept, remembered) = ResolvedNamesFile::load(dir.path(), "n");
        let names: Vec<_> = remembered.keys().map(ToString::to_string).collect();
        assert_eq!(names, ["_http._tcp.a.example", "a.example"]);
        assert_eq!(
            remembered[&HostName::parse("a.example").unwrap()]
                .addresses
                .len(),
            2
        );
        let (name, known) = parse_line("local:srv:web 192.0.2.1:80 | 192.0.2.2:81").unwrap();
        assert!(name.is_trusted() && name.service_of().is_some() && known.source.is_some());
        assert_eq!((known.addresses.len(), known.backups.len()), (1, 1));
        kept.store(&CheckAddresses::default());
        assert!(ResolvedNamesFile::load(dir.path(), "n").1.is_empty());
    }
}
