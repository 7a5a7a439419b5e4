//! Parses the response to `show servers state`.

use std::collections::HashSet;
use std::net::{IpAddr, SocketAddr};

use super::error::SocketError;

pub(super) const COMMAND: &str = "show servers state";

/// The columns to read from `show servers state`. The last six may be missing.
const COLUMNS: [&str; 16] = [
    "be_name",
    "srv_name",
    "srv_addr",
    "srv_op_state",
    "srv_admin_state",
    "srv_uweight",
    "srv_check_status",
    "srv_check_state",
    "srv_agent_state",
    "srv_port",
    "srv_check_port",
    "srv_check_addr",
    "srv_time_since_last_change",
    "srv_check_health",
    "srv_fqdn",
    "srvrecord",
];
const REQUIRED_COLUMNS: usize = 10;

/// The bits of `srv_admin_state` for forced, inherited and DNS maintenance. The bit for the keyword
/// `disabled` is omitted, because it remains set after `state ready`.
const ADMIN_MAINTENANCE: u16 = 0x01 | 0x02 | 0x20;
const ADMIN_DRAIN: u16 = 0x08 | 0x10;
const CHECK_RUNNING: u16 = 0x01;
const CHECK_CONFIGURED: u16 = 0x02;
const CHECK_ENABLED: u16 = 0x04;
const CHECK_PAUSED: u16 = 0x08;

/// A server's operational state, as `set server ... health` sets it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Health {
    #[default]
    Up,
    /// The server receives only requests that persistence directs to it (`NOLB`).
    Stopping,
    Down,
}

impl Health {
    pub(super) const fn as_str(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::Stopping => "stopping",
            Self::Down => "down",
        }
    }
}

/// The state of HAProxy's own health check of a server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Check {
    #[default]
    Absent,
    Enabled,
    Disabled,
}

/// The traces of HAProxy's last probe of a server, which remain while its check is disabled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct LastProbe {
    /// The value of `srv_check_status`.
    pub(super) status: u16,
    /// The counter for `rise` and `fall`. A passed probe increments it, and marking the server down
    /// resets it to 0.
    pub(super) credit: u32,
}

impl LastProbe {
    /// Returns whether the probe passed, and HAProxy's name for its result, if there is one.
    pub(super) fn result(self) -> Option<(bool, &'static str)> {
        const NAMES: [&str; 18] = [
            "CHECKED", "HANA", "SOCKERR", "L4OK", "L4TOUT", "L4CON", "L6OK", "L6TOUT", "L6RSP",
            "L7TOUT", "L7RSP", "L57DATA", "L7OK", "L7OKC", "L7STS", "PROCERR", "PROCTOUT",
            "PROCOK",
        ];
        let name = *NAMES.get(usize::from(self.status.checked_sub(3)?))?;
        Some((name.contains("OK"), name))
    }
}

/// A server as HAProxy reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Server {
    /// The server's identifier, in the form `backend/server`.
    pub(super) id: String,
    backend_bytes: usize,
    /// The IP address and port, or an empty string if the server lacks either.
    pub(super) address: String,
    /// The SRV name or host name that supplies the address, or an empty string.
    pub(super) host: String,
    /// The target of the server's check if the keywords `addr` or `port` set one, or else an empty
    /// string.
    pub(super) check_address: String,
    /// The time since the server's health last changed, in seconds.
    pub(super) unchanged_s: u64,
    /// Whether the server's line could not be parsed. Only `id` is valid in that case.
    pub(super) is_malformed: bool,
    pub(super) health: Health,
    pub(super) in_maintenance: bool,
    /// Whether the server is in drain mode or has the weight 0.
    pub(super) is_drained: bool,
    pub(super) weight: u16,
    pub(super) check: Check,
    pub(super) is_check_paused: bool,
    pub(super) last_probe: LastProbe,
    pub(super) is_probing: bool,
    pub(super) has_agent_check: bool,
}

impl Server {
    /// Creates a server that is up, and has neither an address nor a check.
    pub(super) fn new(backend: &str, name: &str) -> Self {
        Self {
            id: [backend, "/", name].concat(),
            backend_bytes: backend.len(),
            weight: 1,
            ..Self::default()
        }
    }

    pub(super) fn backend(&self) -> &str {
        &self.id[..self.backend_bytes]
    }

    pub(super) fn name(&self) -> &str {
        &self.id[self.backend_bytes + 1..]
    }

