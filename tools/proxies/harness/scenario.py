"""The model: a scenario is a site, its traffic and a list of events. It can be saved as JSON."""

import dataclasses
import json
from dataclasses import dataclass, field
from typing import Any, Literal

Json = dict[str, Any]

PROXIES = ("haproxy", "nginx", "envoy", "varnish")
SOURCES = ("followed", "snapshot", "hand-written")
# The names of two sides. Any other side is named after its commit.
OURS, ALONE = "watchfire", "alone"
SERVERS_MAX = 32
# The time in which a backoff that doubles from 1 s reaches its limit of 60 s, and has applied it once.
BACKOFFS_SETTLE_S = 125


@dataclass
class Check:
    """The proxy's own check. Open-source nginx has none, and gets the quick start's."""

    path: str = "/health"
    interval_s: float = 2
    # The default is the interval, as in HAProxy.
    timeout_s: float | None = None
    rise: int = 2
    fall: int = 3
    down_interval_s: float | None = None
    # The port of the check, if it differs from the server's. nginx and Varnish need a hand-written check for that.
    port: int | None = None

    @property
    def change_s(self) -> float:
        """The time in which the check can mark a server down and up again."""
        return (self.fall + self.rise - 1) * self.interval_s + max(self.interval_s, self.down_interval_s or 0)


@dataclass
class Member:
    """A server of a pool. Its host is in 10.20.0.0/16, or is a name that ends with .test."""

    host: str
    weight: int = 1
    is_backup: bool = False
    # Further text for the server, in the proxy's syntax.
    options: str = ""
    # The fields of `Behaviour` in tools/traffic/src/origins.rs.
    behaviour: Json = field(default_factory=dict)

    @property
    def is_name(self) -> bool:
        return self.host.endswith(".test")


@dataclass
class Pool:
    """The servers for the path /NAME/."""

    name: str
    members: list[Member]
    check: Check = field(default_factory=Check)
    # The settings that each proxy's module in `configs` documents.
    options: Json = field(default_factory=dict)
    # The pool that serves while this one is empty.
    fallback: str = ""
    # The pool that serves in place of this one.
    replaced_by: str = ""
    # The requests per second of the whole pool, if they differ from the traffic's rate.
    rate: float | None = None
    has_sessions: bool = False
    # OURS or ALONE, if only the sides with or without Watchfire have the pool.
    only: str = ""
    # Pools with the same value receive the same requests.
    twin: str = ""
    # The keys of the pool's table in `[[origins.follow.pool]]`, or further keys of its hand-written origins.
    keys: Json = field(default_factory=dict)
    # Whether hand-written origins take precedence over the followed ones.
    is_hand_written: bool = False

    @property
    def hosts(self) -> list[str]:
        return [member.host for member in self.members]


@dataclass
class Site:
    proxy: str
    pools: list[Pool]
    servers: int = 2
    # The number of servers that run the proxy, if the others run only an agent.
    proxied: int | None = None
    workers: int = 1
    source: str = "followed"
    avoids: bool = True
    # The release that a later build runs until the event `upgrade`.
    upgrades_from: str = ""
    # The keys of `[defaults]`, and further sections of agent.toml.
    defaults: Json = field(default_factory=dict)
    settings: str = ""
    # Further hand-written origins, which the proxy does not use.
    unused_hosts: list[str] = field(default_factory=list)
    # The settings that each proxy's module in `configs` documents. Events can change them.
    options: Json = field(default_factory=dict)
    # The further sides from `configs/examples.py`, which run other proxies for the same pools. Any other name
    # adds another side with the proxy alone.
    examples: list[str] = field(default_factory=list)
    # The example that runs in place of nginx on every side, with that side's build.
    replacement: str = ""
    # Whether the examples declare their checks, which must have the default settings, instead of getting an origins file.
    examples_declare: bool = False


@dataclass
class Traffic:
    # The requests per second and primary origin, over all servers of a side.
    rate: float = 4
    # The share of the requests that healthy origins answer with 500. They never count as failed.
    background: float = 0
    # Whether one client at a time provokes those errors in a burst.
    is_bursty: bool = False
    timeout_s: float = 2
    # The default is 10 s, or long enough for every backoff if there is a background.
    warm_up_s: float | None = None
    # Whether the origins keep the proxy's connections open.
    keeps_alive: bool = False


