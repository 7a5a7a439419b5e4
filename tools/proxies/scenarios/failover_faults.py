"""The faults of the preset `failover`."""

import dataclasses
from collections.abc import Sequence
from typing import Any

from proxies.harness.scenario import PROXIES, Json

# An event's kind and arguments. LASTS stands for the length of the fault.
Action = tuple[str, Json]
LASTS = "the whole fault"
HOSTS = [f"10.20.{n + 1}.1" for n in range(30)]
# The origin of the spare pool, to which the host name of the first server can also move.
OTHER = "10.20.200.1"
# The time after which each proxy gives up a connection whose packets are dropped.
CONNECT_TIMEOUT_S = {"haproxy": 5, "nginx": 1, "envoy": 5, "varnish": 3.5}


@dataclasses.dataclass(frozen=True)
class Fault:
    name: str
    title: str
    begin: Sequence[Action]
    # These actions happen before any process starts, before the healthy phase, once the fault should have
    # been detected, and at its end.
    prepare: Sequence[Action] = ()
    lead_in: Sequence[Action] = ()
    settle: Sequence[Action] = ()
    end: Sequence[Action] = ()
    proxies: Sequence[str] = PROXIES
    # The proxies whose loss is published instead of bounded.
    unbounded: Sequence[str] = ()
    origins: int = 3
    # The number of further origins that the POP checks, and that the proxies do not use.
    unused_origins: int = 0
    # A feature of both sides, which `failover.configure` implements.
    setup: str = ""
    # The agents' further `[defaults]`.
    defaults: Json = dataclasses.field(default_factory=dict)
    # The figure that counts as a failure.
    figure: str = "failed"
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

    @property
    def needs_own_checks(self) -> bool:
        """Whether the fault depends on checks that the proxy's configuration does not define."""
        return self.name in ("address", "restart", "new-addresses", "degraded") or self.setup == "hardened"


def lasting(kind: str, **args: Any) -> Action:
    return kind, args | {"seconds": LASTS}


FIRST, ALL = HOSTS[:1], HOSTS[:3]
REFUSE_FIRST = lasting("block", how="refuse", hosts=FIRST)
REFUSE_ALL = lasting("block", how="refuse", hosts=ALL)
FIRST_ANSWERS_503 = lasting("behave", hosts=FIRST, probe_status=503, client_status=503)
SWAP: list[Action] = [("unblock", {"hosts": FIRST}), ("block", {"how": "refuse", "hosts": HOSTS[1:2]})]
SWAPPING: Json = {"prepare": [REFUSE_FIRST], "end": [("unblock", {"hosts": HOSTS[1:2]})], "origins": 2, "share": 1}
NAME_FIRST: Action = ("set_zone", {"label": "first", "listed": FIRST})
KILL_AGENT = lasting("kill", process="agent")
LOSE_PACKETS = lasting("lose_packets", percent=30)

# A control decides on one failed check in the faults that have this.
FAST = {"fast_interval": "200ms"}
DEAD_PROCESS: Json = {"detection_s": 12, "allowance_s": 10}
# Envoy has no check of its own while Watchfire's module is in use.
DEAD_AGENT: Json = DEAD_PROCESS | {"unbounded": ["envoy"]}
DEAD_SYNC: Json = DEAD_PROCESS | {"proxies": ["haproxy"]}
PATH_FAULT: Json = {"detection_s": 16, "allowance_s": 5, "bounds_lag": True}
IN_LARGER_POP: Json = PATH_FAULT | {"unused_origins": 27}
ONE_SERVER: Json = IN_LARGER_POP | {"setup": "no_retries"}
AGENTS_START: Json = SWAPPING | {
    "title": "The agents start after two origins have swapped their states",
    "lead_in": [("stop", {"process": "agent"}), *SWAP],
    "begin": [("start", {"process": "agent"})],
}
LOSS: Json = {"unused_origins": 57, "share": 1, "detection_s": 82, "is_random": True}


def mass_failure(percent: int, how: str, title: str) -> Fault:
    begin = lasting("block", how=how, hosts=[host for n, host in enumerate(HOSTS) if n * percent % 100 < percent])
    return Fault(f"{percent}-{how}", f"{percent} % of the origins {title}", [begin], origins=30, share=percent / 100, **PATH_FAULT)


def own_faults(name: str, title: str, begin: Action, **fields: Any) -> list[Fault]:
    """Combines one of Watchfire's faults with an origin that fails, and with one that recovers."""
    return [
        Fault(f"{name}-fails", f"{title}; an origin answers 503", [begin, FIRST_ANSWERS_503], **fields),
        Fault(f"{name}-recovers", f"{title}; one origin recovers and the other refuses", [begin, *SWAP], **SWAPPING, **fields),
    ]


