"""Counts the requests that wait for a timeout in a caching proxy, while its only origin drops packets for 24 s.

Afterwards, only the origin's health path fails. The command fails if more than a tenth of the requests with a stale
object wait, if the recovery takes longer than the check's interval, or if the health path fails a request.
"""

import argparse
import contextlib
import json
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

from proxies.fixtures import bindings
from proxies.fixtures.contract import PORT
from proxies.fixtures.nginx_proxy import get
from proxies.fixtures.pop import DOWN, UP, Pop
from proxies.fixtures.sandbox import wait_until
from proxies.fixtures.traffic import Origin

OUTAGE_S, INTERVAL_S, TIMEOUT_S = 24, 2, 1
REQUESTS_PER_S = 6
OBJECTS = 50
BINDINGS: dict[str, bindings.Binding] = {"lua": bindings.run_lua, "pingora": bindings.run_pingora}


def time_request(path: str) -> tuple[int, float]:
    began = time.monotonic()
    return get(PORT, path)[0], time.monotonic() - began


def send_requests(seconds: int, prefix: str) -> list[tuple[int, float]]:
    """Returns the results of the requests for the cached objects. Each is followed by one for a new path with `prefix`."""
    with ThreadPoolExecutor(32) as threads:
        cached = []
        for number in range(seconds * REQUESTS_PER_S):
            cached.append(threads.submit(time_request, f"/{number % OBJECTS}"))
            threads.submit(time_request, f"/{prefix}{number}")
            time.sleep(1 / REQUESTS_PER_S)
    return [request.result() for request in cached]


def measure(binding: bindings.Binding) -> dict[str, float]:
    with contextlib.ExitStack() as stack:
        origin = stack.enter_context(contextlib.closing(Origin("127.0.1.1")))
        origin.headers = "Cache-Control: max-age=1, stale-if-error=600\r\n"
        pop = stack.enter_context(Pop.run("", agents=1, config='[reports]\nsocket = "reports-0.sock"\n'))
        site = bindings.Site(pop.home, pop.table_path, pop.reports_path, [origin.address], timeout_ms=1000 * TIMEOUT_S, has_cache=True)
        stack.enter_context(binding(site))
        pop.table.wait_for(f"shop/{origin.address}", UP)
        send_requests(10, "before")
        rule = f"table ip outage {{ chain input {{ type filter hook input priority 0; ip daddr {origin.host} drop; }}; }}"
        subprocess.run(["nft", rule], check=True)
        stale = send_requests(OUTAGE_S, "during")
        subprocess.run(["nft", "delete table ip outage"], check=True)
        began = time.monotonic()
        wait_until("the recovery", lambda: get(PORT, f"/after{time.monotonic()}")[0] == 200, 1 / REQUESTS_PER_S)
        recovery_s = time.monotonic() - began
        pop.table.wait_for(f"shop/{origin.address}", UP)

        origin.status = 503
        statuses: list[int] = []
        while len(statuses) < 100 or pop.table.verdict(f"shop/{origin.address}") != DOWN:
            statuses.append(get(PORT, f"/path{len(statuses)}")[0])
            time.sleep(1 / REQUESTS_PER_S)
    return {
        "stale_requests": len(stale),
        "waited": sum(seconds > 0.9 * TIMEOUT_S for _, seconds in stale),
        "failed": sum(status != 200 for status, _ in stale),
        "recovery_s": round(recovery_s, 2),
        "failed_by_health_path": sum(status != 200 for status in statuses),
    }


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binding", choices=BINDINGS)
    result = measure(BINDINGS[parser.parse_args().binding])
    print(json.dumps(result))
    is_slow = 10 * result["waited"] > result["stale_requests"] or result["recovery_s"] > INTERVAL_S
    return int(is_slow or result["failed"] + result["failed_by_health_path"] > 0)
