"""Plays harmless events and real faults in generated pools.

A seed draws many pools, which run side by side. docs/benchmarks.md describes the method.
"""

import dataclasses
import json
import random

from proxies.harness.campaign import Campaign, Outcome, create_parser, print_table
from proxies.harness.judge import add_up
from proxies.harness.scenario import PROXIES, Event, Measure, Scenario, Site, Traffic
from proxies.scenarios import origin_faults
from proxies.scenarios.pool_shapes import Shape

# The fault of each harmless event, and whether it repeats.
HARMLESS = {
    "pause": ("hang", False),
    "pause-at-probe": ("pause-at-probe", False),
    "pauses": ("hang", True),
    "slow-health": ("slow-health", False),
    "health-fails": ("health-fails", False),
    "health-keeps-failing": ("health-fails", True),
}
FAULTS = (*origin_faults.COMMON, "error-500", "brown-out")
# The time from the start of an event to the next one, in which requests count for it.
HARMLESS_S, FAULT_S = 30, 50
# The time in which every user gets a session, and both sides agree on every converted check.
WARM_UP_S = 25
# The bounds on the sums, relative to the proxy alone. Slow requests count only for nginx and Envoy.
SPARED_BOUNDS = {"haproxy": 0.4, "varnish": 0.4, "nginx": 0.6, "envoy": 0.7}
OTHER_BOUND = 1.05
# The bound on the extra failures in harmless events, relative to their requests.
HARMLESS_BOUND = 0.001
# The requests from which that bound applies. In fewer, a few chance failures would exceed it.
HARMLESS_SAMPLE = 20_000
# A request that is under way when an event begins belongs to that event.
LEAD_S = 0.3


def draw_harmless(shape: Shape, at_s: float, timing: random.Random) -> list[Event]:
    longest_s = 0
    while not longest_s:
        kind = shape.rng.choice([*HARMLESS])
        # An event is harmless only if it cannot fail `fall` probes in a row.
        if kind.startswith("pause"):
            longest_s = min(3, (shape.fall - 1) * (shape.interval_s + min(shape.timeout_s, shape.interval_s)))
        elif kind == "slow-health":
            longest_s = min(3, shape.timeout_s)
        else:
            longest_s = min(20, ((shape.fall_on_status or shape.fall) - 1) * shape.interval_s)
    member = shape.rng.randrange(len(shape.primaries))
    seconds = shape.rng.uniform(0.3, 0.92) * longest_s
    fault, repeats = HARMLESS[kind]
    last_s = at_s + HARMLESS_S - 5 - seconds if repeats else at_s
    events = []
    while at_s <= last_s:
        events.append(origin_faults.create(at_s, fault, [shape.pool], member, seconds))
        # The gap lets every prober pass in between.
        at_s += seconds + timing.uniform(2.2, 3) * shape.interval_s + shape.timeout_s
    return events


def draw_events(proxy: str, shape: Shape, harmless: int, faults: int, timing: random.Random) -> list[Event]:
    begins = timing.uniform(0, 5)
    calm_s = harmless * HARMLESS_S
    events = [event for index in range(harmless) for event in draw_harmless(shape, begins + index * HARMLESS_S, timing)]
    pool = [shape.name]
    if events:
        ends = calm_s - LEAD_S
        events[0].measures = [Measure(f"{shape.name} moves users", -LEAD_S, ends, "moved", pool, reduction="distinct", factor=1)]
        if any(map(shape.risks_retry_storm, events)):
            # Such a pool collapses by chance, even in the proxy alone. One play cannot show harm, so it joins the real faults.
            total = Measure("other", -LEAD_S, ends, "failed", pool, factor=OTHER_BOUND if faults else None, spans_run=True)
            events[0].measures += [total, dataclasses.replace(total, name="other: retry-storm", factor=None)]
        else:
            events[0].measures += [
                Measure(f"{shape.name} is harmed", -LEAD_S, ends, "failed", pool, factor=1, plus=shape.rate),
                Measure("harmless", -LEAD_S, ends, "failed", pool, factor=1, plus=HARMLESS_BOUND * shape.rate * calm_s, spans_run=True),
            ]
    for index in range(faults):
        kind = shape.rng.choice(FAULTS)
        member = shape.rng.randrange(len(shape.primaries))
        at_s = begins + calm_s + index * FAULT_S
        event = origin_faults.create(at_s, kind, [shape.pool], member, shape.rng.uniform(8, 20), timing.randrange(shape.proxies))
        can_spare = kind in origin_faults.SINGLE_ORIGIN and shape.can_spare(shape.members[member])
        for detail in ("single", "session"):
            group, factor = ("spared", SPARED_BOUNDS[proxy]) if can_spare and detail == "single" else ("other", OTHER_BOUND)
            figures = "failed slow" if proxy in ("nginx", "envoy") else "failed"
            total = Measure(group, -LEAD_S, FAULT_S - LEAD_S, figures, pool, detail, factor=factor, spans_run=True)
            event.measures += [total, dataclasses.replace(total, name=f"{group}: {kind}", factor=None)]
        events.append(event)
    return events


