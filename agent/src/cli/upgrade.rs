//! Lists what an upgrade from the last release changes for a configuration.

use std::os::unix::fs::MetadataExt as _;

use serde::Serialize;
use watchfire_api::AdminCall;
use watchfire_config::followed::{Followed, Proxy};
use watchfire_config::{AgentConfig, Redacted};
use watchfire_convert::Checks;
use watchfire_daemon::sources::briefing::Briefing;
use watchfire_daemon::sources::files::Read;
use watchfire_daemon::sources::follow::conversion::convert;
use watchfire_daemon::sources::remote::target::{name_target, url_address};

/// The release from which a POP upgrades.
const LAST_RELEASE: &str = "0.7.0";

/// One effect of the upgrade.
#[derive(Serialize)]
pub(super) struct Change {
    /// The stable name of this kind of change.
    key: &'static str,
    #[serde(rename = "what")]
    message: String,
    help: &'static str,
}

/// Returns the changes for `agent`, whose origins are `read`. There are none once the agent runs this
/// release.
pub(super) fn list_changes(agent: &AgentConfig, read: &Read, briefing: &Briefing) -> Vec<Change> {
    let mut changes = Vec::from_iter(find_default_timeouts(read));
    changes.extend(find_private_addresses(agent, read));
    changes.extend(find_changed_servers(briefing));
    changes.extend(agent.followed.iter().filter_map(find_verified_servers));
    changes.extend(find_renamed_targets(read));
    changes.extend(find_control_plane_changes(agent));
    if !changes.is_empty() && runs_this_release(agent) {
        changes.clear();
    }
    changes
}

pub(super) fn print(changes: &[Change]) {
    if !changes.is_empty() {
        outln!(
            "an upgrade from {LAST_RELEASE} changes the following; the changelog has the steps:"
        );
    }
    for Change { message, help, .. } in changes {
        outln!("- {message}\n  help: {help}");
    }
}

fn runs_this_release(agent: &AgentConfig) -> bool {
    let status = watchfire_api::call_agent(&agent.admin_socket, &AdminCall::Status);
    status.is_ok_and(|status: serde_json::Value| {
        let version = status["version"].as_str().unwrap_or_default();
        version.split(' ').next() == Some(env!("CARGO_PKG_VERSION"))
    })
}

/// Returns the subject of a sentence about the origins `names`, if there are any.
fn describe_origins<'a>(mut names: impl Iterator<Item = &'a str>) -> Option<String> {
    let first = Redacted(names.next()?).to_string();
    Some(match names.count() {
        0 => format!("origin {first:?}"),
        more => format!("origin {first:?} and {more} more"),
    })
}

fn find_default_timeouts(read: &Read) -> Option<Change> {
    let names = read.origins.with_new_timeout.iter().map(|name| &**name);
    Some(Change {
        key: "default_timeout",
        message: format!(
            "the default timeout grows from at most 500ms to 2s, or to the tenant's timeout_max, for {}; \
             until all agents are upgraded, these are probed twice",
            describe_origins(names)?
        ),
        help: "set timeout in [defaults] on all servers first, and reload",
    })
}

fn find_private_addresses(agent: &AgentConfig, read: &Read) -> Option<Change> {
    let origins = &read.origins.origins;
    let may_be_denied = |name: &&str| {
        let checks = origins.names.get(*name);
        let ids = checks.into_iter().flat_map(|checks| checks.ids());
        ids.filter_map(|id| origins.checks.get(id)).any(|spec| {
            let is_allowed_for = |uid| agent.policy.verify_for(spec.target, uid).is_ok();
            match spec.name {
                Some(_) => spec.tenant_uid.is_some(),
                None => is_allowed_for(None) && !is_allowed_for(spec.tenant_uid),
            }
        })
    };
    let names = read.origins.names_of_tenants.iter().map(|name| &**name);
    Some(Change {
        key: "private_addresses",
        message: format!(
            "private addresses are no longer probed for {}, in the files of other users than root and \
             the agent's user",
            describe_origins(names.filter(may_be_denied))?
        ),
        help: "run `chown root` on a file that belongs to no tenant, or add its networks to probe.allow",
    })
}

fn find_changed_servers(briefing: &Briefing) -> Option<Change> {
    let (file, _) = briefing.list_changed_servers().next()?;
    let servers = describe_origins(briefing.list_changed_servers().map(|(_, server)| server))?;
    Some(Change {
        key: "outdated_snapshot",
        message: format!(
            "{}: the proxy's own check takes over for {servers}, because that check has changed since \
             the snapshot",
            file.display()
        ),
        help: "convert the proxy's configuration again, or follow it",
    })
}

fn find_verified_servers(followed: &Followed) -> Option<Change> {
    if followed.proxy.kind != Proxy::Nginx {
        return None;
    }
    let converted = convert(&followed.proxy, Checks::Optional).ok()?;
    let verified =
        (converted.origins.iter()).filter(|origin| origin.keys.get("verify_as").is_some());
    Some(Change {
        key: "nginx_certificates",
        message: format!(
            "the agent verifies the certificates of {}, as nginx does",
            describe_origins(verified.map(|origin| origin.name.as_str()))?
        ),
        help: "give the agent's user read access to the file in proxy_ssl_trusted_certificate",
    })
}

/// Finds the discovered targets whose saved names have the values of a query, or are not canonical.
fn find_renamed_targets(read: &Read) -> impl Iterator<Item = Change> {
    let is_old = read.generated.has_list_of_last_release();
    let names = read.origins.origins.names.keys().map(|name| &**name);
    let renamed = names
        .filter(move |name| is_old && !read.origins.is_group(name))
        .filter_map(|name| {
            let head = name.split_once("://").map_or(name, |(head, _)| head);
            let (pool, target) = name.split_at(head.rfind('/').map_or(0, |slash| slash + 1));
            let target = match url_address(target) {
                Some(address) if !pool.is_empty() => address,
                _ if target.contains("***") => return None,
                _ => name_target(target),
            };
            let new = format!("{pool}{target}");
            (new != name && read.generated.is_from("remote", name)).then_some(new)
        });
    renamed.map(|name| Change {
        key: "target_name",
        message: format!("a discovered target is renamed to {name:?}"),
        help: "if the origin has an override, set it for the new name too",
    })
}

fn find_control_plane_changes(agent: &AgentConfig) -> Vec<Change> {
    let mut changes = Vec::new();
    let Some(url) = agent.remote.as_ref().map(|remote| &remote.url) else {
        return changes;
    };
    if url.is_tls() {
        changes.push(Change {
            key: "redirect_to_http",
            message: format!("a redirect from {url} to http is no longer followed"),
            help: "if the control plane sends such a redirect, set origins.remote.url to the final URL, \
                   with https",
        });
    }
    if url.uri().query().is_some() {
        let is_public = (agent.file.metadata()).is_ok_and(|file| file.mode() & 0o004 != 0);
        changes.push(Change {
            key: "query_values",
            message: format!("the values in the query of {url} are no longer logged or displayed"),
            help: if is_public {
                "if one is a token, replace it, because earlier logs have it, and run `chmod o-r` on \
                 agent.toml"
            } else {
                "if one is a token, replace it, because earlier logs have it"
            },
        });
    }
    changes
}
