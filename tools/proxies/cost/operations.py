"""Measures the CPU time and the memory of operations on many origins.

Each round runs $WATCHFIRE and the baseline in turn. An operation on an agent costs the time of the
command plus the agent's time beyond its idle work, without its probe threads. Set WATCHFIRE and WATCHFIRE_LIBRARY_DIR to a
release build.
"""

import argparse
import contextlib
import functools
import http.server
import itertools
import json
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from proxies.cost import inputs
from proxies.cost.large import Announcer, memory_mb
from proxies.cost.meters import CpuTime
from proxies.fixtures.edge import replace_file
from proxies.fixtures.haproxy_proxy import configure_origins
from proxies.fixtures.pop import NOT_IN_TABLE, UP, Table
from proxies.fixtures.sandbox import WATCHFIRE, running, wait_until

Figures = Iterator[tuple[str, float]]

# Valgrind stalls io_uring.
CONFIG = """\
node = {{ name = "a", state_dir = "state" }}
gossip = {{ bind = "127.0.0.1:{port}", key_file = "key" }}
probe = {{ allow = ["127.0.0.0/8"], threads = 1, backend = "epoll" }}
table = {{ path = "table", capacity = {capacity} }}
admin = {{ socket = "admin.sock" }}
defaults = {{ kind = "http", interval = "{interval}", timeout = "10s", rise = 1 }}
[origins]
files = []
"""
GOSSIP_PORTS = itertools.count(7946)
FOLLOW = '[[origins.follow]]\nkind = "haproxy"\nfiles = ["haproxy.cfg"]\n'


class Bench:
    """A program under test, in the directory of its `meter`."""

    def __init__(self, stack: contextlib.ExitStack, program: Path, meter: CpuTime, origins: int) -> None:
        self.stack, self.program, self.meter, self.origins = stack, program, meter, origins
        self.home = meter.home
        self.pid = 0
        self.new_servers = itertools.count(origins)
        # The first probes of few origins take 5 s at any interval, and a long one keeps probes out of the counts.
        self.interval = "3600s" if origins <= 250 else f"{max(5, origins // 2500)}s"

    def start_agent(self, source: str, entries: list[str]) -> float:
        """Starts an agent with the origins of `source`, and returns its cost until `entries` are Up and it is idle."""
        (self.home / "agent.toml").write_text(CONFIG.format(port=next(GOSSIP_PORTS), capacity=3 * self.origins, interval=self.interval) + source)
        subprocess.run([self.program, "key", "new", self.home / "key"], check=True, capture_output=True)
        command = self.meter.wrap([self.program, "run", "--config", "agent.toml"])
        agent = self.stack.enter_context(running(command, self.home / "agent.log"))
        wait_until("the agent", lambda: agent.poll() or (self.home / "admin.sock").exists())
        assert agent.poll() is None, "the agent has exited"
        self.pid = agent.pid
        self.table = Table(self.home / "table")
        for entry in entries:
            wait_until(f"{entry} to be Up", functools.partial(self.is_up, entry), 0.05, timeout_s=300)
        self.meter.wait_until_idle(self.pid)
        return self.meter.read(self.pid)

    def is_up(self, entry: str) -> bool:
        return self.table.verdict(entry) == UP

    def has_entry(self, entry: str) -> bool:
        return self.table.verdict(entry) != NOT_IN_TABLE

    def measure_changes(self, change: Callable[[int], str], count: int) -> float:
        """Returns the mean cost of `change`, which receives the number of a new server and returns its entry."""

        def apply() -> None:
            for server in itertools.islice(self.new_servers, count):
                wait_until("the new entry", functools.partial(self.has_entry, change(server)))

        return self.meter.during(self.pid, apply) / count

    def measure_command(self, *words: str) -> float:
        return self.meter.during(self.pid, lambda: self.meter.run([self.program, *words, "--socket", "admin.sock"]))


class ControlPlane(http.server.ThreadingHTTPServer):
    """Serves a list of targets. A request for the known list waits for a change, which keeps polls out of the idle work."""

    class Handler(http.server.BaseHTTPRequestHandler):
        server: "ControlPlane"

        def do_GET(self) -> None:
            with self.server.changed:
                self.server.changed.wait_for(lambda: self.headers["If-None-Match"] != f'"{hash(self.server.body)}"', 15)
            body = self.server.body
            is_known = self.headers["If-None-Match"] == (tag := f'"{hash(body)}"')
            self.send_response_only(304 if is_known else 200)
            for header in ("ETag", tag), ("Content-Type", "application/json"):
                self.send_header(*header)
            self.end_headers()
            self.wfile.write(b"" if is_known else body)

    def __init__(self, stack: contextlib.ExitStack, pools: list[list[int]]) -> None:
        super().__init__(("127.0.0.1", 0), self.Handler)
        self.changed = threading.Condition()
        self.publish(pools)
        self.source = f'[origins.remote]\nurl = "http://127.0.0.1:{self.server_port}/"\nevery = "1h"\n'
        threading.Thread(target=stack.enter_context(self).serve_forever, daemon=True).start()
        stack.callback(self.shutdown)

    def publish(self, pools: list[list[int]]) -> None:
        groups = [{"targets": [f"{inputs.ip(it)}:8080" for it in pool], "labels": {"name": f"p{n}"}} for n, pool in enumerate(pools)]
        with self.changed:
            self.body = json.dumps(groups).encode()
            self.changed.notify_all()

    def handle_error(self, *_: object) -> None:
        """Ignores a request whose agent has ended."""


