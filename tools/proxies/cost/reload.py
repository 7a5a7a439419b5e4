"""Measures what an agent spends to load many origins and to change one of them.

Each round runs $WATCHFIRE and the baseline in turn. docs/benchmarks.md describes the method.
"""

import argparse
import json
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from proxies.fixtures import sandbox

CHANGES = 5
# The time in which a change is detected, applied and published.
CHANGE_S = 1.5
# The time after which neither version has deferred work left.
SETTLE_S = 20

# With a capacity of 0, the agent probes nothing, so its CPU time is the cost of loading.
CONFIG = """\
node = {{ name = "a", state_dir = "state", capacity = 0 }}
gossip = {{ bind = "127.0.0.1:7946", key_file = "key" }}
probe = {{ allow = ["127.0.0.0/8"] }}
table = {{ path = "/dev/shm/{name}", capacity = {capacity} }}
admin = {{ socket = "admin.sock" }}
origins = {{ files = ["origins/*.toml"] }}
defaults = {{ kind = "http", interval = "1h" }}
"""


def write_origins(file: Path, numbers: range, version: int = 0) -> None:
    blocks = (
        f'[[origin]]\nname="service-{n // 4:06}/origin-{n % 4}"\n'
        f'address="127.{16 + n // 62500}.{n % 250}.{1 + n // 250 % 250}:8080"\n'
        f'host="www.customer-{n // 4}.example"\npath="/health{0 if n else version}"\n'
        for n in numbers
    )
    file.with_suffix(".new").write_text("".join(blocks))
    file.with_suffix(".new").rename(file)


def cpu_ms(pid: int) -> float:
    """Reads the CPU clock of a process, which includes the threads that have ended."""
    return time.clock_gettime(~pid << 3 | 2) * 1e3


def measure(binary: Path, home: Path, origins: int, files: int) -> dict[str, float]:
    def ask(*words: str) -> str:
        command = [str(binary), *words, "--socket", "admin.sock"]
        return subprocess.check_output(command, cwd=home, text=True)

    def cost_ms(change: Callable[[int], object]) -> float:
        before, began = cpu_ms(agent.pid), time.monotonic()
        for version in range(1, CHANGES + 1):
            log.seek(0, 2)
            change(version)
            sandbox.wait_until("the change", lambda: ": 1 added or changed" in log.read(), 0.05)
            time.sleep(CHANGE_S)
        return (cpu_ms(agent.pid) - before - idle * (time.monotonic() - began)) / CHANGES

    (home / "origins").mkdir()
    parts = [range(origins * n // files, origins * (n + 1) // files) for n in range(files)]
    for n, part in enumerate(parts):
        write_origins(home / f"origins/{n}.toml", part)
    (home / "agent.toml").write_text(CONFIG.format(name=home.name, capacity=origins + CHANGES))
    subprocess.run([binary, "key", "new", home / "key"], check=True, capture_output=True)
    with (home / "log").open("w") as output, (home / "log").open() as log:
        agent = subprocess.Popen([binary, "run", "--config", home / "agent.toml"], stderr=output)
        try:
            sandbox.wait_until("the agent", lambda: agent.poll() or (home / "admin.sock").exists())
            if agent.poll():
                sys.exit(log.read())
            time.sleep(SETTLE_S)
            start = cpu_ms(agent.pid)
            peak_kb = Path(f"/proc/{agent.pid}/status").read_text().split("VmHWM:")[1].split()[0]
            time.sleep(5)
            idle = (cpu_ms(agent.pid) - start) / 5
            if idle * SETTLE_S > start / 2:
                sys.exit(f"{binary} is still busy after {SETTLE_S} s; use fewer files or origins")
            return {
                "start_ms": start - idle * SETTLE_S,
                "peak_mb": int(peak_kb) / 1024,
                "idle_ms_per_s": idle,
                "edit_ms": cost_ms(lambda n: write_origins(home / "origins/0.toml", parts[0], n)),
                "api_ms": cost_ms(lambda n: ask("origin", "add", f"new-{n}", f"127.9.0.{n}:80")),
            }
        finally:
            agent.kill()
            agent.wait()
            Path("/dev/shm", home.name).unlink(missing_ok=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--baseline", type=Path, help="another agent, such as the last release")
    parser.add_argument("--origins", type=int, default=50_000)
    parser.add_argument("--files", type=int, default=1)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--json", action="store_true", help="print the medians as JSON")
    args = parser.parse_args()
    runs: dict[str, list[dict[str, float]]] = {}
    for number in range(args.rounds):
        for side, binary in [("watchfire", sandbox.WATCHFIRE), ("baseline", args.baseline)]:
            if binary:
                print(f"round {number + 1} of {args.rounds}: {side}", file=sys.stderr, flush=True)
                with tempfile.TemporaryDirectory() as home:
                    run = measure(binary.resolve(), Path(home), args.origins, args.files)
                runs.setdefault(side, []).append(run)
    if args.baseline:
        pairs = zip(runs["watchfire"], runs["baseline"], strict=True)
        runs["ratio"] = [{key: ours[key] / other[key] for key in ours} for ours, other in pairs]
    medians = {
        side: {key: round(statistics.median(run[key] for run in its), 3) for key in its[0]}
        for side, its in runs.items()
    }
    lines = (f"{side:10} {key:14} {it[key]}" for side, it in medians.items() for key in it)
    print(json.dumps(medians) if args.json else "\n".join(lines))
