//! Compares the CPU time per probe of several probers at the same fixed rate.

use std::time::Duration;

use super::Result;
use super::kind::Kind;
use super::origins::{Latency, Origins};
use super::process::{Agent, AgentConfig};
use super::report::{Report, Section, Target};
use super::testbed::Testbed;
use super::window::Window;
use super::{floor, haproxy};
use crate::probe::pairs::{median, ratio};
use crate::progress;

/// The offered load of TCP checks in the `cost` and `threads` benchmarks, in probes per second.
const HIGH_RATE: u32 = 15_000;

/// Runs the `cost` benchmark, which compares the CPU time per probe of each I/O backend with
/// HAProxy's, and with the floor.
pub(super) fn compare_with_haproxy(testbed: &Testbed, report: &mut Report) -> Result<()> {
    progress::log(haproxy::read_version()?);
    for &kind in &testbed.options.kinds {
        if haproxy::supports(kind)? {
            compare_kind(testbed, kind, report)?;
        } else {
            progress::log(format_args!(
                "this HAProxy has no check like {}",
                kind.word()
            ));
        }
    }
    Ok(())
}

fn compare_kind(testbed: &Testbed, kind: Kind, report: &mut Report) -> Result<()> {
    // HAProxy must sustain the rate, and the origins' core limits the rate of handshakes.
    let (rate, haproxy_target, floor_target) = match kind {
        Kind::Tcp => (HIGH_RATE, 0.4, None),
        Kind::Http => (6_000, 0.4, None),
        Kind::Https => (300, 0.17, Some(1.25)),
        Kind::HttpsFull => (300, 0.5, Some(1.15)),
        Kind::HttpReuse | Kind::HttpsReuse | Kind::GrpcReuse => (2_000, 0.5, None),
    };
    let rate = testbed.options.scale_rate(rate);
    let mut origins = Origins::start_remote(testbed, kind)?;
    let measure = |origins: &mut Origins, binary, backend, label| {
        let config = AgentConfig {
            binary,
            backend,
            ..AgentConfig::new(testbed)
        };
        measure_agent(testbed, &config, origins, (rate, testbed.window()), label)
    };
    let [
        mut floor,
        mut io_uring,
        mut haproxy,
        mut epoll,
        mut baseline,
    ] = [const { Vec::new() }; 5];
    let agent = testbed.watchfire.as_path();
    // The order keeps the two sides of most ratios adjacent.
    for _ in 0..testbed.options.rounds {
        if let Some(binary) = testbed.options.baseline.as_deref() {
            baseline.push(measure(&mut origins, binary, "io_uring", "baseline")?);
        }
        floor.extend(floor::measure(testbed, &mut origins, rate)?);
        io_uring.push(measure(&mut origins, agent, "io_uring", "io_uring")?);
        let (process, window) = haproxy::measure(testbed, &mut origins, rate)?;
        process.ensure_checks_pass()?;
        drop(process);
        haproxy.push(window.require_schedule(rate, "HAProxy")?);
        epoll.push(measure(&mut origins, agent, "epoll", "epoll")?);
    }
    let mut section = report.section(format!("cost_{}", kind.word()));
    for (name, of, to, target) in [
        (
            "io_uring_vs_haproxy",
            &io_uring,
            &haproxy,
            Some(haproxy_target),
        ),
        ("epoll_vs_haproxy", &epoll, &haproxy, Some(0.8)),
        ("io_uring_vs_floor", &io_uring, &floor, floor_target),
        ("floor_vs_haproxy", &floor, &haproxy, None),
        ("io_uring_vs_baseline", &io_uring, &baseline, None),
    ] {
        match (cpu_ratio(of, to), target) {
            (ratio, Some(target)) => section.check(name, ratio, Target::AtMost(target)),
            (None, None) => {}
            (ratio, None) => section.add(name, ratio),
        }
    }
    for (name, windows) in [
        ("io_uring", io_uring),
        ("epoll", epoll),
        ("haproxy", haproxy),
        ("floor", floor),
        ("baseline", baseline),
    ] {
        if !windows.is_empty() {
            add_medians(&mut section, name, &windows);
        }
    }
    Ok(())
}

