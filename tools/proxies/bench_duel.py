#!/usr/bin/env python3
"""Counts failed and slow requests during random origin faults, with Watchfire and with a tuned proxy alone.

All contenders meet the same faults at the same time. docs/benchmarks.md describes the method.
"""

import argparse
import asyncio
import collections
import contextlib
import functools
import itertools
import json
import os
import random
import resource
import sys
import time
from typing import Any

import sandbox

if __name__ == "__main__":
    # The next imports start a thread, which must not happen before the namespaces are entered.
    sandbox.enter()

import network
import traffic
from duel_faults import Faults, Pool
from duel_site import KEYWORDS, PAIR, PROXIES, Site, has_watchfire
from duel_traffic import CLIENT_TIMEOUT_S, Origins, send_request

WARM_UP_S = 15
STEADY_S = 16
SAMPLE_S = 0.1


class Duel:
    def __init__(self, args: argparse.Namespace, stack: contextlib.ExitStack) -> None:
        self.args = args
        self.servers = network.create(args.servers or (16 if args.proxy == "haproxy" else 4))
        self.pools = [Pool(number) for number in range(args.pools)]
        self.origins = Origins()
        self.faults = Faults(self.origins, self.servers)
        if args.harmless:
            self.faults.set_conditions(self.pools, random.Random(args.seeds[0]))
        self.contenders = list(KEYWORDS if args.proxy == "haproxy" and not args.harmless else PAIR)
        self.site = Site(args.proxy, self.contenders, self.pools, args.redispatch)
        self.site.start(stack, self.servers)
        # The value of each figure, by contender, figure and kind of fault.
        self.figures: dict[str, dict[str, dict[str, float]]] = {
            name: collections.defaultdict(lambda: collections.defaultdict(float)) for name in self.contenders
        }

    def add(self, contender: str, label: str, figure: str, amount: float = 1) -> None:
        self.figures[contender][figure][label] += amount

    async def send_requests(self, pool: Pool) -> None:
        """Sends the pool's requests of all contenders together, each time to a random server."""
        rng = random.Random(pool.number)
        for due in itertools.count(time.monotonic() + rng.random(), 1 / pool.rate):
            await asyncio.sleep(due - time.monotonic())
            server = rng.randrange(len(self.servers))
            for name in self.contenders:
                record = functools.partial(self.add, name, pool.label)
                send_request(self.site.servers[has_watchfire(name)][server].socket, f"{name}_{pool.number}", record)

    def count_origins(self, label: str) -> int:
        return sum(len(pool.hosts) for pool in self.pools if pool.label == label)

    async def sample_avoidance(self) -> None:
        samples = round(self.args.seconds / SAMPLE_S)
        began = time.monotonic()
        for sample in range(samples):
            await asyncio.sleep(began + sample * SAMPLE_S - time.monotonic())
            for name in await asyncio.to_thread(self.site.avoided_servers, sample % len(self.servers)):
                contender, number = name.partition("/")[0].split("_")
                label = self.pools[int(number)].label
                self.add(contender, label, "avoided_percent", 100 / samples / self.count_origins(label))

    async def measure_probes(self, seconds: float, label: str = "") -> None:
        """Records the probes per second and origin under `label`, or else under the label of each pool."""
        self.origins.probes.clear()
        await asyncio.sleep(seconds)
        for name, pool in itertools.product(self.contenders, self.pools):
            count = sum(self.origins.probes[name, host] for host in pool.hosts)
            origins = len(self.pools) * len(pool.hosts) if label else self.count_origins(pool.label)
            self.add(name, label or pool.label, "probes_per_s", count / seconds / origins)

    async def play_faults(self) -> None:
        """Plays each seed in its share of the pools."""
        await self.measure_probes(STEADY_S, "steady")
        seeds = itertools.cycle(self.args.seeds)
        plays = (self.faults.play(pool, random.Random(f"{next(seeds)}/{pool.number}"), self.args.seconds) for pool in self.pools)
        await asyncio.gather(self.measure_probes(self.args.seconds, "faults"), *plays)

    async def report_progress(self) -> None:
        for elapsed in itertools.count(0, 30):
            print(f"{elapsed} of {self.args.seconds} s, {self.faults.counts.total()} faults", file=sys.stderr, flush=True)
            await asyncio.sleep(30)

    async def run(self) -> dict[str, Any]:
        # This thread is all origins and clients, so the proxies must not delay it.
        with contextlib.suppress(PermissionError):
            os.setpriority(os.PRIO_PROCESS, 0, -15)
        await asyncio.sleep(WARM_UP_S)
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(work) for work in (self.report_progress(), *map(self.send_requests, self.pools))]
            if self.args.harmless:
                await asyncio.gather(self.measure_probes(self.args.seconds), self.sample_avoidance())
            else:
                await self.play_faults()
            for task in tasks:
                task.cancel()
        await asyncio.sleep(CLIENT_TIMEOUT_S)
        return {"faults": self.faults.counts, "contenders": self.figures}


def print_table(result: dict[str, Any]) -> None:
    print(f"{result['faults'].total()} faults")
    for figure in ("failed", "slow", "probes_per_s", "avoided_percent"):
        rows = {name: figures[figure] for name, figures in result["contenders"].items()}
        if figure in ("failed", "slow"):
            for row in rows.values():
                row["all"] = sum(row.values())
        if labels := sorted(set().union(*rows.values())):
            print(f"\n{figure:16}" + "".join(f"{label:>11}" for label in labels))
            for name, row in rows.items():
                print(f"{name:16}" + "".join(f"{round(row[label], 3):11g}" for label in labels))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("proxy", choices=PROXIES)
    parser.add_argument("--seeds", type=int, nargs="+", default=[1, 2, 3], help="the seeds, which share the pools")
    parser.add_argument("--seconds", type=int, default=600, help="the length of the run; a pool has a fault every 32 s")
    parser.add_argument("--pools", type=int, default=9, choices=range(4, 200), metavar="N", help="the number of pools")
    parser.add_argument("--servers", type=int, help="the size of the POP; the default is 16 for HAProxy, and otherwise 4")
    parser.add_argument("--redispatch", action="store_true", help="set `option redispatch 1` and `timeout connect 1s`")
    parser.add_argument("--harmless", action="store_true", help="measure the harmless conditions in place of faults")
    parser.add_argument("--json", action="store_true", help="print the figures as JSON")
    args = parser.parse_args()
    if args.proxy != "haproxy" and (args.harmless or args.redispatch):
        parser.error("--harmless and --redispatch apply only to haproxy")
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
    with contextlib.ExitStack() as stack:
        result = asyncio.run_coroutine_threadsafe(Duel(args, stack).run(), traffic.loop).result()
    if args.json:
        print(json.dumps(result))
    else:
        print_table(result)


if __name__ == "__main__":
    main()
