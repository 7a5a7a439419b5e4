"""Draws the site, the traffic and the events from all dimensions at once.

The bounds are the product's promises, with the allowances of docs/design/limitations.md.
"""

import random

from proxies.harness.campaign import Campaign, create_parser
from proxies.harness.scenario import (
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
    members_of,
)
from proxies.scenarios import deployments, duel, origin_faults
from proxies.scenarios.failover_faults import CONNECT_TIMEOUT_S
from proxies.scenarios.pool_shapes import pick

FAULTS = (*origin_faults.COMMON, "error", "error-500", "brown-out", "forbidden", "forbidden")
DEFAULTS: list[Json] = [{}, {}, {"connection": "reuse"}, {"dscp": 10}, {"connect_timeout": "900ms"}, {"headers": {"X-Probe": "1"}}]
# The requests per second of each of two sides that two cores sustain.
RATE_MAX = {"haproxy": 2_000, "nginx": 1_000, "envoy": 400, "varnish": 400}
STEADY_S = 20
ROUNDS, ROUND_S, FAULT_S = 2, 40, 26
# The further delay that each trouble of Watchfire may cause, in seconds.
TROUBLES = {"none": 0, "starve": 10, "kill": 10, "hang": 10, "partition": 20, "reload": 2}
# A fault that only one server meets may be noticed this much later than by the proxy alone.
LOCAL_DELAY_S = 7
PROBES_PER_INTERVAL = 1.2


def draw_trouble(kind: str, at_s: float, rng: random.Random) -> list[Event]:
    lasting: Json = {"seconds": FAULT_S + 6}
    match kind:
        case "starve":
            return [Event(at_s, kind, lasting | {"servers": rng.choice([[0], None])})]
        case "kill" | "hang":
            return [Event(at_s, kind, lasting | {"process": "agent"})]
        case "partition":
            return [Event(at_s, kind, lasting | {"server": 0})]
        case "reload":
            return [Event(at_s + 15, "reload_in_background")]
    return []


def draw_fault(scenario: Scenario, pool: Pool, at_s: float, trouble: str, rng: random.Random) -> Event:
    site = scenario.site
    kind = rng.choice(FAULTS)
    event = origin_faults.create(at_s + rng.uniform(2, 5), kind, [pool], rng.randrange(len(pool.members)), FAULT_S)
    # The requests per second that meet the fault.
    rate = scenario.rate_of(pool) if kind in ("slow", "blip") else scenario.traffic.rate
    delay_s = 2 + pool.check.interval_s + TROUBLES[trouble]
    if kind in ("one-server", "forbidden"):
        rate /= site.servers
        delay_s += LOCAL_DELAY_S - 2 + (CONNECT_TIMEOUT_S[site.proxy] if kind == "one-server" else 0)
    elif kind == "brown-out":
        # Either side may or may not see `fall` failed probes in a row.
        delay_s = FAULT_S / 2
    # Envoy has no check of its own to fall back on.
    factor = None if site.proxy == "envoy" and TROUBLES[trouble] >= 10 else 1
    name = f"{kind} in {pool.name} at {at_s:.0f} s" + f", with the trouble {trouble}" * (trouble != "none")
    event.measures = [Measure(name, 0, ROUND_S - 5, subjects=[pool.name], factor=factor, plus=rate * delay_s + 3)]
    avoids = site.proxy == "haproxy" or site.proxy == "varnish" and site.source != "hand-written"
    if avoids and trouble == "none" and kind.startswith("error") and pool.check.interval_s >= 2:
        event.measures.append(Measure("the gain from avoidance", 0, ROUND_S - 5, subjects=[pool.name], factor=0.5, plus=3, sigmas=1))
    return event


