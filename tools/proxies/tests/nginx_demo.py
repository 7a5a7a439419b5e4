"""Shows client requests moving away from a dead origin through a real nginx.

The demo runs three origins, two agents and nginx in a private network. It needs the packages nginx
and nginx-dev, and `cargo build --workspace --bins --examples`.
"""

import argparse
import collections
import contextlib
import sys
import time
import unittest
from collections.abc import Callable

from proxies.drivers.nginx import Nginx
from proxies.fixtures import nginx_proxy as nginx
from proxies.fixtures import pop as pops
from proxies.fixtures import sandbox, traffic

ROW_S = 0.25
ROWS_PER_PHASE = 4
REQUESTS_PER_ROW = 30


def run() -> None:
    Nginx.build()
    origins = [traffic.Origin(f"127.0.1.{n}") for n in (1, 2, 3)]
    names = [f"shop/{origin.address}" for origin in origins]
    definitions = pops.origins_file(dict(zip(names, (it.address for it in origins), strict=True)))
    # max_fails=0 disables nginx's passive checks, so only Watchfire can exclude a server.
    upstream = ["watchfire;", *(f"server {it.address} max_fails=0;" for it in origins)]
    block = "upstream shop {\n" + "".join(f"    {line}\n" for line in upstream) + "}"
    http = f"""{block}
        server {{
            listen 127.0.0.1:8000;
            location / {{ proxy_pass http://shop; add_header X-Tried $upstream_addr always; }}
        }}"""
    print(f"nginx runs with this upstream, and Watchfire probes each origin every 100 ms:\n\n{block}")

    with contextlib.ExitStack() as stack:
        pop = stack.enter_context(pops.Pop.run(definitions))
        for name in names:
            pop.table.wait_for(name, pops.UP)
        server = nginx.configure(pop.home, pop.table_path, http, main="worker_processes 1;")
        stack.enter_context(server.run())
        started = time.monotonic()

        def print_row() -> None:
            served: collections.Counter[str] = collections.Counter()
            retried = 0
            for _ in range(REQUESTS_PER_ROW):
                status, body, tried = nginx.get(8000)
                served[body if status == 200 else "failed"] += 1
                retried += "," in tried
                time.sleep(ROW_S / REQUESTS_PER_ROW)
            row = f"{time.monotonic() - started:4.1f} s"
            for name, origin in zip(names, origins, strict=True):
                verdict = "Down" if pop.table.verdict(name) == pops.DOWN else "Up"
                row += f"  {verdict:4} {served[origin.address]:2} {'#' * served[origin.address]:15}"
            print(f"{row}  {retried:7}  {served['failed']:6}", flush=True)

        def show(title: str, is_settled: Callable[[], bool]) -> None:
            print(f"\n{title}")
            print(f"  time{''.join(f'  {it.address:23}' for it in origins)}  retried  failed")
            deadline = time.monotonic() + sandbox.TIMEOUT_S
            while not is_settled():
                if time.monotonic() > deadline:
                    raise TimeoutError(f"the verdict did not change within {sandbox.TIMEOUT_S} s")
                print_row()
            for _ in range(ROWS_PER_PHASE):
                print_row()

        show("All origins are healthy. Each row shows the verdicts and 30 requests.", lambda: True)
        origins[1].close()
        show(
            f"{origins[1].address} has stopped. nginx retries its requests only until it is Down.",
            lambda: pop.table.verdict(names[1]) == pops.DOWN,
        )
        origins[1] = traffic.Origin(origins[1].host)
        show(
            f"{origins[1].address} has restarted. It receives requests as soon as it is Up.",
            lambda: pop.table.verdict(names[1]) == pops.UP,
        )


def main() -> None:
    argparse.ArgumentParser(description=__doc__).parse_args()
    for path in (sandbox.WATCHFIRE, sandbox.LIBRARY_DIR / "libwatchfire_table.so"):
        if not path.exists():
            sys.exit(f"{path} is missing; run cargo build --workspace --bins --examples")
    try:
        run()
    except unittest.SkipTest as missing:
        sys.exit(str(missing))