    /// Returns the names by which the server is matched to an origin.
    pub(super) fn describe(&self) -> watchfire_table::Server<'_> {
        let [pool, name, address] = [self.backend(), self.name(), &self.address].map(str::as_bytes);
        watchfire_table::Server::new(pool, name, address)
            .with_check_address(self.check_address.as_bytes())
    }

    /// Returns whether the server's own check is running and has a result.
    pub(super) fn has_own_result(&self) -> bool {
        self.check == Check::Enabled && !self.in_maintenance && self.last_probe.result().is_some()
    }

    /// Returns `true` for a slot of a `server-template` that has no address yet.
    pub(super) fn is_empty_slot(&self) -> bool {
        self.in_maintenance && self.address.is_empty()
    }

    /// Returns `true` if the backend name and the server name contain only characters that HAProxy
    /// allows in names. Such names are safe to insert into a runtime API command.
    pub(super) fn has_valid_name(&self) -> bool {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:".contains(&byte);
        let is_valid = |name: &str| !name.is_empty() && name.bytes().all(is_allowed);
        is_valid(self.backend()) && is_valid(self.name())
    }
}

/// Returns the command that lists the servers of `backend`.
pub(super) fn command_for(backend: &str) -> String {
    format!("{COMMAND} {backend}")
}

/// Parses the `response` to `show servers state`. The servers of each backend are adjacent in the
/// result.
pub(super) fn parse(response: &str) -> Result<Vec<Server>, SocketError> {
    let servers = parse_rows(response, COLUMNS, REQUIRED_COLUMNS)?.map(|(values, is_complete)| {
        let server = is_complete.then(|| parse_server(values)).flatten();
        server.unwrap_or_else(|| Server {
            is_malformed: true,
            ..Server::new(values[0], values[1])
        })
    });
    Ok(servers.collect())
}

