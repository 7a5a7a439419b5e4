//! `watchfire init` for a list of targets, which a control plane serves or a file holds.
//!
//! Nothing is written until the list has been read and converted.

use std::path::{Path, PathBuf};

use toml::Value;
use watchfire_config::generated::GeneratedFile;
use watchfire_config::{AgentConfig, HttpUrl, REPORTS_SOCKET, Source};
use watchfire_convert::Input;
use watchfire_daemon::credentials::service_user;
use watchfire_daemon::sources::remote::list::{ListedOrigins, Rules, TargetList};

use super::coverage::{Coverage, Generated, check_written_config};
use super::files::{self, Access, Outcome};
use super::pools::Summary;
use super::{
    Options, Report, conclude, describe_invalid_option, render_agent_toml, steps,
    write_common_files,
};
use crate::cli::output::Failure;
use crate::cli::target_list::{describe_notices, format_paths, refer_to_options, render_snapshot};

/// Returns the URL in `from`, if there is one.
pub(super) fn find_url(from: &[PathBuf]) -> Result<Option<&str>, &'static str> {
    let is_url = |text: &&str| text.contains("://") && !Path::new(text).exists();
    match from.iter().filter_map(|path| path.to_str()).find(is_url) {
        Some(_) if from.len() > 1 => {
            Err("an agent polls only one URL\n  help: give --from either one URL or files")
        }
        url => Ok(url),
    }
}

/// Returns whether `input` starts like a JSON document or a YAML list.
pub(super) fn resembles_list(input: &Input) -> bool {
    let files = input.files();
    let lines = files.iter().flat_map(|(_, text)| text.lines());
    let mut lines = lines.map(str::trim);
    let first = lines.find(|line| !line.is_empty() && !line.starts_with('#'));
    first.is_some_and(|line| line.starts_with(['[', '{', '-']))
}

/// Returns the error for JSON or YAML that is neither a list with targets nor recognisably Envoy's.
pub(super) fn explain_unknown_document(input: &Input) -> String {
    let error = match TargetList::parse(input) {
        Err(error) => error.to_string(),
        Ok(_) => format!(
            "{}: the file has no target\n  help: list at least one target, such as 192.0.2.10:80",
            format_paths(&[input.path().to_owned()])
        ),
    };
    error + "\n  help: if the file is for Envoy, add --proxy envoy"
}

/// Fetches the list at `url` once, and creates a configuration with which the agent polls it.
pub(super) fn init_from_url(options: &Options, url: &str) -> Result<(), Failure> {
    const NO_URL: &str = "the configuration has no URL";
    reject_proxy_options(options)?;
    let parsed = HttpUrl::parse(url).map_err(|error| {
        let hint = error.hint("https://control.example/origins");
        format!("--from is not a valid HTTP URL: {error}\n  help: {hint}")
    })?;
    let config = options.dir.join("agent.toml");
    let head = render_head(options);
    let headers = render_headers_file(options)?;
    let render_section = |url: &str, list: &TargetList| {
        let (url, keys) = (Value::from(url), options.list.render_keys(list));
        format!("\n[origins.remote]\nurl = {url}\n{headers}{keys}")
    };
    // An existing file decides, because it may have the control plane's CA or credentials.
    let existing = AgentConfig::load(&config).ok();
    let polling = existing.filter(|agent| {
        let remote = agent.remote.as_ref();
        remote.is_some_and(|remote| remote.url.uri() == parsed.uri())
    });
    let load_agent = |list: &TargetList| match &polling {
        Some(agent) => Ok(agent.clone()),
        None => preview_config(options, &head, &render_section(url, list)),
    };

    // The list and the headers name files, which must be read with the agent's privileges.
    let user = service_user::find(&config);
    let agent = load_agent(&TargetList::default())?;
    let remote = agent.remote.as_ref().ok_or(NO_URL)?;
    let list = service_user::run_as(user.as_ref(), || TargetList::fetch(remote))?;
    let list = list.map_err(|mut error| {
        if polling.is_none() {
            error.hint = refer_to_options(&error.hint);
        }
        format!("failed to fetch origins from {error}")
    })?;
    let text = head.clone() + &render_section(url, &list);
    let printable_section = render_section(&parsed.to_string(), &list);
    let agent = load_agent(&list)?;
    let remote = agent.remote.as_ref().ok_or(NO_URL)?;
    let path = agent.state_dir.join(format!("{}.remote.toml", agent.name));
    let (listed, summary) = service_user::run_as(user.as_ref(), || {
        let listed = list.convert(Rules::of(remote), &path, &agent.defaults);
        let summary = Summary::new(parsed.to_string(), &listed, &path, &agent.defaults);
        (listed, summary)
    })?;
    let mut summary = summary?;

    let mut report = Report::default();
    let access = match parsed.authorization() {
        Some(_) => Access::Private,
        None => Access::Usual,
    };
    files::create_dir(&options.dir)?;
    let is_key_new = write_common_files(options, &text, access, &mut report)?;
    let is_kept = report.files[0].outcome == Outcome::Kept;
    summary.is_polled = !is_kept || polling.is_some();
    if !summary.is_polled {
        report.warnings.push(format!(
            "{} already exists, so the agent will not poll the URL\n  \
             help: put these lines in that file, with any credentials and query of the URL:\n{printable_section}",
            config.display()
        ));
    } else if is_kept && (options.list.is_any_set() || options.headers_file.is_some()) {
        report.warnings.push(format!(
            "{} already exists, so the options for the list were not applied\n  \
             help: compare its [origins.remote] with these lines:\n{printable_section}",
            config.display()
        ));
    }
    if listed.origins.is_empty() {
        report.warnings.push(format!(
            "{parsed} lists no valid target\n  help: check the URL; the agent will add the targets when they appear"
        ));
    }
    let polled = summary.is_polled.then(|| listed.render());
    if summary.is_polled {
        report.origins = listed.origins.len();
    }
    report.discovery = Some(summary);
    finish(options, report, &listed, polled.as_deref(), is_key_new)
}

