"""The faults of the failover benchmark."""

import dataclasses
import functools
import signal
import threading
import time
from collections.abc import Callable, Sequence
from typing import Any

import network
from pairs import Side
from pop import DOWN, Pop
from traffic import Origin

PROXIES = ("HAProxy", "nginx", "Envoy", "Varnish")
REFUSE = "reject with tcp reset"
# The time after which each proxy gives up a connection whose packets are dropped.
CONNECT_TIMEOUT_S = {"HAProxy": 5, "nginx": 1, "Envoy": 5, "Varnish": 3.5}


@dataclasses.dataclass
class World:
    """Everything that a fault can act on."""

    pop: Pop
    pool: list[Origin]
    # The origin to which the host name of the pool's first server can move.
    other: Origin
    # The address that this host name currently has.
    named: list[str]
    sides: Sequence[Side] = ()
    # The actions that end the fault.
    repairs: list[Callable[[], object]] = dataclasses.field(default_factory=list)

    def set(self, origins: Sequence[Origin], **attributes: object) -> None:
        for origin in origins:
            before = {name: getattr(origin, name) for name in attributes}
            vars(origin).update(attributes)
            self.repairs.append(functools.partial(vars(origin).update, before))

    def filter(self, *rules: str) -> None:
        network.set_filter(rules)
        self.repairs.append(lambda: network.set_filter([]))

    def refuse(self, origins: Sequence[Origin]) -> None:
        self.filter(f"{network.to(origins)} {REFUSE}")

    def signal_sync(self, number: signal.Signals) -> None:
        for side in self.sides:
            if side.sync:
                side.sync.send_signal(number)


Action = Callable[[World], None]


@dataclasses.dataclass(frozen=True)
class Fault:
    name: str
    title: str
    begin: Action
    # Runs before the proxies start.
    prepare: Action = lambda world: None
    # Runs after the proxies have started, and before the first request.
    lead_in: Action = lambda world: None
    proxies: Sequence[str] = PROXIES
    # The proxies whose loss is published instead of bounded.
    unbounded: Sequence[str] = ()
    origins: int = 3
    # The number of further origins that the POP checks, and that the proxies do not use.
    unused_origins: int = 0
    # The fields of pairs.Setup, except for the pool.
    setup: dict[str, Any] = dataclasses.field(default_factory=dict)
    has_host_name: bool = False
    # Whether Watchfire has a `fast_interval`, because a control decides on one failed check.
    is_fast: bool = False
    # Whether the agents have the manual's settings for long intervals.
    has_long_interval: bool = False
    # Whether only a request that reaches an origin with a failing check counts as failed.
    counts_replicas: bool = False
    # The share of the requests that the failing origins received before the fault.
    share: float = 1 / 3
    # The time in which both sides must detect the fault.
    detection_s: int = 8
    # The seconds of those origins' traffic that Watchfire may lose in addition to the control's loss.
    allowance_s: int = 2
    # Whether Watchfire's last failed request must also follow the control's within the allowance.
    bounds_lag: bool = False
    # For each proxy, the time until its first try fails, if the allowance starts only then.
    first_try_s: dict[str, float] = dataclasses.field(default_factory=dict)
    # Whether requests fail at random, so that only the totals can be compared.
    is_random: bool = False
    # The proxies with which Watchfire must fail fewer requests than the control.
    must_improve: Sequence[str] = ()
    # Whether each proxy gets a POP of its own, so that another proxy's reports cannot help it.
    is_isolated: bool = False


def refuse_first(world: World) -> None:
    world.refuse(world.pool[:1])


def first_answers_503(world: World) -> None:
    world.set(world.pool[:1], status=503, client_status=503)


def refuse_all(world: World) -> None:
    world.refuse(world.pool)


def swap_refusing_origin(world: World) -> None:
    world.refuse(world.pool[1:])


def elect_primary(world: World) -> None:
    for replica in world.pool[1:]:
        replica.status = 503


def move_name(world: World) -> None:
    world.named[0] = world.other.host
    world.repairs.append(lambda: world.named.__setitem__(0, world.pool[0].host))
    refuse_first(world)


def kill_agent(world: World) -> None:
    world.pop.kill()
    world.repairs.append(world.pop.start)


def restart_first(world: World) -> None:
    refuse_first(world)
    threading.Timer(1.5, network.set_filter, [[]]).start()


def swap_while_agents_are_stopped(world: World) -> None:
    world.pop.table.wait_for("shop/s0", DOWN)
    for process in world.pop.processes.values():
        process.terminate()
    for process in world.pop.processes.values():
        process.wait()
    swap_refusing_origin(world)
    # The table becomes stale, and the proxies' own checks notice the swap.
    time.sleep(3)


