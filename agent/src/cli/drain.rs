//! `watchfire drain`: hands all checks over to other members, and optionally waits for completion.

use std::time::{Duration, Instant};

use clap::Args;
use watchfire_api::{AdminCall, Status};

use super::client::ClientOptions;
use super::output::{Failure, print_json};
use super::request;
use super::text::count_with_noun;

/// The interval between status requests while `--wait` waits for the drain to complete.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Args)]
#[command(after_help = "Example:\n  \
                        watchfire drain --wait && systemctl restart watchfire\n\n\
                        Exit status:\n  \
                        0  the drain has started or, with --wait, has completed\n  \
                        2  the wait timed out, the drain was cancelled, or the agent is \
                        unreachable")]
pub(super) struct Options {
    /// Wait until other members have taken over all checks that they can, and fail if the handover takes longer
    /// than TIME (30s if TIME is omitted)
    #[arg(
        long,
        value_name = "TIME",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "30s",
        value_parser = humantime::parse_duration
    )]
    wait: Option<Duration>,
    #[command(flatten)]
    client: ClientOptions,
}

pub(super) fn run_drain_command(options: &Options) -> Result<(), Failure> {
    let client = &options.client;
    let Some(timeout) = options.wait else {
        return request::send_and_print_result(client, &AdminCall::Drain);
    };
    let status = || client.fetch::<Status>(&AdminCall::Status);
    let began = Instant::now();
    let first = status()?.checks_probed;
    client.fetch::<serde_json::Value>(&AdminCall::Drain)?;
    let mut last_printed = usize::MAX;
    loop {
        let now = status()?;
        let left = now.local.checks_to_hand_over.unwrap_or(now.checks_probed);
        if left == 0 && now.draining {
            return print_drain_complete(client, first, now.checks_probed, began.elapsed());
        }
        if !now.draining {
            return Err("the drain was cancelled before it completed\n  \
                        help: run `watchfire drain` to start the drain again"
                .into());
        }
        if began.elapsed() >= timeout {
            return Err(drain_timeout_message(&now).into());
        }
        if left != last_printed && !client.format.json {
            let checks = count_with_noun(first, "check");
            outln!("waiting for other members to take over {left} of {checks}");
        }
        last_printed = left;
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn print_drain_complete(
    client: &ClientOptions,
    probed: usize,
    kept: usize,
    took: Duration,
) -> Result<(), Failure> {
    let checks = probed.saturating_sub(kept);
    if client.format.json {
        let ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
        return print_json(&serde_json::json!({
            "ok": "drained", "checks": checks, "checks_kept": kept, "took_ms": ms
        }));
    }
    outln!(
        "drain complete: other members took over {} in {:.1} s",
        count_with_noun(checks, "check"),
        took.as_secs_f64()
    );
    if kept > 0 {
        let kept = count_with_noun(kept, "check");
        outln!("This agent keeps probing {kept} that no other member can take.");
    }
    Ok(())
}

/// Returns the error message for a drain that timed out, with the likely cause according to
/// `status`.
fn drain_timeout_message(status: &Status) -> String {
    let others = status.members.iter().filter(|member| {
        let able = member.prober_healthy && !member.draining;
        member.state == "alive" && member.name != status.node && able
    });
    let why = match others.count() {
        0 => "no other member is available: every other member is offline, draining or unable to \
              probe"
            .to_owned(),
        others => format!(
            "the POP has {} available, but the handover needs one probe of each check",
            count_with_noun(others, "other member")
        ),
    };
    format!(
        "timed out waiting for the drain: this agent still probes {}\n  \
         {why}\n  \
         help: the drain continues in the background; run `watchfire status` to inspect the \
         members, or `watchfire undrain` to cancel the drain",
        count_with_noun(status.checks_probed, "check")
    )
}
