"""Draws pools with the options in each proxy's manual."""

import dataclasses
import math
import random
from typing import Any, TypeVar

from proxies.harness import scenario
from proxies.harness.configs.varnish import RETRY
from proxies.harness.scenario import Check, Event, Json, Pool

T = TypeVar("T")
# The shortest and the longest time for which a request occupies a worker.
COST_S = (0.05, 0.25)


def pick(rng: random.Random, *choices: tuple[float, T]) -> T:
    """Returns the value of one of `choices`, each of which is a weight and a value."""
    return rng.choices([value for _, value in choices], [weight for weight, _ in choices])[0]


@dataclasses.dataclass
class Member:
    host: str
    weight: int
    is_backup: bool
    workers: int = 1
    cost_s: float = 0
    # The share of its requests that it always fails. No routing can spare them, so they do not count.
    background: float = 0
    options: str = ""


class Shape:
    """One pool: its origins, its load, and the settings of `proxy`."""

    def __init__(self, proxy: str, seed: int, number: int, proxies: int) -> None:
        rng = self.rng = random.Random(f"{proxy}/{seed}/{number}")
        self.name = f"p{number}"
        self.proxies = proxies
        self.rate = rng.uniform(8, 16)
        self.load = rng.uniform(0.1, 0.8)
        # The origins reject a request that would wait for longer.
        self.backlog_s = rng.uniform(1, 4)
        self.interval_s = rng.choice([1, 2, 2, 3, 5, 10])
        self.timeout_s = rng.choice([1, 2, 5])
        self.fall = rng.choice([2, 3, 3, 5])
        self.rise = rng.choice([1, 2, 3])
        # The number of wrong statuses that take an origin out, if it differs from `fall`.
        self.fall_on_status = 0
        # Whether a returning user must reach the same origin.
        self.has_sessions = False
        # The time after which the proxy repeats an unanswered request, although the origin still works on it.
        self.retries_after_s = math.inf
        count = rng.choice([2, 2, 3, 3, 4, 5, 6, 8])
        weights = pick(
            rng, (6, [1] * count), (3, [rng.randint(1, 4) for _ in range(count)]), (1, [19 * count] + [1] * (count - 1))
        )
        backups = int(count > 2 and rng.random() < 0.2)
        self.members = [
            Member(f"10.20.{(number + index) % 16}.{number + 1}", weight, index >= count - backups)
            for index, weight in enumerate(weights)
        ]
        self.primaries = self.members[: count - backups]
        self.size_origins()
        options = getattr(self, f"draw_{proxy}")()
        check = Check(interval_s=self.interval_s, timeout_s=self.timeout_s, rise=self.rise, fall=self.fall)
        self.pool = Pool(self.name, [*map(self.describe, self.members)], check, options, rate=self.rate, has_sessions=self.has_sessions)

    def describe(self, member: Member) -> scenario.Member:
        capacity = {"workers": member.workers, "cost_s": member.cost_s, "backlog_s": self.backlog_s}
        behaviour = {"capacity": capacity} | ({"background": member.background} if member.background else {})
        return scenario.Member(member.host, member.weight, member.is_backup, member.options, behaviour)

    def size_origins(self) -> None:
        cost_s = self.rng.uniform(*COST_S)
        for member in self.members:
            share = 1 if member.is_backup else self.share(member)
            capacity = self.rate * share / self.load
            member.workers = math.ceil(capacity * cost_s)
            member.cost_s = min(member.workers / capacity, COST_S[1])
            member.background = 0.01 * (self.rng.random() < 0.2)

    def share(self, member: Member) -> float:
        return member.weight / sum(primary.weight for primary in self.primaries)

    def can_spare(self, member: Member) -> bool:
        """Returns whether the other origins have half of the weight, and the capacity for all requests."""
        return self.share(member) <= 0.5 and self.load <= 1 - self.share(member)

    def risks_retry_storm(self, event: Event) -> bool:
        """Returns whether `event` makes the proxy repeat requests on origins that lack the capacity for them."""
        member = next(member for member in self.members if member.host in event.args["hosts"])
        return event.kind == "pause" and event.args["seconds"] > self.retries_after_s and not self.can_spare(member)

    def limit(self, member: Member) -> int:
        """Returns a limit on one proxy's connections that lets the origin use all its workers."""
        return math.ceil(member.workers / self.proxies) + 1

    def use_first_only(self) -> None:
        """Gives each origin the capacity for the whole pool, as a standby needs."""
        for member in self.members:
            member.workers = math.ceil(self.rate / self.load * member.cost_s)
        self.has_sessions = True

    def draw_haproxy(self) -> Json:
        rng = self.rng
        consistent = "\n hash-type consistent"
        balance = pick(
            rng, (10, "roundrobin"), (4, "leastconn"), (1, "static-rr"), (2, "random(2)"), (1, "first"), (1, "uri"),
            (2, "uri" + consistent), (1, "hash path" + consistent), (1, "hdr(X-User)"), (1, "hdr(X-User)" + consistent),
        )
        persistence = pick(
            rng, (14, ""), (4, "cookie S insert indirect nocache"),
            (2, "stick-table type string size 10k\n stick on req.hdr(X-User)"),
        )
        self.has_sessions = bool(persistence) or "X-User" in balance
        if balance == "first":
            self.use_first_only()
        has_limit = balance != "first" and rng.random() < 0.35
        lines = [
            persistence,
            f"timeout connect {rng.choice([1, 5])}s",
            f"timeout server {rng.choice([5, 30])}s",
            f"timeout queue {rng.choice([2, 5])}s",
            pick(rng, (5, ""), (2, "option redispatch"), (2, "option redispatch 1"), (1, "retries 0"),
                 (1, "option redispatch 1\n retry-on conn-failure 503")),
            pick(rng, (24, ""), (1, f"http-request deny deny_status 503 if {{ nbsrv lt {len(self.primaries)} }}"),
                 (1, f"http-request deny deny_status 503 if !{{ srv_is_up({self.name}/s0) }}"),
                 (has_limit, "http-request deny deny_status 503 if { be_conn_free eq 0 }")),
            pick(rng, (16, ""), (2, "option allbackups"), (2, "http-reuse always"), (1, "option prefer-last-server"),
                 (1, "option abortonclose"), (1, "fullconn 10")),
        ]
        keywords = pick(
            rng, (16, ""), (3, "slowstart 30s"), (2, "on-marked-down shutdown-sessions"),
            (1, "on-marked-up shutdown-backup-sessions"), (has_limit, "maxqueue 5"),
        )
        for index, member in enumerate(self.members):
            member.options = f"cookie s{index}" * ("cookie" in persistence) + f" maxconn {self.limit(member)}" * has_limit
        return {"balance": balance, "lines": [line for line in lines if line], "keywords": keywords}

    def draw_nginx(self) -> Json:
        rng = self.rng
        # The quick start's check has these settings.
        self.interval_s, self.timeout_s, self.rise, self.fall = 1, 2, 2, 3
        method = pick(
            rng, (10, ""), (4, "least_conn;"), (2, "random two least_conn;"), (2, "hash $request_uri consistent;"),
            (1, "hash $uri;"), (1, "hash $http_x_user consistent;"), (1, "hash $http_x_user;"),
        )
        self.has_sessions = "x_user" in method
        if method.startswith(("hash", "random")):
            # These methods allow no backup.
            self.members = self.primaries
        passive = pick(rng, (5, ""), (2, "max_fails=3 fail_timeout=5s"), (2, "max_fails=0"))
        has_limit = rng.random() < 0.25
        for member in self.members:
            member.options = f"max_conns={4 * self.limit(member)}" * has_limit
        extras = pick(rng, (4, ""), (2, f"zone {self.name} 64k;"), (2, "keepalive 8;"))
        retries = pick(rng, (5, "error timeout"), (3, "error timeout http_500 http_503"), (1, "off"))
        connect_s, read_s = rng.choice([1, 5]), rng.choice([1, 2, 60])
        timeouts = f"proxy_connect_timeout {connect_s}s; proxy_read_timeout {read_s}s;"
        if "timeout" in retries:
            self.retries_after_s = read_s
        return {"upstream": f"{method} {extras}", "parameters": passive, "location": f"proxy_next_upstream {retries}; {timeouts}"}

    def draw_envoy(self) -> dict[str, Any]:
        rng = self.rng
        policy = pick(rng, (10, "ROUND_ROBIN"), (4, "LEAST_REQUEST"), (2, "RANDOM"), (1, "RING_HASH"), (1, "MAGLEV"))
        self.has_sessions = policy in ("RING_HASH", "MAGLEV")
        if policy == "RANDOM":
            # This policy ignores weights.
            for member in self.members:
                member.weight = 1
            self.size_origins()
        # Without this range, one wrong status makes a host unhealthy at once.
        statuses = pick(rng, (3, {"retriable_statuses": [{"start": 500, "end": 600}]}), (1, {}))
        if not statuses:
            self.fall_on_status = 1
        cluster: Json = {"connect_timeout": f"{rng.choice([1, 5])}s", "lb_policy": policy}
        outliers = {"consecutive_5xx": rng.choice([2, 5]), "interval": "1s", "base_ejection_time": "10s", "max_ejection_percent": 50}
        cluster |= pick(rng, (1, {}), (1, {"outlier_detection": outliers}))
        cluster |= pick(
            rng, (12, {}), (1, {"common_lb_config": {"healthy_panic_threshold": {"value": 0}}}),
            (1, {"common_lb_config": {"healthy_panic_threshold": {"value": 25}}}),
            (2 * (policy == "ROUND_ROBIN"), {"round_robin_lb_config": {"slow_start_config": {"slow_start_window": "10s"}}}),
            (2, {"circuit_breakers": {"thresholds": [{"max_connections": 4 * sum(map(self.limit, self.primaries))}]}}),
        )
        retries = pick(rng, (3, {}), (3, {"retry_on": "connect-failure"}), (2, {"retry_on": "5xx", "per_try_timeout": "2s"}))
        action = {"timeout": f"{rng.choice([3.5, 15])}s", "hash_policy": [{"header": {"header_name": "x-user"}}]}
        return {"cluster": cluster, "http_check": statuses, "route": action | ({"retry_policy": retries} if retries else {})}

    def draw_varnish(self) -> dict[str, str]:
        rng, name = self.rng, self.name
        # Each choice has the director, the further arguments of add_backend(), and those of backend().
        director, added, selected = pick(
            rng, (8, ("round_robin", "", "")), (5, ("random", ", WEIGHT", "")), (3, ("shard", "", "by = URL")),
            (1, ("shard", ", rampup = 10s", "by = URL")), (1, ("shard", "", f"by = KEY, key = {name}.key(req.http.X-User)")),
            (1, ("hash", ", WEIGHT", "req.url")), (1, ("hash", ", WEIGHT", "req.http.X-User")), (1, ("fallback", "", "")),
        )
        self.has_sessions = "X-User" in selected
        if "WEIGHT" not in added:
            for member in self.members:
                member.weight = 1
            self.size_origins()
        if director == "fallback":
            self.use_first_only()
        if selected:
            # A hash cannot be nested in a director for the backup.
            self.members = self.primaries
        has_limit = director != "fallback" and rng.random() < 0.25
        timeouts = f".connect_timeout = {rng.choice([1, 3.5])}s; .first_byte_timeout = {rng.choice([2, 5, 60])}s;"
        for member in self.members:
            member.options = f".max_connections = {4 * self.limit(member)};" * has_limit
        retry = RETRY * (rng.random() < 0.4)
        return {"director": director, "added": added, "selected": selected, "attributes": timeouts, "vcl_backend_error": retry}
