#!/usr/bin/env python3
"""Counts the client requests that fail during faults, with Watchfire and with the proxy alone.

Each fault runs in namespaces of its own, with three agents and two instances of each proxy. The
exit status is 1 if a proxy with Watchfire misses a bound. docs/benchmarks.md describes the method.
"""

import argparse
import asyncio
import collections
import contextlib
import dataclasses
import functools
import itertools
import json
import os
import subprocess
import sys
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import sandbox

if __name__ == "__main__":
    # The next imports start a thread, which must not happen before the namespaces are entered.
    sandbox.enter()

import failover_report
import network
import nginx_proxy
import pairs
import traffic
from faults import FAULTS, SHORT, Fault, World
from pop import NOT_IN_TABLE, UNKNOWN, Pop, origins_file
from sandbox import wait_until
from traffic import Response, request

SERVERS = 3
RATE = 30
SLOW_S = 0.9
# The lengths of the phases. The fault lasts for its detection time and then for SETTLED_S.
WARM_UP_S, HEALTHY_S, SETTLED_S, RECOVERY_S = 5, 4, 8, 8
DEFAULTS = """[defaults]
path = "/health"
interval = "1s"
timeout = "1s"
rise = 2
fall = 3
degraded_status = "202"
"""
LONG_INTERVAL = 'interval = "30s"\nfast_interval = "200ms"\ndown_interval = "500ms"\n'


async def send_requests(ports: Sequence[int], start: float, seconds: int) -> list[list[Response]]:
    """Sends RATE requests a second to each port, however long the earlier requests take."""
    tasks: list[list[asyncio.Task[Response]]] = [[] for _ in ports]
    for number in range(seconds * RATE):
        # The offset keeps the requests away from the boundaries of the phases.
        await asyncio.sleep(start + (number + 0.5) / RATE - time.monotonic())
        for port, sent in zip(ports, tasks, strict=True):
            sent.append(asyncio.create_task(request(port, number)))
    return [await asyncio.gather(*sent) for sent in tasks]


def start_world(stack: contextlib.ExitStack, fault: Fault) -> tuple[World, list[traffic.Origin]]:
    """Starts the origins, the POP and the proxies. Returns them, and a list of every origin."""
    hosts = network.create(SERVERS)
    pool = [network.start_origin(f"10.20.{n + 1}.1") for n in range(fault.origins)]
    other = network.start_origin("10.20.200.1")
    named = [pool[0].host]
    addresses = [origin.address for origin in pool]
    if fault.has_host_name:
        addresses[0] = f"{pairs.HOST_NAME}:{network.ORIGIN_PORT}"
    features: dict[str, Any] = fault.setup | {"spare": [other.address] if fault.setup.get("spare") else []}
    setup = pairs.Setup(addresses, **features)
    definitions = DEFAULTS + 'fast_interval = "200ms"\n' * fault.is_fast
    if fault.has_long_interval:
        definitions = DEFAULTS.replace('interval = "1s"\n', LONG_INTERVAL)
    definitions += "".join(
        origins_file({name: address}, 'addresses = "each"' * address.startswith(pairs.HOST_NAME))
        for name, address in setup.origins().items()
    )
    unused = [network.start_origin(f"10.20.{n + 101}.1") for n in range(fault.unused_origins)]
    definitions += origins_file({origin.address: origin.address for origin in unused})
    with network.inside("router"):
        stack.enter_context(traffic.name_server(lambda: named, "10.2.0.254"))
    config = '[resolver]\nnameservers = ["10.2.0.254"]\nttl_min = "1s"\n'
    pop = Pop(stack, definitions, hosts, config + '[reports]\nsocket = "reports-{index}.sock"\n')
    network.use_name_server("10.2.0.254", pop.home)
    world = World(pop, pool, other, named)
    fault.prepare(world)
    for name in setup.origins():
        wait_until(name, functools.partial(has_verdict, pop, name))
    world.sides = pairs.start(stack, fault.proxies, setup, pop)
    fault.lead_in(world)
    return world, [*pool, other]


def has_verdict(pop: Pop, name: str) -> bool:
    return pop.table.verdict(name) not in (UNKNOWN, NOT_IN_TABLE)


