//! The options and messages that `init` and `config convert` share for a list of targets.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use clap::Args;
use watchfire_config::{NameTemplate, OriginDefaults};
use watchfire_daemon::sources::remote::list::{ListedOrigins, Rules, TargetList};

use super::text::count_with_noun;
use super::transcript::escape_controls;

/// The options that stand for the keys of `[origins.remote]`.
#[derive(Args)]
#[group(id = "target_list")]
pub(super) struct Flags {
    /// For a list of targets, name each pool by this template, in which {LABEL} stands for a label's
    /// value; by default, by the label `name`, or by `job` if no group has a name
    #[arg(long, value_name = "TEMPLATE", value_parser = validate_template)]
    pool_name: Option<String>,
    /// For a list of targets, the port of each target that has none
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    default_port: Option<u16>,
    /// For a list of targets, a label that must not set the origin key of the same name; this option
    /// can be repeated
    #[arg(long, value_name = "LABEL")]
    ignore_label: Vec<String>,
}

fn validate_template(text: &str) -> Result<String, &'static str> {
    match NameTemplate::parse(text) {
        Some(_) => Ok(text.to_owned()),
        None => Err("enclose each label in one pair of braces, as in {job}-{zone}"),
    }
}

impl Flags {
    /// Fails if an option is set, for an input that is no list of targets.
    pub(super) fn reject(&self) -> Result<(), &'static str> {
        if self.is_any_set() {
            return Err(
                "--pool-name, --default-port and --ignore-label apply only to a list of targets\n  help: omit them",
            );
        }
        Ok(())
    }

    pub(super) const fn is_any_set(&self) -> bool {
        self.pool_name.is_some() || self.default_port.is_some() || !self.ignore_label.is_empty()
    }

    /// Returns the template for the names of the pools in `list`, unless the label `name` applies.
    fn select_template(&self, list: &TargetList) -> Option<&str> {
        let has_names =
            list.has_label("name") && !self.ignore_label.iter().any(|label| label == "name");
        let by_job = (!has_names && list.has_label("job")).then_some("{job}");
        self.pool_name.as_deref().or(by_job)
    }

    /// Returns the lines of `[origins.remote]` that apply these options to `list`.
    pub(super) fn render_keys(&self, list: &TargetList) -> String {
        let mut text = String::new();
        if let Some(template) = self.select_template(list) {
            let _ = writeln!(text, "name = {}", toml::Value::from(template));
        }
        if let Some(port) = self.default_port {
            let _ = writeln!(text, "default_port = {port}");
        }
        if !self.ignore_label.is_empty() {
            let labels = toml::Value::from(self.ignore_label.clone());
            let _ = writeln!(text, "ignore_labels = {labels}");
        }
        text
    }

    /// Converts `list`, which was read from `files`, to the origins of a file at `path`.
    ///
    /// # Errors
    ///
    /// Fails if there is no origin, because a script must not install a file without origins.
    pub(super) fn convert_files(
        &self,
        list: TargetList,
        files: &[PathBuf],
        path: &Path,
        defaults: &OriginDefaults,
    ) -> Result<ListedOrigins, String> {
        let name = self.select_template(&list).and_then(NameTemplate::parse);
        let rules = Rules {
            name: name.as_ref(),
            default_port: self.default_port,
            ignore_labels: &self.ignore_label,
        };
        let mut listed = list.convert(rules, path, defaults);
        for notice in &mut listed.notices {
            *notice = refer_to_options(notice);
        }
        if !listed.origins.is_empty() {
            return Ok(listed);
        }
        let files = format_paths(files);
        let mut error = format!("{files}: found no valid target, so nothing was written");
        for line in describe_notices(&listed) {
            let _ = write!(error, "\n  {line}");
        }
        Err(error + "\n  help: list at least one target, such as 192.0.2.10:80")
    }
}

/// Rewords the agent's `message` for a command that has options in place of `[origins.remote]`.
pub(super) fn refer_to_options(message: &str) -> String {
    const PHRASES: [(&str, &str); 6] = [
        ("origins.remote.name", "--pool-name"),
        ("origins.remote.default_port", "--default-port"),
        ("origins.remote.ignore_labels", "--ignore-label"),
        ("origins.remote.headers_file", "--headers-file"),
        ("origins.remote.url", "--from"),
        ("the control plane's response", "the list"),
    ];
    let replace = |message: String, (key, option)| message.replace::<&str>(key, option);
    PHRASES.into_iter().fold(message.to_owned(), replace)
}

/// Returns the warnings about `listed`. The number of notices is limited, so a last line counts the skipped
/// targets.
pub(super) fn describe_notices(listed: &ListedOrigins) -> Vec<String> {
    let mut lines = listed.notices.clone();
    if listed.skipped > 1 {
        let targets = count_with_noun(listed.skipped, "target");
        lines.push(format!("skipped {targets} in total"));
    }
    lines
}

/// Returns `paths` as one printable line.
pub(super) fn format_paths(paths: &[PathBuf]) -> String {
    let names = paths.iter().map(|path| match path.to_str() {
        Some("-") => "stdin".to_owned(),
        _ => escape_controls(path.as_os_str().as_encoded_bytes()),
    });
    Vec::from_iter(names).join(", ")
}

/// Returns the origins file for `listed`, which was read from `files`.
pub(super) fn render_snapshot(listed: &ListedOrigins, files: &[PathBuf], avoid: bool) -> String {
    let defaults = if avoid {
        "\n[defaults]\navoid = true\n"
    } else {
        ""
    };
    format!(
        "# Targets converted from {} by `watchfire config convert prometheus`.\n{defaults}{}",
        format_paths(files),
        listed.render()
    )
}
