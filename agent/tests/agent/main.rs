//! Whole agents, as operators run them. One program, so that they wait beside each
//! other: `cargo test -p watchfire --test agent overrides::` runs one file of it.

#![allow(
    clippy::too_many_lines,
    reason = "a scenario reads best as one function"
)]

#[path = "../../table/c/tests/library/mod.rs"]
mod library;
#[path = "../../../probe/tests/probe/common/servers.rs"]
mod servers;
mod support;

mod added;
mod alerts;
mod api;
mod bad_input;
mod bench;
mod brake;
mod capacity;
mod carried;
mod certificates;
mod cli;
mod clock;
mod compat;
mod config_check;
mod convert;
mod convert_input;
mod declared;
mod delivered;
mod demo;
mod denied;
mod distant;
mod doctor;
mod dual_stack;
mod everywhere;
mod evict;
mod follow_file;
mod follow_proxy;
mod golden;
mod half_connected;
mod herd;
mod history;
mod hysteresis;
mod init;
mod init_discovery;
mod join_by_name;
mod list_isolation;
mod mass;
mod membership;
mod memory;
mod metrics;
mod names;
mod nginx;
mod nginx_certificates;
mod nginx_convert;
mod on_call;
mod outages;
mod overrides;
mod owners;
mod packages;
mod page;
mod readers;
mod readme;
mod reference;
mod released_state;
mod reloads;
mod remote;
mod report_intake;
mod reports;
mod rewrites;
mod rollout;
mod route;
mod run_urls;
mod service_discovery;
mod several;
mod slow_disk;
mod snapshots;
mod spans;
mod supervised;
mod tenants;
mod top;
mod truth;
mod url_secrets;
mod ways;
