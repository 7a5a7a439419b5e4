#!/usr/bin/env python3
"""Holds crates and modules to their layers: each may use what lies below it, and nothing else.

Cargo refuses circles only. It has nothing against a core that needs a tool, or an agent that
needs the simulator.
"""

import subprocess
import sys
import tomllib

from cycles import crates, uses_of

# From the bottom up. Those of one line do not know each other.
CRATES = [
    "wire",
    "core probe-core table origin sweep",
    "host probe table-c table-caller",
    "api config haproxy serve",
    "convert",
    "daemon",
    "watchfire",
    "floor testkit",
    "sim lab fuzz benches",
]

MODULES = {
    "agent/host/src/": ["limits", "output", "cpu_budget origins", "view", "dns publish", "probing", "host"],
    "agent/core/src/": [
        "compact counters hasher limits mutations node_map prefetch rng rtt",
        "budget override_record pop_clock query replay reports",
        "gate holdings swim",
        "io",
        "replica",
        "overrides",
        "ownership",
        "node",
    ],
    "agent/daemon/src/": [
        "bridges clock file_list limits outages threads unix_socket version",
        "gossip_source member_exchange phrases state",
        "declarations",
        "links overview",
        "credentials explanation http_client labels sync_monitor",
        "diagnosis dns history",
        "gossip",
        "member_history reports sources",
        "admin",
        "metrics",
        "runtime",
    ],
}


def upward(layers, uses):
    """What is wrong with these pairs of who uses whom."""
    place = {name: height for height, line in enumerate(layers) for name in line.split()}
    for user, used in sorted(set(uses)):
        if unplaced := [name for name in (user, used) if name not in place]:
            yield f"{unplaced[0]} has no layer: give it one in tools/house/layers.py"
        elif place[user] <= place[used]:
            yield f"{user} uses {used}, which does not lie below it"


def of_manifests(manifests):
    """What is wrong with what these crates depend on. Their tests may use any."""
    uses = []
    for manifest in manifests:
        user = manifest["package"]["name"].removeprefix("watchfire-")
        for name in manifest.get("dependencies", {}):
            if name.startswith("watchfire"):
                uses.append((user, name.removeprefix("watchfire-")))
        features = list(manifest.get("features", {}).get("default", []))
        for kind in ("dependencies", "dev-dependencies"):
            for name, how in manifest.get(kind, {}).items():
                features += how.get("features", []) if name.startswith("watchfire") else []
        if any(feature.endswith("mutations") for feature in features):
            yield f"{user} turns seeded bugs on, and Cargo would build them into the tests' agents"
    yield from upward(CRATES, uses)


def of_modules(layers, texts):
    """What is wrong with the imports of a crate's files, by module path."""
    pairs = [(user, used) for user, all_ in uses_of(texts).items() for used in all_]
    return upward(layers, [(a[0], b[0]) for a, b in pairs if a and b and a[0] != b[0]])


def read(name):
    with open(name, encoding="utf-8") as file:
        return file.read()


def main():
    members = tomllib.loads(read("Cargo.toml"))["workspace"]["members"]
    wrong = list(of_manifests(tomllib.loads(read(f"{it}/Cargo.toml")) for it in members))
    names = subprocess.check_output(["git", "ls-files", "*.rs"], text=True).split()
    for crate, modules in crates(names):
        if crate in MODULES:
            texts = {path: read(name) for path, name in modules.items()}
            wrong += [f"{crate}: {it}" for it in of_modules(MODULES[crate], texts)]
    for line in wrong:
        print(line, file=sys.stderr)
    return bool(wrong)


if __name__ == "__main__":
    sys.exit(main())
