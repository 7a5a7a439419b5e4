"""Upgrades a POP from the last release to this build and rolls it back, under client traffic.

Each server keeps the release's nginx module and C client running. Neither proxy retries, and most origins answer
clients with 503, so a lost verdict, override or origin fails requests. The first run builds the release, unless
WATCHFIRE_RELEASE_DIR names a directory with its `watchfire` and `libwatchfire_table.so`.
"""

import argparse
import contextlib
import functools
import json
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from proxies.drivers.nginx import Nginx
from proxies.fixtures.builds import RELEASE, RELEASE_COMMIT, THIS, Build, of_commit
from proxies.fixtures.nginx_proxy import TEMP_PATHS, servers
from proxies.fixtures.pop import Host, Pop, origins_file
from proxies.fixtures.sandbox import (
    ENTRY_POINT,
    is_listening,
    running,
    terminate,
    wait_until,
)
from proxies.fixtures.traffic import Clients, Origin, clients

SERVERS = range(3)
NGINX_PORT, C_PORT = 8000, 8100
# The requests per second to each proxy.
RATE = 40
# The agents follow nginx's pool `shop`. The C client's pool `own` has its origins in a file, or from `origin add`.
POOLS = ("shop", "own")
CHECK = '[defaults]\nkind = "http"\npath = "/health"\n'
# The checks rely on the built-in timeout until the upgrade step appends one to this text.
AGENT = """
[reports]
socket = "reports-{index}.sock"
[[origins.follow]]
kind = "nginx"
files = ["nginx-{index}/nginx.conf"]
health_path = "/health"
[defaults]
interval = "500ms"
rise = 1
fall = 2
"""
UPGRADE_STEP = 'timeout = "2s"\n'


def select_fields(records: Sequence[Any], fields: str) -> set[str]:
    """Returns each of `records` as a text with the given fields. A later release may add other fields."""
    return {json.dumps({field: record[field] for field in fields.split()}) for record in records}


