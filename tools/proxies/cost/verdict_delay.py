"""Measures the time from a Down in the table to the last request that reaches the origin."""

import argparse
import importlib
import json

from proxies.fixtures import contract


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("proxy", choices=["nginx", "haproxy", "envoy", "varnish"])
    parser.add_argument("--trials", type=int, default=100, help="the number of failures")
    parser.add_argument("--json", action="store_true", help="print the result as JSON")
    args = parser.parse_args()
    proxy = importlib.import_module(f"proxies.fixtures.{args.proxy}_proxy").create()
    times = contract.failover_ms(proxy, args.trials)
    p50, p99, worst = (round(contract.percentile(times, percent), 1) for percent in (50, 99, 100))
    if args.json:
        print(json.dumps({"p50_ms": p50, "p99_ms": p99, "max_ms": worst, "trials": args.trials}))
    else:
        print(f"{args.proxy}: p50 {p50} ms, p99 {p99} ms, max {worst} ms; bound {proxy.bound_ms} ms")
    return int(p99 > proxy.bound_ms)
