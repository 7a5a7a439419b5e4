"""Counts the client requests that fail during faults of agents and networks.

One of three servers runs the proxy. By default, the agents have hand-written checks without early avoidance.
docs/benchmarks.md describes the method.
"""

import functools
import json
from collections.abc import Sequence
from pathlib import Path

from proxies.fixtures.sandbox import REPOSITORY
from proxies.harness.campaign import Campaign, Outcome, create_parser, report
from proxies.harness.configs.varnish import RETRY
from proxies.harness.scenario import (
    ALONE,
    OURS,
    PROXIES,
    Check,
    Event,
    Json,
    Measure,
    Member,
    Pool,
    Scenario,
    Site,
    Traffic,
)
from proxies.scenarios import failover_chart
from proxies.scenarios.failover_faults import (
    FAST,
    FAULTS,
    HOSTS,
    LASTS,
    OTHER,
    SHORT,
    Fault,
)

RATE = 30
# The lengths of the phases. The fault lasts for its detection time and then for SETTLED_S.
WARM_UP_S, LEAD_IN_S, HEALTHY_S, SETTLED_S, RECOVERY_S = 5, 8, 4, 8, 8
PHASES = ("healthy", "detection", "settled", "recovery")
TITLES = dict(zip(PROXIES, ("HAProxy", "nginx", "Envoy", "Varnish"), strict=True))


def configure(fault: Fault, proxy: str, is_quick_start: bool) -> Site:
    check = Check(interval_s=1)
    pool = Pool("shop", [*map(Member, HOSTS[: fault.origins])], check, rate=RATE)
    pool.options = {"location": "proxy_connect_timeout 1s; proxy_read_timeout 1s;", "route": {"retry_policy": {"retry_on": "connect-failure"}}}
    site = Site(proxy, [pool], servers=3, proxied=1, source="hand-written", avoids=is_quick_start, options={"uses_cds": True})
    # The quick start has early avoidance in place of a fast interval.
    site.defaults = {"degraded_status": "202"} | ({} if is_quick_start and fault.defaults == FAST else fault.defaults)
    site.unused_hosts = [f"10.20.{n + 101}.1" for n in range(fault.unused_origins)]
    if is_quick_start and not fault.needs_own_checks:
        site.source = "followed"
        # With three agents, the first owns all of Envoy's checks, but these faults need one that it does not own.
        site.servers += any(kind == "block_non_owner" for kind, _ in fault.begin)
        site.pools += [Pool("unused", [*map(Member, site.unused_hosts)], check, rate=0)] * bool(site.unused_hosts)
    outliers = {"cluster": {"outlier_detection": {"max_ejection_percent": 50}}}
    match fault.setup:
        case "spare":
            pool.fallback = "spare"
            site.pools.append(Pool("spare", [Member(OTHER)], check, rate=0))
        case "grace":
            # Stale content is served while no backend is healthy.
            pool.options["vcl_recv"] = 'set req.url = "/shop/"; if (std.healthy(req.backend_hint)) { set req.grace = 0s; } return (hash);'
            pool.options["vcl_backend_response"] = "set beresp.ttl = 0.1s; set beresp.grace = 1h;"
            pool.options["vcl_backend_error"] = "if (bereq.is_bgfetch) { return (abandon); }"
        case "no_panic":
            pool.options["no_panic"] = True
        case "passive":
            # The proxy ejects a server whose requests fail.
            pool.options |= outliers | {"keywords": "observe layer7 error-limit 3 on-error mark-down rise 30"}
            pool.options["location"] += " proxy_next_upstream error timeout http_503;"
        case "hardened":
            # The manual gives these settings for the time without an agent.
            site.options["wraps"] = True
            pool.options |= outliers | {"assignment": {"policy": {"overprovisioning_factor": 10_000}}}
            pool.options["route"] = {"retry_policy": {"retry_on": "5xx", "per_try_timeout": "1s"}}
            pool.options |= {"vcl_backend_error": RETRY, "vcl_backend_response": f"if (beresp.status >= 500) {{ {RETRY} }}"}
        case "no_retries":
            del pool.options["route"]
        case "host_name":
            pool.members[0].host = "first.test"
    return site


