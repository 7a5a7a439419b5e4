#!/usr/bin/env python3
"""Plays harmless events and real faults in generated pools, with the quick start and with the proxy alone.

A seed draws many pools, which run side by side. docs/benchmarks.md describes the method. The exit
status is 1 if Watchfire exceeds a bound.
"""

import argparse
import asyncio
import collections
import contextlib
import itertools
import json
import os
import random
import resource
import subprocess
import sys
import time
from typing import Any

import sandbox

if __name__ == "__main__":
    # The next imports start a thread, which must not happen before the namespaces are entered.
    sandbox.enter()

import network
import quickstart
import traffic
from pool_events import (
    DUEL_FAULTS,
    FAULT_S,
    HARMLESS,
    HARMLESS_S,
    Event,
    Player,
    draw_events,
)
from pool_shapes import CLIENT_TIMEOUT_S, Shape, render
from pool_traffic import PORTS, RETURNING_USERS, Origins, Tally, Users

# The time in which every user gets a session, and both sides agree on every converted check.
WARM_UP_S = 25
# The bounds on the sums, relative to the proxy alone. Slow requests count only for nginx and Envoy.
SPARED_BOUNDS = {"haproxy": 0.4, "varnish": 0.4, "nginx": 0.6, "envoy": 0.7}
OTHER_BOUND = 1.05
# The bound on the extra failures in harmless events, relative to their requests.
HARMLESS_BOUND = 0.001
# The requests from which that bound applies. In fewer, it is within the noise of the origins that always fail 1 %.
HARMLESS_SAMPLE = 20_000
# The longest delay of this process that leaves a result valid, because it is every origin.
STALL_S = 0.3


class Play:
    """One pool on both sides."""

    def __init__(self, shape: Shape, events: list[Event], sides: list[list[quickstart.Server]]) -> None:
        self.shape = shape
        self.events = events
        self.users = [Users(shape, [server.socket for server in servers]) for servers in sides]
        self.current = -1

    async def send_requests(self) -> None:
        """Sends each request to both sides. Half of them come from returning users."""
        rng = random.Random(self.shape.rng.random())
        dues = itertools.count(time.monotonic() + rng.random(), 1 / self.shape.rate)
        for number, due in enumerate(dues):
            await asyncio.sleep(due - time.monotonic())
            user = number // 2 % RETURNING_USERS if number % 2 else RETURNING_USERS + number // 2
            path = rng.randrange(10_000)
            for users in self.users:
                users.send(number, user, path, self.current)

    async def play_events(self, player: Player) -> None:
        rng = random.Random(self.shape.rng.random())
        ends = time.monotonic() + WARM_UP_S + rng.uniform(0, 5)
        for index, event in enumerate(self.events):
            await asyncio.sleep(ends - time.monotonic())
            self.current = index
            ends += HARMLESS_S if event.kind in HARMLESS else FAULT_S
            await player.play(self.shape, event, rng)
        await asyncio.sleep(ends - time.monotonic())
        self.current = -1

    def tallies(self, index: int, sessions: tuple[bool, ...] = (False, True)) -> list[Tally]:
        """Returns the requests of each side during the event `index`."""
        totals = [Tally() for _ in self.users]
        for total, users in zip(totals, self.users, strict=True):
            for tally in (users.tallies[index, has_session] for has_session in sessions):
                total.sent += tally.sent
                total.failed += tally.failed
                total.slow += tally.slow
                total.moved |= tally.moved
        return totals

    def describe(self) -> str:
        lines = [self.shape.describe().rstrip()]
        for index, event in enumerate(self.events):
            ours, alone = (f"{side.failed} failed, {side.slow} slow, {len(side.moved)} users moved" for side in self.tallies(index))
            lines.append(f"  {event}: {ours} (alone: {alone})")
        return "\n".join(lines)


def judge(proxy: str, plays: list[Play], avoiding: set[str], is_verbose: bool) -> dict[str, Any]:
    """Returns the sums of both sides by their name, and the pools that harmless events have harmed."""
    sums: dict[str, list[int]] = collections.defaultdict(lambda: [0, 0])
    harmed = []
    for play in plays:
        harm = [Tally(), Tally()]
        for index, event in enumerate(play.events):
            is_spared = event.kind in DUEL_FAULTS and play.shape.name in avoiding and play.shape.can_spare(event.member)
            for has_session in (False, True):
                for side, tally in enumerate(play.tallies(index, (has_session,))):
                    if event.kind in HARMLESS:
                        harm[side].failed += tally.failed
                        harm[side].moved |= tally.moved
                        sums["harmless requests"][side] += tally.sent
                        sums["harmless"][side] += tally.failed
                    else:
                        bad = tally.failed + tally.slow * (proxy in ("nginx", "envoy"))
                        group = "spared" if is_spared and not has_session else "other"
                        sums[group][side] += bad
                        sums[f"{group}: {event.kind}"][side] += bad
        ours, alone = harm
        if ours.failed > alone.failed + play.shape.rate or len(ours.moved) > len(alone.moved):
            harmed.append(play.describe())
        elif is_verbose:
            print(f"avoidance {play.shape.name in avoiding}: {play.describe()}", file=sys.stderr)
    return {"pools": len(plays), "avoiding": len(avoiding), "sums": sums, "harmed": harmed}