class Roll:
    def __init__(self, stack: contextlib.ExitStack, release: Build) -> None:
        self.stack = stack
        self.release = release
        self.origins = [stack.enter_context(contextlib.closing(Origin(f"127.0.1.{n}"))) for n in range(1, 8)]
        # The canary always serves clients, so its verdict can change without a failed request.
        self.healthy, self.canary, self.failing, self.forced, self.drained, self.added, self.spare = self.origins
        self.failing.status = self.added.status = 503
        self.loads: list[Clients] = []
        # The records that each server has had, by their kind. None may disappear.
        self.known: list[dict[str, set[str]]] = [{} for _ in SERVERS]

    def start(self) -> None:
        """Starts the release on every server, and its proxies and their clients."""
        listed = origins_file({f"own/{origin.address}": origin.address for origin in self.origins if origin is not self.added})
        hosts = [Host(f"127.0.0.1:{7946 + index}") for index in SERVERS]
        self.pop = Pop(self.stack, CHECK + listed, hosts, "", self.release.program)
        for index in SERVERS:
            self.write_nginx_file(index)
            self.append_settings(index, AGENT.format(index=index))
        self.replace_agents(SERVERS, self.release)
        c_proxy = self.compile_c_proxy()
        for index in SERVERS:
            self.pop.command("origin", "add", f"own/{self.added.address}", self.added.address, "kind=http", "path=/health", index=index)
            self.start_proxies(index, c_proxy)
        self.override(0, "down", self.forced)
        self.override(1, "drain", self.drained)
        self.pop.command("member", "evict", "edge-9", "--why", "broken")
        self.wait_until_converged()
        for origin in (self.failing, self.added):
            self.wait_for_verdict(origin, "down")
        self.loads = [self.stack.enter_context(clients(port + index, RATE)) for index in SERVERS for port in (NGINX_PORT, C_PORT)]
        self.wait_for_traffic(self.healthy, self.canary, self.spare)
        for origin in (self.failing, self.forced, self.drained, self.added):
            origin.client_status = 503

    def append_settings(self, index: int, text: str) -> None:
        with (self.pop.home / f"agent-{index}.toml").open("a") as file:
            file.write(text)

    def write_nginx_file(self, index: int) -> None:
        home = self.pop.home
        (home / f"nginx-{index}").mkdir()
        (home / f"nginx-{index}/nginx.conf").write_text(
            f"load_module {Nginx.build(self.release)}/ngx_http_watchfire_module.so;\n"
            "user root root; daemon off; pid nginx.pid; error_log stderr notice; worker_processes 2; events {}\n"
            f"http {{ access_log off; {' '.join(f'{name}_temp_path temp;' for name in TEMP_PATHS)}\n"
            f"watchfire; watchfire_table {home}/table-{index}; watchfire_reports {home}/reports-{index}.sock;\n"
            f"upstream shop {{ {servers(self.origins, 'max_fails=0')} }}\n"
            f"server {{ listen 127.0.0.1:{NGINX_PORT + index}; location / {{ proxy_pass http://shop; proxy_next_upstream off; }} }} }}\n"
        )

    def compile_c_proxy(self) -> Path:
        source, program = self.release.source_dir / "agent/table/c/examples/proxy.c", self.pop.home / "c-proxy"
        subprocess.run(["cc", "-pthread", "-I", self.release.include_dir, source, self.release.library, "-o", program], check=True)
        return program

    def start_proxies(self, index: int, c_proxy: Path) -> None:
        home = self.pop.home
        env = {"LD_LIBRARY_PATH": str(Nginx.build(self.release))}
        self.stack.enter_context(Nginx(home / f"nginx-{index}", port=NGINX_PORT + index, env=env).run())
        options = [f"table={home}/table-{index}", f"reports={home}/reports-{index}.sock"]
        command = [str(c_proxy), str(C_PORT + index), "1", "own", *(origin.address for origin in self.origins), "--", *options]
        self.stack.enter_context(running(command, home / f"c-proxy-{index}.log", env))
        wait_until("the C client", lambda: is_listening(C_PORT + index))

    def query(self, index: int, *words: str) -> list[Any]:
        output = self.pop.command(*words, "--json", index=index, check=False).stdout
        return [json.loads(line) for line in output.splitlines()]

    def override(self, index: int, operation: str, origin: Origin) -> None:
        for pool in POOLS:
            self.pop.command("origin", operation, f"{pool}/{origin.address}", "--why", "the roll", index=index)

    def wait_for_verdict(self, origin: Origin, verdict: str) -> None:
        def has_verdict(index: int) -> bool:
            verdicts = {entry["name"]: entry["verdict"] for entry in self.query(index, "table", "dump")[0]["origins"]}
            return all(verdicts.get(f"{pool}/{origin.address}") == verdict for pool in POOLS)

        for index in SERVERS:
            wait_until(f"{origin.address} to be {verdict} on edge-{index}", functools.partial(has_verdict, index), 0.1)

    def wait_for_traffic(self, *origins: Origin) -> None:
        """Waits until every proxy sends its requests to exactly these origins."""

        def uses_origins(load: Clients) -> bool:
            self.assert_no_failure()
            return load.sample(2 * len(self.origins)) == {origin.address for origin in origins}

        for load in self.loads:
            wait_until(f"the traffic of the proxy on port {load.port}", functools.partial(uses_origins, load))

    def wait_until_converged(self) -> None:
        """Waits until all agents share the same checks, and each steers both of its proxies."""

        def has_converged() -> bool:
            self.assert_no_failure()
            statuses = [self.query(index, "status")[0] for index in SERVERS]
            return sum(status["checks_probed"] for status in statuses) == statuses[0]["checks"] and all(
                [member["state"] for member in status["members"]] == ["alive"] * len(SERVERS)
                and len(status["generations"]) == 1
                and [proxy["state"] for proxy in status["local"]["followed"]] == ["steering"]
                and [integration["matched"] for integration in status["integrations"]] == [len(self.origins)] * len(POOLS)
                for status in statuses
            )

        wait_until("the same checks, one prober for each, and the heartbeats of both proxies", has_converged, 0.2)

    def assert_no_failure(self) -> None:
        for load in self.loads:
            assert not load.failures, f"{len(load.failures)} requests to port {load.port} have failed, the first with {load.failures[0]}"

    def assert_nothing_lost(self, index: int) -> None:
        """Asserts that the server has every record that it has had before."""
        status = self.query(index, "status")[0]
        spans = [span for span in self.query(index, "events", "--kind", "down") if span["ended_ms"]]
        current = {
            "overrides": select_fields(self.query(index, "origin", "list")[0]["overrides"], "name op who why at_ms until_ms"),
            "evictions": select_fields(status["evictions"], "name op why"),
            "origins": select_fields(self.query(index, "table", "dump")[0]["origins"], "name"),
            "added origins": select_fields(self.query(index, "origin", "added")[0]["added"], "name address"),
            "events": select_fields(self.query(index, "events"), "id origin from to reason since_ms"),
            "outages": select_fields(spans, "origin began_ms"),
        }
        for kind, records in current.items():
            lost = self.known[index].get(kind, set()) - records
            assert not lost, f"edge-{index} has lost {len(lost)} {kind}, such as {min(lost)}"
            assert records, f"edge-{index} has no {kind}"
        self.known[index] = current

    def verify(self, index: int) -> None:
        """Lets a verdict and an override from server `index` reach every proxy, and makes that server store new records."""
        self.wait_until_converged()
        for status, verdict, used in ((503, "down", []), (200, "up", [self.canary])):
            self.canary.status = status
            self.wait_for_verdict(self.canary, verdict)
            self.wait_for_traffic(self.healthy, self.spare, *used)
        for operation, used in (("drain", []), ("auto", [self.spare])):
            self.override(index, operation, self.spare)
            self.wait_for_traffic(self.healthy, self.canary, *used)
        name = f"extra-{len(self.known[index].get('overrides', ()))}"
        for server in SERVERS:
            self.pop.command("origin", "add", name, self.healthy.address, "kind=http", "path=/health", index=server)
        self.pop.command("origin", "down", name, "--for", "1h", index=index)
        self.wait_until_converged()
        outages = self.query(index, "outages")[0]
        assert len(outages["servers"]) == len(SERVERS) and not outages["unanswered"], f"a member has not sent its history: {outages}"
        for server in SERVERS:
            self.assert_nothing_lost(server)

    def follow_upgrade_steps(self) -> None:
        """Follows the changelog's steps that precede the first upgrade."""
        for index in SERVERS:
            self.append_settings(index, UPGRADE_STEP)
            self.pop.command("reload", index=index)

    def replace_agents(self, indexes: Sequence[int], build: Build) -> None:
        """Stops the agents of these servers, and then starts `build` on their state."""
        for index in indexes:
            terminate(self.pop.processes[index])
        for index in indexes:
            self.pop.programs[index] = build.program
            self.pop.start(index)

    def report(self, step: str) -> None:
        self.assert_no_failure()
        counts = ", ".join(f"{kind}: {len(records)}" for kind, records in self.known[0].items())
        print(f"{step}: none of {sum(load.sent for load in self.loads)} requests failed (on edge-0, {counts})", flush=True)


def play(release: Build) -> None:
    with contextlib.ExitStack() as stack:
        roll = Roll(stack, release)
        roll.start()
        roll.verify(0)
        roll.follow_upgrade_steps()
        roll.verify(0)
        roll.report(f"{RELEASE} after the upgrade steps")
        # The peers would restore a lost override, so the second round replaces all agents at once.
        for groups in ([[index] for index in SERVERS], [[*SERVERS]]):
            for name, build in (("this build", THIS), (RELEASE, release)):
                for indexes in groups:
                    roll.replace_agents(indexes, build)
                    roll.verify(indexes[0])
                    roll.report(f"{name} on {', '.join(f'edge-{index}' for index in indexes)}")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--play", action="store_true", help=argparse.SUPPRESS)
    args = parser.parse_args()
    release = of_commit(RELEASE_COMMIT)
    if not args.play:
        # The sandbox has no network, so the release had to be built outside.
        return subprocess.run([sys.executable, ENTRY_POINT, "roll", "--play"], check=False).returncode
    play(release)
    return 0
