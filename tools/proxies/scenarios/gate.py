"""Plays the scenarios that CI requires. They mostly wait, so they share the machine."""

from proxies.harness.campaign import Campaign, create_parser
from proxies.harness.scenario import (
    PROXIES,
    Event,
    Measure,
    Pool,
    Scenario,
    Site,
    Traffic,
    members_of,
)
from proxies.scenarios import deployments, failover, operations, origin_faults, pools
from proxies.scenarios.background import JOBS as BACKGROUND_JOBS
from proxies.scenarios.background import create_all as create_backgrounds
from proxies.scenarios.failover_faults import SHORT
from proxies.scenarios.operation_steps import generate, generate_with_dns

# These seeds have no rolling restart whose outcome depends on the phases of the probes, as in docs/design/limitations.md.
DEPLOYMENT_SEEDS = {"haproxy": 1, "nginx": 1, "envoy": 5, "varnish": 7}


def create_gain(background: float) -> Scenario:
    """Returns a scenario that fails if early avoidance loses its gain."""
    site = Site("haproxy", [Pool(f"p{number}", members_of(number, 3)) for number in range(6)])
    events = []
    for number, kind in enumerate(["error"] * 4 + ["refuse", "hang"]):
        event = origin_faults.create(1.3 * number, kind, [site.pools[number]], 0, 10)
        name = "wrong answers" if kind == "error" else "missing answers"
        event.measures = [Measure(name, 0, 12, subjects=[f"p{number}"], factor=pools.SPARED_BOUNDS["haproxy"])]
        events.append(event)
    return Scenario(f"gain-{background:g}", site, Traffic(15, background, warm_up_s=35), events, stall_s=1)


def create_late_agent() -> Scenario:
    """Returns a scenario in which origins reject one server, whose agent is short of CPU time."""
    site = Site("haproxy", [Pool(f"p{number}", members_of(number, 2)) for number in range(3)], 3, avoids=False)
    events = [Event(0, "starve", {"seconds": 35, "servers": [0]})]
    for pool in site.pools:
        events.append(origin_faults.create(8, "forbidden", [pool], 0, 25))
        events[-1].measures = [Measure(f"last failure in {pool.name}", 0, 25, subjects=[pool.name], reduction="last", factor=1, plus=10)]
    return Scenario("late-agent", site, Traffic(15), events, stall_s=1)


def main() -> int:
    parser = create_parser(__doc__, jobs=6)
    parser.add_argument("--full", action="store_true", help="add the scenarios of `.ci/run full`")
    parser.add_argument("--only", default="", metavar="TEXT", help="play only the scenarios whose name contains this")
    parser.set_defaults(no_shorten=True)
    args = parser.parse_args()
    scenarios = [create_gain(0), create_gain(0.04), create_late_agent()]
    scenarios.append(deployments.create("haproxy", 4, 3))
    # The heavier scenarios overload two cores if others run beside them, so they keep the limits of their presets.
    groups = [(scenarios, args.jobs)]
    if args.full:
        larger = [deployments.create(proxy, seed, 4) for proxy in PROXIES for seed in (DEPLOYMENT_SEEDS[proxy], 8)]
        groups += [(create_backgrounds(), BACKGROUND_JOBS), (larger, deployments.JOBS)]
        scenarios += failover.select(SHORT)
        for proxy in PROXIES:
            # The sums of so few faults would mean nothing.
            scenarios += pools.create(proxy, [1, 2], count=5, harmless=1, faults=0)
            if proxy != "envoy":
                scenarios += [operations.create(str(seed), proxy, generate(seed, 8)) for seed in (1, 2, 3)]
            if proxy != "varnish":
                scenarios += [operations.create(f"dns{seed}", proxy, generate_with_dns(seed, 8)) for seed in (1, 2)]
        scenarios += [operations.create("probes", proxy, ["dns per_server 2 1", "count_probes"]) for proxy in ("haproxy", "envoy")]
    else:
        scenarios += failover.select(["agent-killed-recovers"], ["haproxy", "nginx", "varnish"]) + failover.select(["fallback"], ["envoy"])
    campaign = Campaign(args)
    for group, jobs in groups:
        campaign.run([scenario for scenario in group if args.only in scenario.name], jobs)
    campaign.print_outcomes()
    return campaign.finish()