def create(seed: int, proxies: list[str], load_percent: float = 100) -> Scenario:
    rng = random.Random(f"mixed/{seed}")
    proxy = rng.choice([*proxies, proxies[0]])
    sizes = [1, 2, 3, 3, 4, 8, 16, 32] if proxy in ("haproxy", "nginx") else [1, 2, 3, 4]
    source = pick(rng, (4, "followed"), (1, "snapshot"), (1, "hand-written"))
    servers = min(rng.choice(sizes), max(4, int(32 * load_percent / 100)))
    site = Site(proxy, [], servers, workers=rng.choice([1, 2, 4]), source=source, defaults=rng.choice(DEFAULTS))
    rate_max = RATE_MAX[proxy] * load_percent / 100
    rate = min(rng.choice([0.1, 1, 10, 10, 30, 30, 100, 1_000]), rate_max / 2)
    traffic = Traffic(rate, rng.choice([0, 0, 0.001, 0.01, 0.03, 0.05]), rng.random() < 0.3, keeps_alive=rate > 100)
    traffic.warm_up_s = None if traffic.background else 25
    scenario = Scenario(f"mixed-{seed}", site, traffic, [])
    for number in range(max(1, min(8, int(rate_max / rate / 3)))):
        check = Check(interval_s=1 if proxy == "nginx" else rng.choice([1, 2, 2, 5]))
        site.pools.append(Pool(f"p{number}", members_of(number, 2 if rate > 100 else rng.choice([2, 3, 4])), check, duel.OPTIONS[proxy]))

    events = scenario.events
    scheduled = sum(len(pool.members) * STEADY_S / pool.check.interval_s for pool in site.pools)
    hosts = [host for pool in site.pools for host in pool.hosts]
    probes = Measure("probes per interval", 0, STEADY_S, "probes", hosts, divisor=scheduled, plus=PROBES_PER_INTERVAL)
    # A client's burst looks like the start of a fault, and is worth a probe.
    probes.factor = None if traffic.is_bursty and traffic.background else 0
    events.append(Event(0, "observe", measures=[probes, Measure("failures without a fault", 0, STEADY_S, factor=1, sigmas=3)]))
    for index in range(ROUNDS):
        trouble = rng.choice([*TROUBLES, "starve"]) if index else "none"
        events += draw_trouble(trouble, STEADY_S + index * ROUND_S, rng)
        events += [draw_fault(scenario, pool, STEADY_S + index * ROUND_S, trouble, rng) for pool in site.pools]
    if rng.random() < 0.3:
        events.append(Event(-1, "set_zone", {"label": "named", "listed": site.pools[0].hosts[:1]}))
        site.pools[0].members[0] = Member("named.test")
    if proxy in ("haproxy", "varnish") and source != "hand-written" and rng.random() < 0.5:
        # These origins reject only Watchfire's probes, as if their check were converted wrongly.
        pool = Pool("picky", members_of(len(site.pools), 2), rate=5)
        site.pools.append(pool)
        events.append(Event(-1, "behave", {"hosts": pool.hosts, "agent_status": 403}))
        events[0].measures.append(Measure("failures behind a wrong conversion", 0, STEADY_S, subjects=[pool.name], factor=1))
    # A connection that stays open would outlive the stop of its origin.
    if not traffic.keeps_alive:
        kind = rng.choice(deployments.KINDS[:3])
        for index in range(3):
            at_s = STEADY_S + ROUNDS * ROUND_S + 4 * index - (20 if kind == "blue-green" else 0)
            events += deployments.add_deployment(site, rng, kind, at_s)
    return scenario


def main() -> int:
    parser = create_parser(__doc__)
    parser.add_argument("--proxies", nargs="+", choices=PROXIES, default=[*PROXIES])
    parser.add_argument("--first-seed", type=int, default=1)
    parser.add_argument("--seeds", type=int, default=100, help="the number of scenarios, of about four minutes each")
    parser.add_argument("--load-percent", type=float, default=100, help="scale the greatest rate and POP, for a slow machine or more sides")
    parser.set_defaults(minutes=60)
    args = parser.parse_args()
    campaign = Campaign(args)
    campaign.run([create(seed, args.proxies, args.load_percent) for seed in range(args.first_seed, args.first_seed + args.seeds)])
    campaign.print_outcomes()
    return campaign.finish()
