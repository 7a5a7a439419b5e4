//! Collects the results and prints them as tables or as JSON.

use std::fmt;

use serde_json::{Map, Value, json};

use super::sweep::{Point, Sweep};
use super::window::{DISTURBED_UTILIZATION, Window};
use crate::probe::pairs::rounded;

/// The utilization of the origins' core above which the origins may limit the probe rate.
const ORIGINS_SATURATED: f64 = 0.9;

/// The bound that a figure should meet.
#[derive(Clone, Copy, Debug)]
pub(super) enum Target {
    AtLeast(f64),
    AtMost(f64),
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AtLeast(bound) => write!(f, "at least {bound}"),
            Self::AtMost(bound) => write!(f, "at most {bound}"),
        }
    }
}

struct Figure {
    name: String,
    /// The measured value. It is infinite if the benchmark timed out waiting for the measured
    /// event.
    value: Option<f64>,
    target: Option<Target>,
}

impl Figure {
    fn misses_target(&self) -> bool {
        match (self.target, self.value) {
            (None, _) => false,
            (Some(_), None) => true,
            (Some(Target::AtLeast(bound)), Some(value)) => value < bound,
            (Some(Target::AtMost(bound)), Some(value)) => value > bound,
        }
    }
}

/// The results of all agent benchmarks that have run.
#[derive(Default)]
pub(super) struct Report {
    figures: Vec<Figure>,
    pub(super) sweeps: Vec<Sweep>,
}

/// A handle for adding figures to a report under a common name prefix.
pub(super) struct Section<'a> {
    prefix: String,
    figures: &'a mut Vec<Figure>,
}

impl Section<'_> {
    /// Adds a figure that has no target.
    pub(super) fn add(&mut self, name: &str, value: Option<f64>) {
        self.push(name, value, None);
    }

    /// Adds a figure that is compared with `target`.
    pub(super) fn check(&mut self, name: &str, value: Option<f64>, target: Target) {
        self.push(name, value, Some(target));
    }

    fn push(&mut self, name: &str, value: Option<f64>, target: Option<Target>) {
        self.figures.push(Figure {
            name: format!("{}_{name}", self.prefix),
            value: value.filter(|value| !value.is_nan()),
            target,
        });
    }
}

impl Report {
    pub(super) fn section(&mut self, prefix: String) -> Section<'_> {
        Section {
            prefix,
            figures: &mut self.figures,
        }
    }

    pub(super) fn print(&self, json: bool) {
        if json {
            println!("{}", self.to_json());
            return;
        }
        self.sweeps.iter().for_each(print_sweep);
        if !self.figures.is_empty() {
            println!("\n{:<42} {:>10}  target", "figure", "value");
        }
        for figure in &self.figures {
            let value = match figure.value {
                Some(f64::INFINITY) => "timeout".to_owned(),
                Some(value) if value >= 1_000.0 || value.fract() == 0.0 => format!("{value:.0}"),
                value => format_optional(value, 3),
            };
            let outcome = if figure.misses_target() {
                "MISSED"
            } else {
                "met"
            };
            let is_saturated = figure.name.ends_with("origin_core_utilization")
                && figure.value > Some(ORIGINS_SATURATED);
            let remark = match figure.target {
                Some(target) => format!("  {target}: {outcome}"),
                None if is_saturated => "  the origins may limit the rate".to_owned(),
                None => String::new(),
            };
            println!("{:<42} {value:>10}{remark}", figure.name);
        }
    }

    fn to_json(&self) -> Value {
        let mut object = Map::new();
        let mut targets = Map::new();
        for figure in &self.figures {
            object.insert(figure.name.clone(), json!(figure.value.map(rounded)));
            let met = !figure.misses_target();
            let target = match figure.target {
                Some(Target::AtLeast(bound)) => json!({"at_least": bound, "met": met}),
                Some(Target::AtMost(bound)) => json!({"at_most": bound, "met": met}),
                None => continue,
            };
            targets.insert(figure.name.clone(), target);
        }
        let points = (self.sweeps.iter())
            .flat_map(|sweep| sweep.points.iter().map(|point| point_to_json(sweep, point)));
        object.insert("targets".to_owned(), targets.into());
        object.insert("sweep".to_owned(), points.collect());
        object.into()
    }
}

