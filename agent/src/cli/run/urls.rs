//! Generates the configuration of a temporary agent from the URLs on the command line.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use clap::Args;
use toml::{Table, Value, toml};
use watchfire_daemon::credentials::gossip_key;
use watchfire_daemon::limits::URLS_MAX;
use watchfire_probe_core::HostName;
use watchfire_probe_core::stream::tls::FILE_KEYS;
use watchfire_wire::limits::ORIGIN_NAME_BYTES;

use crate::cli::client::runtime_dir::{CONFIG_FILE, SOCKET_FILE, TABLE_FILE};
use crate::cli::output::Failure;
use crate::cli::target::{Target, path_key};
use crate::gossip_port::find_free_address;

/// The URL arguments of `watchfire run`, and the options that configure their checks.
#[derive(Args)]
pub(super) struct UrlOptions {
    /// Check these targets with a temporary agent that needs no configuration file
    ///
    /// A target is KIND://HOST:PORT/PATH, or HOST:PORT for a TCP check, as for `watchfire check`.
    /// Each origin is named after its target, exactly as you type it.
    #[arg(value_name = "URL", conflicts_with = "config")]
    pub(super) urls: Vec<String>,
    /// Time between the probes of each URL
    #[arg(long, default_value = "1s", value_parser = humantime::parse_duration, requires = "urls")]
    pub(super) interval: Duration,
    /// Timeout for each probe of a URL
    #[arg(long, default_value = "2s", value_parser = humantime::parse_duration, requires = "urls")]
    timeout: Duration,
    /// HTTP status codes of a URL that count as a pass, such as 200 or 200-299
    #[arg(long, default_value = "200-399", requires = "urls")]
    expect: String,
    /// Skip the verification of the TLS certificate of each URL
    #[arg(long, requires = "urls")]
    no_verify: bool,
    /// Set an origin key for each URL whose kind has it, such as 'expect_body="ok"' or
    /// 'recipe="redis"'; this option can be repeated
    #[arg(long = "key", value_name = "KEY=VALUE", requires = "urls")]
    keys: Vec<String>,
}

/// An origin that is defined by one URL on the command line.
pub(super) struct UrlOrigin {
    pub(super) name: String,
    target: Target,
    /// The address to probe, unless the URL has a host name.
    address: Option<SocketAddr>,
}

impl UrlOptions {
    /// Parses the URLs. A repeated URL becomes one origin.
    pub(super) fn parse_origins(&self) -> Result<Vec<UrlOrigin>, String> {
        if self.urls.len() > URLS_MAX {
            return Err(format!(
                "{} URLs exceed the limit of {URLS_MAX}\n  \
                 help: run `watchfire init`, and list the URLs in an origins file",
                self.urls.len()
            ));
        }
        let mut origins = Vec::new();
        for (index, url) in self.urls.iter().enumerate() {
            if !self.urls[..index].contains(url) {
                origins.push(UrlOrigin::parse(url, index + 1)?);
            }
        }
        Ok(origins)
    }

    /// Parses the `--key` options. A value that is not valid TOML is a string.
    fn parse_keys(&self) -> Result<Table, Failure> {
        let mut keys = Table::new();
        for option in &self.keys {
            let (key, text) = option.split_once('=').ok_or_else(|| {
                format!("--key {option} has no value\n  help: use the form --key KEY=VALUE")
            })?;
            let key = key.trim();
            let value = match text.trim().parse().unwrap_or_else(|_| text.into()) {
                // Make the path absolute, because the origins file is in another directory.
                Value::String(path) if key == "headers_file" || FILE_KEYS.contains(&key) => {
                    std::path::absolute(path)?.to_string_lossy().as_ref().into()
                }
                value => value,
            };
            keys.insert(key.to_owned(), value);
        }
        Ok(keys)
    }

