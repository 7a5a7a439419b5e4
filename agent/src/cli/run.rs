//! `watchfire run`: runs the agent in the foreground.

mod temporary;
mod urls;

use std::path::{Path, PathBuf};

use clap::Args;
use nix::sys::signal::Signal;
use watchfire_daemon::runtime::{self, JOURNAL_SOCKET, LogFormat, RunOptions};

use self::urls::UrlOptions;
use super::client::DEFAULT_CONFIG_PATH;
use super::output::{Failure, Format};

#[derive(Args)]
#[command(after_help = "Examples:\n  \
                        watchfire run\n  \
                        watchfire run --config agent.toml\n  \
                        watchfire run http://127.0.0.1:8000/health https://shop.example/\n\n\
                        With URLs, the agent is temporary: it needs no root privileges, joins no \
                        POP, prints each change of verdict, and removes its files when it exits. \
                        Subcommands such as `watchfire status` use the temporary agent of the \
                        same user, unless they can connect to /run/watchfire/admin.sock.\n\n\
                        Signals:\n  \
                        SIGTERM, SIGINT  Hand the checks over to other members, leave the POP and \
                        exit.\n                   \
                        A second signal makes the agent exit immediately.\n  \
                        SIGHUP           Reload the configuration. A temporary agent exits \
                        instead.")]
pub(super) struct Options {
    /// Read the agent's configuration from FILE [default: /etc/watchfire/agent.toml]
    #[arg(long, short, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    urls: UrlOptions,
    /// Print each change of a URL's verdict as JSON
    #[arg(long, requires = "urls")]
    json: bool,
    /// Format of the log output
    #[arg(long, value_enum, default_value_t = LogFormat::Text)]
    log: LogFormat,
    /// Exit as soon as the parent process, whose ID must be PID, exits
    #[arg(long, hide = true, value_name = "PID")]
    end_with: Option<i32>,
    /// Path of the systemd journal socket that receives structured log entries
    #[arg(long, hide = true, default_value = JOURNAL_SOCKET)]
    journal: PathBuf,
}

pub(super) fn run_agent(options: &Options) -> Result<(), Failure> {
    if let Some(parent) = options.end_with {
        // Exit together with the parent, so that killing the demo also kills its agents.
        nix::sys::prctl::set_pdeathsig(Signal::SIGKILL)?;
        if nix::unistd::getppid().as_raw() != parent {
            return Err(Failure::Error(format!(
                "--end-with: process {parent} is not the parent of this process"
            )));
        }
    }
    let run_options = RunOptions {
        log_format: options.log,
        journal: options.journal.clone(),
        is_temporary: !options.urls.urls.is_empty(),
    };
    if run_options.is_temporary {
        let format = Format { json: options.json };
        return temporary::run_temporary_agent(&options.urls, format, &run_options);
    }
    let default = Path::new(DEFAULT_CONFIG_PATH);
    if options.config.is_none() && matches!(default.try_exists(), Ok(false)) {
        return Err(Failure::Error(format!(
            "{DEFAULT_CONFIG_PATH} does not exist\n  \
             help: create it with `watchfire init`, pass --config FILE, or pass a URL to check, \
             such as `watchfire run http://127.0.0.1:8000/`"
        )));
    }
    let file = options.config.as_deref().unwrap_or(default);
    Ok(runtime::run(file, &run_options)?)
}