/// Creates a configuration with a snapshot of the list in `input`.
pub(super) fn init_from_files(options: &Options, input: &Input) -> Result<(), Failure> {
    reject_proxy_options(options)?;
    let list = TargetList::parse(input)?;
    let head = render_head(options);
    let defaults = preview_config(options, &head, "")?.defaults;
    let path = options.dir.join("origins.d/prometheus.toml");
    let listed = options
        .list
        .convert_files(list, &options.from, &path, &defaults)?;
    let summary = Summary::new(format_paths(&options.from), &listed, &path, &defaults)?;

    let mut report = Report::default();
    files::create_dir(&options.dir)?;
    let is_key_new = write_common_files(options, &head, Access::Usual, &mut report)?;
    let text = render_snapshot(&listed, &options.from, false);
    let file = files::create_file(&path, &text, Access::of_sources(&options.from))?;
    let written = (file.outcome != Outcome::Kept).then_some(listed.origins.len());
    report.add_snapshot(file, "prometheus", written);
    if options.follow {
        report.warnings.push(
            "the targets are written as a snapshot, because the agent cannot follow a list in a file\n  \
             help: convert the file again after each change, or serve it over HTTP and give --from its URL"
                .to_owned(),
        );
    }
    report.discovery = Some(summary);
    finish(options, report, &listed, None, is_key_new)
}

/// Verifies the written configuration, and prints the report. `polled` is the origins file that the agent will
/// generate.
fn finish(
    options: &Options,
    mut report: Report<'_>,
    listed: &ListedOrigins,
    polled: Option<&str>,
    is_key_new: bool,
) -> Result<(), Failure> {
    let config = options.dir.join("agent.toml");
    let warnings = &mut report.warnings;
    warnings.extend(describe_notices(listed));
    if let Ok(agent) = AgentConfig::load(&config) {
        let missing = list_missing_settings(options, &agent, listed);
        if !missing.is_empty() {
            warnings.push(format!(
                "{} already exists, and lacks settings for your own proxy\n  help: set {}",
                config.display(),
                missing.join(", and ")
            ));
        }
    }
    let loaded = check_written_config(&config, polled.map(Generated::Polled), warnings);
    let coverage = Coverage::of_targets(&listed.origins, loaded.as_ref(), warnings);
    report.coverage = Some(coverage);
    report.steps = steps::plan_for_own_proxy(options, is_key_new);
    conclude(options, &report, None)
}

