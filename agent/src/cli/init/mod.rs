//! `watchfire init`: creates the configuration directory that all servers of a POP share.

mod avoidance;
mod coverage;
mod declared;
mod discovery;
mod files;
mod follow;
mod pools;
mod probes;
mod proxy;
mod setup;
mod signals;
mod steps;

use std::collections::HashSet;
use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args};
use nix::unistd::{AccessFlags, eaccess};
use serde::Serialize;
use watchfire_config::{AgentConfig, ConfigErrors, REPORTS_SOCKET};
use watchfire_convert::remark::{Remark, Severity};
use watchfire_convert::{Converted, Input, OwnCheck, Program};
use watchfire_daemon::credentials::service_user::{self, PACKAGED_DIR};
use watchfire_daemon::sources::follow::snapshot;
use watchfire_daemon::sources::remote::list::TargetList;

use self::coverage::Coverage;
use self::files::{Access, Entry, Outcome};
use self::setup::Setup;
use self::steps::Step;
use super::convert::print_remarks;
use super::output::{Failure, Format, negative_unless, print_json};
use super::target_list;
use super::text::count_with_noun;
use super::transcript::escape_for_terminal;

#[derive(Args)]
#[command(group = ArgGroup::new("source").multiple(true))]
#[command(after_help = "Examples:\n  \
                        watchfire init --join watchfire.pop1.example.net --from \
                        /etc/haproxy/haproxy.cfg\n  \
                        watchfire init --join watchfire.pop1.example.net --proxy-user www-data\n  \
                        watchfire init --join watchfire.pop1.example.net --from \
                        https://control.example/pops/ams1\n\n\
                        Exit status:\n  \
                        0  the configuration is complete\n  \
                        1  the files were written, but there are warnings to review\n  \
                        2  an option or the proxy's configuration is invalid, the URL could not \
                        be fetched, or a file could not be written")]
pub(super) struct Options {
    /// Directory in which to create the files
    #[arg(long, default_value = PACKAGED_DIR)]
    dir: PathBuf,
    /// Join the POP through this DNS name or IP address, with an optional port; this option can be
    /// repeated
    #[arg(long, value_name = "HOST")]
    join: Vec<String>,
    /// Name of the POP, as a label for events and `watchfire status`
    #[arg(long, value_name = "NAME")]
    pop: Option<String>,
    /// Gossip on this network interface, or on this server's address in this CIDR network, instead
    /// of on the detected address
    #[arg(long, value_name = "NAME_OR_CIDR")]
    interface: Option<String>,
    /// Convert the health checks in this configuration file of HAProxy, nginx, Envoy or Varnish, or
    /// in standard input if FILE is -; for HAProxy, also several files or a directory. Or take the
    /// origins from a URL, or from JSON or YAML files, in the format of Prometheus service discovery
    #[arg(long, value_name = "FILE", num_args = 1.., group = "source")]
    from: Vec<PathBuf>,
    /// Warn if the agent cannot follow the file given with --from, or if a snapshot of its checks exists; by
    /// default, the agent follows that file if it can, and otherwise uses a snapshot
    #[arg(long, requires = "from")]
    follow: bool,
    /// Write a snapshot of the checks in the file given with --from, instead of making the agent follow that file
    #[arg(long, requires = "from", conflicts_with = "follow")]
    snapshot: bool,
    /// Program that the file given with --from belongs to; by default, the suffix .vcl or the file's content decides
    #[arg(long, requires = "from")]
    proxy: Option<Program>,
    /// Request this path from each nginx upstream that uses HTTP or HTTPS and has no check, instead of
    /// only connecting to it; for a list of targets, from each target without the label `path`
    #[arg(long, value_name = "PATH", requires = "from")]
    health_path: Option<String>,
    /// Confirm failures and notice recoveries within about a second, by setting `fast_interval` and
    /// `down_interval` for all origins
    #[arg(long)]
    fast: bool,
    /// Prefer a pool's other servers within a second of an origin's first bad probe, by setting `avoid`
    /// for all origins
    #[arg(long)]
    avoid: bool,
    /// Send the headers in this file, one `Name: value` per line, to the URL given with --from
    #[arg(long, value_name = "FILE", requires = "from")]
    headers_file: Option<PathBuf>,
    #[command(flatten)]
    list: target_list::Flags,
    #[command(flatten)]
    setup: setup::Flags,
    #[command(flatten)]
    format: Format,
}

