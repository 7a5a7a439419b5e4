#!/usr/bin/env python3
"""Tests and measures the proxy integrations with real agents and real proxies.

Build first, with `cargo build --workspace --bins --examples`. The environment variables WATCHFIRE
and WATCHFIRE_LIBRARY_DIR select another build.
"""

import argparse
import importlib
import json
import os
import sys
import unittest

import sandbox


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    test = commands.add_parser("test", help="run tests")
    test.add_argument("names", nargs="+", help="a module, class or test, such as test_nginx")
    failover = commands.add_parser("failover", help="measure how soon a dead origin is unused")
    failover.add_argument("proxy", choices=["nginx", "haproxy", "envoy", "varnish"])
    failover.add_argument("--trials", type=int, default=100, help="the number of failures")
    failover.add_argument("--json", action="store_true", help="print the result as JSON")
    commands.add_parser("interfaces", help="print the settings and JSON for the compatibility gate")
    args = parser.parse_args()
    sandbox.enter()
    if args.command == "test":
        tests = unittest.defaultTestLoader.loadTestsFromNames(args.names)
        result = unittest.TextTestRunner(verbosity=2, warnings="ignore").run(tests)
        if result.skipped and os.environ.get("CI") == "true":
            return 1
        return int(not result.wasSuccessful() or not result.testsRun + len(result.skipped))

    # These imports start a thread, which must not happen before the namespaces are entered.
    if args.command == "interfaces":
        print(json.dumps(importlib.import_module("interfaces").collect()))
        return 0
    scenarios = importlib.import_module("scenarios")
    proxy = importlib.import_module(f"{args.proxy}_proxy").create()
    times = scenarios.failover_ms(proxy, args.trials)
    p50, p99, worst = (round(scenarios.percentile(times, it), 1) for it in (50, 99, 100))
    if args.json:
        print(json.dumps({"p50_ms": p50, "p99_ms": p99, "max_ms": worst, "trials": args.trials}))
    else:
        print(f"{args.proxy}: p50 {p50} ms, p99 {p99} ms, max {worst} ms; bound {proxy.bound_ms} ms")
    return int(p99 > proxy.bound_ms)


if __name__ == "__main__":
    sys.exit(main())
