"""Plays one fault in each of many tight pools, whose other origins would be more than 80 % busy without the faulty one.

The proxy alone plays twice, and the difference between those two sides is the noise of the comparison.
"""

import json
import math
import random
from collections.abc import Sequence

from proxies.fixtures import builds
from proxies.harness.campaign import (
    Campaign,
    Outcome,
    create_parser,
    print_table,
    report,
)
from proxies.harness.scenario import (
    ALONE,
    OURS,
    PROXIES,
    Event,
    Json,
    Measure,
    Pool,
    Scenario,
    Site,
    Traffic,
    members_of,
)
from proxies.scenarios import origin_faults
from proxies.scenarios.tight_pools import (
    CLIENT_TIMEOUT_S,
    RETRIES,
    create_options,
    set_capacity,
)

SECOND_CONTROL = "alone-2"
FAULTS = ("error", "error", "brown-out", "tenth", "health-fails", "slow-health", "hang", "crash", "cold")
# The ranges of a pool's requests per second, of its load, and of the load without the faulty origin.
RATES, LOADS, REMAINING_LOADS = (8, 16), (0.5, 0.95), (0.8, 2.5)
# A pool runs without its fault for the warm-up and for CALM_S. Its requests then count for FAULT_S.
WARM_UP_S, CALM_S, FAULT_S = 5, 20, 45
# The proxy alone may fail this share of a pool's requests before the fault.
CALM_FAILURES = 0.01
# A pool is harmed if it fails more than this many times the requests that it fails alone, plus one second of its traffic.
HARM_FACTOR = 1.1
# The number of pools that two cores can play at once on four sides. Envoy needs the most CPU time.
POOLS_PER_PLAY, ENVOY_POOLS_PER_PLAY = 30, 15
# The proxies that must fail fewer requests than a release. The others have their own checks, so a Down never
# returns there, and one chance Down in a pool that fails half of its probes can decide their sum.
BOUNDED = ("nginx", "hyper")


def draw_pool(rng: random.Random, proxy: str, number: int) -> tuple[Pool, int]:
    """Returns a tight pool, and the index of the origin that will fail."""
    while True:
        pool = Pool(f"p{number}", members_of(number, rng.choice([2, 2, 3, 3, 4, 5, 8])))
        pool.rate = round(math.exp(rng.uniform(*map(math.log, RATES))), 1)
        # Varnish's round robin has no weights.
        if rng.random() < 0.3 and proxy != "varnish":
            for member in pool.members:
                member.weight = rng.randint(1, 4)
        load, timeout_s = rng.uniform(*LOADS), rng.choice([1, 2, 5, 60])
        backlog_s = rng.choice([rng.uniform(0.2, 0.5), rng.uniform(1, 4), rng.uniform(1, 4), 10])
        set_capacity(pool, load, backlog_s, rng.uniform(0.03, 0.25), is_single_queue=rng.random() < 0.4)
        retries, uses_least = rng.choices(RETRIES, [1, 3, 2])[0], rng.random() < 0.3
        pool.options = create_options(proxy, timeout_s, retries, rng.choice([0, 1, 1, 3]), uses_least)
        victim = rng.randrange(len(pool.members))
        total = sum(member.weight for member in pool.members)
        remaining_load = load * total / (total - pool.members[victim].weight)
        # A request that has to wait for another one must not fail for that reason alone.
        longest_s = max(member.behaviour["capacity"]["cost_s"] for member in pool.members)
        if REMAINING_LOADS[0] < remaining_load < REMAINING_LOADS[1] and longest_s < min(backlog_s / 2, timeout_s / 4):
            return pool, victim


def draw_fault(rng: random.Random, pool: Pool, victim: int) -> list[Event]:
    kind, at_s, seconds = rng.choice(FAULTS), CALM_S + rng.uniform(0, 3), rng.uniform(8, 30)
    hosts = [pool.hosts[victim]]
    match kind:
        case "tenth":
            events = [origin_faults.create(at_s, "error", [pool], victim, seconds)]
            events[0].args["failing_share"] = 0.1
        case "slow-health":
            events = [Event(at_s + after_s, "behave", {"hosts": hosts, "seconds": 2, "probe_latency_s": 1.5}) for after_s in range(0, 30, 7)]
        case "crash":
            events = [Event(at_s, "crash", {"hosts": hosts, "seconds": seconds})]
        case "cold":
            # The origin restarts, and then has only a part of its capacity for a while.
            capacity = pool.members[victim].behaviour["capacity"]
            cold = {"hosts": hosts, "seconds": 12, "capacity": capacity | {"cost_s": capacity["cost_s"] * rng.choice([2, 5])}}
            events = [Event(at_s, "crash", {"hosts": hosts, "seconds": 8}), Event(at_s + 8, "behave", cold)]
        case _:
            events = [origin_faults.create(at_s, kind, [pool], victim, seconds)]
    # A request that is under way when the fault begins belongs to the fault.
    events[0].measures = [
        Measure(f"{pool.name} calm", -CALM_S, -CLIENT_TIMEOUT_S, subjects=[pool.name]),
        Measure(f"{pool.name} {kind}", -CLIENT_TIMEOUT_S, FAULT_S, subjects=[pool.name]),
    ]
    return events


