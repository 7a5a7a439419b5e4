"""Measures the chart of README: the probes and failed requests of a busy POP, with Watchfire and with each proxy alone.

Every pool meets each kind of fault once. docs/benchmarks.md describes the method.
"""

import collections
import json
import random
from pathlib import Path
from typing import NamedTuple

from proxies.fixtures.sandbox import REPOSITORY
from proxies.harness.campaign import (
    Campaign,
    create_parser,
    print_table,
    report,
)
from proxies.harness.scenario import (
    ALONE,
    OURS,
    Event,
    Json,
    Measure,
    Pool,
    Scenario,
    Site,
    Traffic,
    members_of,
)
from proxies.scenarios import duel, origin_faults, svg, tight_pools

# The figure of each side, by the figure's name.
Figures = dict[str, dict[str, float]]


class Setup(NamedTuple):
    proxy: str
    title: str
    detail: str
    options: Json
    # The share of the time for which the origins are busy, if their capacity is limited.
    load: float | None = None


SETUPS = {
    "haproxy": Setup("haproxy", "HAProxy", "default settings", {"location": duel.EXAMPLE_OPTIONS["location"]}),
    "haproxy-retries": Setup("haproxy", "HAProxy", "with retry-on", {"lines": [*duel.REDISPATCH, duel.RETRY_ON]}),
    "varnish": Setup("varnish", "Varnish", "without retries", {}),
    "envoy": Setup("envoy", "Envoy", "with outlier detection", {}),
    "nginx": Setup("nginx", "nginx", "retries 503, but not 500", {}),
    "haproxy-tight": Setup("haproxy", "HAProxy", "without spare capacity", {}, load=0.8),
}
# A proxy on the library has no checks without an agent. It therefore joins this setup, whose proxy alone is its control.
OWN, OWN_CONTROL = "hyper", "haproxy"
LABELS = {name: (setup.title, setup.detail) for name, setup in SETUPS.items()} | {OWN: ("Your own proxy", "against HAProxy alone")}
POOLS, ORIGINS, RATE, BACKGROUND = 3, 3, 50, 0.01
PANELS = {"probes": "Probes per second and origin", "failed": "Failed client requests"}
TITLE_WIDTH, PANEL_WIDTH, BAR_WIDTH, ROW_HEIGHT, TOP = 170, 315, 200, 42, 76


def draw_faults(pool: Pool, rng: random.Random, servers: int) -> list[Event]:
    events = []
    at_s = duel.STEADY_S + rng.uniform(0, 10)
    for kind in rng.sample(origin_faults.ALL, len(origin_faults.ALL)):
        lasts = rng.uniform(*duel.FAULT_S)
        period_s = lasts + rng.uniform(*duel.GAP_S)
        event = origin_faults.create(at_s, kind, [pool], rng.randrange(ORIGINS), lasts, rng.randrange(servers))
        event.measures = [Measure(f"{figure} {kind}", 0, period_s, figure, [pool.name]) for figure in ("failed", "slow")]
        events.append(event)
        at_s += period_s
    return events


def create(name: str, servers: int, seed: int) -> Scenario:
    setup = SETUPS[name]
    options = duel.OPTIONS[setup.proxy] | setup.options
    pools = [Pool(f"p{number}", members_of(number, ORIGINS), options=options) for number in range(POOLS)]
    events = [event for pool in pools for event in draw_faults(pool, random.Random(f"{seed}/{pool.name}"), servers)]
    if setup.load:
        for pool in pools:
            pool.rate = ORIGINS * RATE
            tight_pools.set_capacity(pool, setup.load, backlog_s=1, cost_s=0.05)
    site = Site(setup.proxy, pools, servers, examples=[OWN] * (name == OWN_CONTROL), examples_declare=True)
    scenario = Scenario(f"busy-{name}", site, Traffic(RATE, BACKGROUND, keeps_alive=True), events, excuses_queues=bool(setup.load))
    periods = {"probes": scenario.length_s, "steady-probes": duel.STEADY_S}
    measures = [Measure(figure, 0, seconds, "probes", divisor=POOLS * ORIGINS * seconds) for figure, seconds in periods.items()]
    measures += [Measure(figure, 0, scenario.length_s, figure) for figure in ("failed", "slow")]
    events.append(Event(0, "observe", measures=measures))
    return scenario