/// Returns the settings that a new `agent.toml` would have, and that `agent` lacks.
fn list_missing_settings(
    options: &Options,
    agent: &AgentConfig,
    listed: &ListedOrigins,
) -> Vec<String> {
    let file = GeneratedFile::new(&agent.file, &agent.defaults);
    let has_default = |key: &str, value: Value| {
        let mut keys = toml::Table::from_iter([("address".to_owned(), "origin.example:80".into())]);
        let inherited = file.validate(&keys).ok();
        keys.insert(key.to_owned(), value);
        let both = inherited.zip(file.validate(&keys).ok());
        both.is_none_or(|(inherited, explicit)| inherited.has_checks_of(&explicit))
    };
    let mut missing = Vec::new();
    if !has_default("avoid", true.into()) {
        missing.push("avoid = true in [defaults]".to_owned());
    }
    if let Some(path) = options.health_path.as_deref().map(Value::from)
        && !has_default("path", path.clone())
    {
        missing.push(format!("path = {path} in [defaults]"));
    }
    let named = Vec::from_iter(listed.origins.iter().filter(|it| it.has_host_name()));
    if named.iter().any(|it| it.definition.templates().is_none())
        && !has_default("addresses", "announced".into())
    {
        missing.push("addresses = \"announced\" in [defaults]".to_owned());
    }
    let reports = agent.reports.as_ref();
    if let Some(user) = options.setup.proxy_user.as_deref().map(Value::from)
        && !named.is_empty()
        && reports.is_none_or(|it| it.announcer.is_none())
    {
        missing.push(format!("announcer = {user} in [reports]"));
    }
    if reports.is_none() {
        missing.push(format!("socket = \"{REPORTS_SOCKET}\" in [reports]"));
    }
    if agent.admin_group.is_some() && agent.admin_group == agent.table.group {
        missing.push("group = \"\" in [admin]".to_owned());
    }
    missing
}

fn reject_proxy_options(options: &Options) -> Result<(), &'static str> {
    let setup = &options.setup;
    if options.proxy.is_some() || setup.proxy_program.is_some() || !setup.proxy_mount.is_empty() {
        return Err(
            "--proxy, --proxy-program and --proxy-mount do not apply to a list of targets\n  help: omit them",
        );
    }
    Ok(())
}

/// Returns `agent.toml` without `[origins.remote]`.
fn render_head(options: &Options) -> String {
    let mut text = render_agent_toml(options, true, options.health_path.as_deref());
    let mut add_key = |section: &str, line: &str| {
        let header = format!("\n[{section}]\n");
        text = text.replacen(&header, &format!("{header}{line}\n"), 1);
    };
    add_key("defaults", "addresses = \"announced\"");
    if let Some(user) = options.setup.proxy_user.as_deref().map(Value::from) {
        add_key("reports", &format!("announcer = {user}"));
    }
    text + &super::declared::render_sections(options)
}

/// Returns the line for `--headers-file`, or an empty string.
fn render_headers_file(options: &Options) -> Result<String, Failure> {
    let Some(path) = &options.headers_file else {
        return Ok(String::new());
    };
    let path = Value::try_from(std::path::absolute(path)?)?;
    Ok(format!("headers_file = {path}\n"))
}

/// Returns the configuration that the agent has once `section` is part of `agent.toml`. That file begins with
/// `head`, unless it exists already.
fn preview_config(options: &Options, head: &str, section: &str) -> Result<AgentConfig, String> {
    let config = options.dir.join("agent.toml");
    let parse = |head: &str| {
        AgentConfig::from_source(&Source::from_text(&config, format!("{head}{section}")))
    };
    let new = parse(head).map_err(describe_invalid_option)?;
    // The defaults are validated only with an origin.
    let keys = toml::Table::from_iter([("address".to_owned(), "192.0.2.1:80".into())]);
    if let Err(error) = GeneratedFile::new(&config, &new.defaults).validate(&keys) {
        return Err(format!(
            "invalid option: {}\n  help: {}",
            error.message, error.hint
        ));
    }
    let existing = Source::read(&config).ok();
    let existing = existing.and_then(|source| parse(source.text()).ok());
    Ok(existing.unwrap_or(new))
}
