//! `watchfire page`: prints the URL of the status page.

use std::path::PathBuf;

use clap::Args;
use serde_json::json;
use watchfire_config::AgentConfig;
use watchfire_daemon::credentials::admin_token::load_read_only_key;

use super::client::DEFAULT_CONFIG_PATH;
use super::output::{Failure, Format, print_json};

#[derive(Args)]
#[command(
    after_help = "To open the URL from another machine, forward the port and keep the same \
                  port number:\n  \
                  ssh -L 9947:127.0.0.1:9947 SERVER\n\n\
                  If `admin.listen` is not set, forward the admin socket instead and open \
                  http://localhost:9947/. This method needs no access key, but your account \
                  on SERVER must be allowed to use the admin socket:\n  \
                  ssh -L 9947:/run/watchfire/admin.sock SERVER"
)]
pub(super) struct Options {
    /// Read the agent's configuration from FILE [default: /etc/watchfire/agent.toml]
    #[arg(long, value_name = "FILE", default_value = DEFAULT_CONFIG_PATH, hide_default_value = true)]
    config: PathBuf,
    #[command(flatten)]
    format: Format,
}

pub(super) fn print_status_page_url(options: &Options) -> Result<(), Failure> {
    let config = AgentConfig::load(&options.config)?;
    let Some(tcp) = &config.admin_tcp else {
        return Err(Failure::Error(format!(
            "{}: the status page has no URL because admin.listen is not set\n  \
             help: set admin.listen = \"127.0.0.1:9947\" and admin.token_file, then restart the \
             agent; alternatively, run `ssh -L 9947:{} SERVER` and open http://localhost:9947/",
            options.config.display(),
            config.admin_socket.display()
        )));
    };
    let key = load_read_only_key(&tcp.token_file)?;
    let url = format!("http://{}/#{key}", tcp.listen);
    if options.format.json {
        return print_json(&json!({ "url": url }));
    }
    outln!("{url}");
    Ok(())
}