async def watch_stalls(stalls: list[float]) -> None:
    for step in itertools.count():
        began = time.monotonic()
        await asyncio.sleep(0.05)
        if (stall_s := time.monotonic() - began - 0.05) > STALL_S:
            stalls.append(round(stall_s, 2))
        if step % 600 == 599:
            print(f"{(step + 1) // 20} s", end=" ", file=sys.stderr, flush=True)


async def play_all(plays: list[Play], player: Player) -> list[float]:
    # This thread is all origins and clients, so the proxies must not delay it.
    with contextlib.suppress(PermissionError):
        os.setpriority(os.PRIO_PROCESS, 0, -15)
    stalls: list[float] = []
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(work) for work in (watch_stalls(stalls), *(play.send_requests() for play in plays))]
        await asyncio.gather(*(play.play_events(player) for play in plays))
        for task in tasks:
            task.cancel()
    await asyncio.sleep(CLIENT_TIMEOUT_S)
    return stalls


def run_seed(args: argparse.Namespace, seed: int) -> dict[str, Any]:
    hosts = network.create(args.servers)
    shapes = [Shape(args.proxy, seed, number, args.servers) for number in range(args.pools)]
    origins = Origins(shapes, has_own_checks=args.proxy != "nginx")
    with contextlib.ExitStack() as stack:
        sides = [[quickstart.Server(stack, host, args.proxy, render(args.proxy, shapes, port)) for host in hosts] for port in PORTS]
        for server in itertools.chain(*sides):
            server.start_proxy()
        report = quickstart.adopt(sides[0], hosts)
        avoiding = {pool["pool"].partition("_")[0] for pool in report.get("avoidance", []) if pool["enabled"]}
        plays = [Play(shape, draw_events(shape, args.harmless, args.faults), sides) for shape in shapes]
        stalls = asyncio.run_coroutine_threadsafe(play_all(plays, Player(origins, args.servers)), traffic.loop).result()
        if args.verbose:
            print((sides[0][0].home / "watchfire.log").read_text(), file=sys.stderr)
    return judge(args.proxy, plays, avoiding, args.verbose) | {"stalls": stalls}


def find_violations(proxy: str, total: dict[str, Any]) -> list[str]:
    sums = total["sums"]
    violations = [f"{len(total['harmed'])} pools are harmed"] * bool(total["harmed"])
    requests = sums["harmless requests"][0]
    if requests >= HARMLESS_SAMPLE and sums["harmless"][0] - sums["harmless"][1] > HARMLESS_BOUND * requests:
        violations.append("harmless events fail too many further requests")
    for group, bound in (("spared", SPARED_BOUNDS[proxy]), ("other", OTHER_BOUND)):
        if sums[group][0] > bound * sums[group][1]:
            violations.append(f"the ratio of the faults in the group '{group}' exceeds {bound}")
    return violations


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("proxy", choices=SPARED_BOUNDS)
    parser.add_argument("--seeds", type=int, nargs="+", default=[1], help="the seeds, which run one after another")
    parser.add_argument("--pools", type=int, choices=range(1, 250), metavar="N", help="the pools per seed; the default suits two cores")
    parser.add_argument("--servers", type=int, default=2, help="the size of the POP")
    parser.add_argument("--harmless", type=int, default=2, metavar="N", help=f"the harmless events per pool, of {HARMLESS_S} s each")
    parser.add_argument("--faults", type=int, default=2, metavar="N", help=f"the faults per pool, of {FAULT_S} s each")
    parser.add_argument("--verbose", action="store_true", help="print every pool, and the first agent's log")
    parser.add_argument("--json", action="store_true", help="print the figures as JSON")
    parser.add_argument("--child", type=int, help=argparse.SUPPRESS)
    args = parser.parse_args()
    args.pools = args.pools or (50 if args.proxy in ("haproxy", "nginx") else 25)
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
    if args.child is not None:
        print(json.dumps(run_seed(args, args.child)))
        return 0

    total: dict[str, Any] = {"pools": 0, "avoiding": 0, "harmed": [], "stalls": [], "sums": collections.defaultdict(lambda: [0, 0])}
    for seed in args.seeds:
        print(f"\nseed {seed}:", end=" ", file=sys.stderr, flush=True)
        # Each seed gets a sandbox of its own.
        env = {name: value for name, value in os.environ.items() if name != sandbox.INSIDE}
        result = json.loads(subprocess.check_output([sys.executable, *sys.argv, f"--child={seed}"], env=env))
        result["harmed"] = [f"seed {seed}, {text}" for text in result["harmed"]]
        for name, pair in result.pop("sums").items():
            total["sums"][name] = [sum(values) for values in zip(total["sums"][name], pair, strict=True)]
        for name, value in result.items():
            total[name] += value
    total["violations"] = find_violations(args.proxy, total)
    if args.json:
        print(json.dumps(total))
    else:
        print("", *total["harmed"], f"{total['avoiding']} of {total['pools']} pools have avoidance.", sep="\n\n")
        print(f"{'':28}{'Watchfire':>10}{'alone':>10}")
        for name, (ours, alone) in sorted(total["sums"].items()):
            print(f"{name:28}{ours:10}{alone:10}" + f"{ours / max(alone, 1):8.2f}" * bool(alone))
        print(*total["violations"], *[f"The machine stalled the origins for {total['stalls']} s."] * bool(total["stalls"]), sep="\n")
    return int(bool(total["violations"]))


if __name__ == "__main__":
    sys.exit(main())