/// Returns the values of `columns` in each line of `response`, and whether the line has as many
/// fields as the header. Fails if the header lacks one of the first `required` columns.
pub(super) fn parse_rows<'a, const N: usize>(
    response: &'a str,
    columns: [&str; N],
    required: usize,
) -> Result<impl Iterator<Item = ([&'a str; N], bool)> + use<'a, N>, SocketError> {
    let invalid = |text| SocketError::unexpected(COMMAND, text);
    let body = response.strip_prefix("1\n# ");
    let mut lines = body.ok_or_else(|| invalid(response))?.lines();
    let header = lines.next().unwrap_or_default();
    let wanted: Vec<_> = (header.split(' '))
        .map(|name| columns.iter().position(|column| *column == name))
        .collect();
    if !(0..required).all(|column| wanted.contains(&Some(column))) {
        return Err(invalid(header));
    }
    let lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
    Ok(lines.map(move |line| {
        let mut values = [""; N];
        let mut fields = line.split_ascii_whitespace();
        let mut count = 0;
        for (column, field) in wanted.iter().zip(&mut fields) {
            count += 1;
            if let Some(index) = column {
                values[*index] = field;
            }
        }
        (values, count == wanted.len() && fields.next().is_none())
    }))
}

/// Parses one server from the `values` of [`COLUMNS`].
fn parse_server(values: [&str; COLUMNS.len()]) -> Option<Server> {
    let [backend, name, ip, rest @ ..] = values;
    let [numbers @ .., check_ip, unchanged_s, credit, host, service] = rest;
    let [state, admin, weight, status, check, agent, port, check_port] =
        numbers.map(|text| text.parse::<u16>().ok());
    let (admin, check) = (admin?, check?);
    // A server with a negative port offset, such as `:-1`, has no port of its own.
    let [port, check_port] = [port, check_port].map(|port| port.filter(|it| *it != 0));
    let [ip, check_ip] = [ip, check_ip].map(|text| {
        text.parse::<IpAddr>()
            .ok()
            .filter(|ip| !ip.is_unspecified())
    });
    let format = |ip: Option<IpAddr>, port| {
        let address = ip.zip(port).map(SocketAddr::from);
        address.map_or_default(|it| it.to_string())
    };
    Some(Server {
        address: format(ip, port),
        host: [service, host]
            .into_iter()
            .find(|name| !matches!(*name, "" | "-"))
            .unwrap_or_default()
            .to_owned(),
        check_address: match (check_ip, check_port) {
            (None, None) => String::new(),
            _ => format(check_ip.or(ip), check_port.or(port)),
        },
        unchanged_s: unchanged_s.parse().unwrap_or(0),
        health: match state? {
            0 => Health::Down,
            1 | 2 => Health::Up,
            3 => Health::Stopping,
            _ => return None,
        },
        in_maintenance: admin & ADMIN_MAINTENANCE != 0,
        is_drained: admin & ADMIN_DRAIN != 0 || weight? == 0,
        weight: weight?,
        check: match (check & CHECK_CONFIGURED != 0, check & CHECK_ENABLED != 0) {
            (false, _) => Check::Absent,
            (true, true) => Check::Enabled,
            (true, false) => Check::Disabled,
        },
        is_check_paused: check & CHECK_PAUSED != 0,
        last_probe: LastProbe {
            status: status?,
            credit: credit.parse().unwrap_or(0),
        },
        is_probing: check & CHECK_RUNNING != 0,
        has_agent_check: agent? & CHECK_ENABLED != 0,
        ..Server::new(backend, name)
    })
}

/// Returns the IDs of the `servers` that no command can address, because they are invalid or ambiguous.
pub(super) fn unaddressable_ids(servers: &[Server]) -> HashSet<&str> {
    let mut seen = HashSet::with_capacity(servers.len());
    let found = (servers.iter()).filter(|&it| !it.has_valid_name() || !seen.insert(it.id.as_str()));
    found.map(|it| it.id.as_str()).collect()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Parses `rows`, whose fields are the required ones of [`COLUMNS`].
    pub(in crate::sync) fn from_rows(rows: &[&str]) -> Vec<Server> {
        let header = COLUMNS[..REQUIRED_COLUMNS].join(" ");
        parse(&format!("1\n# {header}\n{}\n", rows.join("\n"))).unwrap()
    }

    const HEADER: &str = "1\n# be_id be_name srv_id srv_name srv_addr srv_op_state srv_admin_state \
        srv_uweight srv_iweight srv_time_since_last_change srv_check_status srv_check_result \
        srv_check_health srv_check_state srv_agent_state bk_f_forced_id srv_f_forced_id srv_fqdn \
        srv_port srvrecord srv_use_ssl srv_check_port srv_check_addr srv_agent_addr srv_agent_port\n";

    #[test]
    fn parses_the_output_of_haproxy_2_6() {
        let rows = "2 b 2 checked 127.0.0.1 0 0 1 1 0 8 2 0 6 0 0 0 - 81 - 0 0 - - 0\n\
                    2 b 4 v6 ::1 2 4 1 1 1 1 0 2 0 22 0 0 - 82 - 0 0 - - 0\n\
                    2 b 6 unix - 2 8 1 1 1 1 0 2 0 0 0 0 - 0 - 0 0 - - 0\n\
                    2 b 10 slot - 0 32 1 1 1 1 0 0 14 0 0 0 x.test 80 - 0 0 - - 0\n\n";
        let [checked, v6, unix, slot] = &parse(&format!("{HEADER}{rows}")).unwrap()[..] else {
            panic!("expected four servers");
        };
        assert_eq!((checked.backend(), checked.name()), ("b", "checked"));
        assert_eq!(
            (checked.health, checked.check),
            (Health::Down, Check::Enabled)
        );
        assert!(checked.last_probe.result().is_some() && v6.last_probe.result().is_none());
        assert_eq!(
            [&checked.address, &v6.address],
            ["127.0.0.1:81", "[::1]:82"]
        );
        assert!(v6.has_agent_check && !v6.in_maintenance);
        assert!(unix.is_drained && unix.address.is_empty() && !unix.is_empty_slot());
        assert!(slot.is_empty_slot() && slot.is_check_paused);
    }

    #[test]
    fn rejects_other_formats() {
        for response in ["", "Unknown command", "2\n# be_name", "1\n# be_name"] {
            assert!(parse(response).is_err(), "{response}");
        }
    }

    #[test]
    fn a_malformed_line_affects_only_its_server() {
        let rows = "2 b 1 truncated 127.0.0.1 0 0 1\n\
                    2 b 2 shifted 1 1 0 0 1 1 0 8 2 0 6 0 0 0 - 81 - 0 0 - - 0\n\
                    2 b 3 valid 127.0.0.1 0 0 1 1 0 8 2 0 6 0 0 0 - 81 - 0 8008 - - 0\n";
        let servers = parse(&format!("{HEADER}{rows}")).unwrap();
        let parsed = Vec::from_iter(servers.iter().map(|it| (it.name(), it.is_malformed)));
        assert_eq!(
            parsed,
            [("truncated", true), ("shifted", true), ("valid", false)]
        );
        assert_eq!(servers[2].check_address, "127.0.0.1:8008");
    }
}
