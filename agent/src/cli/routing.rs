//! The options that select the table and the routing rule, which `sync` and `serve` share.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use watchfire_config::TABLE;
use watchfire_table::{PoolRule, StalePolicy};

#[derive(Args)]
pub(super) struct RoutingOptions {
    /// Read the table file at PATH
    #[arg(long, value_name = "PATH", default_value = TABLE)]
    pub(super) table: PathBuf,
    /// Enter panic mode if less than PERCENT of a pool's servers are usable
    #[arg(long, value_name = "PERCENT", default_value_t = 0)]
    #[arg(value_parser = clap::value_parser!(u8).range(..=100))]
    share_percent: u8,
    /// Policy for a stale table, whose agent has stopped
    #[arg(long, value_name = "POLICY", value_enum, default_value = "last_resort")]
    when_stale: StaleArgument,
}

#[derive(Clone, Copy, ValueEnum)]
#[value(rename_all = "snake_case")]
enum StaleArgument {
    /// End a Down verdict when the proxy's own check passes or the other servers fail
    LastResort,
    /// Keep using the last verdicts
    Static,
    /// Use every origin that no override excludes
    Open,
}

impl RoutingOptions {
    pub(super) const fn pool_rule(&self, at_least: u32) -> PoolRule {
        PoolRule {
            at_least,
            share_percent: self.share_percent,
            when_stale: match self.when_stale {
                StaleArgument::LastResort => StalePolicy::LastResort,
                StaleArgument::Static => StalePolicy::Static,
                StaleArgument::Open => StalePolicy::Open,
            },
        }
    }
}
