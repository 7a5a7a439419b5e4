"""Plays the situations in which a background of errors could add probes or hide a fault."""

from proxies.harness.campaign import Campaign, create_parser
from proxies.harness.scenario import (
    BACKOFFS_SETTLE_S,
    Check,
    Event,
    Measure,
    Pool,
    Scenario,
    Site,
    Traffic,
    members_of,
)
from proxies.scenarios import origin_faults
from proxies.scenarios.mixed import LOCAL_DELAY_S, PROBES_PER_INTERVAL

# The period over which `watchfire status` measures the probes.
WATCH_S = 60
# The number of these scenarios that two cores can play at a time.
JOBS = 2


def create_pools(count: int, interval_s: float = 2) -> list[Pool]:
    return [Pool(f"p{number}", members_of(number, 2), Check(interval_s=interval_s)) for number in range(count)]


def create_steady() -> Scenario:
    """Counts the probes of healthy origins on 16 servers, each of which sees an origin's error every 3 s or every 100 s."""
    pools: list[Pool] = []
    measures = [Measure("probes per second at the origins", 0, WATCH_S, "probes", divisor=WATCH_S)]
    for interval_s, rate, bound in ((2, 4, PROBES_PER_INTERVAL), (10, 4, 2), (30, 4, 2), (5, 128, 2)):
        pool = Pool(f"p{len(pools)}", members_of(len(pools), 2), Check(interval_s=interval_s, rise=1), rate=2 * rate)
        pools.append(pool)
        name = f"probes per interval of {interval_s} s, at {rate} requests per second"
        measures.append(Measure(name, 0, WATCH_S, "probes", pool.hosts, divisor=2 * WATCH_S / interval_s, factor=0, plus=bound))
    shown = Measure("probes per second in the status", 0, 5, "shown", reduction="sum")
    events = [Event(0, "observe", measures=measures), Event(WATCH_S, "sample_probe_rate", measures=[shown])]
    return Scenario("background-steady", Site("haproxy", pools, 16), Traffic(background=0.04, keeps_alive=True), events, stall_s=1)


def create_long_interval() -> Scenario:
    """Measures the time until an origin is Down, with the manual's settings for long intervals."""
    site = Site("haproxy", create_pools(4, 30), 3, avoids=False, defaults={"fast_interval": "200ms"})
    events = [origin_faults.create(2.3 * number, "error", [pool], 0, 12) for number, pool in enumerate(site.pools)]
    for event, pool in zip(events, site.pools, strict=True):
        event.measures = [Measure("mean seconds until Down", 0, 12, subjects=[pool.name], reduction="last", divisor=4, factor=0, plus=2 / 4)]
    return Scenario("background-long-interval", site, Traffic(30, 0.05, keeps_alive=True), events, stall_s=1)


def create_blocked_server() -> Scenario:
    """Lets origins block one server, after bursts of errors have become their background."""
    site = Site("haproxy", create_pools(3), 3)
    events = [origin_faults.create(1.3 * number, "forbidden", [pool], 0, 25, number) for number, pool in enumerate(site.pools)]
    for event, pool in zip(events, site.pools, strict=True):
        event.measures = [Measure(f"last failure in {pool.name}", 0, 25, subjects=[pool.name], reduction="last", factor=1, plus=LOCAL_DELAY_S)]
    return Scenario("background-bursts", site, Traffic(24, 0.04, is_bursty=True, keeps_alive=True), events, stall_s=1)


def create_noisy_neighbours() -> Scenario:
    """Lets origins fail, beside 200 backends whose errors compete for the attention of the sync process."""
    # The cost of one fault depends on the phases of the checks and of that process's polls, so few faults would measure chance.
    faults = 16
    site = Site("haproxy", create_pools(faults + 200), 3, proxied=2)
    for pool in site.pools[faults:]:
        pool.rate = 2
        pool.check.interval_s = 10
        for member in pool.members:
            member.behaviour = {"background": 0.3}
    events = [origin_faults.create(2.5 * number, "error", [site.pools[number]], 0, 10) for number in range(faults)]
    for number, event in enumerate(events):
        event.measures = [Measure("failed requests", 0, 10, subjects=[f"p{number}"], factor=0.4)]
    return Scenario("background-neighbours", site, Traffic(16, 0.04, warm_up_s=60), events, stall_s=1)


def create_hidden_failure() -> Scenario:
    """Counts the probes of origins whose health path passes while all of their requests fail."""
    site = Site("haproxy", create_pools(2) + create_pools(4, 30)[2:], 16)
    failing = [pool.hosts[0] for pool in site.pools]
    measures = [
        Measure(f"probes per minute of a {state} origin, at an interval of {pools[0].check.interval_s} s", 0, 2 * WATCH_S, "probes", hosts, divisor=4)
        for pools in (site.pools[:2], site.pools[2:])
        for state, hosts in (("failing", [pool.hosts[0] for pool in pools]), ("healthy", [pool.hosts[1] for pool in pools]))
    ]
    events = [Event(0, "behave", {"hosts": failing, "client_status": 503}), Event(BACKOFFS_SETTLE_S, "observe", measures=measures)]
    return Scenario("background-hidden-failure", site, Traffic(32, keeps_alive=True), events, stall_s=1)


def create_all() -> list[Scenario]:
    return [create_steady(), create_long_interval(), create_blocked_server(), create_noisy_neighbours()]


def main() -> int:
    parser = create_parser(__doc__, jobs=JOBS)
    parser.add_argument("--only", default="", metavar="TEXT", help="play only the scenarios whose name contains this")
    args = parser.parse_args()
    campaign = Campaign(args)
    campaign.run([scenario for scenario in (*create_all(), create_hidden_failure()) if args.only in scenario.name])
    campaign.print_outcomes()
    return campaign.finish()
