//! Applies the overrides, freezes and evictions that the admin API receives, and waits until they
//! are persisted.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use watchfire_api::{OverrideRequest, OverrideResponse, Status};
use watchfire_core::overrides::{self, AcceptedOverride, Op, POP, member_key};

use super::handles::Handles;
use crate::gossip::command::Command;
use crate::overview::{LISTED, is_alone};
use crate::state::overrides::PersistResult;

/// The maximum time that an override request waits for the change to be persisted.
const PERSIST_TIMEOUT: Duration = Duration::from_secs(5);

impl Handles {
    /// Sends the override in `input` to the gossip thread on behalf of `user`, and waits until it
    /// is persisted. The result has a warning if that fails, or if a member cannot receive it.
    pub(crate) async fn apply_override(
        &self,
        input: OverrideRequest,
        user: &str,
    ) -> Result<OverrideResponse, String> {
        let op = Op::parse(&input.op)
            .ok_or_else(|| format!("unknown override operation \"{}\"", input.op))?;
        if input.for_ms == Some(0) {
            return Err(
                "for_ms must be greater than 0; omit for_ms if the override should not expire"
                    .to_owned(),
            );
        }
        let names: Vec<Arc<str>> = match input.names.as_slice() {
            [] if matches!(op, Op::Auto | Op::Freeze) => vec![POP.into()],
            names if matches!(op, Op::Evict | Op::Forget) => {
                names.iter().map(|name| member_key(name)).collect()
            }
            names => names.iter().map(|name| name.as_str().into()).collect(),
        };
        let request = overrides::OverrideRequest {
            op,
            names,
            duration_ms: input.for_ms,
            author: format!("{user}@{}", self.inspector.initial_config.name),
            reason: input.reason,
        };
        let command = |reply| Command::Override(request, reply);
        let decided = self.gossip.send_and_await_reply(command).await;
        let decided = decided.ok_or("the agent is shutting down")?;
        let (decided, unknown_here) = decided.map_err(|refused| refused.to_string())?;
        let snapshot = self.gossip.send_and_await_reply(Command::Status).await;
        let removed = match op {
            Op::Evict | Op::Forget => input.names.as_slice(),
            _ => &[],
        };
        let unreached = snapshot.and_then(|it| describe_unreached(&it.status, removed));
        let unpersisted = wait_until_persisted(self.on_disk.clone(), &decided).await;
        let warnings = Vec::from_iter(unreached.into_iter().chain(unpersisted));
        let warning = (!warnings.is_empty()).then(|| warnings.join("; in addition, "));
        Ok(OverrideResponse {
            op: op.as_str().to_owned(),
            names: input.names.len(),
            unknown_here,
            until_ms: decided.record.until_ms,
            clocks: decided.clocks,
            warning,
        })
    }
}

/// Returns a warning if this agent is alone or lists dead members other than the `removed` ones.
fn describe_unreached(status: &Status, removed: &[String]) -> Option<String> {
    const REMEDY: &str = "run `watchfire doctor --pop`";
    if is_alone(status) {
        return Some(format!(
            "this agent has no contact with another member, so the change applies only to this \
             server until contact is restored; repeat the command on a connected server, and \
             {REMEDY} here"
        ));
    }
    let dead =
        (status.members.iter()).filter(|it| it.state == "dead" && !removed.contains(&it.name));
    let mut dead = Vec::from_iter(dead.map(|member| format!("{} ({})", member.name, member.addr)));
    if let more @ 1.. = dead.len().saturating_sub(LISTED) {
        dead.truncate(LISTED);
        dead.push(format!("and {more} more"));
    }
    (!dead.is_empty()).then(|| {
        format!(
            "the change does not reach these dead members until they return: {}; if their proxies \
             still serve requests, repeat the command there, and {REMEDY}",
            dead.join(", ")
        )
    })
}

/// Waits until the override `decided` is written to disk. Returns a warning if the write fails or
/// times out.
async fn wait_until_persisted(
    mut state: watch::Receiver<PersistResult>,
    decided: &AcceptedOverride,
) -> Option<String> {
    let persisted = state.wait_for(|disk| disk.version >= decided.version);
    let error = match tokio::time::timeout(PERSIST_TIMEOUT, persisted).await {
        Ok(Ok(disk)) => disk.error.clone()?,
        Ok(Err(_)) => "the agent is shutting down".to_owned(),
        Err(_) => "writing to the state directory timed out".to_owned(),
    };
    Some(format!(
        "the change is active and is being sent to the other members, but this agent failed to \
         persist it: {error}; after a restart, this agent can recover the change only from other \
         members, so check node.state_dir"
    ))
}