/// The result of `init`, which `--json` prints.
#[derive(Default, Serialize)]
struct Report<'a> {
    files: Vec<Entry>,
    /// The number of converted origins that are not commented out.
    origins: usize,
    /// Whether the agent follows the proxy's configuration.
    follows: bool,
    /// The reason why the agent uses a snapshot, if no option has decided that.
    #[serde(skip_serializing_if = "Option::is_none")]
    snapshot_cause: Option<String>,
    remarks: &'a [Remark],
    warnings: Vec<String>,
    /// The lines to add to the proxy's configuration.
    proxy_lines: Option<String>,
    /// The servers for which the proxy keeps running its own check.
    own_checks: &'a [OwnCheck],
    /// The proxy's servers to which verdicts apply and do not apply.
    coverage: Option<Coverage>,
    /// With --avoid, the state of early avoidance in each pool.
    avoidance: Vec<avoidance::Pool>,
    /// The probe of each nginx upstream that has no check of its own.
    probes: Vec<probes::Probe>,
    /// The signals that the proxy stops providing when the trial ends.
    lost_signals: &'static [signals::Signal],
    /// The way in which the proxy runs on this server.
    proxy: Option<&'a Setup>,
    /// The pools of a list of targets, and their probes.
    #[serde(skip_serializing_if = "Option::is_none")]
    discovery: Option<pools::Summary>,
    /// The remaining steps for this server, in order.
    steps: Vec<Step>,
}

impl Report<'_> {
    /// Records the snapshot `file` of a `syntax` input, and the number of its `origins`. That is
    /// `None` if the file exists with other origins.
    fn add_snapshot(&mut self, file: Entry, syntax: &str, origins: Option<usize>) {
        match origins {
            Some(origins) => self.origins = origins,
            None => self.warnings.push(format!(
                "{} already exists, so the converted origins were not written\n  \
                 help: compare that file with the output of `watchfire config convert {syntax}`",
                file.path.display()
            )),
        }
        self.files.push(file);
    }
}

/// The proxy configuration given with `--from`, and the origins that were converted from it.
struct Import {
    program: Program,
    /// The first file.
    from: PathBuf,
    converted: Converted,
    setup: Setup,
    is_snapshot: bool,
}

impl Import {
    fn files(&self) -> impl Iterator<Item = &PathBuf> {
        let included = self.converted.dependencies.iter().map(|file| &file.path);
        included.filter(|path| path.exists()).chain([&self.from])
    }

    /// Returns the access for a file with settings from this configuration.
    fn access(&self) -> Access {
        // Other users cannot read the proxy's environment.
        if self.converted.variables.is_empty() {
            Access::of_sources(self.files())
        } else {
            Access::Private
        }
    }

    /// Returns whether the agent with the file `config` can read all files of this configuration.
    fn is_readable_by_agent(&self, config: &Path) -> Result<bool, String> {
        let is_readable = |path: &PathBuf| eaccess(path, AccessFlags::R_OK).is_ok();
        service_user::run_as(service_user::find(config).as_ref(), || {
            self.files().all(is_readable)
        })
    }
}

pub(super) fn run_init_command(options: &Options) -> Result<(), Failure> {
    if let Some(url) = discovery::find_url(&options.from)? {
        if options.snapshot {
            return Err("--snapshot does not apply to a URL\n  help: omit it, or save the list and give --from that file".into());
        }
        return discovery::init_from_url(options, url);
    }
    if options.headers_file.is_some() {
        return Err("--headers-file applies only to a URL\n  help: omit it".into());
    }
    if options.from.is_empty() {
        return match &options.setup.proxy_user {
            Some(user) => declared::init(options, user),
            None => init_for_proxy(options, None),
        };
    }
    let input = Input::read(&options.from)?;
    if TargetList::is_in(&input) {
        discovery::init_from_files(options, &input)
    } else {
        init_for_proxy(options, Some(&input))
    }
}

