"""The events that an operator causes, and those that only observe.

An event that is no generator blocks, and postpones all later events by the time that it takes.
"""

import contextlib
import dataclasses
import http.client
import json
import os
import re
import socket
import threading
import time
from collections.abc import Sequence
from typing import Any

from proxies.drivers.envoy import Envoy
from proxies.drivers.haproxy import Haproxy
from proxies.drivers.varnish import Varnish
from proxies.fixtures import network
from proxies.fixtures.edge import TENANT_USER, replace_file
from proxies.fixtures.sandbox import wait_until
from proxies.harness import faults
from proxies.harness.configs.base import Config
from proxies.harness.faults import Steps
from proxies.harness.installation import REPORTS_SOCKET
from proxies.harness.scenario import Json, Member
from proxies.harness.testbed import Side, Testbed, for_each

# An origin that has just restarted passes its probes, but answers its clients with this status.
WARMING_UP = 425
# More warm VCLs than the agent has links.
BURST_RELOADS = 70
# The time between the upgrades of two servers.
UPGRADE_PAUSE_S = 2


def observe(bed: Testbed) -> None:
    """Does nothing, and only anchors its measures."""


def edit(bed: Testbed, pool: str = "", hosts: Sequence[str] = (), check: Json | None = None, **options: Any) -> None:
    """Writes the proxy's files with other `hosts` or fields of the `check` in `pool`, and with the site's `options`."""
    if pool:
        found = bed.find_pool(pool)
        found.members = [*map(Member, hosts)] or found.members
        found.check = dataclasses.replace(found.check, **check or {})
    bed.site.options.update(options)
    bed.write_files()


def set_permissions(bed: Testbed, mode: int, owner: int) -> None:
    bed.site.options.update(mode=mode, owner=owner)
    for proxy in bed.proxies:
        proxy.server.path(proxy.file).chmod(mode)
        os.chown(proxy.server.path(proxy.file), owner, owner)


def reload(bed: Testbed) -> None:
    for_each(bed.proxies, lambda proxy: proxy.driver.reload(proxy.is_invalid))


def reload_in_background(bed: Testbed) -> None:
    """Reloads without waiting. Envoy gets changed clusters, because it would ignore the same ones."""
    if bed.site.proxy == "envoy":
        edit(bed, revision=bed.site.options.get("revision", 0) + 1)
    threading.Thread(target=reload, args=[bed]).start()


def rejected_reload(bed: Testbed) -> None:
    edit(bed, is_invalid=True)
    reload(bed)
    run_watchfire(bed, "reload --loaded-by nginx")
    edit(bed, is_invalid=False)


def partly_rejected_reload(bed: Testbed) -> None:
    if bed.site.proxy == "envoy":
        edit(bed, is_partly_invalid=True)
        reload(bed)
    # The agent must read the file before the operator corrects it.
    time.sleep(2)
    edit(bed, is_partly_invalid=False)


def hot_restart(bed: Testbed) -> None:
    for side in bed.sides:
        proxy = side.proxies[0]
        if isinstance(proxy.driver, Envoy):
            proxy.driver.wait_for_drain()
            threading.Thread(target=_use_old_connections, args=(bed, side, proxy), daemon=True).start()
    for_each(bed.proxies, lambda proxy: proxy.driver.hot_restart(proxy.is_invalid))


def _use_old_connections(bed: Testbed, side: Side, proxy: Config) -> None:
    """Sends requests to the current process until it has closed three connections."""
    pool = proxy.pools[0].name
    connections = [http.client.HTTPConnection("shop") for _ in range(3)]
    for connection in connections:
        connection.auto_open = 0
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.connect(str(proxy.socket))
    for connection in connections:
        with contextlib.suppress(OSError, http.client.HTTPException):
            while True:
                connection.request("GET", f"/{pool}/0", headers={"X-Request": "0"})
                response = connection.getresponse()
                response.read()
                if response.status != 200 and not response.getheader("X-Background"):
                    bed.record("failed", side, pool, f"single:{response.status}")
                time.sleep(0.125)


def reload_many_times(bed: Testbed) -> None:
    for proxy in bed.proxies:
        if not isinstance(proxy.driver, Varnish):
            proxy.driver.reload(proxy.is_invalid)
            continue
        for _ in range(BURST_RELOADS if proxy.has_watchfire else 1):
            proxy.driver.hot_restart(proxy.is_invalid)


