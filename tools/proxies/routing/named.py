"""The named rows. Each has a numeric bound, and stands beside the opposite situations that its rule could harm."""

import functools
from collections.abc import Callable
from typing import Any

from proxies.fixtures.network import CHECK_PORT
from proxies.harness.scenario import PROXIES, Json, Member
from proxies.routing.pairs import ONCE, STEADY_ERRORS, add_past, make_full
from proxies.routing.row import (
    ACTION_S,
    END_S,
    SETTLED_S,
    TIMEOUTS,
    Definition,
    Play,
    Row,
)
from proxies.scenarios import deployments
from proxies.scenarios.mixed import PROBES_PER_INTERVAL

HAPROXY, NGINX, ENVOY = Play("haproxy"), Play("nginx"), Play("envoy")
HAPROXY_RELOAD, NGINX_RELOAD, VARNISH_RELOAD = (Play(proxy, "reload") for proxy in ("haproxy", "nginx", "varnish"))
UPGRADE = Play("haproxy", "upgrade")
# No single server of this POP sees enough errors to notice a fault.
LARGE_POP = Play("haproxy", servers=16, proxied=8)
# A missing route makes its server test the path, which adds probes of the other pools.
LOST_ROUTE = [Play(proxy, topic="lost-route") for proxy in PROXIES]

ERROR = {"probe_status": 503, "client_status": 503}
DEFINITIONS: list[Definition] = []
Arrange = Callable[..., None]


def named(name: str, *plays: Play, **args: Any) -> Callable[[Arrange], Arrange]:
    """Adds the row `name` to each of `plays`. The decorated function receives `args`."""

    def register(arrange: Arrange) -> Arrange:
        DEFINITIONS.extend(Definition(name, play, functools.partial(arrange, **args), is_named=True) for play in plays)
        return arrange

    return register


def require_all_used(row: Row) -> None:
    hosts = row.pool.hosts
    row.require("servers in use", start_s=SETTLED_S, figures="used", subjects=hosts, reduction="distinct", at_least=len(hosts))


def forbid(row: Row, hosts: list[str], start_s: float) -> None:
    """Requires that `hosts` get no request from `start_s` on."""
    row.unwanted += hosts
    row.require("seconds in use", 0, start_s, figures="used", subjects=hosts)


# A refusing server as the last resort


@named("one 503 beside a stopped server", NGINX, ENVOY)
def answer_one_error(row: Row) -> None:
    stopped, live = row.add_pool().hosts
    row.set_retries("status")
    row.fail([stopped], "block", 30, how="refuse")
    row.at(row.fault_s, "behave", hosts=[live], client_status=503, failing_period=ONCE)
    row.require("failed", 3)


@named("rolling restart that closes requests", NGINX, how="crash")
@named("rolling restart", NGINX, how="stop")
def restart_in_turn(row: Row, how: str) -> None:
    pool = row.add_pool(rate=20)
    row.add_options(deployments.RETRIES[row.proxy])
    for member in pool.members:
        member.behaviour["client_latency_s"] = 0.2 if how == "crash" else 0
    row.at(row.fault_s, "rolling_restart", pool=pool.name, hosts=2 * pool.hosts, how=how, down_s=5, gap_s=0.3)
    row.require("failed", 5)


@named("rolling restart with max_fails", NGINX)
def restart_with_max_fails(row: Row) -> None:
    """The first server stays Down for as long as nginx's `fail_timeout` keeps the second one out."""
    pool = row.add_pool(rate=20)
    pool.keys = {"rise": 15}
    row.at(row.fault_s, "block", how="stop", hosts=pool.hosts[:1], seconds=5)
    row.at(row.fault_s + 5.3, "block", how="stop", hosts=pool.hosts[1:], seconds=1)
    row.require("failed", 5)


@named("full server beside a closed check port", NGINX)
def overflow_to_closed_check_port(row: Row) -> None:
    pool = row.add_pool(port=CHECK_PORT)
    pool.is_hand_written = True
    make_full(row, 1)
    row.at(row.fault_s, "block", how="close-check-port", hosts=pool.hosts[:1])
    forbid(row, pool.hosts[:1], row.fault_s + 10)


# A 4xx status on nginx's guessed path


