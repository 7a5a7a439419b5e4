"""Fails if a probe, a pick or an operation needs a fifth more instructions than its recorded figure.

The figures in instructions.toml apply to the test build on x86-64, which `tools/test` creates.
"""

import argparse
import json
import subprocess
import tempfile
import tomllib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from proxies.cost import operations
from proxies.cost.meters import Instructions, read_total
from proxies.fixtures.sandbox import WATCHFIRE, need

RECORD = Path(__file__).with_name("instructions.toml")
GROWTH_MAX = 1.2
ORIGINS = 100


def count_workload() -> dict[str, float]:
    """Counts the instructions of each kind of probe, and of a pick."""
    with tempfile.TemporaryDirectory() as home:
        function = "watchfire_benches::probe::workload::counted"
        options = ["--collect-atstart=no", f"--toggle-collect={function}", f"--dump-after={function}"]
        callgrind = ["valgrind", "--quiet", "--tool=callgrind", f"--callgrind-out-file={home}/profile", *options]
        output = subprocess.check_output([*callgrind, str(WATCHFIRE.with_name("watchfire-benches")), "workload"], text=True)
        parts = enumerate(map(str.split, output.splitlines()), 1)
        return {name: read_total(Path(home, f"profile.{part}")) / int(repeats) for part, (name, repeats) in parts}


def count_gossip() -> dict[str, float]:
    """Counts the instructions of the simulated agents for each kind of event."""
    command = [str(WATCHFIRE.with_name("watchfire-sim")), "instructions", "--checks=100", "--once", "--json"]
    return {f"pop_{name}": counts[0] for name, counts in json.loads(subprocess.check_output(command)).items()}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--record", action="store_true", help="replace the recorded figures")
    parser.add_argument("--json", action="store_true", help="print the counts as JSON")
    args = parser.parse_args()
    need("valgrind", "apt-get install valgrind")
    # The counts must not depend on the size of this system's CA bundle.
    subprocess.run(["mount", "-t", "tmpfs", "none", "/etc/ssl/certs"], check=True)
    with operations.serve_origins(), ThreadPoolExecutor(3) as pool:
        jobs = [pool.submit(operations.play, name, WATCHFIRE, Instructions, ORIGINS) for name in operations.SCENARIOS]
        jobs += map(pool.submit, (count_workload, count_gossip))
        counts = {name: round(count) for job in jobs for name, count in job.result().items() if not name.endswith("_mb")}
    assert all(count > 0 for count in counts.values()), f"a count is missing: {counts}"
    if args.record:
        lines = (f"{name} = {count:_}\n" for name, count in counts.items())
        RECORD.write_text("# Written by `tools/proxies/run.py cost gate --record`.\n" + "".join(lines))
    recorded = tomllib.loads(RECORD.read_text())
    ratios = {name: count / recorded[name] for name, count in counts.items()}
    rows = (f"{name:28}{counts[name]:16,}{ratio:7.2f}" for name, ratio in ratios.items())
    print(json.dumps(counts) if args.json else "\n".join([f"{'':28}{'Instructions':>16}{'Ratio':>7}", *rows]))
    if grown := [name for name, ratio in ratios.items() if ratio >= GROWTH_MAX]:
        raise SystemExit(f"the cost has grown by a fifth: {', '.join(grown)}\n  help: remove the cause, or accept it with --record")
    return 0
