"""Plays generated sequences of edits, reloads, restarts and deployments.

A scenario fails if, long after a change, only the side with Watchfire fails a request.
"""

import dataclasses
import itertools
from collections.abc import Sequence
from typing import Any

from proxies.fixtures.haproxy_proxy import VARIABLE_PATH
from proxies.fixtures.zone import FLEET, HOSTS, IPV6_HOSTS, Zone
from proxies.harness.campaign import Campaign, create_parser
from proxies.harness.judge import SHARED_WITHIN_S
from proxies.harness.operations import WARMING_UP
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
)
from proxies.scenarios.operation_steps import (
    INTERVAL_S,
    PATHS,
    SETTLE,
    generate,
    generate_with_dns,
)

# A request that the proxy alone serves may fail only until this long after its check could have changed twice.
MARGIN_S = 2
COUNT_S = 8
# The modes in which the answers stay the same, so that the displayed rate does too.
STEADY_MODES = ["fixed", "per_server", "both_families"]
RATE_TOLERANCE = 0.1
FIRST_CHECK = Check("/health?a", INTERVAL_S, timeout_s=1, rise=2, fall=2)
NGINX_SETTINGS = '[[origins.follow.pool]]\nmatch = "shop"\ninterval = "500ms"\ntimeout = "1s"\nrise = 2\nfall = 2\n'


class Script:
    """Translates steps into events. Each step names a method and its arguments, or else an event."""

    def __init__(self, proxy: str, has_name: bool) -> None:
        self.proxy = proxy
        self.has_name = has_name
        self.has_own_check = proxy in ("haproxy", "varnish")
        self.events: list[Event] = []
        self.now = self.changed = 0.0
        # The arguments of the event `edit`, for the files and for each load.
        self.version: Json = {"hosts": ["shop.test"] if has_name else HOSTS[:2], "check": dataclasses.asdict(FIRST_CHECK)}
        self.version |= {"mode": 0o644, "owner": 0, "uses_variable": False, "tenant_interval": "2s"}
        self.loads = [self.version]
        self.retired: set[str] = set()
        self.zone = Zone()

    def add(self, kind: str, *measures: Measure, **args: Any) -> None:
        self.events.append(Event(self.now, kind, args, [*measures]))

    def perform(self, step: str) -> None:
        name, *arguments = step.split()
        if name in ("reload", "hot_restart", "reload_many_times", "restart_proxies"):
            self.loads.append(self.version)
        if hasattr(self, name):
            getattr(self, name)(*arguments)
        else:
            self.add(name, **dict(zip(["process"], arguments, strict=False)))
        if name != "wait":
            self.changed = self.now

    def bound_s(self) -> float:
        return max(Check(**version["check"]).change_s for version in self.loads[-2:]) + MARGIN_S

    def forbid_unshared_failures(self, start_s: float, end_s: float) -> Measure:
        name = f"failures that the proxy alone does not share, at {self.now + start_s:.0f} s"
        return Measure(name, start_s, end_s - SHARED_WITHIN_S, reduction="unshared", factor=0)

    def wait(self, seconds: str = "") -> None:
        length_s = float(seconds or self.bound_s() + 2 * SHARED_WITHIN_S)
        self.add("observe", self.forbid_unshared_failures(self.changed + self.bound_s() - self.now, length_s))
        self.now += length_s

    def rewrite(self, **changes: Any) -> None:
        self.version = self.version | changes
        self.add("edit", pool="shop", **self.version)

    def change_check(self, **changes: Any) -> None:
        # The checks of nginx and Envoy are in agent.toml.
        self.rewrite(check=self.version["check"] | (changes if self.has_own_check else {}))

    def path(self, letter: str) -> None:
        self.change_check(path=f"/health?{letter}")

    def timing(self, rise: str, fall: str, down_interval_s: str) -> None:
        self.change_check(rise=int(rise), fall=int(fall), down_interval_s=float(down_interval_s))

    def hosts(self, *hosts: str) -> None:
        self.rewrite(hosts=self.version["hosts"] if self.has_name else hosts)

    def toggle(self, field: str) -> None:
        if field == "exceeds_quota":
            self.rewrite(tenant_interval="100ms" if self.version["tenant_interval"] == "2s" else "2s")
        else:
            self.rewrite(**{field: not self.version[field]})

    def rollback(self) -> None:
        self.rewrite(**self.loads[-2:][0])

    def mode(self, mode: str) -> None:
        self.version = self.version | {"mode": int(mode, 8)}
        self.owner(self.version["owner"])

    def owner(self, user: str) -> None:
        self.version = self.version | {"owner": int(user)}
        self.add("set_permissions", mode=self.version["mode"], owner=int(user))

    def watchfire_reload(self) -> None:
        self.add("run_watchfire", words="reload")

    def tenant_file(self) -> None:
        self.add("add_tenant_origins", pool="shop", hosts=HOSTS[:2] if self.has_name else self.loads[-1]["hosts"])

    def origin(self, host: str, status: str) -> None:
        self.add("behave", hosts=[host], probe_status=int(status), client_status=int(status))

    def retire(self, *letters: str) -> None:
        self.retired |= {f"/health?{letter}" for letter in letters if self.has_own_check}
        self.add("behave", hosts=HOSTS + FLEET + IPV6_HOSTS if self.has_name else HOSTS, retired_paths=sorted(self.retired))

    def retire_unused(self) -> None:
        loaded = self.loads[-1]
        used = VARIABLE_PATH if loaded["uses_variable"] else loaded["check"]["path"]
        self.retired = set()
        self.retire(*(letter for letter in PATHS if f"/health?{letter}" != used))

    def restore_paths(self) -> None:
        self.retired = set()
        self.retire()

    def heal(self) -> None:
        self.restore_paths()
        self.add("behave", hosts=HOSTS, probe_status=None, client_status=None)

    def dns(self, mode: str, ttl: str, seed: str) -> None:
        self.zone = Zone(mode, int(ttl), int(seed))
        self.add("set_zone", label="shop", mode=mode, ttl_s=int(ttl), seed=int(seed))

    def deploy(self, method: str) -> None:
        """Restarts the loaded origins in turn, with or without a maintenance."""
        self.heal()
        self.now += self.bound_s()
        hosts = self.loads[-1]["hosts"]
        check = Check(**self.loads[-1]["check"])
        maintains = method == "maintenance"
        down_s = check.change_s + 0.5
        # No check can count `rise` passes in this time.
        warm_s = 0 if maintains else max(0, check.rise - 1.5) * INTERVAL_S
        # HAProxy uses a server as soon as its maintenance ends.
        gap_s = 0 if maintains and self.proxy == "haproxy" else down_s
        length_s = len(hosts) * (0.2 + down_s + warm_s + gap_s) + 2 * SHARED_WITHIN_S
        measure = Measure("requests to an origin before its `rise`", 0, length_s, detail=f":{WARMING_UP}", factor=0)
        measures = [self.forbid_unshared_failures(0, length_s) if maintains else measure] if self.has_own_check else []
        self.add("rolling_restart", *measures, pool="shop", hosts=hosts, how="503", down_s=down_s, gap_s=gap_s, warm_s=warm_s, maintains=maintains)
        self.now += length_s

    def repair(self) -> None:
        """Ends every problem, after which Watchfire must replace the proxy's checks again."""
        self.heal()
        self.version = self.loads[0]
        for step in ("start agent", "start sync", "rewrite", "reload", "wait 1", "await_takeover"):
            self.perform(step)

    def count_probes(self) -> None:
        """Verifies that a healthy name costs at most one more probe per new address than with the proxy alone."""
        # Envoy retains the hosts of all answers since its start, so both sides must start with the same one.
        self.add("set_zone", label="shop", listed=self.zone.answer(self.proxy, 0))
        for step in ("repair", "restart_proxies", "wait 2", "await_takeover", f"dns {self.zone.mode} {self.zone.ttl_s} {self.zone.seed}"):
            self.perform(step)
        # The proxies and the sync process each notice a change up to a second later.
        answers = [set(self.zone.answer(self.proxy, second)) for second in range(1, 3 + COUNT_S + 1)]
        additions = sum(len(new - old) for old, new in itertools.pairwise(answers))
        factor = None if self.proxy == "nginx" else 1
        self.add("observe", Measure("probes", 3, 3 + COUNT_S, "probes", reduction="scheduled", factor=factor, plus=additions))
        self.now += 3 + COUNT_S
        if self.zone.mode in STEADY_MODES:
            measure = Measure("the error of the displayed rate", 0, 3, "rate_error", reduction="sum", factor=0, plus=RATE_TOLERANCE)
            # The tenant's server has a TCP check.
            self.add("read_displayed_rate", measure, seconds=COUNT_S, unseen_per_s=0.5 if self.proxy == "haproxy" else 0)