def measure_setup(proxy: str, bench: Bench) -> Figures:
    name, generate = inputs.PROXIES[proxy]
    (bench.home / name).write_text(generate(bench.origins))
    for label, words in ("init", ["init", "--follow", "--dir", "etc", "--from"]), ("convert", ["config", "convert", proxy]):
        # The status is 1 if there is a warning, for example about this machine.
        yield f"{label}_{proxy}", bench.meter.run([bench.program, *words, name], statuses=(0, 1))
        yield f"{label}_{proxy}_mb", bench.meter.peak_mb
    assert "[[origins.follow]]" in (bench.home / "etc/agent.toml").read_text()


def measure_list(bench: Bench) -> Figures:
    pools = [list(range(first, first + inputs.POOL_SIZE)) for first in range(0, bench.origins, inputs.POOL_SIZE)]
    plane = ControlPlane(bench.stack, pools)
    yield "start", bench.start_agent(plane.source, [f"p{n}/{inputs.ip(it)}:8080" for n, pool in enumerate(pools) for it in pool])
    yield "status", bench.measure_command("status")
    yield "top", bench.measure_command("top", "--once")
    config = bench.home / "agent.toml"
    config.write_text(config.read_text().replace('every = "1h"', 'every = "1s"'))
    subprocess.run([bench.program, "reload", "--socket", bench.home / "admin.sock"], check=True, capture_output=True)

    def replace_target(server: int) -> str:
        pools[0][0] = server
        plane.publish(pools)
        return f"p0/{inputs.ip(server)}:8080"

    # The first response after a reload is validated in full.
    bench.measure_changes(replace_target, 1)
    yield "changed_target", bench.measure_changes(replace_target, 3)
    yield "changed_target_mb", memory_mb(bench.pid, "VmHWM")


def measure_group(bench: Bench) -> Figures:
    entries = [f"p0/{inputs.ip(it)}:8080" for it in range(bench.origins)]
    yield "group_start", bench.start_agent(ControlPlane(bench.stack, [list(range(bench.origins))]).source, entries)
    yield "group_why", bench.measure_command("why", "p0")
    yield "group_drain", bench.measure_command("origin", "drain", "p0")


def measure_edit(bench: Bench) -> Figures:
    file, text = bench.home / "haproxy.cfg", inputs.haproxy(bench.origins, bench.interval)
    file.write_text(text)
    yield "followed_start", bench.start_agent(FOLLOW, [f"p{it // inputs.POOL_SIZE}/s{it}" for it in range(bench.origins)])

    def edit(server: int) -> str:
        replace_file(file, text.replace(f"s0 {inputs.ip(0)}:", f"s{server} {inputs.ip(server)}:"))
        time.sleep(0.1)
        (bench.home / "table.haproxy-loaded").touch()
        return f"p0/s{server}"

    # An agent that sees an edit within 20 ms converts the file twice.
    yield "followed_edit", min(bench.measure_changes(edit, 1) for _ in range(3))


def measure_names(bench: Bench) -> Figures:
    backend = "backend b{0}\n option httpchk GET /health\n server-template s 2 site-{0}.example:8080 check inter {1} rise 1 resolvers dns\n"
    (bench.home / "haproxy.cfg").write_text(inputs.haproxy(0) + "".join(backend.format(n, bench.interval) for n in range(bench.origins)))
    announcer = bench.stack.enter_context(Announcer([bench.home / "table"]))
    for n in range(bench.origins):
        announcer.announce(n, [f"{inputs.ip(n)}:8080"])
    bench.start_agent(FOLLOW, [f"b{n}/{inputs.ip(n)}:8080" for n in range(bench.origins)])

    def announce(server: int) -> str:
        announcer.announce(0, [f"{inputs.ip(server)}:8080"])
        return f"b0/{inputs.ip(server)}:8080"

    yield "changed_address", bench.measure_changes(announce, 50)


SCENARIOS: dict[str, Callable[[Bench], Figures]] = {
    "list": measure_list,
    "group": measure_group,
    "edit": measure_edit,
    "names": measure_names,
    **{proxy: functools.partial(measure_setup, proxy) for proxy in inputs.PROXIES},
}


@contextlib.contextmanager
def serve_origins() -> Iterator[None]:
    proxies = "frontend origins\n bind :8080\n http-request return status 200\n"
    with tempfile.TemporaryDirectory() as home, configure_origins(Path(home), proxies).run():
        yield


def play(scenario: str, program: Path, meter: type[CpuTime], origins: int) -> dict[str, float]:
    with tempfile.TemporaryDirectory(dir="/dev/shm") as home, contextlib.ExitStack() as stack:
        return dict(SCENARIOS[scenario](Bench(stack, program.resolve(), meter(Path(home)), origins)))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", nargs="+", choices=SCENARIOS, default=list(SCENARIOS))
    parser.add_argument("--baseline", type=Path, help="another program, such as the last release")
    parser.add_argument("--origins", type=int, default=50_000)
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--json", action="store_true", help="print the medians as JSON")
    args = parser.parse_args()
    programs = [WATCHFIRE, *filter(None, [args.baseline])]
    runs: dict[str, list[list[float]]] = {}
    with serve_origins():
        for number in range(args.rounds):
            for scenario in args.only:
                for side, program in enumerate(programs):
                    print(f"round {number + 1} of {args.rounds}: {scenario} with {program}", file=sys.stderr, flush=True)
                    for name, value in play(scenario, program, CpuTime, args.origins).items():
                        runs.setdefault(name, [[] for _ in programs])[side].append(value)
    medians = {name: [round(statistics.median(values)) for values in sides] for name, sides in runs.items()}
    head = f"{'Milliseconds, or MB':24}{'Watchfire':>10}" + f"{'Baseline':>10}" * bool(args.baseline)
    lines = (f"{name:24}" + "".join(f"{value:10}" for value in values) for name, values in medians.items())
    print(json.dumps(medians) if args.json else "\n".join([head, *lines]))