/// Runs the `threads` benchmark, which compares the CPU time per probe of two probe threads with
/// one. The second thread uses the origins' core, which is otherwise idle because half-open probes
/// never reach the server process.
pub(super) fn compare_threads(testbed: &Testbed, report: &mut Report) -> Result<()> {
    let mut origins = Origins::start(testbed, Kind::Tcp, Latency::Immediate)?;
    let one_thread = AgentConfig::new(testbed);
    let two_threads = AgentConfig {
        cores: vec![testbed.prober_core(), testbed.origin_core()],
        ..one_thread.clone()
    };
    let load = (HIGH_RATE, testbed.window());
    let (mut one, mut two) = (Vec::new(), Vec::new());
    let mut measure = |config, label| measure_agent(testbed, config, &mut origins, load, label);
    for _ in 0..testbed.options.rounds {
        one.push(measure(&one_thread, "one thread")?);
        two.push(measure(&two_threads, "two threads")?);
    }
    let mut section = report.section("threads_tcp".to_owned());
    section.check("two_vs_one", cpu_ratio(&two, &one), Target::AtMost(1.2));
    add_medians(&mut section, "one", &one);
    add_medians(&mut section, "two", &two);
    Ok(())
}

/// Runs the `pop-rate` benchmark, which measures the CPU time per probe at the low rate of an agent
/// in a typical POP.
pub(super) fn measure_pop_rate(testbed: &Testbed, report: &mut Report) -> Result<()> {
    let config = AgentConfig::new(testbed);
    let baseline_config = (testbed.options.baseline.as_deref()).map(|binary| AgentConfig {
        binary,
        ..config.clone()
    });
    // A measurement at this rate contains few probes, so it runs twice as long.
    let load = (testbed.options.rate, testbed.window() * 2);
    for &kind in &testbed.options.kinds {
        let mut origins = Origins::start_remote(testbed, kind)?;
        let (mut windows, mut baseline) = (Vec::new(), Vec::new());
        let mut measure = |config, label| measure_agent(testbed, config, &mut origins, load, label);
        for _ in 0..testbed.options.rounds {
            windows.push(measure(&config, "agent")?);
            if let Some(config) = &baseline_config {
                baseline.push(measure(config, "baseline")?);
            }
        }
        let mut section = report.section(format!("pop_rate_{}", kind.word()));
        if !baseline.is_empty() {
            // The target is equality, with a margin for the noise between runs.
            section.check(
                "vs_baseline",
                cpu_ratio(&windows, &baseline),
                Target::AtMost(1.1),
            );
            add_medians(&mut section, "baseline", &baseline);
        }
        add_medians(&mut section, "agent", &windows);
    }
    Ok(())
}

/// Starts an agent with `checks` checks and measures it for `duration`.
pub(super) fn measure_agent(
    testbed: &Testbed,
    config: &AgentConfig<'_>,
    origins: &mut Origins,
    (checks, duration): (u32, Duration),
    label: &str,
) -> Result<Window> {
    let mut agent = Agent::start(testbed, config, origins, checks)?;
    agent.settle()?;
    let window = Window::measure_alone(origins, agent.pid(), duration)?;
    let kind = origins.kind.word();
    progress::log(format_args!("{kind} {label}, offered {checks}/s: {window}"));
    let verdicts = agent.read_verdicts()?;
    if !verdicts.are_all_up() {
        return Err(format!(
            "the measurement is invalid because {} healthy origins are not Up; \
             use a release build on an idle machine, and inspect the agent's log with --logs",
            verdicts.unknown + verdicts.down
        )
        .into());
    }
    window.require_schedule(checks, "the agent")
}

fn cpu_per_probe(windows: &[Window]) -> Vec<f64> {
    windows.iter().map(Window::cpu_us_per_probe).collect()
}

pub(super) fn cpu_ratio(of: &[Window], to: &[Window]) -> Option<f64> {
    ratio(&cpu_per_probe(of), &cpu_per_probe(to))
}

/// Adds the median CPU time per probe and the median probe rate of `windows` to `section`.
pub(super) fn add_medians(section: &mut Section<'_>, name: &str, windows: &[Window]) {
    section.add(&format!("{name}_cpu_us"), median(cpu_per_probe(windows)));
    let rates = windows.iter().map(|window| window.rate).collect();
    section.add(&format!("{name}_rate_per_s"), median(rates));
}