def create(name: str, seed: int, numbers: Sequence[int]) -> Scenario:
    """Returns the play of the pools with these `numbers`, for the proxy or the example `name`."""
    site = Site(name, [], examples=[SECOND_CONTROL]) if name in PROXIES else Site("nginx", [], examples=[SECOND_CONTROL], replacement=name)
    events = []
    for number in numbers:
        rng = random.Random(f"{seed}/{number}")
        pool, victim = draw_pool(rng, site.proxy, number)
        site.pools.append(pool)
        events += draw_fault(rng, pool, victim)
    traffic = Traffic(timeout_s=CLIENT_TIMEOUT_S, warm_up_s=WARM_UP_S)
    # Varnish has a thread for each queued request, and their waits for a core add up even on a quiet machine.
    return Scenario(f"capacity-{name}-{seed}-{numbers[0]}", site, traffic, events, excuses_queues=name == "varnish")


def summarize(outcomes: Sequence[Outcome]) -> Json:
    """Returns the sums of each side, over the pools that the proxy alone has served before their fault."""
    served: dict[str, dict[str, float]] = {}
    rates, omitted = [], []
    for outcome in outcomes:
        for pool in outcome.scenario.site.pools:
            calm, fault = (reading for reading in outcome.result.readings if reading.measure.subjects == [pool.name])
            rate = outcome.scenario.rate_of(pool)
            if max(calm.values[ALONE], calm.values[SECOND_CONTROL]) > CALM_FAILURES * rate * CALM_S:
                omitted.append(pool.name)
            else:
                served[fault.measure.name] = {side: value + calm.values[side] for side, value in fault.values.items()}
                rates.append(rate)
    sides = {}
    for side in next(iter(served.values()), {}):
        failed, alone = (sum(values[column] for values in served.values()) for column in (side, ALONE))
        harmed = sum(values[side] > HARM_FACTOR * values[ALONE] + rate for values, rate in zip(served.values(), rates, strict=True))
        sides[side] = {"failed": failed, "ratio": failed / max(alone, 1), "harmed": harmed}
    return {"sides": sides, "pools": served, "omitted": omitted}


def main() -> int:
    parser = create_parser(__doc__)
    parser.add_argument("proxies", nargs="+", choices=[*PROXIES, "hyper"], metavar="PROXY", help="a proxy, or hyper for the library's example")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--pools", type=int, default=60, choices=range(1, 250), metavar="N", help="the number of pools for each proxy")
    parser.add_argument("--pools-per-play", type=int, choices=range(1, 250), metavar="N", help="the default suits two cores")
    parser.add_argument("--verbose", action="store_true", help="print the failed requests of every pool")
    parser.set_defaults(no_shorten=True)
    args = parser.parse_args()
    campaign = Campaign(args)
    for commit in filter(None, [args.build, *args.release]) if "hyper" in args.proxies else ():
        builds.build_hyper_example(builds.of_commit(commit))
    summaries = {}
    for name in args.proxies:
        size = args.pools_per_play or (ENVOY_POOLS_PER_PLAY if name == "envoy" else POOLS_PER_PLAY)
        groups = (range(args.pools)[first : first + size] for first in range(0, args.pools, size))
        summaries[name] = summarize(campaign.run([create(name, args.seed, numbers) for numbers in groups]))
    if args.json:
        print(json.dumps(summaries))
    has_failed = False
    for name, summary in summaries.items():
        sides = summary["sides"]
        if not args.json:
            print_table(name, summary["pools"] if args.verbose else {})
            print_table(f"{name}, {len(summary['pools'])} pools ({len(summary['omitted'])} omitted)", sides)
        for release in (release for release in args.release if name in BOUNDED and sides and sides[OURS]["failed"] >= sides[release]["failed"]):
            report(f"FAILED: with {name}, this build does not fail fewer requests than {release}")
            has_failed = True
    status = campaign.finish()
    return 1 if has_failed else status
