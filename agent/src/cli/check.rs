//! `watchfire check`: probes a target once and prints each phase of the probe.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, ValueEnum};
use http::uri::Authority;
use serde_json::{Value, json};
use watchfire_config::{AgentConfig, ConfigErrors, USER_AGENT, user_agent};
use watchfire_daemon::credentials::service_user::read_as_agent;
use watchfire_daemon::sources::all_sources;
use watchfire_daemon::sources::files::{OriginsFileReader, ReadMode};
use watchfire_host::dns::check_addresses::select_addresses;
use watchfire_host::per_address::{entry_name, expand_templates, split_entry_name};
use watchfire_host::{Combine, OriginChecks, Origins, Refusal};
use watchfire_probe::{OnceReport, Options as ProbeOptions, Outcome, Phases, probe_once};
use watchfire_probe_core::check::Addresses;
use watchfire_probe_core::tape::Transcript;
use watchfire_probe_core::{CheckDraft, CheckSpec, HealthRule};
use watchfire_wire::{CheckId, Reason};

use super::client::{AgentAddress, DEFAULT_CONFIG_PATH};
use super::output::{Failure, Format, negative_unless, print_json};
use super::target::{KindKeys, Target, path_key};
use super::text::count_with_noun;
use super::{everywhere, transcript};

#[derive(Args)]
#[command(after_help = "Examples:\n  \
                        watchfire check 192.0.2.10:5432\n  \
                        watchfire check http://192.0.2.10:8080/health\n  \
                        watchfire check dns://192.0.2.53/example.com --key query_type=NS\n  \
                        watchfire check shop-1 --config agent.toml\n  \
                        watchfire check shop-1 --everywhere\n\n\
                        Exit status:\n  \
                        0  the probe passed (with --everywhere, on every member)\n  \
                        1  the probe failed, or a local problem prevented the measurement\n  \
                        2  the probe could not be started, for example because the target is \
                        invalid")]
pub(super) struct Options {
    /// Target to probe: KIND://HOST:PORT/PATH, HOST:PORT for a TCP check, or the name of an origin
    ///
    /// KIND is any check kind, such as tcp, https, icmp, grpc or dns. For a grpc check, PATH is the
    /// service name. For a dns check, PATH is the domain name to query. An origin name is looked up
    /// in the configuration that --config selects, which defaults to /etc/watchfire/agent.toml. If
    /// TARGET is both a name and an address, the origin is probed, unless an option describes a check.
    target: String,
    /// Treat TARGET as an address, even if an origin has that name
    #[arg(long, conflicts_with_all = ["config", "everywhere"])]
    address: bool,
    /// Treat TARGET as an origin name, and probe that origin with the settings in the agent
    /// configuration file FILE
    #[arg(
        long,
        value_name = "FILE",
        conflicts_with_all = ["timeout", "expect", "host", "method", "keys", "no_verify", "roots", "backend"]
    )]
    config: Option<PathBuf>,
    /// Probe the named origin once from every member of the POP, and print each member's result;
    /// this option needs a running agent
    #[arg(
        long,
        conflicts_with_all = ["timeout", "expect", "host", "method", "keys", "no_verify", "roots", "backend"]
    )]
    everywhere: bool,
    /// Timeout for the whole probe, such as 500ms or 2s
    #[arg(long, default_value = "2s", value_parser = humantime::parse_duration)]
    timeout: Duration,
    /// HTTP status codes that count as a pass, such as 200 or 200-299
    #[arg(long, default_value = "200-399")]
    expect: String,
    /// Send HOST as the HTTP Host header and the TLS server name, instead of the target's host
    #[arg(long)]
    host: Option<String>,
    /// HTTP request method
    #[arg(long, value_enum, ignore_case = true, default_value_t = MethodName::Get)]
    method: MethodName,
    #[command(flatten)]
    keys: KindKeys,
    /// Skip the verification of the TLS certificate
    #[arg(long)]
    no_verify: bool,
    /// Trust the CA certificates in the PEM file FILE instead of the system's CA certificates
    #[arg(long, value_name = "FILE")]
    roots: Option<PathBuf>,
    /// I/O backend that sends the probe
    #[arg(long, value_enum, default_value_t = BackendName::Auto)]
    backend: BackendName,
    #[command(flatten)]
    format: Format,
}

#[derive(Clone, Copy, ValueEnum)]
enum MethodName {
    /// Send a GET request
    Get,
    /// Send a HEAD request
    Head,
}