def start_agents(world: World) -> None:
    for index in range(len(world.pop.hosts)):
        world.pop.start(index)


def replace_addresses(world: World, old: str, new: str) -> None:
    """Changes the last number of every address in the agents' origins. Only 1 has an origin."""
    text = (world.pop.home / "origins.toml").read_text()
    world.pop.write_origins(text.replace(f".{old}:{network.ORIGIN_PORT}", f".{new}:{network.ORIGIN_PORT}"))
    world.pop.command("reload")


def probe_dead_addresses(world: World) -> None:
    replace_addresses(world, "1", "2")
    for index in range(len(world.pool)):
        world.pop.table.wait_for(f"shop/s{index}", DOWN)


def suspend_agent(world: World) -> None:
    world.pop.processes[0].send_signal(signal.SIGSTOP)
    world.repairs.append(lambda: world.pop.processes[0].send_signal(signal.SIGCONT))


def suspend_sync(world: World) -> None:
    world.signal_sync(signal.SIGSTOP)
    world.repairs.append(lambda: world.signal_sync(signal.SIGCONT))


def restart_sync(world: World) -> None:
    for side in world.sides:
        if side.sync:
            side.sync.restart()


def break_sync(world: World) -> None:
    for unit in filter(None, (side.sync for side in world.sides)):
        world.repairs.append(functools.partial(setattr, unit, "options", unit.options))
        unit.options = "--no-such-option"
    world.signal_sync(signal.SIGKILL)


def partition(world: World) -> None:
    network.set_gossip_link(0, False)
    world.repairs.append(lambda: network.set_gossip_link(0, True))


def reload_proxies(world: World) -> None:
    for side in world.sides:
        threading.Thread(target=side.reload).start()


def lose_packets(world: World) -> None:
    network.set_loss(world.pop.hosts, 30)
    world.repairs.append(lambda: network.set_loss(world.pop.hosts, 0))


def mass_failure(percent: int, name: str, title: str, rule: str) -> Fault:
    def begin(world: World) -> None:
        failing = [it for n, it in enumerate(world.pool) if n * percent % 100 < percent]
        world.filter(f"{network.to(failing)} {rule}")

    title = f"{percent} % of the origins {title}"
    return Fault(f"{percent}-{name}", title, begin, origins=30, share=percent / 100, **PATH_FAULT)


def block_one_server(rule: str, world: World) -> None:
    """Blocks the proxies' server at an origin that another server probes, so that only reports show it."""
    owners = world.pop.owners()
    origin = next(it for it in world.pool if owners[it.address] != 0)
    world.filter(f"{network.from_server(0)} {network.to([origin])} {rule}")


def own_faults(name: str, title: str, begin: Action, **fields: Any) -> list[Fault]:
    """Combines one of Watchfire's faults with an origin that fails, and with one that recovers."""

    def then(action: Action) -> Action:
        def both(world: World) -> None:
            begin(world)
            action(world)

        return both

    return [
        Fault(f"{name}-fails", f"{title}; an origin answers 503", then(first_answers_503), **fields),
        Fault(
            f"{name}-recovers",
            f"{title}; one origin recovers and the other refuses",
            then(swap_refusing_origin),
            prepare=refuse_first,
            origins=2,
            share=1,
            **fields,
        ),
    ]


DEAD_PROCESS: dict[str, Any] = {"detection_s": 12, "allowance_s": 10}
# Envoy has no check of its own while Watchfire's module is in use.
DEAD_AGENT: dict[str, Any] = DEAD_PROCESS | {"unbounded": ["Envoy"]}
DEAD_SYNC: dict[str, Any] = DEAD_PROCESS | {"proxies": ["HAProxy"]}
PATH_FAULT: dict[str, Any] = {"detection_s": 16, "allowance_s": 5, "bounds_lag": True}
IN_LARGER_POP: dict[str, Any] = PATH_FAULT | {"unused_origins": 27}
ONE_SERVER: dict[str, Any] = IN_LARGER_POP | {"setup": {"no_retries": True}, "is_isolated": True}
AGENTS_START: dict[str, Any] = {
    "title": "The agents start after two origins have swapped their states",
    "begin": start_agents,
    "prepare": refuse_first,
    "lead_in": swap_while_agents_are_stopped,
    "origins": 2,
    "share": 1,
}
LOSS: dict[str, Any] = {"unused_origins": 57, "share": 1, "detection_s": 82, "is_random": True}

