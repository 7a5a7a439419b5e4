//! The findings of `watchfire doctor` about the transports of gossip.

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use watchfire_api::{MemberStatus, Status};
use watchfire_daemon::clock;
use watchfire_daemon::gossip_source::{SourceAddress, prepare_connection};
use watchfire_daemon::overview::describe_gossip_faults;

use super::finding::Finding;
use super::see_runbook;
use crate::cli::text::count_with_noun;

/// The timeout of a test connection, which allows for one lost SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The maximum number of concurrent test connections.
const CONCURRENCY: usize = 256;

/// The maximum number of members that one finding names.
const LISTED: usize = 10;

/// Returns the faults that the running agent has noticed.
pub(super) fn diagnose_faults(status: &Status) -> impl Iterator<Item = Finding> {
    let problems = describe_gossip_faults(&status.local, LISTED);
    problems.into_iter().map(|problem| {
        let next = format!("{}; {}", problem.remedy, see_runbook(problem.section));
        Finding::problem("gossip", problem.found, next)
    })
}

/// Connects to the gossip port of every other live member, from the same address as the agent.
pub(super) fn test_tcp(status: &Status) -> Finding {
    let with_address =
        |member: &MemberStatus| Some((member.name.clone(), member.addr.parse().ok()?));
    let alive = status.members.iter().filter(|it| it.state == "alive");
    let (own, others): (Vec<(String, SocketAddr)>, Vec<_>) =
        (alive.filter_map(with_address)).partition(|(name, _)| *name == status.node);
    let mut source = own.first().map(|&(_, addr)| SourceAddress::if_local(addr));
    let mut failures = Vec::new();
    for members in others.chunks(CONCURRENCY) {
        std::thread::scope(|scope| {
            let tests = Vec::from_iter(members.iter().map(|&(_, to)| {
                let from = source.as_mut().and_then(|it| it.select(clock::now(), to));
                scope.spawn(move || connect(from, to))
            }));
            for ((name, addr), test) in members.iter().zip(tests) {
                if let Ok(Err(error)) = test.join() {
                    failures.push(format!("{name} ({addr}): {error}"));
                }
            }
        });
    }
    let tested = count_with_noun(others.len(), "other member");
    if failures.is_empty() {
        let found = format!("the gossip port accepts TCP connections from here ({tested} checked)");
        return Finding::ok("transfers", found);
    }
    let count = failures.len();
    failures.truncate(LISTED);
    Finding::problem(
        "transfers",
        format!(
            "TCP connections to the gossip port of {count} of {tested} fail, so this agent cannot fetch their \
             verdicts after a restart:\n{}",
            failures.join("\n")
        ),
        "open the gossip port for TCP between all servers, as for UDP",
    )
}

fn connect(from: Option<SocketAddr>, to: SocketAddr) -> io::Result<TcpStream> {
    let socket = prepare_connection(from, to)?;
    socket.connect_timeout(&to.into(), CONNECT_TIMEOUT)?;
    Ok(socket.into())
}
