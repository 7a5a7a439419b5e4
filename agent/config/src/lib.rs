//! Parses and validates Watchfire's `agent.toml` and origins files.
//!
//! [`AgentConfig::load`] reads `agent.toml`. Loading origins takes three steps: [`expand`] turns
//! the patterns in `origins.files` into paths, [`parse`] reads one origins file, and [`merge`]
//! combines the parsed files into an [`OriginSet`].
//!
//! Every failure is a [`ConfigError`] with the file, the line if one applies, the cause and a
//! remedy. The [`limits`] module defines the sizes and counts that a configuration may not exceed.
//!
//! This crate reads files and tests which egress settings the host supports. It sends no packets
//! and modifies no files, so a rejected configuration has no effect.
//!
//! The doc comments on the fields of the private `Raw*` structs are the source of
//! `docs/reference/agent-toml.md`. `src/reference/mod.rs` describes their format.

#![forbid(unsafe_code)]

// The reference tests compile a module of the agent, which imports this crate by name.
#[cfg(all(test, feature = "nats"))]
extern crate self as watchfire_config;

mod admin;
mod agent;
mod brake;
mod compressed;
mod cost;
mod declarations;
mod duration;
mod events;
pub mod followed;
mod gossip;
mod http_url;
mod keyed;
mod keys;
mod known_keys;
pub mod limits;
mod metrics;
mod mounts;
mod named_files;
#[cfg(feature = "nats")]
mod nats;
mod node;
mod origins;
pub mod pattern;
mod probe;
pub mod proxy_source;
mod quota;
mod redacted;
#[cfg(all(test, feature = "nats"))]
mod reference;
mod remote;
mod reports;
mod resolver;
mod skipped;
mod source;
mod stamp;
mod table;
mod text;
mod timeout;
mod toml_value;
pub mod untyped;
mod url_key;

pub use agent::{AgentConfig, STATE_DIR};
pub use compressed::Compressed;
pub use cost::Cost;
pub use events::{Destination, EventsConfig, WebhookConfig};
pub use gossip::*;
pub use http_url::{HttpUrl, HttpUrlError};
pub use metrics::MetricsOrigins;
pub use named_files::{read_headers_file, to_sensitive_headers};
#[cfg(feature = "nats")]
pub use nats::{NatsConfig, NatsLogin, NatsServer};
pub use node::HistoryConfig;
pub use origins::{
    FileIndex, FileOrigin, FileOrigins, OriginDefaults, OriginSet, Scope, StoredOrigins, declared,
    delayed, expand, generated, is_origins_file, merge, parse,
};
pub use probe::{USER_AGENT, user_agent};
pub use quota::{Charge, QuotaUsage, Quotas, TenantUsage};
pub use redacted::Redacted;
pub use remote::*;
pub use reports::{REPORTS_SOCKET, ReportsConfig};
pub use resolver::ResolverConfig;
pub use skipped::{Skipped, format_skipped_line};
pub use source::{ConfigError, ConfigErrors, Source, is_operators_file};
pub use stamp::{FileStamp, ReferencedFiles};
pub use table::{TABLE, TableConfig};
pub use text::{decode_text, shorten};
pub use timeout::DEFAULT_TIMEOUT;
pub use toml_value::to_key_value;
pub use url_key::CheckUrl;