@named("403 for everything, across a reload", NGINX_RELOAD, start_s=ACTION_S)
@named("403 for everything, hand-written", NGINX, keys={"expect": "200-299", "degraded_status": "400-499"}, is_hand_written=True)
@named("403 for everything, own path", NGINX, keys={"path": "/health"})
@named("403 for everything", NGINX)
def reject_everything(row: Row, keys: Json | None = None, is_hand_written: bool = False, start_s: float | None = None) -> None:
    pool = row.add_pool()
    pool.keys = keys or {}
    pool.is_hand_written = is_hand_written
    row.fail(pool.hosts[:1], "behave", probe_status=403, client_status=403)
    row.start_s = start_s or row.fault_s
    row.require("failed", 1 if start_s else 20)


@named("403 for everything, then a recovery", NGINX)
def reject_and_recover(row: Row) -> None:
    row.at(row.fault_s, "behave", hosts=row.add_pool().hosts[:1], seconds=20, probe_status=403, client_status=403)
    require_all_used(row)


@named("one of two loses the path", NGINX, status=404)
@named("one of two gives the probes 429", NGINX, status=429)
def reject_probes(row: Row, status: int) -> None:
    row.at(row.fault_s, "behave", hosts=row.add_pool().hosts[:1], probe_status=status)
    require_all_used(row)


@named("only one of three has the path", NGINX)
def lack_path(row: Row) -> None:
    for member in row.add_pool(3).members[1:]:
        member.behaviour["probe_status"] = 404
    require_all_used(row)


@named("a restart resets one rate limit", NGINX, status=429, weights=(1, 1, 1, 1), from_s=20)
@named("a canary gains the path", NGINX, status=404, weights=(2, 6, 6, 6), from_s=-1)
def pass_on_one_of_four(row: Row, status: int, weights: tuple[int, ...], from_s: float) -> None:
    pool = row.add_pool(4, rate=10)
    for member, weight in zip(pool.members, weights, strict=True):
        member.weight = weight
        member.behaviour["capacity"] = {"workers": 3, "cost_s": 0.5, "backlog_s": 0.5}
    row.at(from_s, "behave", hosts=pool.hosts, probe_status=status)
    row.at(row.fault_s, "behave", hosts=pool.hosts[:1], probe_status=None)
    row.require("failed", 2)


# A Down verdict across a reload


@named("reload while the primaries refuse", HAPROXY_RELOAD, VARNISH_RELOAD, how="refuse")
@named("reload while the primaries drop, with nbsrv", HAPROXY_RELOAD, how="drop", has_fallback=True)
@named("reload while the primaries drop", HAPROXY_RELOAD, VARNISH_RELOAD, how="drop")
def reload_with_dead_primaries(row: Row, how: str, has_fallback: bool = False) -> None:
    pool = row.add_pool(has_backup=not has_fallback, interval_s=5)
    if has_fallback:
        pool.fallback = row.add_pool(1).name
    row.fail(pool.hosts[:2], "block", 30, how=how)
    row.start_s = ACTION_S - 1
    row.require("failed", 6)


@named("switch to a pool that listens 0.6 s later", HAPROXY_RELOAD, lead_s=-0.6)
@named("switch to a started pool with a backup", HAPROXY_RELOAD, lead_s=1, has_backup=True)
@named("switch to a started pool", HAPROXY_RELOAD, VARNISH_RELOAD, lead_s=1)
def switch_pools(row: Row, lead_s: float, has_backup: bool = False) -> None:
    live = row.add_pool(interval_s=5)
    idle = row.add_pool(has_backup=has_backup, interval_s=5)
    row.faulty += live.hosts
    row.at(20, "block", how="stop", hosts=idle.hosts[:2], seconds=ACTION_S - lead_s - 20)
    row.at(ACTION_S - 0.01, "replace_pool", pool=live.name, to=idle.name)
    row.start_s = ACTION_S - 1
    if has_backup:
        forbid(row, idle.hosts[2:], ACTION_S + 1.5)
    else:
        row.require("failed", 6)


# Earlier errors, and a real fault


@named("fault after an episode of errors", HAPROXY)
def fail_after_episode(row: Row) -> None:
    pool = row.add_pool(rate=20, interval_s=5)
    add_past(row, "episode")
    row.fail(pool.hosts[:1], "behave", **ERROR, failing_period=2)
    row.require("failed", 25)


@named("fault after rare errors, interval 5 s", HAPROXY, primaries=3, rate=24, interval_s=5, at_most=32)
@named("fault after steady errors", HAPROXY, primaries=2, rate=16, interval_s=2, at_most=20)
def fail_after_steady_errors(row: Row, primaries: int, rate: float, interval_s: float, at_most: int) -> None:
    pool = row.add_pool(primaries, rate=rate, interval_s=interval_s)
    add_past(row, "steady")
    row.fail(pool.hosts[:1], "behave", **ERROR)
    row.require("failed", at_most)


