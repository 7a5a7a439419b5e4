#!/usr/bin/env python3
"""Edits each proxy's configuration under traffic, with `watchfire init --follow` and alone.

One edit adds a server, changes an address and, in HAProxy and Varnish, changes the health path. The
proxy is reloaded later. The new servers and the new path work only from that reload on, and the old
ones stop working after it. The exit status is 1 if more requests fail with Watchfire than alone.
"""

import argparse
import asyncio
import contextlib
import json
import subprocess
import sys
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import sandbox

if __name__ == "__main__":
    # The next imports start a thread, which must not happen before the namespaces are entered.
    sandbox.enter()

import envoy_proxy
import haproxy_proxy
import nginx_proxy
import traffic
import varnish_proxy
from sandbox import WATCHFIRE, running, wait_until
from scenarios import PORT

HOME = Path("/var/lib/site")
TABLE = Path("/run/watchfire/table")
CONFIG = HOME / "etc/agent.toml"
RATE = 50
INTERVAL_S = 1
NETWORK = """link add name uplink up type veth peer name peer
link set peer up
address add 192.0.2.1/24 dev uplink
route add local 10.20.0.0/16 dev lo
"""


class Origin:
    """Serves clients, passes the probes of `paths`, and records the paths that Watchfire probes."""

    def __init__(self, number: int, paths: set[str]) -> None:
        self.host, self.paths = f"10.20.0.{number}", paths
        self.address = f"{self.host}:8080"
        self.probed: set[str] = set()
        self.writers: set[asyncio.StreamWriter] = set()
        start = asyncio.start_server(self.serve, self.host, 8080)
        self.server = asyncio.run_coroutine_threadsafe(start, traffic.loop).result()

    def close(self) -> None:
        for close in [self.server.close, *(it.close for it in set(self.writers))]:
            traffic.loop.call_soon_threadsafe(close)

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.writers.add(writer)
        with contextlib.closing(writer), contextlib.suppress(*traffic.ERRORS):
            request = (await reader.readuntil(b"\r\n\r\n")).decode().lower()
            path = request.split()[1]
            if "user-agent: watchfire" in request:
                self.probed.add(path)
            status = 200 if path[1:].isdigit() or path in self.paths else 404
            head = f"HTTP/1.1 {status} X\r\nConnection: close\r\nContent-Length: {len(self.address)}"
            writer.write(f"{head}\r\n\r\n{self.address}".encode())
        self.writers.discard(writer)