def create(name: str, proxy: str, steps: Sequence[str]) -> Scenario:
    script = Script(proxy, any(step.startswith(("dns", "count_probes")) for step in steps))
    pool = Pool("shop", [*map(Member, script.version["hosts"])], FIRST_CHECK, {"slots": 4} if script.has_name else {}, rate=8)
    settings = NGINX_SETTINGS * (proxy == "nginx") + '[tenants.default]\ninterval_min = "400ms"'
    site = Site(proxy, [pool], servers=1, avoids=False, settings=settings, options={"uses_cds": True, "tenant_interval": "2s"})
    for step in ("await_takeover", *steps, SETTLE, "repair"):
        script.perform(step)
    return Scenario(f"operations-{proxy}-{name}", site, Traffic(timeout_s=5, warm_up_s=0), script.events, stall_s=MARGIN_S)


def main() -> int:
    parser = create_parser(__doc__, jobs=6)
    parser.add_argument("--proxies", nargs="+", choices=PROXIES, default=["haproxy", "nginx"])
    parser.add_argument("--dns", action="store_true", help="use host names, and change their DNS answers")
    parser.add_argument("--count-probes", action="store_true", help="also compare the probes; needs spare CPU time")
    parser.add_argument("--first-seed", type=int, default=1)
    parser.add_argument("--seeds", type=int, default=3, help="the number of sequences")
    parser.add_argument("--length", type=int, default=8, help="the number of operations in a sequence")
    parser.add_argument("--steps", help="play only these steps, separated by commas")
    args = parser.parse_args()
    draw = generate_with_dns if args.dns else generate
    sequences = {
        f"{'dns' * args.dns}{seed}": draw(seed, args.length) + ["count_probes"] * args.count_probes
        for seed in range(args.first_seed, args.first_seed + args.seeds)
    }
    if args.steps is not None:
        sequences = {"steps": [step for step in map(str.strip, args.steps.split(",")) if step]}
    campaign = Campaign(args)
    campaign.run([create(name, proxy, steps) for name, steps in sequences.items() for proxy in args.proxies])
    if args.json:
        campaign.print_outcomes()
    return campaign.finish()