fn init_for_proxy(options: &Options, input: Option<&Input>) -> Result<(), Failure> {
    // Convert the input first, so that an invalid input leaves no files behind.
    let mut report = Report::default();
    let import = input.map(|input| import_proxy_config(options, input, &mut report.warnings));
    let mut import = import.transpose()?;
    options.list.reject()?;
    let config = options.dir.join("agent.toml");
    files::create_dir(&options.dir)?;

    let mut plan = import
        .as_ref()
        .and_then(|import| follow::choose(options, import, &config, &mut report));
    let text = render_agent_toml(options, options.avoid, None)
        + plan.as_ref().map_or("", |it| &it.section);
    let access = match (&plan, &import) {
        (Some(_), Some(import)) => import.access(),
        _ => Access::Usual,
    };
    let is_key_new = write_common_files(options, &text, access, &mut report)?;
    let (followed, pools) = plan.as_mut().and_then(|it| it.preview(&config)).unzip();
    let pools = pools.unwrap_or_default();
    report.follows = followed.is_some();
    report.origins = followed
        .as_ref()
        .map_or(0, |it| it.matches("\n[[origin]]\n").count());
    if let Some((plan, import)) = plan.zip(import.as_mut()) {
        plan.warn_of_obstacles(&config, &snapshot_path(options, import), &mut report);
        import.is_snapshot = false;
        if let Some(converted) = plan.converted {
            import.converted = converted;
        }
        import.converted.reword_for_following();
        avoidance::accept_moved_clients(&mut import.converted, &pools);
    }
    if let Some(import) = import.as_mut().filter(|import| import.is_snapshot) {
        if options.avoid {
            import.converted.enable_avoidance();
        }
        import.setup.keeps_times = !import.is_readable_by_agent(&config)?;
        write_snapshot(options, import, &mut report)?;
    }
    let warnings = &mut report.warnings;
    let generated = followed.as_deref().map(coverage::Generated::Followed);
    let loaded = coverage::check_written_config(&config, generated, warnings);
    if let Some(import) = &mut import {
        let (program, converted) = (import.program, &import.converted);
        let coverage = Coverage::new(program, converted, loaded.as_ref(), &pools, warnings);
        let coverage = &*report.coverage.insert(coverage);
        // The steps edit only the clusters that remain.
        let clusters = &mut import.converted.layout.clusters;
        clusters.retain(|cluster| coverage.covers_cluster(&cluster.name));
        // Unlike a snapshot's, a followed origin also applies to a server that is checked at another port.
        let uncovered =
            HashSet::<_>::from_iter(coverage.uncovered().iter().map(|server| &server.server));
        let own_checks = &mut import.converted.own_checks;
        own_checks.retain(|check| import.is_snapshot || uncovered.contains(&check.origin));
    }
    if let Some((import, coverage)) = import.as_ref().zip(report.coverage.as_ref()) {
        report.proxy = Some(&import.setup);
        report.remarks = &import.converted.findings;
        report.own_checks = &import.converted.own_checks;
        report.proxy_lines = Some(steps::proxy_lines(import));
        if options.avoid {
            report.avoidance = avoidance::list_pools(import, coverage.uncovered());
        }
        report.probes = probes::list(import, followed.as_deref());
        report.lost_signals = signals::list(import.program);
    }
    report.steps = steps::plan(options, import.as_ref(), is_key_new);

    let result = conclude(options, &report, import.as_ref());
    // The process ends now, so freeing a large configuration would waste time.
    std::mem::forget((loaded, import));
    result
}

