//! The CPU cost of each simulated operation, which is read from a TOML file.

use serde::{Deserialize, Serialize};

/// The contents of the built-in cost file.
const BUILT_IN: &str = include_str!("../../costs.toml");

/// An amount of CPU time, in nanoseconds.
pub(crate) type Nanos = u64;

/// The contents of a cost file.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Costs {
    /// The costs of the gossip thread's operations.
    pub gossip: GossipCosts,
    /// The costs of the probe thread's operations.
    pub probe: ProbeCosts,
    /// The parameters of the scheduler and the sockets.
    pub machine: MachineCosts,
}

/// The costs of the gossip thread's operations. `costs.toml` documents each field.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(missing_docs, reason = "the file that is read explains each value")]
pub struct GossipCosts {
    pub send_us: f64,
    pub seal_us: f64,
    pub open_us: f64,
    pub crypt_ns_per_byte: f64,
    pub receive_us: f64,
    pub handle_us: f64,
    pub turn_us: f64,
    pub wake_us: f64,
    pub pull_answered_us: f64,
    pub member_us: f64,
    pub rank_ns_per_check: f64,
    pub slot_taken_us: f64,
    pub table_write_us: f64,
    pub log_us: f64,
    pub stream_open_us: f64,
    pub stream_frame_us: f64,
    pub configure_us: f64,
    pub heartbeat_us: f64,
}

/// The costs of the probe thread's operations. `costs.toml` documents each field.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(missing_docs, reason = "the file that is read explains each value")]
pub struct ProbeCosts {
    pub start_us: f64,
    pub event_us: f64,
    pub turn_us: f64,
    pub wake_us: f64,
}

/// The parameters of the scheduler and the sockets. `costs.toml` documents each field.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(missing_docs, reason = "the file that is read explains each value")]
pub struct MachineCosts {
    pub start_us: f64,
    pub slice_us: u64,
    pub shared_times: f64,
    pub socket_bytes: usize,
    pub datagram_overhead_bytes: usize,
}

impl GossipCosts {
    /// The all-zero costs for runs without a CPU model.
    pub(crate) const FREE: Self = Self {
        send_us: 0.0,
        seal_us: 0.0,
        open_us: 0.0,
        crypt_ns_per_byte: 0.0,
        receive_us: 0.0,
        handle_us: 0.0,
        turn_us: 0.0,
        wake_us: 0.0,
        pull_answered_us: 0.0,
        member_us: 0.0,
        rank_ns_per_check: 0.0,
        slot_taken_us: 0.0,
        table_write_us: 0.0,
        log_us: 0.0,
        stream_open_us: 0.0,
        stream_frame_us: 0.0,
        configure_us: 0.0,
        heartbeat_us: 0.0,
    };
}

/// The error for an invalid cost file.
#[derive(Debug, thiserror::Error)]
#[error("not a file of costs: {0}\n  help: `watchfire-sim costs` prints one")]
pub struct InvalidCosts(#[from] toml::de::Error);

impl Costs {
    /// Parses the contents of a cost file.
    ///
    /// # Errors
    ///
    /// Returns an error if a key is missing or unknown, or if a value has the wrong type.
    pub fn parse(text: &str) -> Result<Self, InvalidCosts> {
        Ok(toml::from_str(text)?)
    }
}

impl Default for Costs {
    fn default() -> Self {
        Self::parse(BUILT_IN).expect("the built-in cost file is valid")
    }
}

/// Converts `us` from microseconds to whole nanoseconds.
#[must_use]
pub(crate) fn micros_to_nanos(us: f64) -> Nanos {
    (us * 1e3).round() as Nanos
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn built_in_costs_match_the_measured_cost_of_a_packet_pair() {
        let gossip = Costs::default().gossip;
        let pair =
            gossip.send_us + gossip.seal_us + gossip.open_us + gossip.receive_us + gossip.handle_us;
        assert!((26.0..38.0).contains(&pair), "{pair}");
        assert!(Costs::parse("[gossip]\nsend_us = 1").is_err());
    }
}
