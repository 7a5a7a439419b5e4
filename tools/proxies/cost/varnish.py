"""Measures Varnish with `attach()` and alone, on servers whose agents follow the VCL.

probes  the probes per origin and interval that all servers send together
cpu     the CPU usage of an idle Varnish, in percent of a core
fetch   the instructions per fetch under callgrind, less those of an equally long idle period; no probe runs

Set WATCHFIRE and WATCHFIRE_LIBRARY_DIR to a release build.
"""

import argparse
import contextlib
import http.client
import json
import re
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from proxies.cost.haproxy import cpu_percent, progress
from proxies.drivers.haproxy import Haproxy
from proxies.drivers.varnish import Varnish
from proxies.fixtures import sandbox
from proxies.fixtures.contract import PORT
from proxies.fixtures.haproxy_proxy import configure_origins
from proxies.fixtures.pop import Pop, origins_file
from proxies.fixtures.varnish_proxy import configure, program

BACKENDS_PER_DIRECTOR = 10
# Varnish's default.
INTERVAL_S = 5
MEASURED_S = 4 * INTERVAL_S
FETCHES = 3_000
# vgdb cannot reach a forked child, so the VCL controls callgrind.
CALLGRIND_VCL = """C{
#include <valgrind/callgrind.h>
}C
sub vcl_recv { if (req.url == "/dump") { C{ CALLGRIND_START_INSTRUMENTATION; CALLGRIND_DUMP_STATS; }C } }
"""


def address(backend: int) -> str:
    return f"127.1.{backend % 250}.{backend // 250 + 1}:8080"


def render(backends: int, probe: str, attach: str, prelude: str = "") -> str:
    declarations = prelude + f'probe default {{ .url = "/health"; {probe} }}\n'
    init = attach
    for n in range(backends):
        pool, index = divmod(n, BACKENDS_PER_DIRECTOR)
        declarations += f'backend b{n} {{ .host = "{address(n)}"; }}\n'
        init += f"new d{pool} = directors.round_robin();" * (index == 0) + f"d{pool}.add_backend(b{n});\n"
    return program(declarations, init, "d0.backend()")


def count_probes(origins: Haproxy) -> int:
    return int(re.findall(r"CumReq: (\d+)", origins.admin("show info"))[0])


def count_instructions(varnish: Varnish, home: Path) -> float:
    pid = varnish.child_pid()
    connection = http.client.HTTPConnection("127.0.0.1", varnish.port)
    for fetches in (0, FETCHES // 10, FETCHES):
        started = time.monotonic()
        for _ in range(fetches):
            connection.request("GET", "/")
            response = connection.getresponse()
            assert response.read() == b"ok", response.status
        varnish.get("/dump")
    # Callgrind slows the fetches but not the timers, whose cost `cpu` measures.
    time.sleep(time.monotonic() - started)
    varnish.get("/dump")
    dumps = ((home / f"callgrind.{pid}.{number}").read_text() for number in (3, 4))
    busy, idle = (int(re.findall(r"^totals: (\d+)", dump, re.MULTILINE)[0]) for dump in dumps)
    progress(f"{busy} instructions with {FETCHES} fetches, and {idle} without")
    return (busy - idle) / FETCHES


def wait_until_settled(servers: Sequence[Varnish], pattern: str, backends: int) -> None:
    def is_settled(varnish: Varnish) -> bool:
        return len(re.findall(pattern, varnish.admin("backend.list", "b*"))) == backends

    sandbox.wait_until(f"{backends} backends with {pattern}", lambda: all(map(is_settled, servers)), 2)


def measure(stack: contextlib.ExitStack, args: argparse.Namespace, has_watchfire: bool) -> float:
    progress("measuring Varnish " + ("with attach()" if has_watchfire else "alone"))
    home = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/dev/shm")))
    frontend = "frontend origins\n bind :8080\n http-request return status 200 content-type text/plain string ok\n"
    origins = stack.enter_context(configure_origins(home, frontend).run())
    counts_fetches = args.measure == "fetch"
    probe = ".interval = 1h; .initial = 3;" * counts_fetches
    (home / "default.vcl").write_text(render(args.backends, probe, ""))
    if has_watchfire:
        follow = f'[[origins.follow]]\nkind = "varnish"\nfiles = ["{home}/default.vcl"]\n'
        # With that interval, the converted checks would have no verdict for a long time.
        written = origins_file({f"b{n}": address(n) for n in range(args.backends)}, 'interval = "10s"')
        pop = stack.enter_context(Pop.run(written * counts_fetches, args.servers, follow))
    servers = [configure(PORT + index) for index in range(args.servers)]
    for index, varnish in enumerate(servers):
        varnish.parameters += ["cli_timeout=300", "thread_queue_limit=10000"]
        if counts_fetches:
            varnish.wrapper = ["valgrind", "--tool=callgrind", "--instr-atstart=no", f"--callgrind-out-file={home}/callgrind.%p"]
            varnish.parameters += ["thread_pool_max=50", "thread_pool_watchdog=600", "vcc_allow_inline_c=on"]
        attach = f'watchfire.attach("{pop.home}/table-{index}");' if has_watchfire else ""
        stack.enter_context(varnish.run_vcl(render(args.backends, probe, attach, CALLGRIND_VCL * counts_fetches)))
    wait_until_settled(servers, "watchfire +healthy" if has_watchfire else "[4-8]/8 +healthy", args.backends)
    if counts_fetches:
        return count_instructions(servers[0], home)
    time.sleep(INTERVAL_S)
    before = count_probes(origins)
    usage = cpu_percent([servers[0].child_pid()], MEASURED_S)
    probes = (count_probes(origins) - before) / args.backends * INTERVAL_S / MEASURED_S
    return usage if args.measure == "cpu" else probes


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("measure", choices=["probes", "cpu", "fetch"])
    parser.add_argument("--backends", type=int, default=5_000)
    parser.add_argument("--servers", type=int, default=1)
    parser.add_argument("--json", action="store_true", help="print the result as JSON")
    args = parser.parse_args()
    # Compiling a large VCL under Valgrind takes minutes.
    sandbox.TIMEOUT_S = 400
    figures = {}
    for side in ("watchfire", "alone"):
        with contextlib.ExitStack() as stack:
            figures[side] = measure(stack, args, side == "watchfire")
    figures["ratio"] = figures["watchfire"] / figures["alone"]
    print(json.dumps(figures) if args.json else "\n".join(f"{name}: {value:.3f}" for name, value in figures.items()))
