"""Generates rows that together have every pair of values that applies to a proxy."""

import functools
import itertools
from collections.abc import Iterator
from typing import Any, NamedTuple

from proxies.fixtures.network import CHECK_PORT
from proxies.harness.scenario import Json
from proxies.routing.row import RETRIES, TIMEOUTS, Definition, Play, Row

# The event and the arguments of each fault. A drain is no fault.
FAULTS: dict[str, tuple[str, Json]] = {
    "refuses": ("block", {"how": "refuse"}),
    "drops": ("block", {"how": "drop"}),
    "hangs": ("pause", {"seconds": 600}),
    "403": ("behave", {"probe_status": 403, "client_status": 403}),
    "503": ("behave", {"probe_status": 503, "client_status": 503}),
    "every second": ("behave", {"client_status": 503, "failing_period": 2}),
    "health path": ("behave", {"probe_status": 503}),
    "check port": ("block", {"how": "close-check-port"}),
    "rejects proxy": ("block", {"how": "refuse", "server": 0}),
}
# With this period, only the first request fails.
ONCE = 1 << 32
# With one connection and this latency, a server can take half of its pool's requests, but not all.
FULL_LATENCY_S = 0.17
# When one server fails every second request, Envoy's retries give the other up to three quarters of the requests.
# That is its capacity at the usual latency. At this latency, it can take three quarters, but still not all.
RETRIED_LATENCY_S = 0.14
# A restart leaves a backlog at Envoy's full server, so it happens this much earlier. If the backlog
# lasts until the fault, retries keep that server saturated, with or without Watchfire.
ENVOY_BACKLOG_S = 10
STEADY_ERRORS = 0.04


class Situation(NamedTuple):
    server: str
    rest: str
    backup: str
    past: str
    operator: str
    check: str
    retries: str

    def applies_to(self, proxy: str) -> bool:
        # Open-source nginx has no check to convert, and Envoy has none left to compare with an adjusted one.
        checks = {"nginx": ("guessed", "adjusted"), "envoy": ("converted",)}.get(proxy, ("converted", "adjusted"))
        has_check_port = proxy in ("haproxy", "envoy") or self.check == "hand-written"
        return self.check in (*checks, "hand-written") and self.retries in RETRIES[proxy] and (has_check_port or self.server != "check port")

    def list_pairs(self) -> set[tuple[Any, Any]]:
        return set(itertools.combinations(enumerate(self), 2))


DIMENSIONS = {
    "server": (*FAULTS, "drained"),
    "rest": ("one", "two", "full", "one error", "all failing"),
    "backup": ("no backup", "backup"),
    "past": ("no past", "steady", "episode", "restarted"),
    "operator": ("nothing", "reload", "upgrade"),
    "check": ("converted", "guessed", "adjusted", "hand-written"),
    "retries": ("none", "default", "status"),
}


def list_applicable(proxy: str) -> list[Situation]:
    situations = itertools.starmap(Situation, itertools.product(*DIMENSIONS.values()))
    return [situation for situation in situations if situation.applies_to(proxy)]


@functools.cache
def cover(proxy: str) -> list[Situation]:
    """Selects situations greedily: one for each pair of the two largest dimensions, and then those for the remaining pairs."""
    pairs = {situation: situation.list_pairs() for situation in list_applicable(proxy)}
    missing = set().union(*pairs.values())
    groups = [[*group] for _, group in itertools.groupby(pairs, lambda situation: situation[:2])]
    selected: list[Situation] = []
    for candidates in itertools.chain(groups, itertools.repeat([*pairs])):
        if not missing:
            break
        # A tie goes to the values that have been used least.
        uses = [[situation[index] for situation in selected] for index in range(len(DIMENSIONS))]
        selected.append(max(candidates, key=lambda candidate: (len(pairs[candidate] & missing), -sum(map(list.count, uses, candidate)))))
        missing -= pairs[selected[-1]]
    return selected


def make_full(row: Row, index: int, latency_s: float = FULL_LATENCY_S) -> None:
    """Limits a server to one request at a time."""
    member = row.pool.members[index]
    member.behaviour["client_latency_s"] = latency_s
    if row.proxy == "envoy":
        row.add_options({"cluster": {"circuit_breakers": {"per_host_thresholds": [{"max_connections": 1}]}}})
    else:
        member.options = {"haproxy": "maxconn 1", "nginx": "max_conns=1", "varnish": ".max_connections = 1;"}[row.proxy]


def add_past(row: Row, past: str, backlog_s: float = 0) -> None:
    hosts = row.pool.hosts[:1]
    if past == "steady":
        for member in row.pool.members:
            member.behaviour["background"] = STEADY_ERRORS
    elif past == "episode":
        row.at(row.fault_s - 52, "behave", hosts=hosts, seconds=21, client_status=500, failing_period=2)
    elif past == "restarted":
        row.at(row.fault_s - 16 - backlog_s, "block", how="stop", hosts=hosts, seconds=8)


def arrange(situation: Situation, row: Row) -> None:
    primaries = 3 if situation.rest == "two" else 2
    pool = row.add_pool(primaries, situation.backup == "backup", port=CHECK_PORT if situation.server == "check port" else None)
    row.add_options(TIMEOUTS[row.proxy])
    row.set_retries(situation.retries)
    if row.proxy == "envoy" and situation.backup == "backup":
        # Like the other proxies, Envoy then keeps the backup idle while half of the primaries serve.
        row.add_options({"assignment": {"policy": {"overprovisioning_factor": 200}}})
    pool.is_hand_written = situation.check == "hand-written"
    if situation.check == "adjusted":
        pool.keys = {"path": "/ready"}
    add_past(row, situation.past, ENVOY_BACKLOG_S if row.proxy == "envoy" and situation.rest == "full" else 0)
    affected = pool.hosts[: primaries if situation.rest == "all failing" else 1]
    if situation.server == "drained":
        row.unwanted = affected
        row.at(row.fault_s, "drain_server", pool=pool.name, indexes=[*range(len(affected))])
    else:
        kind, args = FAULTS[situation.server]
        row.fail(affected, kind, **args)
    if situation.rest == "full":
        make_full(row, 1, RETRIED_LATENCY_S if row.proxy == "envoy" and situation.server == "every second" else FULL_LATENCY_S)
    elif situation.rest == "one error":
        row.at(row.fault_s + 14, "behave", hosts=pool.hosts[1:2], client_status=503, failing_period=ONCE)


def list_definitions(proxy: str) -> Iterator[Definition]:
    for situation in cover(proxy):
        action: Any = situation.operator
        yield Definition(", ".join(situation), Play(proxy, action), functools.partial(arrange, situation))