def create(proxy: str, seeds: list[int], count: int, harmless: int, faults: int, servers: int = 2, background: float = 0) -> list[Scenario]:
    scenarios = []
    for seed in seeds:
        shapes = [Shape(proxy, seed, number, servers) for number in range(count)]
        timing = random.Random(seed)
        events = [event for shape in shapes for event in draw_events(proxy, shape, harmless, faults, timing)]
        traffic = Traffic(background=background, timeout_s=4, warm_up_s=None if background else WARM_UP_S)
        scenarios.append(Scenario(f"pools-{proxy}-{seed}", Site(proxy, [shape.pool for shape in shapes], servers), traffic, events))
    sums = [measure for scenario in scenarios for event in scenario.events for measure in event.measures if measure.name == "harmless"]
    if sum(measure.plus for measure in sums) < HARMLESS_BOUND * HARMLESS_SAMPLE:
        for measure in sums:
            measure.factor = None
    return scenarios


def regroup(outcome: Outcome) -> None:
    """Moves the pools without avoidance, which only `watchfire init` can name, out of the group "spared"."""
    for measure in (reading.measure for reading in outcome.result.readings):
        if measure.name.startswith("spared") and measure.subjects[0] not in outcome.result.avoiding:
            measure.name = measure.name.replace("spared", "other")
            measure.factor = measure.factor and OTHER_BOUND


def main() -> int:
    parser = create_parser(__doc__)
    parser.add_argument("proxy", choices=PROXIES)
    parser.add_argument("--seeds", type=int, nargs="+", default=[1], help="the seeds, which run one after another")
    parser.add_argument("--pools", type=int, choices=range(1, 250), metavar="N", help="the pools per seed; the default suits two cores")
    parser.add_argument("--servers", type=int, default=2, choices=range(1, 33), metavar="N", help="the size of the POP")
    parser.add_argument("--harmless", type=int, default=2, metavar="N", help=f"the harmless events per pool, of {HARMLESS_S} s each")
    parser.add_argument("--faults", type=int, default=2, metavar="N", help=f"the faults per pool, of {FAULT_S} s each")
    parser.add_argument("--background", type=float, default=0, metavar="PERCENT", help="the errors of healthy origins")
    parser.add_argument("--verbose", action="store_true", help="print the figures of every pool")
    args = parser.parse_args()
    count = args.pools or (50 if args.proxy in ("haproxy", "nginx") else 25)
    campaign = Campaign(args)
    outcomes = campaign.run(create(args.proxy, args.seeds, count, args.harmless, args.faults, args.servers, args.background / 100))
    for outcome in outcomes:
        regroup(outcome)
    totals = add_up(reading for reading in campaign.readings if reading.measure.spans_run)
    sums = {name: totals[name].values for name in sorted(totals)}
    avoiding = sum(len(outcome.result.avoiding) for outcome in outcomes)
    harmed = [f"{outcome.scenario.name}: {violation.text}" for outcome in outcomes for violation in outcome.violations]
    if args.json:
        lists = {name: [*values.values()] for name, values in sums.items()}
        print(json.dumps({"pools": count * len(outcomes), "avoiding": avoiding, "harmed": harmed, "sums": lists}))
    else:
        if args.verbose:
            campaign.print_outcomes()
        print(*harmed, f"{avoiding} of {count * len(outcomes)} pools have avoidance.", sep="\n")
        print_table("", {name: values | {"ratio": values["watchfire"] / max(values["alone"], 1)} for name, values in sums.items()})
    return campaign.finish()
