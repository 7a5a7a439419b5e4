//! Reports to the agent when HAProxy has loaded its configuration, in which environment, and which
//! addresses it uses.

use std::collections::{BTreeMap, HashSet};
use std::time::UNIX_EPOCH;

use watchfire_table::link::Link;
use watchfire_table::{Reader, ServerMatch, monotonic_ns};

use super::error::SocketError;
use super::options::Options;
use super::servers::{Check, Health, Server};
use super::socket::{Session, parse_info_field};

/// The assumed time until HAProxy has read its files, if it is too old to report its boot time.
const READING_MS: u64 = 1_000;

pub(super) fn integration_name(options: &Options) -> String {
    format!("the sync process for {}", options.socket.display())
}

pub(super) fn create_link(options: &Options) -> Link {
    let socket = options.socket.to_string_lossy();
    let name = integration_name(options);
    let mut link = Link::new(&options.table, "haproxy", &name, &socket);
    if options.reports.is_none() {
        let notice = "it sends no failure reports, so an origin that answers with errors is not avoided early; add --reports";
        link.describe(&socket, false, notice);
    }
    link
}

/// Reports the load of the process behind `session`. Returns its start in Unix milliseconds.
pub(super) fn report(
    link: &mut Link,
    session: &mut Session<'_>,
) -> Result<Option<u64>, SocketError> {
    // Unlike the uptime, the start time precedes the reading of the files in every version.
    let info = session.query("show info float")?;
    let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
    let read_ms = |key| parse_info_field::<f64>(&info, key).map(|seconds| (seconds * 1e3) as u64);
    let from_uptime = || now_ms.checked_sub(read_ms("\nUptime_sec: ")?);
    let Some(began_ms) = read_ms("\nStart_time_sec: ").or_else(from_uptime) else {
        return Ok(None);
    };
    let took_ms = parse_info_field(&info, "\nBootTime_ms: ").unwrap_or(READING_MS);
    verify_variables(link, session)?;
    link.report_load(
        began_ms,
        now_ms.min(began_ms.saturating_add(took_ms)),
        monotonic_ns(),
    );
    Ok(Some(began_ms))
}

/// Compares HAProxy's environment with the assumptions of the agent's conversion.
pub(super) fn verify_variables(
    link: &mut Link,
    session: &mut Session<'_>,
) -> Result<(), SocketError> {
    let mut values = BTreeMap::new();
    for name in link.assumed_variables() {
        let response = session.query(&format!("show env {name}"))?;
        let value = response.strip_prefix(&format!("{name}="));
        // A socket with `level user` denies the command, which proves nothing.
        if value.is_some() || response.starts_with("Variable not found") {
            let value = value.map(|text| text.strip_suffix('\n').unwrap_or(text).to_owned());
            values.insert(name.to_owned(), value);
        }
    }
    link.verify_variables(&values);
    Ok(())
}

/// Reports the probes of those checks of `servers` whose intervals the agent knows.
pub(super) fn report_probes(
    link: &mut Link,
    options: &Options,
    table: &Reader,
    servers: &[Server],
) {
    let now_ns = monotonic_ns();
    let mut running = 0;
    let mut all = 0;
    for server in servers
        .iter()
        .filter(|server| server.check != Check::Absent && !server.in_maintenance)
    {
        let check = options
            .find_origin(table, server, now_ns)
            .and_then(|found| link.converted_check(found.origin.as_bytes()));
        let rate = check.map_or(0, |check| {
            check.probes_per_hour(server.health != Health::Down)
        });
        if server.check == Check::Enabled {
            running += rate;
        }
        all += rate;
    }
    link.report_probes(running, all);
}

/// Returns the fields that report a disputed verdict to the agent. `own` is the result of HAProxy's check.
pub(super) fn describe_dispute(
    server: &Server,
    found: &ServerMatch,
    own: String,
) -> Option<[String; 4]> {
    let entry = found.lookup.entry()?;
    let origin = String::from_utf8_lossy(found.origin.as_bytes()).into_owned();
    let verdict = format!("{} ({})", entry.verdict, entry.reason.words());
    Some([server.id.clone(), origin, own, verdict])
}

/// Announces the addresses of the `servers` that have a host name.
pub(super) fn announce(link: &mut Link, servers: &[Server]) {
    let mut backends = HashSet::new();
    for servers in servers.chunk_by(|a, b| a.backend() == b.backend()) {
        backends.extend(announce_backend(link, servers));
    }
    link.retain_pools(|backend| backends.contains(backend));
}

/// Announces the `servers` of one backend. Returns its name, unless no server has a host name.
pub(super) fn announce_backend<'a>(link: &mut Link, servers: &'a [Server]) -> Option<&'a str> {
    let mut named = servers
        .iter()
        .filter(|server| !server.host.is_empty())
        .peekable();
    let backend = named.peek()?.backend();
    // HAProxy does not probe a server in maintenance.
    let hosts = named.map(|server| {
        let address = server
            .address
            .parse()
            .or_else(|_| server.check_address.parse())
            .ok();
        (&*server.host, address.filter(|_| !server.in_maintenance))
    });
    link.announce(backend, hosts);
    Some(backend)
}
