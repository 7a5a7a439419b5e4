"""The events that happen to origins, networks and Watchfire's processes.

Each is a generator that yields the seconds until its next step. Without `seconds`, a fault never ends.
"""

import contextlib
import json
import math
import signal
import socket
import time
from collections.abc import Iterator, Sequence
from typing import Any

from proxies.fixtures import network
from proxies.fixtures.zone import Zone
from proxies.harness.installation import REPORTS_SOCKET
from proxies.harness.testbed import Testbed

Steps = Iterator[float]
Hosts = Sequence[str]

RULES = {
    "drop": "drop",
    "refuse": network.REFUSE,
    # A process that stops gracefully completes the requests that it has accepted.
    "stop": f"tcp flags == syn {network.REFUSE}",
    "close-check-port": f"tcp dport {network.CHECK_PORT} {network.REFUSE}",
}


def behave(bed: Testbed, hosts: Hosts, seconds: float = math.inf, **changes: Any) -> Steps:
    """Changes the way in which `hosts` answer."""
    before = {host: bed.set_behaviour(host, changes) for host in hosts}
    yield seconds
    for host, fields in before.items():
        bed.set_behaviour(host, fields)


def pause(bed: Testbed, hosts: Hosts, seconds: float, at_probe: bool = False) -> Steps:
    """Delays all responses of `hosts`, from now or from their next probe."""
    # nginx alone sends no probes.
    probe = "any_probe" if bed.site.proxy == "nginx" else "own_probe"
    for host in hosts:
        bed.send({"pause": [host, {"seconds": seconds, "begins": probe if at_probe else "now"}]})
    yield seconds


def _match(field: str, hosts: Hosts) -> str:
    return f"ip {field} {{ {', '.join(hosts)} }}" if hosts else ""


def block(bed: Testbed, how: str, hosts: Hosts = (), seconds: float = math.inf, server: int | None = None) -> Steps:
    """Filters the packets to `hosts`, or to all origins, from one `server` or from all."""
    rule = f"{_match('daddr', hosts)} {'' if server is None else network.from_server(server)} {RULES.get(how, how)}"
    bed.filters.append(rule)
    network.set_filter(bed.filters)
    yield seconds
    bed.filters = [other for other in bed.filters if other is not rule]
    network.set_filter(bed.filters)


def unblock(bed: Testbed, hosts: Hosts) -> Steps:
    """Ends the blocks that name exactly these `hosts`."""
    bed.filters = [rule for rule in bed.filters if not rule.startswith(_match("daddr", hosts))]
    network.set_filter(bed.filters)
    yield 0


def block_non_owner(bed: Testbed, how: str, pool: str, seconds: float) -> Steps:
    """Blocks the first server at an origin that another server probes, so that only reports show it."""
    first = bed.installations()[0]
    entries = json.loads(first.command("table dump --json"))["origins"]
    foreign = {entry["name"] for entry in entries if entry["owner"] != "edge-1"}
    found = bed.find_pool(pool)
    hosts = [host for index, host in enumerate(found.hosts) if first.proxy.name_origin(found, index) in foreign]
    assert hosts, f"the first server owns every check of {pool}; add an origin or a server"
    yield from block(bed, how, hosts[:1], seconds, server=0)


def lose_routes(bed: Testbed, hosts: Hosts, seconds: float = math.inf, server: int = 0) -> Steps:
    """Makes the route lookups of `server` for `hosts` fail with ENETUNREACH."""
    for is_routed in (False, True):
        for side in bed.sides:
            network.set_routes(side.configs[server].server.host, hosts, is_routed)
        yield 0 if is_routed else seconds


def lose_packets(bed: Testbed, percent: int, hosts: Hosts = (), seconds: float = math.inf) -> Steps:
    """Drops a share of the packets to and from the origins, at their receivers."""
    rule = f"numgen random mod 100 < {percent} drop"
    servers = [config.server.host.enter for side in bed.sides for config in side.configs]
    for enter in servers:
        network.replace_rules(enter, f"{_match('saddr', hosts)} tcp sport {network.ORIGIN_PORT} {rule};")
    yield from block(bed, rule, hosts, seconds)
    for enter in servers:
        network.replace_rules(enter, "")


