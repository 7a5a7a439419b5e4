#!/usr/bin/env python3
"""Plays generated sequences of edits, reloads, restarts and deployments against real proxies.

Each proxy runs with Watchfire and alone. The exit status is 1 if, long after a change, only the side
with Watchfire fails a request. The command then prints the shortest sequence that it can find.
"""

import argparse
import contextlib
import json
import os
import subprocess
import sys
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import sandbox

if __name__ == "__main__":
    # The next imports start a thread, which must not happen before the namespaces are entered.
    sandbox.enter()

import day
import dns_day
from fronts import FRONTS


def play_here(proxies: Sequence[str], steps: Sequence[str]) -> dict[str, Any] | None:
    with contextlib.ExitStack() as stack:
        has_names = any(step.startswith(("dns", "count_probes")) for step in steps)
        world = (dns_day.DnsDay if has_names else day.Day)(stack, proxies)
        if violation := world.play(steps):
            for log in sorted(world.edge.home.glob("*.log")):
                print(f"--- {log.name}\n{log.read_text()[-4000:]}", file=sys.stderr)
            return {"steps": steps[: violation[0]], "violation": violation[1]}
        world.repair()
    return None


def play(proxies: Sequence[str], steps: Sequence[str]) -> Any:
    """Plays `steps` in a sandbox of their own. Returns the failure, or None."""
    outside = {name: value for name, value in os.environ.items() if name != sandbox.INSIDE}
    command = [sys.executable, "-B", __file__, "--json", "--proxies", *proxies, "--steps", ", ".join(steps)]
    result = subprocess.run(command, env=outside, capture_output=True, text=True, check=False)
    return json.loads(result.stdout) if result.stdout else {"steps": steps, "violation": result.stderr[-600:]}


def shorten(proxies: Sequence[str], failure: Any) -> Any:
    """Removes ever smaller parts of the sequence, as long as it still fails."""
    size = len(failure["steps"])
    while size > 1:
        size = (size + 1) // 2
        start = 0
        while start < len(steps := failure["steps"]):
            shorter = play(proxies, steps[:start] + steps[start + size :])
            failure = shorter or failure
            start += 0 if shorter else size
    return failure


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--proxies", nargs="+", choices=FRONTS, default=["haproxy", "nginx"])
    parser.add_argument("--dns", action="store_true", help="use host names, and change their DNS answers")
    parser.add_argument("--count-probes", action="store_true", help="also compare the probes; needs spare CPU time")
    parser.add_argument("--first-seed", type=int, default=1)
    parser.add_argument("--seeds", type=int, default=3, help="the number of sequences")
    parser.add_argument("--length", type=int, default=8, help="the number of operations in a sequence")
    parser.add_argument("--jobs", type=int, default=6, help="the number of simultaneous sequences")
    parser.add_argument("--no-shorten", action="store_true", help="print failing sequences as they are")
    parser.add_argument("--steps", help="play only these steps, separated by commas")
    parser.add_argument("--json", action="store_true", help="print the failures as JSON")
    args = parser.parse_args()
    if args.steps is not None:
        failure = play_here(args.proxies, [step for step in map(str.strip, args.steps.split(",")) if step])
        print(json.dumps(failure) if args.json else failure["violation"] if failure else "passed")
        return int(bool(failure))

    def run_seed(seed: int) -> Any:
        steps = (dns_day.generate if args.dns else day.generate)(seed, args.length)
        failure = play(args.proxies, steps + ["count_probes"] * args.count_probes)
        print(f"seed {seed}: {failure['violation'] if failure else 'passed'}", file=sys.stderr, flush=True)
        return failure and {"seed": seed} | (failure if args.no_shorten else shorten(args.proxies, failure))

    with ThreadPoolExecutor(args.jobs) as pool:
        failures = list(filter(None, pool.map(run_seed, range(args.first_seed, args.first_seed + args.seeds))))
    lines = [f"seed {failure['seed']}: --steps '{', '.join(failure['steps'])}'" for failure in failures]
    lines.append(f"{args.seeds - len(failures)} of {args.seeds} sequences keep the bound")
    print(json.dumps(failures) if args.json else "\n".join(lines))
    return int(bool(failures))


if __name__ == "__main__":
    sys.exit(main())
