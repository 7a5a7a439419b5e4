//! The options that select the table and the routing rule, which `sync` and `serve` share.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use watchfire_config::TABLE;
use watchfire_table::{PoolRule, WhenStale};

#[derive(Args)]
pub(super) struct RoutingOptions {
    /// Read the table file at PATH
    #[arg(long, value_name = "PATH", default_value = TABLE)]
    pub(super) table: PathBuf,
    /// Enter panic mode if less than PERCENT of a pool's servers are usable
    #[arg(long, value_name = "PERCENT", default_value_t = 0)]
    #[arg(value_parser = clap::value_parser!(u8).range(..=100))]
    share_percent: u8,
    /// Policy for a stale table, whose agent has stopped; the default is less strict than an explicit
    /// `static`, because a Down verdict then also ends
    /// when the proxy's own check passes or the other servers fail [default:
    /// static]
    #[arg(long, value_name = "POLICY", value_enum)]
    when_stale: Option<StalePolicy>,
}

#[derive(Clone, Copy, ValueEnum)]
enum StalePolicy {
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
                Some(StalePolicy::Static) | None => WhenStale::Static,
                Some(StalePolicy::Open) => WhenStale::Open,
            },
        }
    }

    pub(super) const fn is_stale_policy_explicit(&self) -> bool {
        self.when_stale.is_some()
    }
}
