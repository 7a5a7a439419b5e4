//! An agent without origins that starts on a prepared spool, so that a test controls
//! exactly which events it sends.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;

use serde_json::{Value, json};

use super::TIMEOUT;
use crate::support::{Agent, Pop, scrape};

pub(super) struct Seeded {
    pub(super) pop: Pop,
    /// `webhook` or `nats`.
    destination: &'static str,
    metrics: SocketAddr,
}

impl Seeded {
    /// Configures the agent with `keys` in the section of `destination`.
    pub(super) fn new(destination: &'static str, keys: &str) -> Self {
        let pop = Pop::new(1);
        let agent = &pop.agents[0];
        let metrics = agent.serve_metrics("");
        let section = format!("[events.{destination}]\n{keys}\n[origins]");
        agent.edit("[origins]", &section);
        Self {
            pop,
            destination,
            metrics,
        }
    }

    pub(super) fn agent(&self) -> &Agent {
        &self.pop.agents[0]
    }

    pub(super) fn spool(&self) -> PathBuf {
        let folder = format!("state/node-0.{}", self.destination);
        self.agent().home.join(folder)
    }

    /// Starts the agent with `events` as the newest file of its spool.
    pub(super) fn start(&mut self, events: &[Value]) {
        fs::create_dir_all(self.spool()).unwrap();
        let number = 100 * fs::read_dir(self.spool()).unwrap().count();
        let lines: String = events.iter().map(|event| format!("{event}\n")).collect();
        fs::write(self.spool().join(format!("{number:012}.jsonl")), lines).unwrap();
        self.pop.agents[0].start();
        self.agent().status();
    }

    /// Waits until the spool is empty and the metrics have these counts.
    pub(super) fn wait_for_counts(&self, delivered: usize, lost: usize) {
        let to = self.destination;
        let lines = [
            format!("watchfire_events_delivered_total{{to=\"{to}\"}} {delivered}\n"),
            format!("watchfire_events_lost_total{{to=\"{to}\"}} {lost}\n"),
            format!("watchfire_events_waiting{{to=\"{to}\"}} 0\n"),
        ];
        self.agent().wait(&lines.concat(), TIMEOUT, || {
            let page = self.metrics();
            lines.iter().all(|line| page.contains(line))
        });
    }

    pub(super) fn metrics(&self) -> String {
        scrape(self.metrics, "*/*")
    }

    pub(super) fn wait_for_log(&self, text: &str) {
        self.agent().wait_for_log(text, TIMEOUT);
    }

    pub(super) fn rejected(&self) -> Vec<Value> {
        let text = fs::read_to_string(self.spool().join("rejected.jsonl")).unwrap();
        let parse = |line| serde_json::from_str(line).unwrap();
        text.lines().map(parse).collect()
    }
}

/// Returns a transition of `origin` that another member decided at `since_ms`.
pub(super) fn event(origin: &str, since_ms: u64, to: &str) -> Value {
    json!({
        "id": format!("{:032}-{since_ms}-{origin}", 1), "at_ms": since_ms, "since_ms": since_ms,
        "origin": origin, "from": "unknown", "to": to, "reason": "connect_refused", "owner": "other",
        "latency_us": 1,
    })
}

/// Returns an event of more than 2,000 bytes.
pub(super) fn oversized_event(origin: &str, since_ms: u64) -> Value {
    let mut event = event(origin, since_ms, "down");
    event["opinions"] = vec![json!({"node": "n".repeat(60), "said": "fail"}); 25].into();
    event
}

pub(super) fn ids(events: &[Value]) -> Vec<&str> {
    events.iter().map(super::id).collect()
}
