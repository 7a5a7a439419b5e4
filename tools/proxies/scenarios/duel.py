"""Counts failed and slow requests during random origin faults, with Watchfire and with a tuned proxy alone.

All contenders meet the same faults at the same time. docs/benchmarks.md describes the method.
"""

import argparse
import collections
import json
import random
from typing import Any

from proxies.harness.campaign import Campaign, create_parser, print_table
from proxies.harness.configs.examples import CONTROLS, EXAMPLES
from proxies.harness.scenario import (
    ALONE,
    OURS,
    PROXIES,
    Check,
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

FAST = "fastinter 200ms downinter 500ms"
OBSERVE = f"{FAST} observe layer7 error-limit 1 on-error fail-check"
# The keywords of HAProxy's further contenders. Those with Watchfire have no early avoidance.
TUNINGS = {
    "fastinter": FAST,
    "observe": OBSERVE,
    "equal-probes": f"inter {{interval}}s {OBSERVE}",
    "fall-1": "fall 1 downinter 500ms",
    "watchfire": "",
    "watchfire-fast": FAST,
}
OPTIONS: dict[str, Json] = {
    "haproxy": {},
    "nginx": {"location": "proxy_connect_timeout 1s; proxy_read_timeout 1s; proxy_next_upstream error timeout http_503;"},
    "envoy": {
        "cluster": {
            "connect_timeout": "1s",
            "outlier_detection": {"consecutive_5xx": 2, "interval": "1s", "base_ejection_time": "10s", "max_ejection_percent": 50},
        },
        "route": {"timeout": "1.5s", "retry_policy": {"retry_on": "connect-failure"}},
    },
    "varnish": {"attributes": ".connect_timeout = 1s;"},
}
# The examples and their controls have no retries. Their programs end a try after 1 s.
EXAMPLE_OPTIONS = {"lines": ["retries 0"], "location": "proxy_connect_timeout 1s; proxy_read_timeout 1000ms; proxy_next_upstream off;"}
REDISPATCH = ["timeout connect 1s", "option redispatch 1"]
RETRY_ON = "retry-on all-retryable-errors"
CONDITIONS = ("long-tail", "pauses", "distant", "loaded")
LOADED_RATE = 60
STEADY_S = 16
# The ranges of a fault's length, and of the time until the pool's next fault.
FAULT_S, GAP_S = (8, 20), (12, 25)
SAMPLE_S = 0.1


def measure(twins: list[Pool], label: str, seconds: float, figure: str, divisor: float = 1) -> list[Measure]:
    """Returns one measure for each contender, whose name is "CONTENDER FIGURE LABEL"."""
    record = figure.partition("_")[0]
    return [
        Measure(f"{pool.name.partition('_')[0]} {figure} {label}", 0, seconds, record, [pool.name, *pool.hosts], divisor=divisor)
        for pool in twins
    ]


def draw_faults(twins: list[Pool], rng: random.Random, servers: int, args: argparse.Namespace) -> list[Event]:
    events = [
        Event(at_s, "observe", measures=measure(twins, label, seconds, "probes_per_s", 3 * args.pools * seconds))
        for at_s, label, seconds in ((0, "steady", STEADY_S), (STEADY_S, "faults", args.seconds))
    ]
    at_s = rng.uniform(0, 20)
    events[0].measures += measure(twins, "none", STEADY_S + at_s, "failed")
    while at_s < args.seconds - 25:
        kind = rng.choice(origin_faults.COMMON)
        lasts = rng.uniform(*FAULT_S)
        event = origin_faults.create(STEADY_S + at_s, kind, twins, rng.randrange(3), lasts, rng.randrange(servers))
        period_s = min(lasts + rng.uniform(*GAP_S), args.seconds - at_s)
        event.measures = measure(twins, kind, period_s, "failed") + measure(twins, kind, period_s, "slow")
        events.append(event)
        at_s += period_s
    return events


def set_conditions(pools: list[Pool], rng: random.Random, seconds: int) -> list[Event]:
    """Gives each pool one of the harmless conditions."""
    samples = round(seconds / SAMPLE_S)
    sampling = Event(0, "sample_avoidance", {"samples": samples, "gap_s": SAMPLE_S})
    groups = {label: pools[index :: len(CONDITIONS)] for index, label in enumerate(CONDITIONS)}
    for label, group in groups.items():
        origins = 3 * len(group)
        for figure, divisor in {"failed": 1, "slow": 1, "probes_per_s": origins * seconds, "avoided_percent": origins * samples / 100}.items():
            sampling.measures += measure(group, label, seconds, figure, divisor)
        for pool in group:
            pool.rate = LOADED_RATE if label == "loaded" else None
            # A third of the requests keep the worker 80 % busy, so avoiding the origin that stalls would overload the others.
            queue = {"workers": 1, "cost_s": 0.8 * 3 / LOADED_RATE, "backlog_s": 60, "is_single_queue": True}
            for index, member in enumerate(pool.members):
                behaviours: dict[str, Json] = {
                    "long-tail": {"has_long_tail": True},
                    "pauses": {"pauses": [0.5, rng.uniform(4, 8)]},
                    "distant": {"probe_latency_s": 0.2, "client_latency_s": 0.2},
                    "loaded": {"capacity": queue, "pauses": None if index else [0.8, 20]},
                }
                member.behaviour = behaviours[label]
    return [Event(-1, "lose_packets", {"percent": 1, "hosts": [host for pool in groups["distant"] for host in pool.hosts]}), sampling]


def create(args: argparse.Namespace) -> Scenario:
    site = Site(args.proxy, [], args.servers or (16 if args.proxy == "haproxy" else 4), workers=args.workers)
    tunings = TUNINGS if args.proxy == "haproxy" and not (args.harmless or args.pair or args.examples) else {}
    site.examples = [*EXAMPLES, *CONTROLS] if args.examples else []
    site.examples_declare = args.interval == Check().interval_s
    if tunings:
        site.settings = '[[origins.follow.pool]]\nmatch = "watchfire*"\navoid = false\n'
    lines = REDISPATCH * (args.redispatch or args.retry_on) + [RETRY_ON] * args.retry_on
    events = []
    for number in range(args.pools):
        for name, keywords in {"plain": "", **tunings}.items():
            options = OPTIONS[args.proxy] | {"lines": lines, "keywords": keywords.format(interval=2 * site.servers)}
            options |= EXAMPLE_OPTIONS if args.examples else {}
            only = "" if name == "plain" else OURS if name.startswith("watchfire") else ALONE
            members = members_of(len(site.pools), 3)
            site.pools.append(Pool(f"{name}_{number}", members, Check(interval_s=args.interval), options, only=only, twin=str(number)))
        rng = random.Random(f"{args.seeds[number % len(args.seeds)]}/{number}")
        events += draw_faults(site.pools[-1 - len(tunings) :], rng, site.servers, args)
    if args.harmless:
        events = set_conditions(site.pools, random.Random(args.seeds[0]), args.seconds)
    traffic = Traffic(args.rate, args.background / 100, args.bursts, warm_up_s=None if args.background else 15, keeps_alive=args.keep_alive)
    return Scenario(f"duel-{args.proxy}", site, traffic, events)


def main() -> int:
    parser = create_parser(__doc__)
    parser.add_argument("proxy", choices=PROXIES)
    parser.add_argument("--seeds", type=int, nargs="+", default=[1, 2, 3], help="the seeds, which share the pools")
    parser.add_argument("--seconds", type=int, default=600, help="the length of the run; a pool has a fault every 32 s")
    parser.add_argument("--pools", type=int, default=9, choices=range(1, 200), metavar="N", help="the number of pools")
    parser.add_argument("--servers", type=int, choices=range(1, 33), metavar="N", help="the default is 16 for HAProxy, and otherwise 4")
    parser.add_argument("--workers", type=int, default=1, help="the workers of each proxy")
    parser.add_argument("--interval", type=float, default=2, help="the seconds between the proxy's probes")
    parser.add_argument("--rate", type=float, default=4, help="the requests per second and origin")
    parser.add_argument("--background", type=float, default=0, metavar="PERCENT", help="the errors of healthy origins")
    parser.add_argument("--bursts", action="store_true", help="let one client at a time provoke those errors")
    parser.add_argument("--keep-alive", action="store_true", help="let the origins keep connections open")
    parser.add_argument("--pair", action="store_true", help="leave out HAProxy's further tunings")
    parser.add_argument("--redispatch", action="store_true", help="set `option redispatch 1` and `timeout connect 1s`")
    parser.add_argument("--retry-on", action="store_true", help="also set `retry-on all-retryable-errors`")
    parser.add_argument("--harmless", action="store_true", help="measure the harmless conditions in place of faults")
    parser.add_argument("--examples", action="store_true", help="add the proxies of docs/proxies/own-proxy.md, and Pingora's own checks")
    args = parser.parse_args()
    if args.proxy != "haproxy" and (args.harmless or args.redispatch or args.retry_on or args.examples):
        parser.error("--harmless, --redispatch, --retry-on and --examples apply only to haproxy")
    if args.harmless and args.pools < len(CONDITIONS):
        parser.error(f"--harmless needs at least {len(CONDITIONS)} pools")
    campaign = Campaign(args)
    for outcome in campaign.run([create(args)]):
        contenders: Any = collections.defaultdict(lambda: collections.defaultdict(dict))
        for name, values in sorted(outcome.values.items()):
            pool, figure, label = name.split()
            for side, value in values.items():
                if pool == "plain":
                    contenders["watchfire-avoid" if side == OURS else side][figure][label] = value
                elif side == (OURS if pool.startswith("watchfire") else ALONE):
                    contenders[pool][figure][label] = value
        faults = collections.Counter(event.measures[0].name.split()[2] for event in outcome.scenario.events if "seconds" in event.args)
        print(json.dumps({"faults": faults, "contenders": contenders}) if args.json else f"{faults.total()} faults")
        for figure in () if args.json else contenders[ALONE]:
            rows = {name: figures[figure] for name, figures in contenders.items()}
            print_table(figure, {name: row if "_" in figure else {"all": sum(row.values())} | row for name, row in rows.items()})
    return campaign.finish()
