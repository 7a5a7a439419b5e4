"""Measures `watchfire sync haproxy` with a real agent and a real HAProxy.

cpu          CPU time in steady state, paired with HAProxy's own checks at `inter 2s`
transitions  the time to apply a simultaneous change of half of the verdicts
reload       the time from the new worker's first response until all dead servers are down again
reports      the time until a failing server is reported, beside backends with 404s and dead ones
"""

import argparse
import contextlib
import http.client
import json
import signal
import socket
import statistics
import sys
import threading
import time
from collections.abc import Iterable, Iterator
from pathlib import Path

from proxies.drivers.haproxy import Haproxy
from proxies.fixtures import sandbox
from proxies.fixtures.contract import PORT
from proxies.fixtures.haproxy_proxy import configure, configure_origins, sync
from proxies.fixtures.pop import DOWN, UP, Pop, origins_file
from proxies.fixtures.sandbox import wait_until
from proxies.fixtures.traffic import clients

STABLE_PORT, FAILING_PORT = 8080, 8081
SERVERS_PER_BACKEND = 10
Figures = dict[str, list[float]]


def progress(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def cpu_seconds(pids: list[int]) -> float:
    files = (file for pid in pids for file in Path(f"/proc/{pid}/task").glob("*/schedstat"))
    return sum(int(file.read_text().split()[0]) for file in files) / 1e9


def cpu_percent(pids: list[int], seconds: float) -> float:
    before, start = cpu_seconds(pids), time.monotonic()
    time.sleep(seconds)
    return round(100 * (cpu_seconds(pids) - before) / (time.monotonic() - start), 2)


class Bench:
    """Backends of ten servers, each with its own address. Every second server can fail."""

    def __init__(self, stack: contextlib.ExitStack, backends: int) -> None:
        self.addresses = {
            f"b{n // SERVERS_PER_BACKEND}/s{n % SERVERS_PER_BACKEND}": (
                f"127.1.{n // 250}.{n % 250 + 1}:{FAILING_PORT if n % 2 else STABLE_PORT}"
            )
            for n in range(backends * SERVERS_PER_BACKEND)
        }
        self.failing = list(self.addresses)[1::2]
        self.pop = stack.enter_context(Pop.run("", 1, "[brake]\nenabled = false\n"))
        proxies = (
            f"listen origins\n bind :{STABLE_PORT},:{FAILING_PORT}\n server switch 127.0.0.1:1\n"
            f" http-request return status 503 if {{ dst_port {FAILING_PORT} }} {{ path /health }}"
            " !{ srv_is_up(switch) }\n"
            + "".join(f" http-request return status {n} if {{ path /e{n} }}\n" for n in (404, 502, 503))
            + " http-request return status 200\n"
        )
        self.origins = stack.enter_context(configure_origins(self.pop.home / "origins", proxies).run())
        interval = "5s" if backends > 10 else "100ms"
        self.pop.write_origins(origins_file(self.addresses, f'interval = "{interval}"'))
        progress(f"waiting for {len(self.addresses)} verdicts")
        for name in self.addresses:
            self.pop.table.wait_for(name, UP)

    def haproxy(self, keywords: str = "", option: str = "") -> contextlib.AbstractContextManager[Haproxy]:
        lines = ["backend shop"]
        for name, address in self.addresses.items():
            backend, server = name.split("/")
            if server == "s0":
                lines += [f"backend {backend}", option]
            lines.append(f" server {server} {address} {keywords}")
        lines += ["frontend clients", f" bind 127.0.0.1:{PORT + 1}", " default_backend b0", ""]
        return configure(self.pop.home, "\n".join(lines)).run()

    def set_health(self, healthy: bool) -> None:
        self.origins.admin(f"set server origins/switch state {'ready' if healthy else 'maint'}")
        for name in self.failing:
            self.pop.table.wait_for(name, UP if healthy else DOWN)

    def milliseconds_until(self, haproxy: Haproxy, health: str) -> float:
        """Times the change of the last server, and then verifies that all others preceded it."""
        start, last = time.monotonic(), self.failing[-1]
        wait_until(
            health, lambda: haproxy.servers(last.split("/")[0])[last].health == health, 0.002
        )
        elapsed = time.monotonic() - start
        servers = haproxy.servers()
        assert all(servers[name].health == health for name in self.failing)
        return round(elapsed * 1000, 1)


def measure_cpu(bench: Bench, args: argparse.Namespace) -> Figures:
    option = " option httpchk GET /health" if args.http else ""
    figures: Figures = {}

    def record(name: str, pids: list[int]) -> None:
        time.sleep(2)
        figures.setdefault(name, []).append(cpu_percent(pids, args.seconds))
        progress(f"{name}: {figures[name][-1]}")

    for _ in range(args.rounds):
        with bench.haproxy("check inter 2s", option) as haproxy:
            pids = [haproxy.process.pid, haproxy.pid()]
            record("own_checks_percent", pids)
            with sync(bench.pop) as process:
                record("sync_with_disabled_checks_percent", [*pids, process.pid])
                assert all(it.check == "disabled" for it in haproxy.servers().values())
        with bench.haproxy() as haproxy, sync(bench.pop) as process:
            record("sync_percent", [haproxy.process.pid, haproxy.pid(), process.pid])
    return figures


def measure_transitions(bench: Bench, args: argparse.Namespace) -> Figures:
    figures: Figures = {"down_ms": [], "up_ms": []}
    with bench.haproxy() as haproxy, sync(bench.pop) as process, clients(PORT + 1) as load:
        for _ in range(args.rounds):
            for health in ("down", "up"):
                # Probes spread the changes over their interval. The pause makes them simultaneous.
                time.sleep(1)
                process.send_signal(signal.SIGSTOP)
                try:
                    bench.set_health(health == "up")
                finally:
                    process.send_signal(signal.SIGCONT)
                figures[f"{health}_ms"].append(bench.milliseconds_until(haproxy, health))
                progress(f"{len(bench.failing)} servers {health}: {figures[f'{health}_ms'][-1]} ms")
    assert not load.failures, load.failures[:5]
    return figures


def measure_reload(bench: Bench, args: argparse.Namespace) -> Figures:
    times = []
    bench.failing = bench.failing[-args.dead :]
    bench.pop.write_origins(
        origins_file(
            {
                name: address
                if name in bench.failing
                else address.replace(f":{FAILING_PORT}", f":{STABLE_PORT}")
                for name, address in bench.addresses.items()
            },
            'interval = "5s"',
        )
    )
    time.sleep(3)
    bench.set_health(False)
    with bench.haproxy() as haproxy, sync(bench.pop), clients(PORT + 1) as load:
        for index in range(args.rounds):
            # The varying pause spreads the reloads over the polling interval.
            time.sleep(0.3 + index * 0.013 % 0.08)
            haproxy.reload()
            times.append(bench.milliseconds_until(haproxy, "down"))
            progress(f"reload {index + 1} of {args.rounds}: {times[-1]} ms")
    assert not load.failures, load.failures[:5]
    return {"down_again_ms": times}


def send_requests(requests: Iterable[tuple[str, str]], stop: threading.Event) -> None:
    """Sends each path of `requests` to its backend, and repeats that until `stop` is set."""
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", PORT + 2)) as client:
        while not stop.wait(0.1):
            for backend, path in requests:
                client.request("GET", path, headers={"Host": backend})
                client.getresponse().read()


@contextlib.contextmanager
def traffic(requests: Iterable[tuple[str, str]]) -> Iterator[None]:
    stop = threading.Event()
    thread = threading.Thread(target=send_requests, args=(requests, stop))
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def measure_reports(bench: Bench, args: argparse.Namespace) -> Figures:
    """One server of a busy backend starts to fail. The unit is the interval between two polls."""
    count, dead = args.backends, args.backends // 10
    poll_s = max(0.5, 0.005 * (count + dead + 1))
    lines = ["backend shop", "frontend hosts", f" bind 127.0.0.1:{PORT + 2}"]
    lines.append(" use_backend %[req.hdr(host)]")
    for name, address in bench.addresses.items():
        backend, server = name.split("/")
        if server == "s0":
            # Only the first server receives requests, so that the failing one is known.
            lines += [f"backend {backend}", " use-server s0 if TRUE"]
            lines.append(" http-response redirect location / if { status 502 }")
        lines.append(f" server {server} {address}")
    lines += [f"backend dead{n}\n server-template s 10 127.0.0.1:1 disabled" for n in range(dead)]
    haproxy = configure(bench.pop.home, "\n".join(lines) + "\n")
    noise = [(f"dead{n}", "/") for n in range(dead)]
    paths = {"error_polls": "/e503", "rewritten_error_polls": "/e502", "only_4xx_polls": "/e404"}
    requests = {f"b{n}": ["/", "/e404", "/"] for n in range(count)}

    class Requests:
        def __iter__(self) -> Iterator[tuple[str, str]]:
            yield from noise
            yield from ((name, path) for name in requests for path in requests[name])

    figures: Figures = {name: [] for name in paths}
    with (
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as inbox,
        haproxy.run(),
        sync(bench.pop, f"--reports={bench.pop.reports_path}") as process,
        traffic(Requests()),
    ):
        inbox.bind(str(bench.pop.reports_path))
        inbox.settimeout(sandbox.TIMEOUT_S)
        time.sleep(2 * poll_s)
        figures["sync_percent"] = [cpu_percent([process.pid], 2 * poll_s)]
        assert len(haproxy.servers()) == SERVERS_PER_BACKEND * (count + dead)
        for index, name in enumerate(list(paths) * args.rounds):
            # The varying pause spreads the failures over the interval between two polls.
            time.sleep(index * 0.37 % 1 * poll_s)
            backend = f"b{count - 1 - index * 61 % count}"
            requests[backend], start = [], time.monotonic()
            with traffic([(backend, paths[name])]):
                while f"{backend}/s0".encode() not in inbox.recv(4096):
                    assert time.monotonic() - start < sandbox.TIMEOUT_S, "no report"
                figures[name].append(round((time.monotonic() - start) / poll_s, 2))
            progress(f"{name}: {figures[name][-1]}")
    return figures


def main() -> None:
    measures = {
        "cpu": measure_cpu,
        "transitions": measure_transitions,
        "reload": measure_reload,
        "reports": measure_reports,
    }
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("measure", choices=measures)
    parser.add_argument("--backends", type=int, default=1000, help="backends of ten servers each")
    parser.add_argument("--rounds", type=int, default=3, help="the number of repetitions")
    parser.add_argument(
        "--seconds",
        type=float,
        default=10,
        help="cpu: the length of each sample, a multiple of the reconciliation interval",
    )
    parser.add_argument(
        "--http", action="store_true", help="cpu: compare with HTTP checks, not TCP"
    )
    parser.add_argument("--dead", type=int, default=1, help="reload: the number of dead servers")
    parser.add_argument("--json", action="store_true", help="print the result as JSON")
    args = parser.parse_args()
    with contextlib.ExitStack() as stack:
        figures = measures[args.measure](Bench(stack, args.backends), args)
    if args.json:
        print(json.dumps(figures))
        return
    for name, values in figures.items():
        print(
            f"{name}: median {statistics.median(values):.4g}, min {min(values)}, max {max(values)}"
        )