def list_measures(fault: Fault, proxy: str) -> list[Measure]:
    lasts = fault.detection_s + SETTLED_S
    edges = (-HEALTHY_S, 0, fault.detection_s, lasts, lasts + RECOVERY_S)
    failed = functools.partial(Measure, figures=fault.figure)
    measures = [failed("fault", 0, lasts), failed("lag", edges[0], edges[-1], reduction="last")]
    for phase, start, end in zip(PHASES, edges, edges[1:], strict=False):
        measures += [failed(phase, start, end), Measure(f"slow {phase}", start, end, "slow")]
    hosts = HOSTS[: fault.origins]
    measures += [Measure("healthy probes", -HEALTHY_S, 0, "probes", hosts, divisor=HEALTHY_S * len(hosts))]
    measures += [Measure("fault probes", 0, lasts, "probes", [*hosts, OTHER])]

    allowance_s = fault.allowance_s + fault.first_try_s.get(proxy, 0)
    allowance = round(allowance_s * fault.share * RATE)
    bounds = {"healthy": 0, "settled": 0, "fault": allowance, "recovery": allowance} | ({"lag": allowance_s} if fault.bounds_lag else {})
    if fault.is_random:
        bounds = {"fault": -1 if proxy in fault.must_improve else 0}
        measures[0].sigmas = 0 if proxy in fault.must_improve else 3
    for measure in measures:
        if measure.name in bounds and proxy not in fault.unbounded:
            measure.factor = 1
            measure.plus = bounds[measure.name]
    return measures


def create(fault: Fault, proxy: str, is_quick_start: bool) -> Scenario:
    begins = HEALTHY_S + (LEAD_IN_S if fault.lead_in else 0)
    lasts = fault.detection_s + SETTLED_S
    stages = {-1: fault.prepare, 0: fault.lead_in, begins: fault.begin, begins + fault.detection_s: fault.settle, begins + lasts: fault.end}
    events = [Event(begins, "observe", measures=list_measures(fault, proxy))]
    for at_s, actions in stages.items():
        events += [Event(at_s, kind, {key: lasts if value == LASTS else value for key, value in args.items()}) for kind, args in actions]
    return Scenario(f"{fault.name}-{proxy}", configure(fault, proxy, is_quick_start), Traffic(timeout_s=5, warm_up_s=WARM_UP_S), events, stall_s=1)


def select(names: Sequence[str], proxies: Sequence[str] = PROXIES, is_quick_start: bool = False) -> list[Scenario]:
    return [create(fault, proxy, is_quick_start) for fault in FAULTS if fault.name in names for proxy in fault.proxies if proxy in proxies]


def summarize(fault: Fault, outcome: Outcome) -> Json:
    proxy = outcome.scenario.site.proxy
    cell = {"fault": fault.name, "title": fault.title, "proxy": TITLES[proxy], "sent": (fault.detection_s + SETTLED_S) * RATE}
    cell |= {"is_bounded": proxy not in fault.unbounded, "misses": [violation.name for violation in outcome.violations]}
    for label, side in zip(failover_chart.SIDES, (OURS, ALONE), strict=True):
        values = {name: sides[side] for name, sides in outcome.values.items()}
        cell[label] = {phase: {"failed": round(values[phase]), "slow": round(values[f"slow {phase}"])} for phase in PHASES} | {
            "last_failure_s": round(values["lag"], 1),
            "healthy_probes_per_origin_s": round(values["healthy probes"], 2),
            "fault_probes": round(values["fault probes"]),
        }
    return cell


def main() -> int:
    by_name = {fault.name: fault for fault in FAULTS}
    parser = create_parser(__doc__, jobs=6)
    parser.add_argument("faults", nargs="*", metavar="FAULT", help=f"any of {', '.join(by_name)}")
    parser.add_argument("--short", action="store_true", help="run the selection for CI")
    parser.add_argument("--quick-start", action="store_true", help="follow the proxy's checks, with early avoidance")
    parser.add_argument("--charted", action="store_true", help="play the faults of the manual's chart")
    parser.add_argument("--proxies", nargs="+", choices=PROXIES, default=PROXIES)
    parser.add_argument("--chart", type=Path, default=REPOSITORY / "target/failover.svg")
    args = parser.parse_args()
    if unknown := set(args.faults) - set(by_name):
        parser.error(f"unknown fault {min(unknown)}; --help lists the faults")
    campaign = Campaign(args)
    names = args.faults or (SHORT if args.short else [*(failover_chart.CHARTED if args.charted else by_name)])
    outcomes = campaign.run(select(names, args.proxies, args.quick_start))
    cells = [summarize(by_name[outcome.scenario.name.rpartition("-")[0]], outcome) for outcome in outcomes]
    args.chart.write_text(failover_chart.chart(cells))
    print(json.dumps(cells) if args.json else failover_chart.table(cells))
    report(f"wrote {args.chart}")
    return campaign.finish()