def describe_change(sides: dict[str, float]) -> str:
    return f"{sides[OURS] / sides[ALONE] - 1:+.0%}".replace("-", "\N{MINUS SIGN}").replace("%", " %") if sides[ALONE] else ""


def draw_chart(results: dict[str, Figures], servers: int) -> str:
    faults = POOLS * len(origin_faults.ALL)
    heading = f"{servers} servers, {POOLS * ORIGINS} origins at {RATE} requests per second each, and {faults} faults"
    shapes = [svg.text(10, 24, heading, f'{svg.BOLD} font-size="15"')]
    for x, side, label in ((10, ALONE, "The proxy alone"), (TITLE_WIDTH, OURS, "With Watchfire")):
        shapes += [svg.bar(x, 34, 18, 12, side), svg.text(x + 24, 45, label)]
    for row, name in enumerate(results):
        y = TOP + ROW_HEIGHT * row
        shapes += [svg.stripe(y, ROW_HEIGHT)] * (row % 2 == 0)
        proxy, detail = LABELS[name]
        shapes += [svg.text(10, y + 18, proxy, svg.BOLD), svg.text(10, y + 34, detail)]
    for column, (figure, title) in enumerate(PANELS.items()):
        x = TITLE_WIDTH + PANEL_WIDTH * column
        shapes.append(svg.text(x, TOP - 8, title, svg.BOLD))
        scale = BAR_WIDTH / (max(figures[figure][side] for figures in results.values() for side in (ALONE, OURS)) or 1)
        for row, sides in enumerate(figures[figure] for figures in results.values()):
            for offset, side in ((6, ALONE), (22, OURS)):
                y, length = TOP + ROW_HEIGHT * row + offset, scale * sides[side]
                label = f"{sides[side]:.2f}" if figure == "probes" else f"{sides[side]:,.0f}"
                if side == OURS and (change := describe_change(sides)):
                    label += f" ({change})"
                shapes += [svg.bar(x, y, length, 14, side), svg.text(x + length + 5, y + 12, label)]
    return svg.document(TITLE_WIDTH + PANEL_WIDTH * len(PANELS), TOP + ROW_HEIGHT * len(results), 13, shapes)


def print_tables(results: dict[str, Figures]) -> None:
    tables: dict[str, Figures] = collections.defaultdict(dict)
    for setup, figures in results.items():
        for name, sides in figures.items():
            figure, _, kind = name.partition(" ")
            tables[f"{figure} by fault, {setup}" if kind else figure][kind or setup] = sides
    for title in sorted(tables, key=lambda title: " " not in title):
        print_table(title, dict(sorted(tables[title].items())))


def main() -> int:
    parser = create_parser(__doc__, jobs=2)
    parser.add_argument("--setups", nargs="+", choices=SETUPS, default=[*SETUPS])
    parser.add_argument("--servers", type=int, default=4, choices=range(1, 33), metavar="N", help="the size of the POP")
    parser.add_argument("--seed", type=int, default=1, help="the seed for the order and the length of the faults")
    parser.add_argument("--chart", type=Path, default=REPOSITORY / "target/gain.svg")
    args = parser.parse_args()
    campaign = Campaign(args)
    outcomes = campaign.run([create(name, args.servers, args.seed) for name in args.setups])
    results = {outcome.scenario.name.partition("-")[2]: outcome.values for outcome in outcomes}
    if OWN_CONTROL in results:
        own = {figure: {OURS: sides.pop(OWN), ALONE: sides[ALONE]} for figure, sides in results[OWN_CONTROL].items()}
        results = {OWN: own} | results
    if args.json:
        print(json.dumps(results))
    else:
        print_tables(results)
    if results:
        args.chart.write_text(draw_chart(results, args.servers))
        report(f"wrote {args.chart}")
    return campaign.finish()