FAULTS = [
    Fault("refuses", "An origin refuses connections", [REFUSE_FIRST]),
    Fault("hangs", "An origin hangs", [lasting("pause", hosts=FIRST)]),
    Fault("503", "An origin answers 503", [FIRST_ANSWERS_503], defaults=FAST),
    Fault("fallback", "A pool with a fallback dies", [REFUSE_ALL], setup="spare", share=1),
    Fault("grace", "A pool dies, and the cache has stale content", [REFUSE_ALL], proxies=["varnish"], setup="grace", share=1),
    Fault(
        "no-primary",
        "A role check has no primary (requests that reach a replica)",
        [lasting("behave", hosts=FIRST, probe_status=503)],
        prepare=[("behave", {"hosts": ALL[1:], "probe_status": 503, "is_off_limits": True})],
        settle=[("behave", {"hosts": FIRST, "is_off_limits": True})],
        end=[("behave", {"hosts": FIRST, "is_off_limits": False})],
        setup="no_panic",
        figure="misrouted",
        share=1,
    ),
    Fault(
        "address",
        "An origin changes its address",
        [("set_zone", {"label": "first", "listed": [OTHER]}), REFUSE_FIRST],
        prepare=[NAME_FIRST],
        end=[NAME_FIRST],
        setup="host_name",
    ),
    Fault(
        "restart",
        "With a long interval, the only origin restarts in 1.5 s",
        [("block", {"how": "refuse", "hosts": FIRST, "seconds": 1.5})],
        origins=1,
        defaults=FAST | {"interval": "30s", "down_interval": "500ms"},
        share=1,
        allowance_s=3,
    ),
    Fault(
        "new-addresses",
        "The agents learn the healthy addresses of dead servers",
        [("move_origins", {"moved": {}})],
        prepare=[("block", {"how": "refuse", "hosts": [host + "0" for host in ALL]})],
        lead_in=[
            ("move_origins", {"moved": {host: host + "0" for host in ALL}}),
            ("await_output", {"words": "status", "text": "3 down"}),
        ],
        allowance_s=0,
    ),
    Fault("agents-start", proxies=["haproxy", "varnish"], allowance_s=0, **AGENTS_START),
    Fault("agents-start-unchecked", proxies=PROXIES[1:], setup="hardened", **AGENTS_START | DEAD_PROCESS),
    Fault("checks-fail", "Every check fails, but requests succeed", [lasting("behave", hosts=ALL, probe_status=503)], share=1),
    Fault(
        "degraded",
        "Every origin is degraded, and panic mode is off",
        [lasting("behave", hosts=ALL, probe_status=202)],
        setup="no_panic",
        share=1,
    ),
    Fault(
        "passive",
        "An origin passes its check and fails every request",
        [lasting("behave", hosts=FIRST, client_status=503)],
        setup="passive",
    ),
    *(mass_failure(percent, "drop", "drop packets") for percent in (50, 90)),
    *(mass_failure(percent, "refuse", "refuse connections") for percent in (50, 90)),
    Fault("uplink", "The POP's uplink fails and returns", [lasting("block", how="drop")], share=1, **IN_LARGER_POP),
    Fault("server-uplink", "One server loses its uplink", [lasting("block", how="drop", server=0)], share=1, **IN_LARGER_POP),
    Fault(
        "server-dropped",
        "An origin drops one server's packets",
        [lasting("block_non_owner", how="drop", pool="shop")],
        first_try_s=CONNECT_TIMEOUT_S,
        **ONE_SERVER,
    ),
    Fault("server-refused", "An origin refuses one server's connections", [lasting("block_non_owner", how="refuse", pool="shop")], **ONE_SERVER),
    Fault("loss", "The uplink loses 30 % of the packets", [LOSE_PACKETS], must_improve=["haproxy"], **LOSS),
    Fault(
        "loss-one-origin",
        "The same loss, with one origin and without panic mode",
        [LOSE_PACKETS],
        origins=1,
        setup="no_panic",
        must_improve=["haproxy", "envoy"],
        **LOSS,
    ),
    *own_faults("agent-killed", "The agent is killed", KILL_AGENT, **DEAD_AGENT),
    *own_faults("agent-hangs", "The agent hangs", lasting("hang", process="agent"), **DEAD_AGENT),
    *own_faults(
        "agent-killed-retries",
        "The agent is killed, and the proxy retries",
        KILL_AGENT,
        proxies=["envoy", "varnish"],
        setup="hardened",
        **DEAD_PROCESS,
    ),
    *own_faults("sync-killed", "The sync process is killed", lasting("kill", process="sync"), **DEAD_SYNC),
    *own_faults("sync-broken", "The sync process cannot restart", lasting("break_sync"), **DEAD_SYNC),
    *own_faults("sync-hangs", "The sync process hangs", lasting("hang", process="sync"), **DEAD_SYNC),
    *own_faults("sync-restarts", "The sync process restarts", ("restart_sync", {}), proxies=["haproxy"]),
    *own_faults("partition", "The server is cut off from gossip", lasting("partition", server=0), detection_s=22, allowance_s=20),
    *own_faults("reload", "The proxy reloads", ("reload_in_background", {}), defaults=FAST),
]

# The selection that CI runs.
SHORT = ["fallback", "agent-killed-recovers", "sync-hangs-fails", "50-drop"]