def _restart(bed: Testbed, hosts: Hosts, how: str, notice_s: float, seconds: float, **changes: Any) -> Steps:
    """Applies `changes` for `seconds`, and blocks `hosts` after `notice_s`.

    The changes end before the block does. Otherwise a probe between the two would reach a process that has exited.
    """
    changed = behave(bed, hosts, **changes)
    next(changed)
    if notice_s:
        yield notice_s
    for _ in block(bed, how, hosts):
        yield seconds - notice_s
        next(changed, None)


def drain(bed: Testbed, hosts: Hosts, notice_s: float, seconds: float) -> Steps:
    """Fails the health path for `notice_s`, and refuses connections for the rest of `seconds`."""
    yield from _restart(bed, hosts, "refuse", notice_s, seconds, probe_status=503)


def crash(bed: Testbed, hosts: Hosts, seconds: float) -> Steps:
    """Refuses connections, and closes the running requests without a response."""
    yield from _restart(bed, hosts, "stop", 0, seconds, closes_requests=True)


def add_clients(bed: Testbed, pool: str, rate: float, seconds: float) -> Steps:
    """Sends `rate` further requests per second to `pool`."""
    bed.add_clients(bed.find_pool(pool), rate, seconds)
    yield seconds


def send_reports(bed: Testbed, pool: str, count: int, gap_s: float, severity: str = "", servers: Sequence[int] | None = None) -> Steps:
    """Reports the first server of `pool` in place of the proxies on `servers`. Without a `severity`, the reports are uncounted."""
    installations = bed.installations(servers)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as sender:
        for installation in installations * count:
            name = installation.proxy.name_origin(bed.find_pool(pool), 0)
            line = f'<11>1 - - - - {severity} [watchfire origin="{name}"]' if severity else name
            # A proxy loses its report in the same way.
            with contextlib.suppress(BlockingIOError):
                sender.sendto(line.encode(), str(installation.server.path(REPORTS_SOCKET)))
            yield gap_s / len(installations)


def partition(bed: Testbed, server: int, seconds: float) -> Steps:
    """Cuts a server off from gossip."""
    for is_connected in (False, True):
        for number, side in enumerate(bed.sides):
            if side.installations:
                network.set_gossip_link(number, server, is_connected)
        yield 0 if is_connected else seconds


def set_zone(bed: Testbed, label: str, **zone: Any) -> Steps:
    """Changes the answers for the name LABEL.test."""
    bed.zones[label] = Zone(**zone), time.monotonic()
    for host in zone.get("listed", []):
        bed.set_behaviour(host, {})
    yield 0


def _signal(bed: Testbed, process: str, servers: Sequence[int] | None, number: signal.Signals) -> None:
    for installation in bed.installations(servers):
        if target := installation.agent if process == "agent" else installation.sync:
            target.send_signal(number)


def kill(bed: Testbed, process: str, seconds: float, servers: Sequence[int] = (0,)) -> Steps:
    """Kills the "agent" for `seconds`, or the "sync" process, which its unit restarts."""
    _signal(bed, process, servers, signal.SIGKILL)
    yield seconds
    for installation in bed.installations(servers):
        installation.start_agent(waits=False)


def hang(bed: Testbed, process: str, seconds: float, servers: Sequence[int] | None = (0,)) -> Steps:
    _signal(bed, process, servers, signal.SIGSTOP)
    yield seconds
    _signal(bed, process, servers, signal.SIGCONT)


def starve(bed: Testbed, seconds: float, servers: Sequence[int] | None = None, wait_s: float = 0.3, run_s: float = 0.03) -> Steps:
    """Makes agents wait `wait_s` for each `run_s` of CPU time, as on a saturated server."""
    for _ in range(round(seconds / (wait_s + run_s))):
        yield from hang(bed, "agent", wait_s, servers)
        yield run_s


def break_sync(bed: Testbed, seconds: float) -> Steps:
    """Kills the sync processes, and makes their restarts fail."""
    units = [installation.sync for installation in bed.installations() if installation.sync]
    for unit in units:
        unit.options = "--no-such-option"
        unit.send_signal(signal.SIGKILL)
    yield seconds
    for unit in units:
        unit.options = ""