def measure(fault: Fault) -> list[dict[str, Any]]:
    """Runs one fault, and returns one cell for each proxy."""
    lengths = {
        "warm_up": WARM_UP_S,
        "healthy": HEALTHY_S,
        "detection": fault.detection_s,
        "settled": SETTLED_S,
        "recovery": RECOVERY_S,
    }
    ends = dict(zip(lengths, itertools.accumulate(lengths.values()), strict=True))
    with contextlib.ExitStack() as stack:
        world, origins = start_world(stack, fault)
        start, probes, replicas = time.monotonic(), {}, set[str]()
        sending = send_requests([side.port for side in world.sides], start, ends["recovery"])
        responses = asyncio.run_coroutine_threadsafe(sending, traffic.loop)
        for phase, end in ends.items():
            time.sleep(max(0, start + end - time.monotonic()))
            probes[phase] = sum((origin.probes for origin in origins), collections.Counter[str]())
            if phase == "healthy":
                replicas = {origin.address for origin in world.pool if origin.status != 200}
                answering = sum(origin.probes.total() > 0 for origin in origins)
                fault.begin(world)
            elif phase == "settled":
                for repair in reversed(world.repairs):
                    repair()
        results = dict(zip(map(id, world.sides), responses.result(), strict=True))

    def summarize(side: pairs.Side) -> dict[str, Any]:
        summary: dict[str, Any] = {"last_failure_s": 0}
        for phase, end in list(ends.items())[1:]:
            sent = results[id(side)][(end - lengths[phase]) * RATE : end * RATE]
            wrong = replicas | ({world.pool[0].address} if phase == "settled" else set())
            failed = [it.origin in wrong if fault.counts_replicas else not it.origin for it in sent]
            slow = sum(bool(it.origin) and it.seconds > SLOW_S for it in sent)
            last = max((at for at, it in enumerate(failed, 1) if it), default=0)
            summary[phase] = {"failed": sum(failed), "slow": slow, "last_s": round(last / RATE, 1)}
            if last:
                summary["last_failure_s"] = round(end - lengths[phase] - ends["healthy"] + last / RATE, 1)
        paths = [side.probe_path, *["/health"] * side.has_watchfire]
        counts = {phase: sum(counter[it] for it in paths) for phase, counter in probes.items()}
        summary["healthy_probes_per_origin_s"] = round(
            (counts["healthy"] - counts["warm_up"]) / HEALTHY_S / answering, 2
        )
        summary["fault_probes"] = counts["settled"] - counts["healthy"]
        return summary

    def allowance_s(side: pairs.Side) -> float:
        return fault.allowance_s + fault.first_try_s.get(side.proxy, 0)

    return [
        {
            "fault": fault.name,
            "title": fault.title,
            "proxy": ours.proxy,
            "sent": (fault.detection_s + SETTLED_S) * RATE,
            "allowance": round(allowance_s(ours) * fault.share * RATE),
            "lag_limit_s": allowance_s(ours) if fault.bounds_lag else None,
            "is_random": fault.is_random,
            "must_improve": ours.proxy in fault.must_improve,
            "is_bounded": ours.proxy not in fault.unbounded,
            "watchfire": summarize(ours),
            "control": summarize(control),
        }
        for ours, control in zip(world.sides[::2], world.sides[1::2], strict=True)
    ]


def measure_in_sandbox(fault: Fault) -> Any:
    outside = {name: value for name, value in os.environ.items() if name != sandbox.INSIDE}
    command = [sys.executable, "-B", __file__, fault.name, "--worker", *fault.proxies]
    cells = json.loads(subprocess.check_output(command, env=outside))
    print(f"measured: {fault.title}", file=sys.stderr, flush=True)
    return cells


def main() -> int:
    by_name = {fault.name: fault for fault in FAULTS}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("faults", nargs="*", metavar="FAULT", help=f"any of {', '.join(by_name)}")
    parser.add_argument("--short", action="store_true", help="run the selection for CI")
    parser.add_argument("--jobs", type=int, default=2, help="the number of simultaneous faults")
    parser.add_argument("--chart", type=Path, default=sandbox.REPOSITORY / "target/failover.svg")
    parser.add_argument("--json", action="store_true", help="print the cells as JSON")
    parser.add_argument("--worker", nargs="+", help=argparse.SUPPRESS)
    args = parser.parse_args()
    if unknown := set(args.faults) - set(by_name):
        parser.error(f"unknown fault {min(unknown)}; --help lists the faults")
    faults = [by_name[name] for name in args.faults or (SHORT if args.short else by_name)]
    if args.worker:
        print(json.dumps(measure(dataclasses.replace(faults[0], proxies=args.worker))))
        return 0
    faults = [
        dataclasses.replace(fault, proxies=proxies)
        for fault in faults
        for proxies in ([[it] for it in fault.proxies] if fault.is_isolated else [fault.proxies])
    ]
    print(f"measuring {len(faults)} faults of about a minute each", file=sys.stderr, flush=True)
    os.environ["NGINX_MODULES_DIR"] = str(nginx_proxy.build())
    with ThreadPoolExecutor(args.jobs) as pool:
        cells = [cell for cells in pool.map(measure_in_sandbox, faults) for cell in cells]
    args.chart.write_text(failover_report.chart(cells))
    print(json.dumps(cells) if args.json else failover_report.table(cells))
    print(f"wrote {args.chart}", file=sys.stderr)
    return int(any(failover_report.misses(cell) for cell in cells))


if __name__ == "__main__":
    sys.exit(main())
