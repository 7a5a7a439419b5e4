"""Measures how soon Caddy and Envoy stop using a dead origin through `watchfire serve`."""

import argparse
import json

from proxies.fixtures import contract, serve_proxy


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("proxy", choices=["Caddy", "Envoy"])
    parser.add_argument("--trials", type=int, default=30, help="the number of failures")
    parser.add_argument("--json", action="store_true", help="print the result as JSON")
    args = parser.parse_args()
    proxy = serve_proxy.create(args.proxy)
    times = contract.failover_ms(proxy, args.trials)
    p50, worst = (round(contract.percentile(times, it), 1) for it in (50, 100))
    if args.json:
        print(json.dumps({"p50_ms": p50, "max_ms": worst, "trials": args.trials}))
    else:
        print(f"{args.proxy}: p50 {p50} ms, max {worst} ms in {args.trials} trials")
