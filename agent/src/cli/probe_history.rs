//! Formats the recent probes of a check for `watchfire why`.

use watchfire_api::{CheckWhy, ProbeRecord};

use super::text::count_with_noun;
use super::time::format_timestamp;

/// Returns the lines that show a check's probe request, a summary of its recent probes, the details
/// of the newest `limit` probes, and the responses with which the probe result changed.
pub(super) fn format_probe_history(why: &CheckWhy, limit: usize) -> Vec<String> {
    let mut lines = Vec::new();
    if let Some(sent) = &why.sent {
        lines.push(String::new());
        lines.push("probe request:".to_owned());
        lines.extend(indent_lines(sent));
    }
    if why.probes.is_empty() {
        if !why.probed_here && !why.owner.is_empty() {
            lines.push(String::new());
            lines.push(format!(
                "to see the recent probes of this origin, run `watchfire why` on its owner, {}",
                why.owner
            ));
        }
        lines.extend(format_responses(why));
        return lines;
    }
    let count = |outcome| why.probes.iter().filter(|it| it.outcome == outcome).count();
    let (failed, unmeasured) = (count("fail"), count("not_measured"));
    lines.push(String::new());
    lines.push(format!(
        "last {} by this agent: {} passed, {failed} failed (x), {unmeasured} not measured (?)",
        count_with_noun(why.probes.len(), "probe"),
        why.probes.len() - failed - unmeasured,
    ));
    lines.push(format!(
        "  {}  (oldest to newest)",
        latency_sparkline(&why.probes)
    ));
    let newest = why.probes.iter().rev().take(limit);
    lines.extend(newest.map(|probe| format!("  {}", format_probe(probe))));
    if !why.probed_here && !why.owner.is_empty() {
        lines.push(format!(
            "  this agent no longer probes the origin; the current owner is {}",
            why.owner
        ));
    }
    lines.extend(format_responses(why));
    lines
}

/// Returns the lines that show the responses with which the probe result changed, newest first.
fn format_responses(why: &CheckWhy) -> Vec<String> {
    let mut lines = Vec::new();
    for answer in why.answers.iter().rev() {
        let (to, because) = (&answer.to, &answer.explanation);
        let at = format_timestamp(answer.at_ms);
        lines.push(String::new());
        lines.push(format!(
            "response when the probe result changed to {to} at {at}: {because}"
        ));
        lines.extend(answer.tls.iter().map(|tls| format!("  TLS: {tls}")));
        lines.extend(indent_lines(&answer.head));
        if answer.tls.is_none() && answer.head.is_empty() {
            lines.push("  (no data received)".to_owned());
        }
    }
    lines
}

fn indent_lines(text: &str) -> impl Iterator<Item = String> + '_ {
    text.lines().map(|line| format!("  | {line}"))
}

/// Returns one character per probe: a bar that shows its latency relative to the slowest passed
/// probe, `x` if it failed, or `?` if it was not measured.
fn latency_sparkline(probes: &[ProbeRecord]) -> String {
    const HEIGHTS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
    let passed = probes.iter().filter(|it| it.outcome == "pass");
    let slowest = passed.map(|it| it.total_us).max().unwrap_or(0).max(1);
    let mark = |probe: &ProbeRecord| match probe.outcome.as_str() {
        "fail" => 'x',
        "not_measured" => '?',
        _ => {
            let height = u64::from(probe.total_us) * 8 / u64::from(slowest);
            HEIGHTS[usize::try_from(height).unwrap_or(7).min(7)]
        }
    };
    probes.iter().map(mark).collect()
}

fn format_probe(probe: &ProbeRecord) -> String {
    let mut text = format!("{}  {}", format_timestamp(probe.at_ms), probe.reason);
    text.extend(probe.status.map(|status| format!(" {status}")));
    let phases = [
        ("connect", probe.connect_us),
        ("tls", probe.tls_us),
        ("first byte", probe.first_byte_us),
        ("total", Some(probe.total_us).filter(|us| *us > 0)),
    ];
    for (name, us) in phases {
        text.extend(us.map(|us| format!("  {name} {:.2} ms", f64::from(us) / 1_000.0)));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn probe_record(outcome: &str, total_us: u32) -> ProbeRecord {
        ProbeRecord {
            at_ms: 1_000,
            outcome: outcome.into(),
            reason: "passed".into(),
            connect_us: Some(120),
            tls_us: None,
            first_byte_us: None,
            total_us,
            status: Some(200),
        }
    }

    #[test]
    fn sparkline_shows_latencies_and_failures() {
        let probes = [
            probe_record("pass", 100),
            probe_record("pass", 800),
            probe_record("fail", 9_000),
            probe_record("not_measured", 0),
            probe_record("pass", 390),
        ];
        assert_eq!(latency_sparkline(&probes), "▂█x?▄");
        assert_eq!(latency_sparkline(&[probe_record("pass", 0)]), "▁");
        assert_eq!(
            format_probe(&probes[0]),
            "1970-01-01T00:00:01.000Z  passed 200  connect 0.12 ms  total 0.10 ms"
        );
    }
}
