//! Lists the monitoring signals that end when the proxy's own checks pause.

use serde::Serialize;
use watchfire_convert::Program;

#[derive(Serialize)]
pub(super) struct Signal {
    signal: &'static str,
    replacement: &'static str,
}

const HAPROXY: [Signal; 5] = [
    Signal {
        signal: "haproxy_server_check_failures_total",
        replacement: "watchfire_origin_verdict{verdict=\"down\"}",
    },
    Signal {
        signal: "haproxy_server_check_up_down_total",
        replacement: "changes() of haproxy_server_status",
    },
    Signal {
        signal: "haproxy_server_downtime_seconds_total",
        replacement: "avg_over_time() of haproxy_server_status",
    },
    Signal {
        signal: "haproxy_server_check_status",
        replacement: "the label `reason` of watchfire_origin_verdict",
    },
    Signal {
        signal: "haproxy_server_check_code",
        replacement: "`watchfire why ORIGIN`",
    },
];

const VARNISH: [Signal; 1] = [Signal {
    signal: "\"Went sick\" and \"Went healthy\" in Backend_health",
    replacement: "watchfire_origin_verdict, or the agent's events",
}];

pub(super) const fn list(program: Program) -> &'static [Signal] {
    match program {
        Program::Haproxy => &HAPROXY,
        Program::Varnish => &VARNISH,
        Program::Nginx | Program::Envoy => &[],
    }
}

pub(super) fn print(signals: &[Signal]) {
    if signals.is_empty() {
        return;
    }
    outln!(
        "\nAfter the trial, the proxy's exporter or log lacks these signals of its paused checks:"
    );
    for it in signals {
        outln!("    {}: use {}", it.signal, it.replacement);
    }
    outln!("  help: set metrics.listen in agent.toml to export Watchfire's metrics");
}