fn point_to_json(sweep: &Sweep, point: &Point) -> Value {
    let window_to_json = |window: Window| {
        json!({
            "rate_per_s": window.rate.round(),
            "cpu_us": rounded(window.cpu_us_per_probe()),
            "cpu_utilization": rounded(window.prober_utilization),
            "other_utilization": rounded(window.other_utilization),
            "origin_core_utilization": rounded(window.origin_utilization),
        })
    };
    let mut agent = window_to_json(point.agent.window);
    agent["unknown_max"] = point.agent.verdicts.unknown.into();
    agent["down_max"] = point.agent.verdicts.down.into();
    agent["reported_connect_ms"] = point.agent.connect_ms.map(rounded).into();
    agent["interval_stretch"] = point.agent.stretch.map(rounded).into();
    json!({
        "kind": sweep.kind.word(),
        "response_time": sweep.latency.label(),
        "offered_per_s": point.offered,
        "agent": agent,
        "haproxy": point.haproxy.map(window_to_json),
    })
}

fn print_sweep(sweep: &Sweep) {
    const WINDOW_HEADER: &str = "probes/s  us/probe  CPU %  origins %";
    println!(
        "\n{}, response time {}",
        sweep.kind.word(),
        sweep.latency.label()
    );
    println!("{:9} | {:73} | HAProxy", "", "Watchfire");
    println!("offered/s | {WINDOW_HEADER}  stretch  connect ms  Unknown   Down | {WINDOW_HEADER}");
    let (mut is_saturated, mut is_disturbed) = (false, false);
    let mut format_window = |window: Window| {
        is_disturbed |= window.other_utilization > DISTURBED_UTILIZATION;
        is_saturated |= window.origin_utilization > ORIGINS_SATURATED;
        format!(
            "{:8.0}  {:8.1}  {:5.0}  {:9.0}",
            window.rate,
            window.cpu_us_per_probe(),
            window.prober_utilization * 100.0,
            window.origin_utilization * 100.0
        )
    };
    for point in &sweep.points {
        println!(
            "{:9} | {}  {:>7}  {:>10}  {:7} {:6} | {}",
            point.offered,
            format_window(point.agent.window),
            format_optional(point.agent.stretch, 2),
            format_optional(point.agent.connect_ms, 2),
            point.agent.verdicts.unknown,
            point.agent.verdicts.down,
            point
                .haproxy
                .map_or_else(|| "-".to_owned(), &mut format_window),
        );
    }
    if is_disturbed {
        println!(
            "Other processes used the two cores during this sweep; repeat it on an idle machine."
        );
    }
    if is_saturated {
        let percent = ORIGINS_SATURATED * 100.0;
        println!(
            "Where the origins' core is over {percent:.0} % busy, the origins may limit the rate."
        );
    }
}

fn format_optional(value: Option<f64>, decimals: usize) -> String {
    value.map_or_else(|| "-".to_owned(), |value| format!("{value:.decimals$}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_value_or_a_timeout_misses_its_target() {
        let mut report = Report::default();
        let mut section = report.section("a".to_owned());
        section.check("equal", Some(0.9), Target::AtLeast(0.9));
        section.check("low", Some(0.8), Target::AtLeast(0.9));
        section.check("timeout", Some(f64::INFINITY), Target::AtMost(5.0));
        section.check("undefined", Some(f64::NAN), Target::AtMost(5.0));
        let json = report.to_json();
        let met = ["a_equal", "a_low", "a_timeout", "a_undefined"]
            .map(|name| json["targets"][name]["met"] == true);
        assert_eq!(met, [true, false, false, false]);
        assert_eq!(json["a_timeout"], Value::Null);
    }
}
