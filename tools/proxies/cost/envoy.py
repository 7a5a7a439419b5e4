"""Measures the Envoy module by cluster size: idle CPU time, the delay of verdicts, and CDS updates."""

import argparse
import http.client
import json
import random
import statistics
import sys
import time

from proxies.cost.haproxy import cpu_percent, cpu_seconds
from proxies.drivers.envoy import Envoy
from proxies.fixtures.contract import PORT, percentile, set_health
from proxies.fixtures.envoy_proxy import (
    Resources,
    assignment,
    cluster,
    guide_resources,
    listener,
    socket_address,
)
from proxies.fixtures.pop import DOWN, UP, Pop, origins_file
from proxies.fixtures.sandbox import wait_until
from proxies.fixtures.traffic import Origin, clients

# Envoy's timers settle within this time after it starts.
WARM_UP_S = 2


def idle_percent(envoy: Resources, seconds: float) -> float:
    time.sleep(WARM_UP_S)
    return cpu_percent([envoy.driver.process.pid], seconds)


def verdict_delays_ms(pop: Pop, origin: Origin, hosts: int, trials: int) -> list[float]:
    """Returns the times from the last reading of the old verdict until Envoy's gauge has changed."""
    name, delays = f"shop/{origin.address}", []
    for trial in range(trials):
        is_up = trial % 2 == 1
        time.sleep(random.uniform(0, 0.05))
        seen = time.monotonic()
        origin.status = 200 if is_up else 503
        while (now := time.monotonic()) and pop.table.verdict(name) != (UP if is_up else DOWN):
            seen = now
            time.sleep(0.0003)
        while Envoy.stat("cluster.shop.membership_healthy") != hosts - (not is_up):
            time.sleep(0.001)
        delays.append(1000 * (time.monotonic() - seen))
    set_health(pop, name, origin, True)
    return delays


def update_under_traffic(envoy: Resources, pop: Pop, origin: Origin, updates: int) -> dict[str, float]:
    """Replaces `shop` in each update, and also adds and removes a cluster, while verdicts change."""
    name = f"shop/{origin.address}"
    with clients(PORT, rate=200) as load:
        for update in range(updates):
            other = f"other-{update}"
            definition = cluster(envoy.settings | {"cluster": other, "origin": name, "at_least": 0})
            envoy.other_clusters = [
                definition | {"name": other, "load_assignment": assignment([origin.address], other)}
            ]
            origin.status = 200 if update % 2 else 503
            envoy.reload()
    return {"updates": updates, "requests": load.sent, "failed_requests": len(load.failures)}


def measure(hosts: int, args: argparse.Namespace) -> dict[str, float]:
    # One server answers on every address. All but one of the origins share one check.
    steady, changing = Origin("0.0.0.0", 8081), Origin("127.0.1.1")
    addresses = [f"127.1.{n // 250}.{n % 250 + 1}:8081" for n in range(hosts - 1)]
    names = {f"shop/{address}": "127.0.1.2:8081" for address in addresses}
    addresses.append(changing.address)
    result: dict[str, float] = {"hosts": hosts}
    with Pop.run(origins_file(names | {f"shop/{changing.address}": changing.address}), agents=1) as pop:
        wait_until("the verdicts", lambda: all(pop.table.verdict(f"shop/{it}") == UP for it in addresses))
        for label, envoy in (("without", Resources()), ("with", Resources()), ("held", guide_resources())):
            print(f"{hosts} hosts: {label}", file=sys.stderr)
            if label == "without":
                del envoy.cluster["health_checks"]
            with envoy.run_hosts(pop, addresses):
                result[f"cpu_percent_{label}"] = idle_percent(envoy, args.seconds)
                if label == "held":
                    delays = verdict_delays_ms(pop, changing, hosts, args.trials)
                    result |= {f"p{it}_ms": round(percentile(delays, it), 1) for it in (50, 99, 100)}
                    result |= update_under_traffic(envoy, pop, changing, args.updates)
    steady.close()
    changing.close()
    return result


def measure_requests(pairs: int = 100, batch: int = 50) -> dict[str, float]:
    """Alternates between two listeners of one Envoy, of which only the first has the module's logger."""
    origin = Origin("127.0.1.1")
    envoy = guide_resources()
    envoy.other_listeners = [listener() | {"name": "plain", "address": socket_address(f"127.0.0.2:{PORT}")}]

    def time_batch(connection: http.client.HTTPConnection) -> float:
        before = cpu_seconds([envoy.driver.process.pid])
        for _ in range(batch):
            connection.request("GET", "/")
            response = connection.getresponse()
            assert response.read() and response.status == 200
        return 1e6 * (cpu_seconds([envoy.driver.process.pid]) - before) / batch

    with Pop.run(origins_file({f"shop/{origin.address}": origin.address}), agents=1) as pop, envoy.run(pop, [origin]):
        logged, plain = (http.client.HTTPConnection(f"127.0.0.{n}", PORT) for n in (1, 2))
        times = [(time_batch(logged), time_batch(plain)) for _ in range(pairs)]
    origin.close()
    return {"plain_us": statistics.median(alone for _, alone in times), "ratio": statistics.median(ours / alone for ours, alone in times)}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--hosts", type=int, nargs="+", default=[1000, 10000], help="cluster sizes")
    parser.add_argument("--seconds", type=float, default=30, help="the duration of each idle run")
    parser.add_argument("--trials", type=int, default=300, help="the number of verdict changes")
    parser.add_argument("--updates", type=int, default=200, help="the number of CDS updates")
    parser.add_argument("--json", action="store_true", help="print the results as JSON")
    parser.add_argument("--requests", action="store_true", help="measure only the logger's CPU time per request")
    args = parser.parse_args()
    if args.requests:
        figures = measure_requests()
        print(json.dumps(figures) if args.json else "\n".join(f"{name}: {value:.3f}" for name, value in figures.items()))
        return 0
    results = [measure(hosts, args) for hosts in args.hosts]
    if args.json:
        print(json.dumps(results))
    for it in [] if args.json else results:
        print(
            f"{it['hosts']} hosts:\n"
            f"  idle: {it['cpu_percent_held']} % of a core with held checks, "
            f"{it['cpu_percent_with']} % with polling, {it['cpu_percent_without']} % without a check\n"
            f"  verdict delay: p50 {it['p50_ms']} ms, p99 {it['p99_ms']} ms, max {it['p100_ms']} ms\n"
            f"  {it['updates']} CDS updates: {it['failed_requests']} of {it['requests']} requests failed"
        )
    return int(any(it["failed_requests"] for it in results))