/// The values of the `--backend` option, which selects the I/O backend of the probe engine.
#[derive(Clone, Copy, ValueEnum)]
pub(super) enum BackendName {
    /// Use io_uring if it is available, and epoll otherwise
    Auto,
    /// Use io_uring, and fail if it is unavailable
    #[value(name = "io_uring")]
    IoUring,
    /// Use epoll
    Epoll,
}

impl From<BackendName> for watchfire_probe::Backend {
    fn from(name: BackendName) -> Self {
        match name {
            BackendName::Auto => Self::Auto,
            BackendName::IoUring => Self::IoUring,
            BackendName::Epoll => Self::Epoll,
        }
    }
}

pub(super) fn run_check_command(options: &Options) -> Result<(), Failure> {
    if options.everywhere {
        let (socket, config) = (None, options.config.clone());
        let agent = AgentAddress { socket, config };
        return everywhere::check_from_all_members(&options.target, &agent, options.format);
    }
    let (answer, passed) = probe_target(options)?;
    if options.format.json {
        print_json(&answer)?;
    }
    negative_unless(passed)
}

/// Probes the origin or the address in `options`. Returns the JSON result, and whether it passed.
fn probe_target(options: &Options) -> Result<(Value, bool), Failure> {
    let (name, parsed) = (&options.target, Target::parse(&options.target));
    let default = Path::new(DEFAULT_CONFIG_PATH);
    // A word without a port or a path can only be a name.
    let is_address = parsed.is_ok() && name.contains([':', '/']);
    let has_default = !matches!(default.try_exists(), Ok(false));
    let may_be_name = has_default && !options.address && !(is_address && options.describes_check());
    if let Some(file) = options.config.as_deref().or(may_be_name.then_some(default)) {
        let is_ambiguous = is_address && options.config.is_none();
        match load_origins(file) {
            Ok((config, set)) if !is_ambiguous || find_origin(name, &set).is_some() => {
                if is_ambiguous {
                    errln!("note: probing the origin of this name; --address probes the address");
                }
                return check_configured_origin(name, &set, &config, options.format);
            }
            Ok(_) => {}
            Err(_) if is_ambiguous => {
                errln!("note: probing the address, because {DEFAULT_CONFIG_PATH} cannot be loaded");
            }
            Err(error) => return Err(error.into()),
        }
    }
    let target = parsed?;
    let specs = target.resolve()?.into_iter();
    let specs = specs.map(|address| Ok(build_check_draft(options, &target, address)?.build()?));
    let specs: Vec<_> = specs.collect::<Result<_, Failure>>()?;
    let probe = ProbeOptions {
        backend: options.backend.into(),
        user_agent: user_agent(USER_AGENT, "check"),
        tls_roots: options.roots.clone(),
        ..ProbeOptions::default()
    };
    let results = probe_until_pass(&specs, &probe, options.format)?;
    let (answer, outcome) = select_deciding_result(results)?;
    Ok((answer, outcome == Outcome::Pass))
}

impl Options {
    /// Returns whether an option that defines the probe differs from its default.
    fn describes_check(&self) -> bool {
        (self.timeout, &*self.expect) != (Duration::from_secs(2), "200-399")
            || self.no_verify
            || self.host.is_some()
            || self.roots.is_some()
            || !self.keys.is_empty()
            || !matches!(
                (self.method, self.backend),
                (MethodName::Get, BackendName::Auto)
            )
    }
}

fn load_origins(file: &Path) -> Result<(AgentConfig, Origins), ConfigErrors> {
    let config = AgentConfig::load(file)?;
    let mut reader = OriginsFileReader::new(&config, all_sources(&config), None);
    let read_files = || reader.read(&config, ReadMode::Start);
    let read = read_as_agent(&config, read_files, |_| Vec::new())?;
    let origins = read.map(|it| it.origins.origins).unwrap_or_default();
    Ok((config, origins))
}

fn is_per_address(checks: &OriginChecks, set: &Origins) -> bool {
    set.template(checks.ids()[0]).is_some()
}

/// Returns the origin that `name` refers to, its checks, and the address if `name` is the entry of
/// one address.
fn find_origin<'a>(
    name: &'a str,
    set: &'a Origins,
) -> Option<(&'a str, &'a OriginChecks, Option<SocketAddr>)> {
    let configured = set.names.get(name).map(|checks| (name, checks, None));
    configured.or_else(|| {
        let (origin, address) = split_entry_name(name)?;
        let checks = set.names.get(origin).filter(|it| is_per_address(it, set))?;
        Some((origin, checks, Some(address)))
    })
}

