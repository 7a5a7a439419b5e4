"""Counts nginx's instructions per proxied request under callgrind, with and without the module.

nginx has 10,000 servers in 1,000 upstreams, and a real agent probes all of them. Requests rotate over
the upstreams. Client and upstream connections are keep-alive and nothing is logged, which makes
nginx's own work as small as possible. The benchmark fails if the module adds more than 2 %.

For a second figure, the entry of one of the servers changes after every 100 requests, and the bound
is 3 %. That figure depends on the library, so set WATCHFIRE_LIBRARY_DIR to a release build.
"""

import argparse
import contextlib
import itertools
import json
import re
import resource
import socket
import subprocess
import sys
from collections.abc import Callable

from proxies.drivers.nginx import Nginx
from proxies.fixtures import nginx_proxy as nginx
from proxies.fixtures import pop as pops
from proxies.fixtures import sandbox

UPSTREAMS = 1000
SERVERS_PER_UPSTREAM = 10
CONNECTIONS = 10
REQUESTS_PER_CHANGE = 100
BOUND_PERCENT = 2
CHANGING_BOUND_PERCENT = 3
PORT = 8000
ORIGIN_PORT = 8080


def addresses(upstream: int) -> list[str]:
    prefix = f"127.{1 + upstream // 250}.{upstream % 250}"
    return [f"{prefix}.{n + 1}:{ORIGIN_PORT}" for n in range(SERVERS_PER_UPSTREAM)]


def http_block(directive: str, zone: bool) -> str:
    text = (
        'proxy_http_version 1.1; proxy_set_header Connection ""; keepalive_requests 1000000;\n'
        "server_names_hash_max_size 8192;\n"
    )
    for n in range(UPSTREAMS):
        servers = "".join(f"server {address};" for address in addresses(n))
        shared = "zone all 64m;" if zone else ""
        text += (
            f"upstream u{n} {{ {directive} {shared} {servers} keepalive 16; keepalive_timeout 1h; }}\n"
            f"server {{ listen 127.0.0.1:{PORT}; server_name u{n};"
            f" location / {{ proxy_pass http://u{n}; }} }}\n"
        )
    return text


def send_round(connections: list[socket.socket], step: Callable[[], None] = lambda: None) -> None:
    """Sends one request to each upstream, and calls `step` before every REQUESTS_PER_CHANGE."""
    for first in range(0, UPSTREAMS, CONNECTIONS):
        if first % REQUESTS_PER_CHANGE == 0:
            step()
        for offset, connection in enumerate(connections):
            connection.sendall(f"GET / HTTP/1.1\r\nHost: u{first + offset}\r\n\r\n".encode())
        for connection in connections:
            response = connection.recv(4096)
            assert response.startswith(b"HTTP/1.1 204 ") and response.endswith(b"\r\n\r\n"), response


def count_instructions(server: Nginx, rounds: int, steps: list[Callable[[], None]]) -> list[float]:
    """Returns the instructions per request for each of `steps`, which `send_round` calls."""
    output = server.home / "callgrind.out"
    vgdb = f"--vgdb-prefix={output.parent}/vgdb"
    server.wrapper = ["valgrind", "--tool=callgrind", f"--callgrind-out-file={output}", vgdb]
    results = []
    with server.run(), contextlib.ExitStack() as stack:

        def control(command: str) -> None:
            line = ["vgdb", vgdb, f"--pid={server.process.pid}", command]
            subprocess.run(line, check=True, capture_output=True)

        connections = [
            stack.enter_context(socket.create_connection(("127.0.0.1", PORT), sandbox.TIMEOUT_S))
            for _ in range(CONNECTIONS)
        ]
        # These rounds open the connection to each server.
        for _ in range(SERVERS_PER_UPSTREAM):
            send_round(connections)
        for part, step in enumerate(steps, 1):
            control("zero")
            for index in range(rounds):
                print(f"\r  round {index + 1} of {rounds}", end="", file=sys.stderr, flush=True)
                send_round(connections, step)
            control("dump")
            print(file=sys.stderr)
            dump = output.with_name(f"{output.name}.{part}").read_text()
            results.append(int(re.findall(r"^totals: (\d+)", dump, re.MULTILINE)[0]) / rounds / UPSTREAMS)
    return results


def measure(rounds: int, zone: bool, reports: bool) -> dict[str, float]:
    sandbox.need("valgrind", "apt-get install valgrind")
    Nginx.build()
    named = {f"u{n}/{address}": address for n in range(UPSTREAMS) for address in addresses(n)}
    definitions = pops.origins_file(named, 'interval = "10s"')
    with contextlib.ExitStack() as stack:
        pop = stack.enter_context(pops.Pop.run("", agents=1))
        home, main = pop.home / "origin", "master_process off;"
        home.mkdir()
        http = f"keepalive_timeout 1h; server {{ listen {ORIGIN_PORT} backlog=4096; return 204; }}"
        origin = nginx.configure(home, None, http, main=main, status_port=ORIGIN_PORT + 1, connections=15000)
        stack.enter_context(origin.run())
        print("Waiting until 10,000 origins are Up", file=sys.stderr)
        pop.write_origins(definitions)
        for name in named:
            pop.table.wait_for(name, pops.UP)

        # Each change affects another upstream than the previous 49.
        upstreams = itertools.cycle(range(0, UPSTREAMS, 20))

        def change_table() -> None:
            upstream = next(upstreams)
            name = f"u{upstream}/{addresses(upstream)[0]}"
            drained = pop.table.verdict(name) == pops.DRAINING
            pop.command("origin", *(["auto", name] if drained else ["drain", name, "--yes"]))
            pop.table.wait_for(name, pops.UP if drained else pops.DRAINING)

        print("Without the module", file=sys.stderr)
        server = nginx.configure(pop.home, None, http_block("", zone), main=main)
        [baseline] = count_instructions(server, rounds, [lambda: None])
        print("With the module: a steady table, then a changing table", file=sys.stderr)
        http = ("watchfire_reports reports.sock;" if reports else "") + http_block("watchfire;", zone)
        server = nginx.configure(pop.home, pop.table_path, http, main=main)
        steady, changing = count_instructions(server, rounds, [lambda: None, change_table])
        assert "watchfire (http)" not in server.log(), server.log()
    return {
        "instructions_without": round(baseline),
        "instructions_with": round(steady),
        "instructions_with_changes": round(changing),
        "added_percent": round(100 * (steady / baseline - 1), 2),
        "added_percent_with_changes": round(100 * (changing / baseline - 1), 2),
    }


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=10, help="the requests to each upstream")
    parser.add_argument("--zone", action="store_true", help="keep the upstreams in shared memory")
    parser.add_argument("--reports", action="store_true", help="enable failure reports")
    parser.add_argument("--json", action="store_true", help="print the result as JSON")
    args = parser.parse_args()
    if args.rounds < 1:
        parser.error("--rounds must be at least 1")
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard_limit, 20000), hard_limit))
    result = measure(args.rounds, args.zone, args.reports)
    if args.json:
        print(json.dumps(result))
    else:
        print(
            "Instructions per request: {instructions_without} without the module, {instructions_with} "
            "with it ({added_percent:+} %), and {instructions_with_changes} with one table change per "
            "100 requests ({added_percent_with_changes:+} %)".format(**result)
        )
    changing = result["added_percent_with_changes"]
    return int(result["added_percent"] > BOUND_PERCENT or changing > CHANGING_BOUND_PERCENT)