    /// Writes `agent.toml`, a gossip key and the origins file into `directory`.
    pub(super) fn write_config_files(
        &self,
        origins: &[UrlOrigin],
        directory: &Path,
    ) -> Result<(), Failure> {
        let ports: Vec<u16> = origins.iter().map(|it| it.target.port).collect();
        let gossip = find_free_address(Ipv4Addr::LOCALHOST, &ports).map_err(|error| {
            format!(
                "failed to bind a port on 127.0.0.1: {error}\n  \
                 help: make sure that the loopback interface is up"
            )
        })?;
        let bind = gossip.to_string();
        let mut allow = vec!["127.0.0.0/8".to_owned(), "::1".to_owned()];
        let addresses = origins.iter().filter_map(|it| it.address);
        allow.extend(addresses.map(|address| address.ip().to_string()));
        // The key keeps other local users from sending gossip. The brake is disabled, because it
        // would attribute the failure of most URLs to this host's uplink.
        let agent = toml! {
            [node]
            name = "temporary"
            state_dir = "state"
            [gossip]
            bind = bind
            key_file = "pop.key"
            [probe]
            allow = allow
            [brake]
            enabled = false
            [table]
            path = TABLE_FILE
            capacity = 1024
            mode = "0600"
            [admin]
            socket = SOCKET_FILE
            [origins]
            files = ["urls.toml"]
        };
        let given = self.parse_keys()?;
        let [interval, timeout] =
            [self.interval, self.timeout].map(|it| humantime::format_duration(it).to_string());
        let (expect, verify) = (self.expect.as_str(), !self.no_verify);
        let tables: Vec<_> = origins.iter().map(|it| it.to_toml_table(&given)).collect();
        let mut defaults = toml! {
            interval = interval
            timeout = timeout
            expect = expect
            verify = verify
        };
        defaults.extend(given);
        let urls = toml! {
            defaults = defaults
            origin = tables
        };
        let written = gossip_key::create_key_file(&directory.join("pop.key"), 1)
            .and_then(|()| fs::write(directory.join("urls.toml"), urls.to_string()))
            .and_then(|()| fs::write(directory.join(CONFIG_FILE), agent.to_string()));
        Ok(written.map_err(|error| {
            format!(
                "failed to write to {}: {error}\n  help: free some space on that file system",
                directory.display()
            )
        })?)
    }
}

impl UrlOrigin {
    /// Parses `url` as an origin that is named after it. If the name must be truncated, `position`,
    /// the URL's position on the command line, is appended to keep it unique.
    fn parse(url: &str, position: usize) -> Result<Self, String> {
        let target = Target::parse(url).map_err(|error| match Path::new(url).is_file() {
            true => format!(
                "\"{url}\" is a file, not a URL\n  \
                 help: to run an agent with a configuration file, pass --config {url}"
            ),
            false => error,
        })?;
        let mut address = match HostName::parse(&target.host) {
            Ok(_) => None,
            Err(_) => target.resolve()?.first().copied(),
        };
        // Development servers print the wildcard address that they listen on.
        if let Some(address) = address.as_mut().filter(|it| it.ip().is_unspecified()) {
            address.set_ip(match address.ip() {
                IpAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
                IpAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
            });
        }
        let mut name = url.to_owned();
        if name.len() > ORIGIN_NAME_BYTES {
            let suffix = format!("...{position}");
            while name.len() + suffix.len() > ORIGIN_NAME_BYTES {
                name.pop();
            }
            name += &suffix;
        }
        Ok(Self {
            name,
            target,
            address,
        })
    }

    /// Returns this origin as an `[[origin]]` TOML table. Omits the keys in `given`, so that the
    /// user's `--key` values apply instead.
    fn to_toml_table(&self, given: &Table) -> Table {
        let Target { kind, host, .. } = &self.target;
        let (port, path) = (self.target.port, &self.target.path);
        let address = match (self.address, port) {
            (Some(address), 0) => address.ip().to_string(),
            (Some(address), _) => address.to_string(),
            (None, 0) => host.clone(),
            (None, _) => format!("{host}:{port}"),
        };
        let mut keys = vec![
            ("name", self.name.clone()),
            ("kind", (*kind).to_owned()),
            ("address", address),
        ];
        if let Some((key, value)) = path_key(kind, path) {
            keys.push((key, value.to_owned()));
            if key == "path" && self.address.is_none() {
                keys.push(("host", self.target.host_header()));
            }
        }
        keys.retain(|(key, _)| !given.contains_key(*key));
        let entries = keys.into_iter();
        Table::from_iter(entries.map(|(key, value)| (key.to_owned(), value.into())))
    }
}