def restart_proxies(bed: Testbed) -> None:
    for_each(bed.proxies, lambda proxy: proxy.start())


def run_watchfire(bed: Testbed, words: str) -> None:
    for_each(bed.installations(), lambda installation: installation.command(words))


def upgrade(bed: Testbed) -> None:
    """Upgrades one server after the other from the site's release to each side's own build."""

    def upgrade_side(side: Side) -> None:
        for installation in side.installations:
            assert side.build
            installation.upgrade(side.build)
            time.sleep(UPGRADE_PAUSE_S)

    for_each(bed.sides, upgrade_side)


def drain_server(bed: Testbed, pool: str, indexes: Sequence[int]) -> Steps:
    """Drains servers with an override. The proxy alone uses its own command, if it has one."""

    def drain_side(side: Side) -> None:
        found = bed.find_pool(pool)
        for index in indexes:
            if side.installations:
                side.installations[0].command(f"origin drain --yes {side.proxies[0].name_origin(found, index)}")
            else:
                for proxy in side.proxies:
                    proxy.set_maintenance(found, index, True)

    threading.Thread(target=for_each, args=[bed.sides, drain_side]).start()
    yield 0


def add_container_bridge(bed: Testbed, hosts: Sequence[str]) -> None:
    """Gives every server a Docker bridge, whose /24 contains `hosts`. Their packets still go to the common origins."""
    prefix = hosts[0].rpartition(".")[0]
    for number, side in enumerate(bed.sides):
        lines = ["link add name docker0 up type bridge", f"address add {prefix}.254/24 dev docker0"]
        lines += [f"route add {host} via 10.2.{number}.254" for host in hosts]
        for config in side.configs:
            network.run([*config.server.host.enter, "ip", "-batch", "-"], "\n".join(lines))


def tap_reports(bed: Testbed) -> None:
    """Records the figure "reported" for each report of a sync process, with its pool and its kind."""

    def relay(tap: socket.socket, side: Side, agent: str) -> None:
        while report := tap.recv(4096):
            for pool in re.findall(rb'(?:^|origin=")(\w+)/', report):
                bed.record("reported", side, pool.decode(), "connection" if b"connect_time" in report else "response")
            with contextlib.suppress(OSError):
                tap.sendto(report, agent)

    for side in bed.sides:
        for installation in side.installations:
            installation.reports_socket = "/run/tap.sock"
            tap = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
            tap.bind(str(installation.server.path(installation.reports_socket)))
            threading.Thread(target=relay, args=(tap, side, str(installation.server.path(REPORTS_SOCKET))), daemon=True).start()


def stop(bed: Testbed, process: str) -> None:
    """Stops the "agent" or the "sync" process on every server."""
    agents = [installation.agent for installation in bed.installations() if installation.agent and process == "agent"]
    for agent in agents:
        agent.terminate()
    for agent in agents:
        agent.wait()
    for installation in bed.installations():
        if process == "sync" and installation.sync:
            installation.sync.stop()


def start(bed: Testbed, process: str) -> None:
    for installation in bed.installations():
        if process == "agent":
            installation.start_agent(waits=False)
        elif installation.sync:
            installation.sync.is_enabled = True


def restart_sync(bed: Testbed) -> None:
    for installation in bed.installations():
        if installation.sync:
            installation.sync.restart()


def move_origins(bed: Testbed, moved: dict[str, str]) -> None:
    """Gives hand-written origins other hosts than the proxy has."""
    for installation in bed.installations():
        installation.write_origins(moved)
    run_watchfire(bed, "reload")


def add_tenant_origins(bed: Testbed, pool: str, hosts: Sequence[str]) -> None:
    """Lets a tenant define the names that HAProxy and Varnish have for `hosts`, with a check that fails."""
    text = "".join(
        f'[[origin]]\nname = "{pool}{separator}s{index}"\naddress = "{host}:8080"\nexpect = "204"\ninterval = "500ms"\n'
        for index, host in enumerate(hosts)
        for separator in "/_"
    )
    for installation in bed.installations():
        replace_file(installation.server.path("/etc/watchfire/origins.d/tenant.toml"), text, owner=TENANT_USER)


def maintain(bed: Testbed, pool: str, index: int, seconds: float = 0) -> Steps:
    """Takes a server out with the proxy's own command."""
    for proxy in bed.proxies:
        proxy.set_maintenance(bed.find_pool(pool), index, True)
    yield seconds
    for proxy in bed.proxies:
        proxy.set_maintenance(bed.find_pool(pool), index, False)