@named("fault of a quiet origin after three errors", LARGE_POP)
def fail_when_quiet(row: Row) -> None:
    pool = row.add_pool(rate=0.8)
    pool.keys = {"interval": "30s", "fast_interval": "200ms", "down_interval": "500ms"}
    row.at(row.fault_s - 33, "add_clients", pool=pool.name, rate=80, seconds=20)
    for before_s in (25, 21, 17):
        row.at(row.fault_s - before_s, "behave", hosts=pool.hosts[:1], seconds=3, client_status=500, failing_period=ONCE)
    row.fail(pool.hosts[:1], "behave", **ERROR)
    row.require("failed", 2)


@named("fault after two uncounted reports", NGINX)
def fail_after_uncounted_reports(row: Row) -> None:
    pool = row.add_pool(rate=20)
    pool.keys = {"interval": "5s"}
    pool.options["no_reports"] = True
    for before_s, count in ((36, 1), (16, 1), (-0.1, 17)):
        row.at(row.fault_s - before_s, "send_reports", pool=pool.name, count=count, gap_s=1, servers=[0, 1])
    row.fail(pool.hosts[:1], "behave", **ERROR)
    row.require("failed", 20)


@named("brief health failures, uncounted reports", LARGE_POP, severity="")
@named("brief health failures, Failing reports", LARGE_POP, severity="watchfire-failing")
@named("brief health failures, Isolated reports", LARGE_POP, severity="watchfire-isolated")
def fail_health_briefly(row: Row, severity: str) -> None:
    """One server cannot carry the pool's requests, so an avoidance would fail some."""
    pool = row.add_pool(rate=15)
    for member in pool.members:
        member.behaviour["capacity"] = {"workers": 4, "cost_s": 0.4, "backlog_s": 0.4}
    row.at(10, "send_reports", pool=pool.name, count=END_S, gap_s=1, severity=severity)
    for blip in range(5):
        row.at(row.fault_s + 8.3 * blip, "behave", hosts=pool.hosts[:1], seconds=2.2, probe_status=503)
    row.require("failed", 5)


@named("probes after an error every 11 s", HAPROXY, period=44, at_most=1.35)
@named("probes under steady errors", HAPROXY, period=round(1 / STEADY_ERRORS), at_most=PROBES_PER_INTERVAL)
def count_probes(row: Row, period: int, at_most: float) -> None:
    pool = row.add_pool()
    row.at(0, "behave", hosts=pool.hosts, client_status=500, failing_period=period)
    row.faulty += pool.hosts
    intervals = len(pool.hosts) * (END_S - row.start_s) / pool.check.interval_s
    row.require("probes per interval", at_most, figures="probes", subjects=pool.hosts, divisor=intervals)


# A local Down after refused connections


@named("both primaries reject one proxy", HAPROXY)
def reject_proxy(row: Row) -> None:
    pool = row.add_pool(has_backup=True, interval_s=5)
    row.set_retries("none")
    row.fail(pool.hosts[:2], "block", how="refuse", server=0)
    # HAProxy alone needs up to three intervals.
    row.require("seconds until the last failure", 15.2, reduction="last")


@named("rolling restart within fall", HAPROXY)
def restart_within_fall(row: Row) -> None:
    """Each outage outlasts the earliest local Down, but `fall` probes of the owner need a favourable phase."""
    pool = row.add_pool(4, interval_s=5)
    row.add_options(deployments.RETRIES[row.proxy])
    row.start_s = 15
    row.at(row.start_s, "rolling_restart", pool=pool.name, hosts=pool.hosts, how="stop", down_s=11.5, gap_s=8)
    row.at(END_S - 1, "count_local_downs", pool=pool.name)
    row.require("local Downs", 0, figures="local_down")


# A missing route


@named("route lost for good", *LOST_ROUTE)
def lose_route(row: Row) -> None:
    """An eighth of the pool is lost. Until the local Down, only nginx's `max_fails` keeps these servers out."""
    pool = row.add_pool(24, rate=24)
    row.add_options(TIMEOUTS[row.proxy])
    row.set_retries("none")
    row.fail(pool.hosts[:3], "lose_routes")
    # The sides lose their routes one after the other, so the measures must begin first.
    row.start_s -= 0.01
    # The proxies' own checks need up to three intervals.
    row.require("seconds until the last failure", 8, reduction="last")