@dataclass
class Measure:
    """A figure over a period that is relative to the start of an event, with an optional bound."""

    name: str
    start_s: float
    end_s: float
    # The kinds of record: failed, slow, moved, misrouted, background, probes, used, or one that an event adds.
    figures: str = "failed"
    # The pools or hosts, or none for all.
    subjects: list[str] = field(default_factory=list)
    # Text that the detail of a record must contain.
    detail: str = ""
    # `judge.reduce` defines these.
    reduction: Literal["count", "distinct", "sum", "last", "unshared", "scheduled"] = "count"
    divisor: float = 1
    # The bound is `factor` times the figure of the proxy alone, `plus` a constant and `sigmas` standard deviations.
    factor: float | None = None
    plus: float = 0
    sigmas: float = 0
    at_least: float = 0
    # Whether the bound applies only if the figure of the proxy alone is 0.
    needs_lossless_control: bool = False
    # The measures of one name are added up within their scenario, or else within all scenarios of a run.
    spans_run: bool = False


@dataclass
class Event:
    """A call of the function `kind` in `faults.py` or `operations.py`.

    `at_s` counts from the end of the warm-up, without the time that blocking operations have taken. An
    event with a negative time happens before any process starts.
    """

    at_s: float
    kind: str
    args: Json = field(default_factory=dict)
    measures: list[Measure] = field(default_factory=list)


@dataclass
class Scenario:
    name: str
    site: Site
    traffic: Traffic
    events: list[Event]
    # The longest stall of the machine that leaves the result valid.
    stall_s: float = 0.3
    # If this is set, the events begin at a multiple of it on the wall clock, which fixes the phases of the agents' probes.
    alignment_s: float = 0
    # Whether all timeouts after a pool's first fault count as injected, because the fault can fill its origins' queues.
    excuses_queues: bool = False

    def __post_init__(self) -> None:
        site = self.site
        if site.proxy not in PROXIES or site.source not in SOURCES or not 1 <= site.servers <= SERVERS_MAX:
            raise ValueError(f"a site needs a proxy of {PROXIES}, a source of {SOURCES}, and 1 to {SERVERS_MAX} servers")

    @property
    def warm_up_s(self) -> float:
        if self.traffic.warm_up_s is not None:
            return self.traffic.warm_up_s
        return BACKOFFS_SETTLE_S if self.traffic.background else 10

    def delay_after(self, wall_s: float) -> float:
        """Returns the time from `wall_s` until a warm-up can begin that ends with the required alignment."""
        return -(wall_s + self.warm_up_s) % self.alignment_s if self.alignment_s else 0

    @property
    def length_s(self) -> float:
        return max((event.at_s + measure.end_s for event in self.events for measure in event.measures), default=0)

    def rate_of(self, pool: Pool) -> float:
        return self.traffic.rate * sum(not member.is_backup for member in pool.members) if pool.rate is None else pool.rate

    def to_json(self) -> str:
        def without_defaults(value: Any) -> Json:
            pairs = ((entry, getattr(value, entry.name)) for entry in dataclasses.fields(value))
            return {
                entry.name: item
                for entry, item in pairs
                if item != (entry.default if entry.default_factory is dataclasses.MISSING else entry.default_factory())
            }

        return json.dumps(self, default=without_defaults, indent=1)

    @classmethod
    def from_json(cls, text: str) -> "Scenario":
        def parse_pool(pool: Any) -> Pool:
            return Pool(**pool | {"members": [Member(**member) for member in pool["members"]], "check": Check(**pool.get("check", {}))})

        def parse_event(event: Any) -> Event:
            return Event(**event | {"measures": [Measure(**measure) for measure in event.get("measures", [])]})

        data = json.loads(text)
        site = Site(**data["site"] | {"pools": [*map(parse_pool, data["site"]["pools"])]})
        return cls(**data | {"site": site, "traffic": Traffic(**data["traffic"]), "events": [*map(parse_event, data["events"])]})


def members_of(pool: int, count: int) -> list[Member]:
    """Returns `count` origins in different networks, which belong only to the pool with this number."""
    return [Member(f"10.20.{(3 * pool + index) % max(12, count) + 32 * (pool // 250)}.{pool % 250 + 1}") for index in range(count)]
