//! The origins and the clients of the harness in `tools/proxies`.
//!
//! The program reads one [`Command`] per line of JSON, and ends with its input. It prints one line for each
//! probe, and for each request that is not a prompt success: `FIGURE TIME SIDE SUBJECT DETAIL`. Times are
//! seconds of `CLOCK_MONOTONIC`.

mod clients;
mod origins;

use std::fmt::Display;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use anyhow::Context as _;
use nix::time::ClockId;
use serde::Deserialize;
use tokio::task::{JoinSet, LocalSet, spawn_local};

use self::clients::Clients;
use self::origins::{Behaviour, Origins, Pause};

/// The shortest delay of this process that is recorded, in seconds.
const STALL_MIN_S: f64 = 0.05;

/// The maximum number of commands that wait for the event loop. The reader blocks at the limit.
const QUEUED_COMMANDS: usize = 1_024;

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Command {
    /// Replaces the behaviour of the origin at an address.
    Origin(IpAddr, Box<Behaviour>),
    Pause(IpAddr, Pause),
    /// Starts the clients of one pool.
    Clients(Clients),
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let ports: Result<Vec<u16>, _> = std::env::args().skip(1).map(|port| port.parse()).collect();
    let ports = ports.ok().filter(|ports| !ports.is_empty());
    LocalSet::new()
        .run_until(run(ports.context("usage: watchfire-traffic PORT...")?))
        .await
}

async fn run(ports: Vec<u16>) -> anyhow::Result<()> {
    let (sender, mut lines) = tokio::sync::mpsc::channel(QUEUED_COMMANDS);
    std::thread::spawn(move || {
        std::io::stdin()
            .lines()
            .try_for_each(|line| sender.blocking_send(line))
    });
    let origins = Rc::new(Origins::default());
    let mut serving = JoinSet::new();
    for port in ports {
        let listener =
            origins::listen(port).with_context(|| format!("failed to listen on port {port}"))?;
        serving.spawn_local(Rc::clone(&origins).serve(listener));
    }
    spawn_local(watch_stalls());
    record("ready", now(), 0, "-", "-");
    loop {
        let line = tokio::select! {
            line = lines.recv() => line,
            Some(result) = serving.join_next() => return result?.context("failed to accept a connection"),
        };
        let Some(line) = line.transpose()? else {
            return Ok(());
        };
        match serde_json::from_str(&line).with_context(|| format!("invalid command {line}"))? {
            Command::Origin(host, behaviour) => origins.set_behaviour(host, *behaviour),
            Command::Pause(host, pause) => origins.pause(host, pause),
            Command::Clients(clients) => _ = spawn_local(clients.run()),
        }
    }
}

/// Records the delays of this process, which would look like faults of every origin.
async fn watch_stalls() {
    loop {
        let due = now() + STALL_MIN_S;
        sleep_until(due).await;
        if now() - due > STALL_MIN_S {
            record("stall", due, 0, "-", now() - due);
        }
    }
}

fn record(figure: &str, at: f64, side: usize, subject: impl Display, detail: impl Display) {
    println!("{figure} {at:.3} {side} {subject} {detail}");
}

fn now() -> f64 {
    Duration::from(
        ClockId::CLOCK_MONOTONIC
            .now()
            .expect("Linux has this clock"),
    )
    .as_secs_f64()
}

async fn sleep_until(due: f64) {
    if let Ok(wait) = Duration::try_from_secs_f64(due - now()) {
        tokio::time::sleep(wait).await;
    }
}

/// Returns a number from 0 to 1 that depends only on the arguments, so that all sides draw the same.
fn draw(purpose: &str, seed: u64) -> f64 {
    (xxhash_rust::xxh3::xxh3_64_with_seed(purpose.as_bytes(), seed) >> 11) as f64
        / (1_u64 << 53) as f64
}

fn find_header<'a>(headers: &[httparse::Header<'a>], name: &str) -> Option<&'a str> {
    let header = headers
        .iter()
        .find(|header| header.name.eq_ignore_ascii_case(name))?;
    std::str::from_utf8(header.value).ok()
}
