"""The named rows in which a pool must judge by its own tries, because a verdict would overload it or is missing."""

from proxies.harness.scenario import Json, Pool
from proxies.routing.named import ERROR, forbid, named, require_all_used
from proxies.routing.row import TIMEOUTS, Play, Row
from proxies.scenarios.tight_pools import CLIENT_TIMEOUT_S, create_options, set_capacity

NGINX, HAPROXY = (Play(proxy, topic="tries", client_timeout_s=CLIENT_TIMEOUT_S) for proxy in ("nginx", "haproxy"))
NO_AGENT = [Play(proxy, topic="tries-no-agent") for proxy in ("nginx", "envoy")]
PLAYS = [NGINX, HAPROXY, *NO_AGENT]
# The requests per second of a pool with a capacity.
RATE = 15
# The time at which the agents of those plays stop.
STOP_S = 30


# A pool without spare capacity


def add_busy_pool(row: Row, primaries: int, load: float) -> Pool:
    """Adds a pool whose queues can outgrow the timeout of a try, after which the proxy repeats the request."""
    # HAProxy's check tolerates these faults, so that only avoidance removes a server.
    pool = row.add_pool(primaries, rate=RATE, fall=30 if row.proxy == "haproxy" else 3)
    set_capacity(pool, load, backlog_s=3)
    row.add_options(create_options(row.proxy, 2, "timeout"))
    return pool


def require_as_alone(row: Row, failed_alone: int) -> None:
    """Allows a tenth more failures than the proxy alone has, plus one second of the traffic."""
    row.require("failed", round(1.1 * failed_alone) + RATE)


@named("503 in a tight pool", NGINX)
def fail_in_tight_pool(row: Row) -> None:
    row.fail(add_busy_pool(row, 3, 0.8).hosts[:1], "behave", seconds=20, **ERROR)
    require_as_alone(row, 99)


@named("503 in a pool with spare capacity", NGINX)
def fail_in_spare_pool(row: Row) -> None:
    broken = add_busy_pool(row, 3, 0.5).hosts[:1]
    row.fail(broken, "behave", **ERROR)
    forbid(row, broken, row.fault_s + 5)


@named("failed health path in a tight pool, without avoidance", NGINX)
def fail_health_in_tight_pool(row: Row) -> None:
    pool = add_busy_pool(row, 3, 0.8)
    pool.keys = {"avoid": False}
    row.fail(pool.hosts[:1], "behave", seconds=20, probe_status=503)
    require_as_alone(row, 0)


@named("half of the responses fail in a tight pool", HAPROXY)
def fail_half(row: Row) -> None:
    row.fail(add_busy_pool(row, 2, 0.7).hosts[:1], "behave", seconds=20, **ERROR, failing_share=0.5)
    require_as_alone(row, 80)


@named("503 for 20 s in a pool with spare capacity", HAPROXY)
def fail_briefly_in_spare_pool(row: Row) -> None:
    """A few requests fail whenever the avoidance expires. HAProxy alone fails 100."""
    row.fail(add_busy_pool(row, 3, 0.5).hosts[:1], "behave", seconds=20, **ERROR)
    row.require("failed", 20)


@named("surge to 110 % without a fault", NGINX)
def surge(row: Row) -> None:
    """The health path waits in the queue, which stays shorter than the clients' timeout while both origins serve."""
    pool = row.add_pool(rate=RATE)
    set_capacity(pool, 0.7, backlog_s=10, is_single_queue=True)
    row.add_options(create_options(row.proxy, 60, "none"))
    row.at(row.fault_s, "add_clients", pool=pool.name, rate=RATE * (1.1 / 0.7 - 1), seconds=24)
    require_as_alone(row, 0)


@named("one timeout beside a failed health path", NGINX)
def time_out_once(row: Row) -> None:
    """The default `max_fails` then takes the only server out that is not Down."""
    down, live = row.add_pool().hosts
    row.add_options(TIMEOUTS[row.proxy])
    row.fail([down], "behave", seconds=30, probe_status=503)
    row.at(row.fault_s + 8, "behave", hosts=[live], seconds=0.14, client_latency_s=1)
    row.require("failed", 2)


@named("three of four health paths fail, and origins shed load", NGINX)
def fail_most_health_paths(row: Row) -> None:
    pool = row.add_pool(4, rate=10)
    for member in pool.members:
        member.behaviour["capacity"] = {"workers": 3, "cost_s": 0.5, "backlog_s": 0.01}
    row.fail(pool.hosts[:3], "behave", seconds=20, probe_status=503)
    row.require("failed", 40, row.fault_s + 5)


# The servers that return beside a strained one


def add_late_pool(row: Row) -> list[str]:
    """Adds a pool whose second server becomes late after the fault, and returns the first."""
    hosts = row.add_pool().hosts
    row.at(row.fault_s + 10, "behave", hosts=hosts[1:], client_latency_s=1.2)
    return hosts[:1]


@named("failed health path beside a late server", NGINX)
def return_beside_late_server(row: Row) -> None:
    down = add_late_pool(row)
    row.fail(down, "behave", probe_status=503)
    row.require("seconds in use", start_s=row.fault_s + 10, figures="used", subjects=down, at_least=10)