def rolling_restart(
    bed: Testbed, pool: str, hosts: Sequence[str], how: str, down_s: float, gap_s: float, warm_s: float = 0, maintains: bool = False
) -> Steps:
    """Restarts `hosts` in turn. Each answers "503", or does "stop" or "crash", for `down_s`, warms up, and then works for `gap_s`."""
    for index, host in enumerate(hosts):
        for _ in maintain(bed, pool, index) if maintains else [0]:
            # The requests that are under way must end before the origin stops.
            yield 0.2 if maintains else 0
            if how == "stop":
                yield from faults.block(bed, how, [host], down_s)
            elif how == "crash":
                yield from faults.crash(bed, [host], down_s)
            else:
                yield from faults.behave(bed, [host], down_s, probe_status=503, client_status=503)
            if warm_s:
                yield from faults.behave(bed, [host], warm_s, client_status=WARMING_UP)
            yield gap_s


def switch(bed: Testbed, pool: str, to: str, lead_s: float) -> None:
    """Starts the idle pool `to`, and after `lead_s` reloads the proxies so that it serves in place of `pool`."""
    list(faults.unblock(bed, [member.host for member in bed.find_pool(to).members if not member.is_backup]))
    time.sleep(lead_s)
    replace_pool(bed, pool, to)
    reload(bed)


def replace_pool(bed: Testbed, pool: str, to: str) -> None:
    """Edits the proxies' files, so that `to` serves in place of `pool` after the next reload."""
    bed.find_pool(pool).replaced_by = to
    bed.write_files()


def await_takeover(bed: Testbed) -> None:
    """Fails unless this build replaces all of the proxy's checks."""
    for proxy in bed.sides[0].proxies:
        wait_until("the takeover", proxy.is_taken_over, 0.2)


def await_output(bed: Testbed, words: str, text: str) -> None:
    """Fails unless a subcommand of this build prints `text`."""
    wait_until(f"{text} in {words}", lambda: text in bed.installations()[0].command(words), 0.2)


def read_verdicts(bed: Testbed) -> None:
    """Records the figure "verdict" for each entry of the first server's table."""
    for side in bed.sides[:-1]:
        for entry in json.loads(side.installations[0].command("table dump --json"))["origins"]:
            bed.record("verdict", side, entry["name"], entry["verdict"])


def read_displayed_rate(bed: Testbed, seconds: float, unseen_per_s: float = 0) -> None:
    """Records the relative "rate_error" of `status` against the last `seconds`. The origins do not see TCP probes."""
    since = time.monotonic() - seconds
    probes = [record for record in bed.read_records() if record.figure == "probes" and record.at > since]
    for side in bed.sides[:-1]:
        times: dict[str, list[float]] = {}
        for probe in probes:
            if probe.side == side.name:
                times.setdefault(probe.subject, []).append(probe.at)
        real = unseen_per_s + sum((len(series) - 1) / (series[-1] - series[0]) for series in times.values() if series[-1] > series[0])
        shown = re.findall(r"The POP sends ([\d.]+) probes/s", side.installations[0].command("status"))
        bed.record("rate_error", side, detail=abs(float(shown[0]) / real - 1) if shown else 1)


def sample_avoidance(bed: Testbed, samples: int, gap_s: float) -> Steps:
    """Records the figure "avoided" for each server that one HAProxy after another avoids."""
    for sample in range(samples):
        for side in bed.sides[:-1]:
            proxy = side.proxies[sample % len(side.proxies)]
            assert isinstance(proxy.driver, Haproxy)
            for name, state in proxy.driver.servers().items():
                if state.health == "stopping":
                    bed.record("avoided", side, name.partition("/")[0])
        yield gap_s


def count_local_downs(bed: Testbed, pool: str) -> None:
    """Records the figure "local_down" for each local Down in `pool` that an agent has logged so far."""
    for side in bed.sides:
        for installation in side.installations:
            for line in installation.server.read_log("watchfire").splitlines():
                if "marked Down on this server only" in line and re.search(rf"\b{pool}[/_]", line):
                    bed.record("local_down", side, pool)


def sample_probe_rate(bed: Testbed) -> None:
    """Records the figure "shown", which is the POP's measured probes per second in one agent's status."""
    for side in bed.sides[:-1]:
        rate = side.installations[0].status().get("local", {}).get("measured_probes_per_hour") or 0
        bed.record("shown", side, "status", str(rate / 3600))