def watchfire(*arguments: str | Path) -> str:
    result = subprocess.run([WATCHFIRE, *arguments], capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


class Site:
    """A proxy with one configuration file. `uses_watchfire` is set once `init` has run."""

    file: Path
    has_health_path = False

    def __init__(self, stack: contextlib.ExitStack) -> None:
        self.stack, self.uses_watchfire = stack, False

    def write(self, numbers: Sequence[int], path: str) -> None:
        raise NotImplementedError

    def start(self) -> None:
        raise NotImplementedError

    def reload(self) -> None:
        raise NotImplementedError


class Haproxy(Site):
    file = HOME / "haproxy.cfg"
    has_health_path = True

    def write(self, numbers: Sequence[int], path: str) -> None:
        servers = (f"    server s{n} 10.20.0.{it}:8080 check inter 1s\n" for n, it in enumerate(numbers))
        backend = f"backend shop\n    option httpchk GET {path}\n{''.join(servers)}"
        haproxy_proxy.Instance.configure(HOME, backend)

    def start(self) -> None:
        self.instance = self.stack.enter_context(haproxy_proxy.Instance.run(HOME))
        if self.uses_watchfire:
            command = haproxy_proxy.sync_command(self.instance.socket, TABLE)
            self.stack.enter_context(running(command, HOME / "sync.log"))

    def reload(self) -> None:
        self.instance.reload()


class Nginx(Site):
    file = HOME / "nginx.conf"

    def write(self, numbers: Sequence[int], path: str) -> None:
        servers = "".join(f"server 10.20.0.{it}:8080;\n" for it in numbers)
        (HOME / "shop.conf").write_text(f"upstream shop {{\n{servers}}}\n")

    def configure(self) -> nginx_proxy.Server:
        http = "watchfire;" if self.uses_watchfire else ""
        http += f"include shop*.conf; server {{ listen {PORT}; location / {{ proxy_pass http://shop; }} }}"
        return nginx_proxy.Server(HOME, TABLE if self.uses_watchfire else None, http)

    def __init__(self, stack: contextlib.ExitStack) -> None:
        super().__init__(stack)
        self.configure()

    def start(self) -> None:
        self.server = self.stack.enter_context(self.configure().run())

    def reload(self) -> None:
        self.server.reload()


class Envoy(Site):
    file = HOME / "envoy.json"

    def write(self, numbers: Sequence[int], path: str) -> None:
        check = {"timeout": "1s", "interval": "1s", "healthy_threshold": 2, "unhealthy_threshold": 3}
        cluster: dict[str, Any] = {
            "name": "shop",
            "health_checks": [{**check, "http_health_check": {"path": path}}],
        }
        if self.uses_watchfire:
            cluster = envoy_proxy.cluster({"cluster": "shop", **envoy_proxy.HOLDING})
        cluster["load_assignment"] = envoy_proxy.assignment([f"10.20.0.{it}:8080" for it in numbers])
        resources = {"clusters": [cluster], "listeners": [envoy_proxy.listener()]}
        admin = {"address": envoy_proxy.socket_address(f"127.0.0.1:{envoy_proxy.ADMIN_PORT}")}
        self.file.write_text(json.dumps({"admin": admin, "static_resources": resources}, indent=1))

    def start(self, epoch: int = 0) -> None:
        envoy = envoy_proxy.Envoy()
        options = f"--concurrency 1 --restart-epoch {epoch} --drain-time-s 1 --parent-shutdown-time-s 2"
        command = [envoy.program, "-c", str(self.file), *options.split()]
        log = HOME / "envoy.log"
        self.process = self.stack.enter_context(running(command, log, envoy.environment))
        wait_until("Envoy", lambda: log.read_text().count("starting workers") > epoch)
        wait_until("the listener", lambda: sandbox.is_listening(PORT))

    def reload(self) -> None:
        previous = self.process
        self.start(epoch=1)
        previous.wait(sandbox.TIMEOUT_S)


class Varnish(Site):
    file = HOME / "default.vcl"
    has_health_path = True

    def write(self, numbers: Sequence[int], path: str) -> None:
        backends = f'probe default {{ .url = "{path}"; .interval = 1s; .timeout = 1s; }}\n'
        init = "new shop = directors.round_robin();\n"
        if self.uses_watchfire:
            init += "watchfire.attach();\n"
        for n, it in enumerate(numbers):
            backends += f'backend s{n} {{ .host = "10.20.0.{it}"; .port = "8080"; }}\n'
            init += f"shop.add_backend(s{n});\n"
        (HOME / "backends.vcl").write_text(backends)
        self.file.write_text(varnish_proxy.program(f'include "{HOME}/backends.vcl";', init))

    def start(self) -> None:
        self.varnish = varnish_proxy.Varnish()
        self.stack.enter_context(self.varnish.run_vcl(self.file.read_text()))

    def reload(self) -> None:
        self.varnish.use(self.file.read_text(), probed="s[0-9]")


SITES = {it.__name__.lower(): it for it in (Haproxy, Nginx, Envoy, Varnish)}


def set_up_host() -> None:
    for directory in ("/run", "/var/lib"):
        subprocess.run(["mount", "-t", "tmpfs", "none", directory], check=True)
    subprocess.run(["ip", "-batch", "-"], input=NETWORK, text=True, check=True)
    HOME.mkdir()


def start_agent(stack: contextlib.ExitStack, site: Site) -> None:
    report = json.loads(watchfire("init", "--json", "--dir", CONFIG.parent, "--follow", "--from", site.file))
    assert report["follows"] and report["coverage"]["covered"] == 3, report
    stack.enter_context(running([WATCHFIRE, "run", "--config", CONFIG], HOME / "agent.log"))
    wait_until("the table", TABLE.exists)
    site.uses_watchfire = True


def read_verdicts() -> list[str]:
    return [it["verdict"] for it in json.loads(watchfire("table", "dump", "--json"))["origins"]]


def count_connections(duration_s: float) -> int:
    """Counts the connection attempts that the origins receive in the next `duration_s` seconds."""
    chain = "type filter hook input priority 0; tcp dport 8080 tcp flags == syn counter;"
    subprocess.run(["nft", f"table inet probes {{ chain in {{ {chain} }}; }}"], check=True)
    time.sleep(duration_s)
    listing = subprocess.check_output(["nft", "list", "ruleset"], text=True)
    return int(listing.split("counter packets ")[1].split()[0])


def play(proxy: str, uses_watchfire: bool, staged_s: float, measured_s: float) -> dict[str, Any]:
    """Runs the edit once. The caller's namespaces must be new."""
    set_up_host()
    with contextlib.ExitStack() as stack:
        site, paths = SITES[proxy](stack), {"/health"}
        origins = {number: Origin(number, paths) for number in (1, 2, 3)}
        site.write([1, 2, 3], "/health")
        if uses_watchfire:
            start_agent(stack, site)
            wait_until("the verdicts", lambda: read_verdicts() == ["up"] * 3)
            site.write([1, 2, 3], "/health")
        site.start()
        with traffic.clients(PORT, RATE) as warm_up:
            wait_until("every origin", lambda: len(warm_up.sample(20)) == 3)
        path = "/ready" if site.has_health_path else "/health"
        with traffic.clients(PORT, RATE) as load:
            site.write([1, 2, 4, 5], path)
            time.sleep(staged_s)
            staged_verdicts = read_verdicts() if uses_watchfire else []
            early_probes = sum("/ready" in it.probed for it in origins.values())
            origins |= {number: Origin(number, paths) for number in (4, 5)}
            paths.add(path)
            site.reload()
            paths.intersection_update({path})
            # Requests that the old configuration has routed are still in flight.
            load.sample(20)
            origins.pop(3).close()
            if uses_watchfire:
                wait_until("the new verdicts", lambda: read_verdicts() == ["up"] * 4)
            time.sleep(3 * INTERVAL_S)
            used = sorted(load.sample())
            for origin in origins.values():
                origin.probed.clear()
            # Varnish probes the backends of a discarded VCL for up to a minute.
            time.sleep(staged_s)
        probes = count_connections(measured_s)
    return {
        "requests": load.sent,
        "failed": len(load.failures),
        "errors": sorted(set(load.failures)),
        "origins_used": used,
        "staged_verdicts": staged_verdicts,
        "early_probes": early_probes,
        "paths": sorted(set().union(*(it.probed for it in origins.values()))),
        "probes_per_interval": round(probes * INTERVAL_S / measured_s / len(origins), 2),
    }


def run_apart(proxy: str, side: str, staged_s: float, measured_s: float) -> dict[str, Any]:
    """Calls `play` in namespaces of its own."""
    command = ["env", "-u", sandbox.INSIDE, sys.executable, "-B", __file__, f"--staged-s={staged_s}"]
    command += [f"--measured-s={measured_s}", "--play", proxy, side]
    result: dict[str, Any] = json.loads(subprocess.check_output(command))
    return result


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--staged-s", type=float, default=60, help="the time before the reload")
    parser.add_argument("--measured-s", type=float, default=20, help="the time for counting probes")
    parser.add_argument("--json", action="store_true", help="print one JSON object per proxy")
    parser.add_argument("--play", nargs=2, help=argparse.SUPPRESS)
    args = parser.parse_args()
    if args.play:
        proxy, side = args.play
        print(json.dumps(play(proxy, side == "watchfire", args.staged_s, args.measured_s)))
        return 0
    is_worse = False
    with ThreadPoolExecutor(2) as pool:
        for proxy in SITES:
            print(f"{proxy}: running both sides", file=sys.stderr)
            times = (args.staged_s, args.measured_s)
            runs = {it: pool.submit(run_apart, proxy, it, *times) for it in ("watchfire", "alone")}
            results = {side: run.result() for side, run in runs.items()}
            is_worse |= results["watchfire"]["failed"] > results["alone"]["failed"]
            if args.json:
                print(json.dumps({"proxy": proxy, **results}))
                continue
            for side, it in results.items():
                print(
                    f"{proxy:8}{side:10}{it['failed']} of {it['requests']} requests failed, "
                    f"{it['probes_per_interval']} probes per origin and interval"
                )
    return int(is_worse)


if __name__ == "__main__":
    sys.exit(main())