/// Probes the origin `name` of `set` with the settings in `config`. Like the agent, it does not
/// probe addresses that the configuration denies.
fn check_configured_origin(
    name: &str,
    set: &Origins,
    config: &AgentConfig,
    format: Format,
) -> Result<(Value, bool), Failure> {
    let Some((origin, checks, address)) = find_origin(name, set) else {
        return Err(format!(
            "{} defines no origin named \"{name}\"\n  \
             help: `watchfire why` suggests origins for a part of a name; to probe an address \
             instead, pass HOST:PORT or a URL without --config",
            config.file.display()
        )
        .into());
    };
    match is_per_address(checks, set) {
        true => probe_address_entries(origin, checks, address, set, config, format),
        false => probe_origin(checks, set, config, format),
    }
}

/// Probes each address of an origin with `addresses = "each"`, or only the address in `only` if
/// that is set. Returns the JSON result, and whether any address passed.
fn probe_address_entries(
    origin: &str,
    templates: &OriginChecks,
    only: Option<SocketAddr>,
    set: &Origins,
    config: &AgentConfig,
    format: Format,
) -> Result<(Value, bool), Failure> {
    let specs: Vec<_> = templates.ids().iter().map(|id| &*set.checks[id]).collect();
    let host = specs[0].name.as_ref();
    let host = host.ok_or("the origin has no host name")?;
    let known = watchfire_daemon::dns::resolve_once(&config.resolver, host)?;
    let mut permitted = Vec::new();
    for spec in &specs {
        match select_addresses(spec, &known, &config.refusal_checker()) {
            Ok(selection) => permitted.push(selection.alternates),
            Err(refusal) => {
                return Ok((report_not_measured(spec, &refusal, config, format).0, false));
            }
        }
    }
    let inputs = Vec::from_iter(specs.into_iter().zip(permitted.iter().map(Vec::as_slice)));
    let (mut answers, mut passed) = (Vec::new(), 0);
    for checks in expand_templates(&inputs) {
        let address = checks[0].target;
        if only.is_some_and(|only| only != address) {
            continue;
        }
        let name = entry_name(origin, address);
        format.print_text(format_args!("{name}:"));
        // Replace each template with the check for this address, under the template's ID.
        let ids = templates.ids().iter().copied();
        let at_address = Origins {
            checks: ids.zip(checks.into_iter().map(Arc::new)).collect(),
            ..Origins::default()
        };
        let (mut answer, has_passed) = probe_origin(templates, &at_address, config, format)?;
        answer["entry"] = name.into();
        if only.is_some() {
            return Ok((answer, has_passed));
        }
        answers.push(answer);
        passed += usize::from(has_passed);
        format.print_text("");
    }
    if let Some(address) = only {
        return Err(format!(
            "{address} is not a permitted address of origin \"{origin}\"\n  \
             help: pass the origin's name to probe all its addresses"
        )
        .into());
    }
    let count = answers.len();
    format.print_text(format_args!(
        "addresses that passed: {passed} of {count}; 1 must pass"
    ));
    let answer = json!({
        "name": host.to_string(),
        "check": templates.ids()[0].to_string(),
        "counts": "each",
        "passed": passed,
        "addresses": answers,
    });
    Ok((answer, passed > 0))
}

/// Probes each of `checks` once. Returns the JSON result, and whether enough of them passed.
fn probe_origin(
    checks: &OriginChecks,
    set: &Origins,
    config: &AgentConfig,
    format: Format,
) -> Result<(Value, bool), Failure> {
    let OriginChecks::Several(several) = checks else {
        let (answer, outcome) = probe_configured_check(checks.ids()[0], set, config, format)?;
        return Ok((answer, outcome == Outcome::Pass));
    };
    let mut answers = Vec::new();
    let (mut passed, mut failed) = (0, 0);
    for (id, check_name) in several.checks.iter().zip(&several.check_names) {
        format.print_text(format_args!("{check_name}:"));
        let (mut answer, outcome) = probe_configured_check(*id, set, config, format)?;
        answer["called"] = (**check_name).into();
        answers.push(answer);
        passed += usize::from(outcome == Outcome::Pass);
        failed += usize::from(matches!(outcome, Outcome::Fail(_)));
        format.print_text("");
    }
    let (count, combine) = (several.checks.len(), several.combine);
    let needed = combine.required_passes(count);
    if !format.json {
        let unmeasured = match count - passed - failed {
            0 => String::new(),
            others => format!(", {others} not measured"),
        };
        let checks = count_with_noun(count, "check");
        outln!("{passed} of {checks} passed{unmeasured}; {needed} must pass (combine: {combine})");
    }
    let answer = json!({ "combine": combine.to_string(), "checks": answers });
    Ok((answer, passed >= needed))
}