/// Prints the report. The answer is negative if the operator has to review something.
fn conclude(options: &Options, report: &Report, import: Option<&Import>) -> Result<(), Failure> {
    if options.format.json {
        print_json(report)?;
    } else {
        print_report(options, report, import);
        steps::print(&report.steps, import.is_some());
        signals::print(report.lost_signals);
        probes::print(&report.probes);
        if let Some(summary) = &report.discovery {
            summary.print_pools();
        }
        report.coverage.iter().for_each(Coverage::print);
        avoidance::print(&report.avoidance);
    }
    let needs_review = import.is_some_and(|import| match import.converted.severity() {
        None | Some(Severity::Assumption) => false,
        Some(Severity::Note) => import.is_snapshot,
        Some(_) => true,
    });
    negative_unless(!needs_review && report.warnings.is_empty())
}

/// Creates `agent.toml` with `text`, the gossip key and the directory of origins. Appends a warning if an
/// existing file overrules `options`. Returns whether the key is new.
fn write_common_files(
    options: &Options,
    text: &str,
    access: Access,
    report: &mut Report<'_>,
) -> Result<bool, Failure> {
    let config = options.dir.join("agent.toml");
    let agent = files::create_validated_file(&config, text, access, |draft| {
        let loaded = AgentConfig::load(draft);
        loaded.map(drop).map_err(describe_invalid_option)
    })?;
    if agent.outcome == Outcome::Kept && has_settings(options) {
        report.warnings.push(format!(
            "{} already exists, so --join, --interface, --pop, --fast and --avoid were not applied\n  \
             help: set gossip.join, gossip.interface, node.pop and [defaults] in that file",
            config.display()
        ));
    }
    let key = files::create_gossip_key_file(&options.dir.join("pop.key"))?;
    let is_key_new = key.outcome == Outcome::Created;
    let origins = files::create_dir(&options.dir.join("origins.d"))?;
    report.files = vec![agent, key, origins];
    Ok(is_key_new)
}

/// Returns the message for the `errors` of an `agent.toml` that was generated from the options.
fn describe_invalid_option(errors: ConfigErrors) -> String {
    let first = errors.0.into_iter().next();
    let message =
        first.map(|error| format!("invalid option: {}\n  help: {}", error.message, error.hint));
    message.unwrap_or_default()
}

/// Returns whether any option affects `agent.toml`, apart from `--follow`.
fn has_settings(options: &Options) -> bool {
    !options.join.is_empty()
        || options.interface.is_some()
        || options.pop.is_some()
        || options.fast
        || options.avoid
}

fn import_proxy_config(
    options: &Options,
    input: &Input,
    warnings: &mut Vec<String>,
) -> Result<Import, Failure> {
    const HELP: &str = "add --proxy haproxy, --proxy nginx, --proxy envoy or --proxy varnish";
    let from = input.path().to_owned();
    let known = (options.proxy)
        .or_else(|| proxy::is_vcl_file(&from).then_some(Program::Varnish))
        .or_else(|| input.detect_program());
    let Some(program) = known.or_else(|| proxy::guess_from_name(&from)) else {
        if discovery::resembles_list(input) {
            return Err(discovery::explain_unknown_document(input).into());
        }
        let from = from.display();
        return Err(
            format!("failed to determine which program {from} belongs to\n  help: {HELP}").into(),
        );
    };
    // The name of a JSON or YAML file does not prove that it is Envoy's.
    if known.is_none() && program == Program::Envoy && input.convert(program).is_err() {
        return Err(discovery::explain_unknown_document(input).into());
    }
    if options.health_path.is_some() && program != Program::Nginx {
        let name = program.name();
        return Err(format!("--health-path applies only to nginx\n  help: omit it, and set the path in {name}'s own check").into());
    }
    let mut settings = watchfire_convert::Options::default();
    settings.health_path.clone_from(&options.health_path);
    let files = Vec::from_iter(input.files().into_iter().map(|(path, _)| path));
    let mut setup = Setup::find(program, &files, &options.setup, warnings);
    settings.mounts.clone_from(&setup.mounts);
    let converted = input.convert_with(program, &settings);
    let converted = converted.map_err(|mut error| {
        if options.proxy.is_none() {
            let name = program.name();
            error.hint += &format!("\n  help: if the file is not for {name}, {HELP}");
        }
        error
    })?;
    setup.compare_files(&files, &converted, &settings, &options.setup, warnings);
    Ok(Import {
        program,
        from,
        converted,
        setup,
        is_snapshot: true,
    })
}