FAULTS = [
    Fault("refuses", "An origin refuses connections", refuse_first),
    Fault("hangs", "An origin hangs", lambda it: it.set(it.pool[:1], hangs=True)),
    Fault("503", "An origin answers 503", first_answers_503, is_fast=True),
    Fault("fallback", "A pool with a fallback dies", refuse_all, setup={"spare": True}, share=1),
    Fault(
        "grace",
        "A pool dies, and the cache has stale content",
        refuse_all,
        proxies=["Varnish"],
        setup={"grace": True},
        share=1,
    ),
    Fault(
        "no-primary",
        "A role check has no primary (requests that reach a replica)",
        lambda it: it.set(it.pool[:1], status=503),
        prepare=elect_primary,
        setup={"no_panic": True},
        counts_replicas=True,
        share=1,
    ),
    Fault("address", "An origin changes its address", move_name, has_host_name=True),
    Fault(
        "restart",
        "With a long interval, the only origin restarts in 1.5 s",
        restart_first,
        origins=1,
        has_long_interval=True,
        share=1,
        allowance_s=3,
    ),
    Fault(
        "new-addresses",
        "The agents learn the healthy addresses of dead servers",
        lambda it: replace_addresses(it, "2", "1"),
        lead_in=probe_dead_addresses,
        allowance_s=0,
    ),
    Fault("agents-start", proxies=["HAProxy", "Varnish"], allowance_s=0, **AGENTS_START),
    Fault("agents-start-unchecked", proxies=PROXIES[1:], setup={"hardened": True}, **AGENTS_START | DEAD_PROCESS),
    Fault(
        "checks-fail",
        "Every check fails, but requests succeed",
        lambda it: it.set(it.pool, status=503),
        share=1,
    ),
    Fault(
        "degraded",
        "Every origin is degraded, and panic mode is off",
        lambda it: it.set(it.pool, status=202),
        setup={"no_panic": True},
        share=1,
    ),
    Fault(
        "passive",
        "An origin passes its check and fails every request",
        lambda it: it.set(it.pool[:1], client_status=503),
        setup={"passive": True},
    ),
    *(mass_failure(percent, "drop", "drop packets", "drop") for percent in (50, 90)),
    *(mass_failure(percent, "refuse", "refuse connections", REFUSE) for percent in (50, 90)),
    Fault("uplink", "The POP's uplink fails and returns", lambda it: it.filter("drop"), share=1, **IN_LARGER_POP),
    Fault(
        "server-uplink",
        "One server loses its uplink",
        lambda it: it.filter(f"{network.from_server(0)} drop"),
        share=1,
        **IN_LARGER_POP,
    ),
    Fault(
        "server-dropped",
        "An origin drops one server's packets",
        functools.partial(block_one_server, "drop"),
        first_try_s=CONNECT_TIMEOUT_S,
        **ONE_SERVER,
    ),
    Fault(
        "server-refused",
        "An origin refuses one server's connections",
        functools.partial(block_one_server, REFUSE),
        **ONE_SERVER,
    ),
    Fault("loss", "The uplink loses 30 % of the packets", lose_packets, must_improve=["HAProxy"], **LOSS),
    Fault(
        "loss-one-origin",
        "The same loss, with one origin and without panic mode",
        lose_packets,
        origins=1,
        setup={"no_panic": True},
        must_improve=["HAProxy", "Envoy"],
        **LOSS,
    ),
    *own_faults("agent-killed", "The agent is killed", kill_agent, **DEAD_AGENT),
    *own_faults("agent-hangs", "The agent hangs", suspend_agent, **DEAD_AGENT),
    *own_faults(
        "agent-killed-retries",
        "The agent is killed, and the proxy retries",
        kill_agent,
        proxies=["Envoy", "Varnish"],
        setup={"hardened": True},
        **DEAD_PROCESS,
    ),
    *own_faults(
        "sync-killed",
        "The sync process is killed",
        lambda it: it.signal_sync(signal.SIGKILL),
        **DEAD_SYNC,
    ),
    *own_faults("sync-broken", "The sync process cannot restart", break_sync, **DEAD_SYNC),
    *own_faults("sync-hangs", "The sync process hangs", suspend_sync, **DEAD_SYNC),
    *own_faults("sync-restarts", "The sync process restarts", restart_sync, proxies=["HAProxy"]),
    *own_faults("partition", "The server is cut off from gossip", partition, detection_s=22, allowance_s=20),
    *own_faults("reload", "The proxy reloads", reload_proxies, is_fast=True),
]

# The selection that CI runs.
SHORT = ["fallback", "agent-killed-recovers", "sync-hangs-fails", "50-drop"]
