"""The named rows in which one server needs its own view of an origin, and those for the end of an avoidance."""

from proxies.routing.named import ERROR, named, require_all_used
from proxies.routing.row import ACTION_S, END_S, TIMEOUTS, Play, Row

HAPROXY, NGINX = (Play(proxy, topic="one-server") for proxy in ("haproxy", "nginx"))
RESTART = Play("haproxy", topic="one-server-restart")
PLAYS = [HAPROXY, NGINX, RESTART]


@named("agent restarts as a block ends", RESTART, is_lasting=False)
@named("agent restarts while blocked", RESTART, is_lasting=True)
def restart_while_blocked(row: Row, is_lasting: bool) -> None:
    blocked = row.add_pool(4).hosts[:1]
    row.add_options(TIMEOUTS[row.proxy])
    row.set_retries("none")
    if is_lasting:
        row.fail(blocked, "block", 30, how="drop", server=0)
        # This restart serves both rows.
        row.at(ACTION_S, "stop", process="agent")
        row.at(ACTION_S + 1, "start", process="agent")
        row.start_s = ACTION_S
        row.require("failed", 0)
    else:
        row.at(30, "block", how="drop", hosts=blocked, server=0, seconds=ACTION_S + 0.5 - 30)
        row.start_s = ACTION_S
        require_all_used(row)


@named("only origin drops one proxy for 7 s", HAPROXY)
def drop_briefly(row: Row) -> None:
    """A local Down would empty the pool for longer than the fault lasts."""
    pool = row.add_pool(1)
    row.add_options(TIMEOUTS[row.proxy])
    row.at(row.fault_s, "block", how="drop", hosts=pool.hosts, server=0, seconds=7)
    row.require("failed", 0, row.fault_s + 7.5)


@named("origin drops one proxy, without avoidance", HAPROXY)
def drop_one_proxy(row: Row) -> None:
    pool = row.add_pool(6, rate=24)
    pool.keys = {"avoid": False}
    row.add_options({"lines": ["timeout connect 2s"]})
    row.faulty += pool.hosts
    row.at(row.fault_s, "block_non_owner", how="drop", pool=pool.name, seconds=END_S)
    # HAProxy alone needs three intervals and three timeouts, and the failed requests are up to a second apart.
    row.require("seconds until the last failure", 12.5, reduction="last")


@named("403 for one proxy", NGINX)
def reject_one_proxy(row: Row) -> None:
    """Another server owns the check of the second origin, so its shared verdict stays Up."""
    row.fail(row.add_pool(4, rate=16).hosts[1:2], "behave", probe_status=403, client_status=403, only_server=0)
    row.require("seconds until the last failure", 10, reduction="last")


@named("403 for one server's probes", NGINX)
def reject_probes_of_one_server(row: Row) -> None:
    """In a pool of two, the server stays in use even if the rejected one owns the check."""
    row.at(row.fault_s, "behave", hosts=row.add_pool().hosts[:1], probe_status=403, only_server=0)
    require_all_used(row)


@named("503 until the Down", HAPROXY)
def fail_until_down(row: Row) -> None:
    row.fail(row.add_pool(3, rate=10, interval_s=5).hosts[:1], "behave", **ERROR)
    row.require("failed", 0, row.fault_s + 2.5)


@named("health path fails longer than the requests, tight pool", HAPROXY)
def fail_health_longer(row: Row) -> None:
    pool = row.add_pool(rate=15, interval_s=10)
    for member in pool.members:
        member.behaviour["capacity"] = {"workers": 4, "cost_s": 0.4, "backlog_s": 2}
    row.at(row.fault_s, "behave", hosts=pool.hosts[:1], seconds=10, probe_status=503)
    row.at(row.fault_s, "behave", hosts=pool.hosts[:1], seconds=0.8, client_status=503)
    row.require("failed", 20)