/// Probes the configured check `id` once, and prints the result unless the format is JSON. Returns
/// the result as JSON, together with the outcome.
fn probe_configured_check(
    id: CheckId,
    set: &Origins,
    config: &AgentConfig,
    format: Format,
) -> Result<(Value, Outcome), Failure> {
    let spec = &mut set.checks[&id].as_ref().clone();
    let mut refused = set.refused.get(&id).cloned();
    let mut alternates = Vec::new();
    if let Some(host) = &spec.name {
        let known = watchfire_daemon::dns::resolve_once(&config.resolver, host)?;
        match select_addresses(spec, &known, &config.refusal_checker()) {
            Ok(selection) => {
                *spec = spec.with_addresses(&selection.active).build()?;
                for address in selection.alternates {
                    let moved = spec.with_addresses(&[address]).build()?;
                    let part = moved.parts().next();
                    alternates.push(part.unwrap_or(moved));
                }
            }
            Err(why) => refused = Some(why),
        }
    }
    let spec = &*spec;
    format.print_text(spec);
    if let Some(refusal) = refused {
        return Ok(report_not_measured(spec, &refusal, config, format));
    }
    let probe = ProbeOptions {
        // Do not pin to the configured cores, because a running agent may be using them.
        pin_cores: None,
        ..config.probe.clone()
    };
    if spec.addresses.several().is_none() {
        alternates.insert(0, spec.clone());
        return select_deciding_result(probe_until_pass(&alternates, &probe, format)?);
    }
    let mut results = Vec::new();
    for part in spec.parts() {
        results.extend(probe_until_pass(&[part], &probe, format)?);
    }
    if !results.iter().any(|(_, outcome)| *outcome == Outcome::Pass) {
        results.extend(probe_until_pass(&alternates, &probe, format)?);
    }
    let (answers, outcomes): (Vec<_>, Vec<_>) = results.into_iter().unzip();
    let combine = match spec.addresses {
        Addresses::Any(_) => Combine::Any,
        _ => Combine::All,
    };
    let passed = |outcome: &&Outcome| **outcome == Outcome::Pass;
    let enough = outcomes.iter().filter(passed).count() >= combine.required_passes(outcomes.len());
    let failed = outcomes.iter().find(|outcome| !passed(outcome));
    let outcome = match failed {
        Some(failed) if !enough => *failed,
        _ => Outcome::Pass,
    };
    let answer = json!({
        "name": spec.name.as_ref().map(ToString::to_string),
        "check": spec.id().to_string(),
        "counts": spec.addresses.to_string(),
        "reason": outcome.key(),
        "addresses": answers,
    });
    Ok((answer, outcome))
}

/// Prints that `spec` was not probed because of `refusal`, unless the format is JSON. Returns the
/// JSON result and the not-measured outcome.
fn report_not_measured(
    spec: &CheckSpec,
    refusal: &Refusal,
    config: &AgentConfig,
    format: Format,
) -> (Value, Outcome) {
    let words = format!("{}: {}", refusal.reason.words(), refusal.because);
    let report = OnceReport {
        outcome: Outcome::NotMeasured(refusal.reason),
        phases: Phases::default(),
        backend: config.probe.backend,
        fallback: None,
        transcript: Transcript::default(),
    };
    format.print_text(format_args!("not measured: {words}"));
    let mut answer = probe_report_to_json(spec, &report);
    answer["because"] = words.into();
    (answer, report.outcome)
}

/// Probes `specs` in order until one passes, and returns the JSON and the outcome of each probe.
fn probe_until_pass(
    specs: &[CheckSpec],
    probe: &ProbeOptions,
    format: Format,
) -> Result<Vec<(Value, Outcome)>, Failure> {
    let mut results = Vec::new();
    for spec in specs {
        let report = probe_once(spec.clone(), probe)?;
        if !format.json {
            print_probe_report(spec, &report);
        }
        results.push((probe_report_to_json(spec, &report), report.outcome));
        if report.outcome == Outcome::Pass {
            break;
        }
    }
    Ok(results)
}