/// `avoid` and `path` are the defaults of all origins.
fn render_agent_toml(options: &Options, avoid: bool, path: Option<&str>) -> String {
    let join = toml::Value::from(options.join.clone());
    let mut text = format!("[gossip]\njoin = {join}\nkey_file = \"pop.key\"\n");
    if let Some(interface) = options.interface.as_deref().map(toml::Value::from) {
        text += &format!("interface = {interface}\n");
    }
    if let Some(pop) = options.pop.as_deref().map(toml::Value::from) {
        text += &format!("\n[node]\npop = {pop}\n");
    }
    if options.fast || avoid || path.is_some() {
        text.push_str("\n[defaults]\n");
    }
    if avoid {
        text.push_str("avoid = true\n");
    }
    if let Some(path) = path.map(toml::Value::from) {
        text += &format!("path = {path}\n");
    }
    if options.fast {
        text.push_str("fast_interval = \"200ms\"\ndown_interval = \"500ms\"\n");
    }
    text + &format!("\n[reports]\nsocket = \"{REPORTS_SOCKET}\"\n")
}

fn snapshot_path(options: &Options, import: &Import) -> PathBuf {
    let name = import.program.name().to_lowercase();
    options.dir.join(format!("origins.d/{name}.toml"))
}

fn write_snapshot(options: &Options, import: &Import, report: &mut Report) -> Result<(), Failure> {
    let (program, converted) = (import.program, &import.converted);
    // An empty file would prevent a second run from writing the origins.
    if converted.origins.is_empty() {
        return Ok(());
    }
    let text = snapshot::render(converted, program, &options.from, &import.from);
    let file = files::create_file(&snapshot_path(options, import), &text, import.access())?;
    let is_current = file.outcome != Outcome::Kept
        || std::fs::read_to_string(&file.path)
            .is_ok_and(|old| snapshot::has_same_source(&old, &text));
    let origins = converted.origins.iter();
    let active = origins.filter(|it| it.disabled_reason.is_none()).count();
    let syntax = program.name().to_lowercase();
    report.add_snapshot(file, &syntax, is_current.then_some(active));
    Ok(())
}

fn print_report(options: &Options, report: &Report<'_>, import: Option<&Import>) {
    for Entry { path, outcome } in &report.files {
        let action = match outcome {
            Outcome::Created => "created",
            Outcome::Identical | Outcome::Kept => "kept the existing",
        };
        outln!("{action} {}", path.display());
    }
    if let Some(import) = import {
        if let Some(line) = import.setup.describe(import.program) {
            outln!("{line}");
        }
        if report.origins > 0 {
            let origins = count_with_noun(report.origins, "origin");
            let paths = Vec::from_iter(options.from.iter().map(|it| it.display().to_string()));
            match report.follows {
                true => outln!("the agent will follow {}, with {origins}", paths.join(", ")),
                false => outln!("converted {origins} from {}", paths.join(", ")),
            }
        }
        if let Some(cause) = &report.snapshot_cause {
            outln!(
                "the agent uses a snapshot of the checks, because {}\n  \
                 help: convert the file again after each change",
                escape_for_terminal(cause)
            );
        }
        print_remarks(&import.from, report.remarks);
        proxy::print_own_checks(import.program, report.own_checks);
    }
    if let Some(summary) = &report.discovery {
        summary.print_source(report.origins);
    }
    for warning in &report.warnings {
        errln!("warning: {warning}");
    }
}
