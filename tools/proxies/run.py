#!/usr/bin/env python3
"""Tests and measures the proxy integrations with real agents and real proxies.

Build first, with `cargo build --workspace --bins --examples`. The environment variables WATCHFIRE
and WATCHFIRE_LIBRARY_DIR select another build. Each command has its own --help.
"""

import importlib
import sys
from pathlib import Path

sys.dont_write_bytecode = True
sys.path[0] = str(Path(__file__).resolve().parents[1])

# The module and the purpose of each command.
COMMANDS = {
    "test": ("tests.runner", "run a module, a class or a test, such as test_nginx"),
    "compare gain": ("scenarios.gain", "every fault of an origin on a busy POP, for the chart of README"),
    "compare failover": ("scenarios.failover", "faults of agents and networks"),
    "compare duel": ("scenarios.duel", "random faults of origins, against tuned proxies"),
    "compare pools": ("scenarios.pools", "pools with generated settings"),
    "compare capacity": ("scenarios.capacity", "faults in pools without spare capacity"),
    "compare operations": ("scenarios.operations", "edits, reloads and DNS"),
    "compare follow": ("scenarios.follow", "one staged edit of a followed configuration"),
    "compare deployments": ("scenarios.deployments", "blue-green switches and rolling restarts"),
    "compare background": ("scenarios.background", "healthy origins with steady errors"),
    "compare mixed": ("scenarios.mixed", "all dimensions at once"),
    "compare routing": ("routing.command", "the situations of the routing record"),
    "compare gate": ("scenarios.gate", "the selection for CI"),
    "roll": ("scenarios.roll", "upgrade a POP from the last release to this build, and roll it back"),
    "replay": ("harness.replay", "play a saved scenario"),
    "failover": ("cost.verdict_delay", "the time from a verdict to the last request to a dead origin"),
    "cost haproxy": ("cost.haproxy", "the cost of the sync process"),
    "cost nginx": ("cost.nginx", "the cost of the nginx module"),
    "cost bindings": ("cost.bindings", "the cost of the module and the Lua client, beside nginx's round robin"),
    "cost cache": ("cost.cache_outage", "the requests that wait in a cache while its origin drops packets"),
    "cost envoy": ("cost.envoy", "the cost of the Envoy module"),
    "cost varnish": ("cost.varnish", "the cost of the VMOD"),
    "cost serve": ("cost.serve", "the delay of `watchfire serve`"),
    "cost large": ("cost.large", "a POP that follows a configuration with many host names"),
    "cost operations": ("cost.operations", "the cost of commands and changes, with many origins"),
    "cost gate": ("cost.gate", "the instruction counts for CI"),
    "cost reload": ("cost.reload", "the cost of changing the origins"),
    "cost own-checks": ("cost.own_checks", "the probes that a followed HAProxy still sends"),
    "demo": ("tests.nginx_demo", "show requests leaving a dead origin in nginx"),
    "interfaces": ("tests.interfaces", "print the settings and JSON for the compatibility gate"),
}


def main() -> int:
    words = sys.argv[1:]
    for name, (module, _) in COMMANDS.items():
        length = len(name.split())
        if words[:length] == name.split():
            # An import can start a thread, which must not happen before the namespaces are entered. A
            # comparison or a roll gives each of its plays a sandbox, and may first have to fetch crates.
            if "--play" in words or words[0] not in ("compare", "replay", "roll") and not {"--help", "--list"} & {*words}:
                importlib.import_module("proxies.fixtures.sandbox").enter()
            sys.argv = [f"run.py {name}", *words[length:]]
            return int(importlib.import_module(f"proxies.{module}").main() or 0)
    lines = [f"  {name:22}{purpose}" for name, (_, purpose) in COMMANDS.items()]
    print(f"usage: run.py COMMAND [ARGUMENT...]\n\n{__doc__}", *lines, sep="\n")
    return 0 if words[-1:] in (["-h"], ["--help"]) else 2


if __name__ == "__main__":
    sys.exit(main())