@named("route lost for 2 s", *LOST_ROUTE)
def lose_route_briefly(row: Row) -> None:
    """A Down would empty the pool for longer than the fault lasts."""
    pool = row.add_pool()
    row.add_options(TIMEOUTS[row.proxy])
    row.set_retries("none")
    # nginx would otherwise keep both servers out for its `fail_timeout`.
    for member in pool.members:
        member.options = "max_fails=0" * (row.proxy == "nginx")
    row.start_s = 30
    row.at(row.start_s + 0.01, "lose_routes", hosts=pool.hosts, seconds=2)
    row.require("seconds until the last failure", 3, reduction="last")


# An adjusted check


@named("standby pool with its own path", UPGRADE)
def keep_standby_down(row: Row) -> None:
    standby = row.add_pool()
    standby.fallback = row.add_pool().name
    standby.keys = {"path": "/primary"}
    # The check must have passed once in its pool.
    row.at(20, "behave", hosts=standby.hosts, retired_paths=["/primary"])
    forbid(row, standby.hosts, ACTION_S)


@named("mistyped path", HAPROXY, UPGRADE, keys={"path": "/helth"}, behaviour={"retired_paths": ["/helth"]})
@named("rejected User-Agent, with a transport key", HAPROXY, keys={"connection": "reuse"}, behaviour={"agent_status": 403})
def reject_check(row: Row, keys: Json, behaviour: Json) -> None:
    pool = row.add_pool()
    pool.keys = keys
    for member in pool.members:
        member.behaviour = behaviour
    row.require("failed", 0)


# A check that stays with the proxy


def move_to_bridge(row: Row) -> None:
    row.pool.members = [Member(f"10.20.200.{index + 1}") for index in range(len(row.pool.members))]
    row.at(-1, "add_container_bridge", hosts=row.pool.hosts)


@named("drained server on a container bridge", UPGRADE, line="")
@named("drained server with disable-on-404", UPGRADE, HAPROXY, line="http-check disable-on-404")
def keep_drain(row: Row, line: str) -> None:
    pool = row.add_pool()
    if line:
        row.add_options({"lines": [line]})
    else:
        move_to_bridge(row)
    row.at(row.fault_s, "drain_server", pool=pool.name, indexes=[0])
    forbid(row, pool.hosts[:1], SETTLED_S)


@named("shutdown announced with 404", HAPROXY)
def announce_shutdown(row: Row) -> None:
    primary = row.add_pool(1, has_backup=True).hosts[:1]
    row.add_options({"lines": ["http-check disable-on-404"]})
    row.at(row.fault_s, "behave", hosts=primary, seconds=30, probe_status=404)
    row.at(row.fault_s + 9, "block", how="refuse", hosts=primary, seconds=9)
    row.at(row.fault_s + 18, "behave", hosts=primary, seconds=11, client_status=404)
    row.require("failed", 0)


@named("no failback with a large rise", HAPROXY)
def stay_on_backup(row: Row) -> None:
    pool = row.add_pool(1, has_backup=True)
    pool.members[0].options = "inter 200ms rise 9999999"
    row.at(row.fault_s, "block", how="refuse", hosts=pool.hosts[:1], seconds=5)
    forbid(row, pool.hosts[:1], row.fault_s + 5)


@named("deployment of one server's container", HAPROXY)
def deploy_container(row: Row) -> None:
    pool = row.add_pool(3)
    # An avoidance would hide most of the effect of a shared verdict.
    pool.keys = {"avoid": False}
    move_to_bridge(row)
    for index, host in enumerate(pool.hosts):
        at_s = row.fault_s + 15 * index
        row.at(at_s, "behave", hosts=[host], seconds=14, probe_status=503, only_server=0)
        row.at(at_s + 8, "behave", hosts=[host], seconds=5, client_status=503)
    row.require("failed", 0)


# The kind of HAProxy's retried failures


@named("retried errors", HAPROXY)
def retry_errors(row: Row) -> None:
    for member in row.add_pool(3, rate=60).members:
        member.behaviour = {"error_rate": 0.02, "has_long_tail": True}
    row.set_retries("status")
    row.at(-1, "tap_reports")
    row.require("reports of failed connections", 1, 0, figures="reported", detail="connection")


@named("retried dropped connections", HAPROXY, how="drop")
@named("retried refused connections", HAPROXY, how="refuse")
def retry_connections(row: Row, how: str) -> None:
    """The tap of the row `retried errors` records the reports."""
    pool = row.add_pool(interval_s=5)
    row.add_options({"lines": ["timeout connect 300ms"]})
    row.set_retries("status")
    # The long interval lets the failed connections precede the first bad probe.
    pool.keys = {"avoid": False}
    row.fail(pool.hosts[:1], "block", how=how)
    row.require("reports of failed connections", figures="reported", detail="connection", at_least=1)