/// Returns the result that decides the check's outcome: a pass if there is one, otherwise the first
/// failure. The remaining results are stored in its JSON field `other_addresses`.
fn select_deciding_result(mut results: Vec<(Value, Outcome)>) -> Result<(Value, Outcome), Failure> {
    let order = |index: &usize| match results[*index].1 {
        Outcome::Pass => 0,
        Outcome::Fail(_) => 1,
        Outcome::NotMeasured(_) => 2,
    };
    let deciding = (0..results.len()).min_by_key(order);
    let (mut answer, outcome) = results.remove(deciding.ok_or("the target has no address")?);
    answer["other_addresses"] = results.into_iter().map(|(other, _)| other).collect();
    Ok((answer, outcome))
}

fn build_check_draft(
    options: &Options,
    target: &Target,
    addr: SocketAddr,
) -> Result<CheckDraft, Failure> {
    let method = match options.method {
        MethodName::Get => "GET",
        MethodName::Head => "HEAD",
    };
    let mut defaults = vec![("method", method), ("expect", options.expect.as_str())];
    defaults.extend(path_key(target.kind, &target.path));
    // For an IP address, use the same default Host header as the agent, which includes the port.
    let header = (!target.is_ip_address()).then(|| target.host_header());
    let host = options.host.as_deref();
    defaults.extend(host.or(header.as_deref()).map(|host| ("host", host)));
    let authority: Option<Authority> = host.and_then(|host| host.parse().ok());
    let name = match &authority {
        Some(authority) => authority.host().trim_matches(['[', ']']),
        None => target.host.trim_end_matches('.'),
    };
    let (keys, verify) = (&options.keys, !options.no_verify);
    Ok(CheckDraft {
        interval: options.timeout,
        timeout: options.timeout,
        rule: HealthRule::RiseFall { rise: 1, fall: 1 },
        ..keys.build_draft(target.kind, &defaults, addr, name, verify)?
    })
}

fn print_probe_report(spec: &CheckSpec, report: &OnceReport) {
    let address = match spec.target.port() {
        0 => spec.target.ip().to_string(),
        _ => spec.target.to_string(),
    };
    match &spec.name {
        Some(name) => outln!("{} {address} (host name {name})", spec.kind_key()),
        None => outln!("{} {address}", spec.kind_key()),
    }
    let phases = [
        ("connect", report.phases.connect_us),
        ("tls", report.phases.tls_us),
        ("first byte", report.phases.first_byte_us),
        ("total", Some(report.phases.total_us)),
    ];
    for (name, us) in phases {
        if let Some(us) = us {
            outln!("  {name:<11} {:>9.3} ms", f64::from(us) / 1_000.0);
        }
    }
    if let Some(status) = report.phases.status {
        outln!("  status      {status}");
    }
    if report.phases.degraded {
        outln!("  degraded    the response matches a degraded_* condition of the check");
    }
    transcript::print_transcript(&report.transcript, &spec.kind);
    let verdict = match report.outcome {
        Outcome::Pass => "passed",
        Outcome::Fail(_) => "failed",
        Outcome::NotMeasured(_) => "not measured",
    };
    outln!("{verdict}: {}", outcome_description(report));
}

/// Returns a human-readable description of the reason for the probe's outcome.
fn outcome_description(report: &OnceReport) -> &'static str {
    if report.phases.silent {
        Reason::Silent.words()
    } else {
        report.outcome.description()
    }
}

fn probe_report_to_json(spec: &CheckSpec, report: &OnceReport) -> Value {
    let outcome = match report.outcome {
        Outcome::Pass => "pass",
        Outcome::Fail(_) => "fail",
        Outcome::NotMeasured(_) => "not_measured",
    };
    json!({
        "target": spec.target.to_string(),
        "name": spec.name.as_ref().map(ToString::to_string),
        "check": spec.id().to_string(),
        "outcome": outcome,
        "reason": if report.phases.silent { Reason::Silent.key() } else { report.outcome.key() },
        "because": outcome_description(report),
        "status": report.phases.status,
        "connect_us": report.phases.connect_us,
        "tls_us": report.phases.tls_us,
        "first_byte_us": report.phases.first_byte_us,
        "total_us": report.phases.total_us,
        "degraded": report.phases.degraded,
        "tape": transcript::transcript_to_json(&report.transcript, &spec.kind),
    })
}
