"""Plays generated deployments. One that is lossless in the proxy alone must be lossless with Watchfire."""

import dataclasses
import random

from proxies.harness.campaign import Campaign, create_parser
from proxies.harness.configs.varnish import RETRY
from proxies.harness.scenario import (
    ALONE,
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

KINDS = ("blue-green", "rolling", "maintenance", "announced")
# A deployment may fail this many seconds of its traffic.
ALLOWANCE_S = 0.1
RATE = 30
# The number of these scenarios that two cores can play at a time.
JOBS = 2
# The settings with which each proxy tries another server after a refused connection.
RETRIES: dict[str, Json] = {
    "haproxy": {"lines": ["option redispatch 1"]},
    "nginx": {"parameters": "max_fails=0"},
    "envoy": {"route": {"retry_policy": {"retry_on": "connect-failure", "num_retries": 3}}},
    "varnish": {"vcl_backend_error": RETRY.replace("== 0", "< 3")},
}


def add_pool(site: Site, rng: random.Random, label: str) -> Pool:
    number = len(site.pools)
    has_backup = rng.random() < 0.4
    members = members_of(number, rng.choice([2, 2, 3]) + has_backup)
    members[-1].is_backup = has_backup
    check = Check(interval_s=rng.choice([1, 2, 2, 5]), rise=rng.choice([1, 2, 2, 3]), fall=rng.choice([2, 3]))
    site.pools.append(Pool(f"{label}{number}", members, check, dict(RETRIES[site.proxy]), rate=RATE))
    return site.pools[-1]


def add_deployment(site: Site, rng: random.Random, kind: str, at_s: float) -> list[Event]:
    """Adds the pools of one deployment to `site`, and returns its events."""
    pool = add_pool(site, rng, "app")
    check = pool.check
    primaries = [member.host for member in pool.members if not member.is_backup]
    # An operator who waits for the proxy allows for the phase of its check.
    fall_s, rise_s = ((count + 1) * check.interval_s for count in (check.fall, check.rise))
    if kind == "blue-green":
        idle = add_pool(site, rng, "idle")
        idle.rate = 0
        stopped = {"how": "stop", "hosts": [member.host for member in idle.members if not member.is_backup]}
        # The idle pool has either served before, or has been stopped since the adoption.
        events = [Event(rng.choice([-1, 0]), "block", stopped)]
        events.insert(0, Event(at_s + 20, "switch", {"pool": pool.name, "to": idle.name, "lead_s": rng.choice([0.2, 1])}))
        length_s = 25.0
    elif kind == "announced":
        period_s = fall_s + 3 + rise_s
        events = [
            Event(at_s + index * period_s, "drain", {"hosts": [host], "notice_s": fall_s, "seconds": fall_s + 3})
            for index, host in enumerate(primaries[:2])
        ]
        length_s = 2 * period_s
    else:
        down_s = rng.choice([2, 5, 8])
        gap_s = rng.choice([0.05, 0.3, 0.3, rise_s])
        args = {"pool": pool.name, "hosts": primaries, "how": "stop", "down_s": down_s, "gap_s": gap_s, "maintains": kind == "maintenance"}
        events = [Event(at_s, "rolling_restart", args)]
        length_s = len(primaries) * (down_s + gap_s + 0.2) + 5
    name = f"{kind} deployment of {pool.name}"
    events[0].measures = [Measure(name, 0, length_s, subjects=[pool.name], factor=1, plus=ALLOWANCE_S * RATE, needs_lossless_control=True)]
    return events


def add_role_check(site: Site, rng: random.Random, length_s: float) -> list[Event]:
    """Adds a pool whose replicas fail their check, and must receive no more writes than in the proxy alone."""
    pool = add_pool(site, rng, "db")
    pool.options["no_panic"] = True
    for replica in pool.members[1:]:
        replica.behaviour = {"probe_status": 503, "is_off_limits": True}
    measure = Measure(f"writes to a replica of {pool.name}", 0, length_s, "misrouted", [pool.name], factor=1)
    return [Event(0, "observe", measures=[measure]), Event(rng.uniform(0, 20), "block", {"how": "stop", "hosts": pool.hosts[:1], "seconds": 8})]


def create(proxy: str, seed: int, count: int) -> Scenario:
    rng = random.Random(f"deployments/{proxy}/{seed}")
    site = Site(proxy, [], rng.choice([1, 2, 3]))
    # A switch blocks, and reloads every pool, so it does not share a scenario with the other kinds.
    kinds = KINDS[:1] if seed % 4 == 0 else KINDS[1:]
    events = [event for index in range(count) for event in add_deployment(site, rng, rng.choice(kinds), 3 * index + rng.uniform(0, 2))]
    scenario = Scenario(f"deployments-{proxy}-{seed}", site, Traffic(timeout_s=5, warm_up_s=20), events)
    return dataclasses.replace(scenario, events=events + add_role_check(site, rng, scenario.length_s))


def main() -> int:
    parser = create_parser(__doc__, jobs=JOBS)
    parser.add_argument("--proxies", nargs="+", choices=PROXIES, default=PROXIES)
    parser.add_argument("--first-seed", type=int, default=1)
    parser.add_argument("--seeds", type=int, default=8, help="the scenarios per proxy; every fourth has blue-green switches")
    parser.add_argument("--deployments", type=int, default=7, help="the deployments per scenario")
    args = parser.parse_args()
    campaign = Campaign(args)
    seeds = range(args.first_seed, args.first_seed + args.seeds)
    campaign.run([create(proxy, seed, args.deployments) for proxy in args.proxies for seed in seeds])
    campaign.print_outcomes()
    if not args.json:
        alone = [reading.values[ALONE] for reading in campaign.readings if reading.measure.needs_lossless_control]
        print(f"\n{alone.count(0)} of {len(alone)} deployments are lossless in the proxy alone.")
    return campaign.finish()
