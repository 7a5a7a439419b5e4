//! Lists the pools of a list of targets, with the probes of their servers.

use std::path::Path;

use serde::Serialize;
use watchfire_config::{ConfigErrors, OriginDefaults, Redacted, Source};
use watchfire_daemon::sources::remote::list::{ListedOrigin, ListedOrigins};

use super::coverage::{NAMES_SHOWN, print_omitted_count};
use crate::cli::text::count_with_noun;
use crate::cli::transcript::{escape_controls, escape_for_terminal};

/// The maximum number of servers that the text lists for one pool. `--json` lists all of them.
const SERVERS_SHOWN: usize = 3;

#[derive(Serialize)]
pub(super) struct Summary {
    /// The URL without its credentials, or the files.
    source: String,
    /// Whether the agent polls the source.
    pub(super) is_polled: bool,
    /// The number of invalid targets.
    skipped: usize,
    pools: Vec<Pool>,
    #[serde(skip)]
    has_host_names: bool,
}

#[derive(Serialize)]
struct Pool {
    /// The name that the proxy must use, or `None` for the targets that match in any pool.
    name: Option<String>,
    servers: Vec<Server>,
}

#[derive(Serialize)]
struct Server {
    origin: String,
    address: String,
    /// The origin's checks, for people.
    probe: String,
}

impl Summary {
    /// Describes `listed` as the origins of a file at `path` that inherits `defaults`.
    pub(super) fn new(
        source: String,
        listed: &ListedOrigins,
        path: &Path,
        defaults: &OriginDefaults,
    ) -> Result<Self, ConfigErrors> {
        let text = Source::from_text(path, listed.render());
        let file = watchfire_config::parse(&text, defaults).map_err(ConfigErrors)?;
        let mut pools = Vec::<Pool>::new();
        for (origin, parsed) in listed.origins.iter().zip(&file.origins) {
            let checks = Vec::from_iter(parsed.specs().iter().map(ToString::to_string));
            let server = Server {
                origin: origin.name.clone(),
                address: origin.target.clone(),
                probe: Redacted(&checks.join("; ")).to_string(),
            };
            match pools.last_mut() {
                Some(pool) if pool.name == origin.pool => pool.servers.push(server),
                _ => pools.push(Pool {
                    name: origin.pool.clone(),
                    servers: vec![server],
                }),
            }
        }
        Ok(Self {
            source,
            is_polled: false,
            skipped: listed.skipped,
            pools,
            has_host_names: listed.origins.iter().any(ListedOrigin::has_host_name),
        })
    }

    /// Prints where the `origins` that the agent will load come from.
    pub(super) fn print_source(&self, origins: usize) {
        let pools = self.pools.iter().filter(|pool| pool.name.is_some());
        let mut count = count_with_noun(origins, "origin");
        if let pools @ 1.. = pools.count() {
            count += &format!(" in {}", count_with_noun(pools, "pool"));
        }
        let source = escape_controls(&self.source);
        if self.is_polled {
            outln!("the agent will poll {source}, which lists {count}");
        } else if origins > 0 {
            outln!("converted {count} from {source}");
        }
    }

    pub(super) fn print_pools(&self) {
        if self.pools.iter().any(|pool| pool.name.is_some()) {
            outln!("\nThe proxy finds a server as POOL/ADDRESS, so it must use these pool names:");
        } else if !self.pools.is_empty() {
            outln!("\nThe list names no pools; --pool-name takes their names from any label.");
        }
        for pool in self.pools.iter().take(NAMES_SHOWN) {
            let servers = count_with_noun(pool.servers.len(), "server");
            match &pool.name {
                Some(name) => outln!("    {} ({servers})", escape_controls(name)),
                None => outln!("    Any pool name matches {servers}:"),
            }
            for server in pool.servers.iter().take(SERVERS_SHOWN) {
                outln!("        {}", escape_for_terminal(&server.probe));
            }
            if let Some(more @ 1..) = pool.servers.len().checked_sub(SERVERS_SHOWN) {
                outln!("        and {more} more");
            }
        }
        print_omitted_count(self.pools.len());
        if self.has_host_names {
            outln!(
                "Give each server of a host name `host=HOST` or `name=HOST:PORT`, or it may match no origin.\n\
                 The proxy then announces its addresses, if it runs as root or as the user in reports.announcer."
            );
        }
    }
}
