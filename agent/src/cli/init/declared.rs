//! `watchfire init` for a proxy that declares the checks of its pools.

use watchfire_config::AgentConfig;

use super::files::{self, Access};
use super::{Options, Report, conclude, render_agent_toml, steps, write_common_files};
use crate::cli::output::Failure;

/// Returns the sections for a proxy that uses the library.
pub(super) fn render_sections(options: &Options) -> String {
    // The proxy's user belongs to the table's group.
    let admin = "\n[admin]\n# The proxy's user needs no access to the admin API.\ngroup = \"\"\n";
    match options.setup.proxy_user.as_deref().map(toml::Value::from) {
        Some(user) => format!("{admin}\n[declarations]\nusers = [{user}]\n"),
        None => admin.to_owned(),
    }
}

/// Sets up a server without origins, on which `user` runs the proxy.
pub(super) fn init(options: &Options, user: &str) -> Result<(), Failure> {
    options.list.reject()?;
    files::create_dir(&options.dir)?;
    let text = render_agent_toml(options, options.avoid, None) + &render_sections(options);
    let mut report = Report::default();
    let is_key_new = write_common_files(options, &text, Access::Usual, &mut report)?;
    let config = options.dir.join("agent.toml");
    super::coverage::check_written_config(&config, None, &mut report.warnings);
    if AgentConfig::load(&config).is_ok_and(|agent| !agent.declarers.iter().any(|it| it == user)) {
        report.warnings.push(format!(
            "{} already exists, and does not let the proxy declare checks\n  \
             help: add {} to `users` in [declarations]",
            config.display(),
            toml::Value::from(user)
        ));
    }
    report.steps = steps::plan_for_own_proxy(options, is_key_new);
    conclude(options, &report, None)
}