@named("replica with a hand-written check beside a late server", NGINX, is_hand_written=True)
@named("replica with its own path beside a late server", NGINX, keys={"path": "/primary"})
@named("no panic mode beside a late server", NGINX, options={"no_panic": True})
def stay_down_beside_late_server(row: Row, keys: Json | None = None, options: Json | None = None, is_hand_written: bool = False) -> None:
    down = add_late_pool(row)
    row.pool.keys = keys or {}
    row.pool.is_hand_written = is_hand_written
    row.add_options(options or {})
    row.fail(down, "behave", probe_status=503)
    forbid(row, down, row.fault_s + 10)


@named("wrong content beside a late server", NGINX)
def serve_wrong_content(row: Row) -> None:
    wrong = add_late_pool(row)
    row.pool.keys = {"expect_headers": {"X-Origin": row.pool.hosts[1]}}
    forbid(row, wrong, row.fault_s)


@named("drained server beside a late one", NGINX, HAPROXY)
def drain_beside_late_server(row: Row) -> None:
    drained = add_late_pool(row)
    row.at(row.fault_s, "drain_server", pool=row.pool.name, indexes=[0])
    forbid(row, drained, row.fault_s + 10)


# A backup


@named("failed primaries before a working backup", NGINX, is_maintenance_page=False)
@named("failed health paths before a maintenance page", NGINX, is_maintenance_page=True)
def fail_before_backup(row: Row, is_maintenance_page: bool) -> None:
    """Neither backup has the health path."""
    pool = row.add_pool(has_backup=True, rate=10)
    pool.members[2].behaviour = {"probe_status": 404, "client_status": 503 if is_maintenance_page else None}
    if is_maintenance_page:
        row.fail(pool.hosts[:2], "behave", seconds=20, probe_status=503)
    else:
        row.fail(pool.hosts[:2], "behave", **ERROR)
    row.require("failed", 15, row.fault_s + 5)


# A restarting server as the last resort


@named("rolling restart behind a port forwarder", NGINX)
def close_while_restarting(row: Row) -> None:
    """The first server refuses connections, and then closes them. The second stops as soon as the first works."""
    first, second = row.add_pool(rate=10).hosts
    row.add_options({"parameters": "max_fails=0"})
    row.at(row.fault_s, "block", how="refuse", hosts=[first], seconds=8)
    row.at(row.fault_s + 1, "behave", hosts=[first], seconds=10, closes_requests=True)
    row.at(row.fault_s + 11.1, "block", how="stop", hosts=[second], seconds=8)
    row.require("failed", 1)


@named("one timeout beside a restarting server that answers 503", NGINX)
def answer_errors_while_restarting(row: Row) -> None:
    restarting, live = row.add_pool(rate=4).hosts
    row.add_options(TIMEOUTS[row.proxy] | {"parameters": "max_fails=0"})
    row.at(row.fault_s - 20, "block", how="refuse", hosts=[restarting], seconds=8)
    row.fail([restarting], "behave", row.fault_s - 19, **ERROR)
    row.at(row.fault_s + 10, "behave", hosts=[live], seconds=0.26, client_latency_s=1)
    forbid(row, [restarting], row.fault_s)


# No current verdict


def add_pool_without_verdicts(row: Row, primaries: int, rate: float) -> Pool:
    """Adds a pool without retries, whose agents stop or, in the other plays, do not check it."""
    pool = row.add_pool(primaries, rate=rate)
    row.set_retries("none")
    if row.definition.play in NO_AGENT:
        row.at(STOP_S, "stop", process="agent")
    else:
        pool.keys = {"skip": True}
    return pool


@named("refusing server without a verdict", NGINX)
@named("refusing server, stopped agent", *NO_AGENT)
def refuse_without_verdict(row: Row) -> None:
    """Envoy's own check lets 19 requests fail, and this `max_fails` makes nginx about as tolerant."""
    pool = add_pool_without_verdicts(row, 3, 10)
    row.add_options({"parameters": "max_fails=12"})
    row.fail(pool.hosts[:1], "block", how="refuse", seconds=30)
    row.require("failed", 29)


@named("recovered server without a verdict", NGINX)
@named("recovered server, stopped agent", *NO_AGENT)
def recover_without_verdict(row: Row) -> None:
    pool = add_pool_without_verdicts(row, 3, 10)
    row.add_options({"parameters": "max_fails=12"})
    row.at(row.fault_s, "block", how="refuse", hosts=pool.hosts[:1], seconds=30)
    require_all_used(row)


@named("steady errors without a verdict", NGINX)
@named("steady errors, stopped agent", *NO_AGENT)
def err_without_verdict(row: Row) -> None:
    """The other origins would shed load if one were removed."""
    pool = add_pool_without_verdicts(row, 3, RATE)
    set_capacity(pool, 0.8, backlog_s=0.5)
    for member in pool.members:
        member.behaviour["background"] = 0.05
    row.require("failed", 2, STOP_S)


@named("three of four fail without a verdict", NGINX)
@named("three of four fail, stopped agent", *NO_AGENT)
def fail_most_without_verdict(row: Row) -> None:
    """The last origin can take half of the requests, and any more would wait in its queue."""
    pool = add_pool_without_verdicts(row, 4, 8)
    pool.members[3].behaviour["capacity"] = {"workers": 1, "cost_s": 0.19, "backlog_s": 2}
    row.fail(pool.hosts[:3], "behave", seconds=30, client_status=503)
    row.require("slow", 2, figures="slow")


@named("Down server, stopped agent", *NO_AGENT)
def stay_down_without_agent(row: Row) -> None:
    down = add_pool_without_verdicts(row, 3, 10).hosts[:1]
    row.fail(down, "behave", STOP_S - 15, **ERROR)
    forbid(row, down, STOP_S)
