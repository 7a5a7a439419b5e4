"""A row is one situation in one proxy. A play runs several rows at once, each in its own pool."""

import dataclasses
from collections.abc import Callable, Sequence
from typing import Any, Literal, NamedTuple

from proxies.fixtures.builds import RELEASE_COMMIT
from proxies.harness.configs.envoy import OTHER_HOST
from proxies.harness.configs.varnish import RETRY
from proxies.harness.scenario import (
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

# The proxies of docs/proxies/own-proxy.md that have a column beside nginx's module.
EXAMPLE_COLUMNS = ("hyper", "lua")

# More rows would compete for the agents' limits on early probes.
ROWS_PER_PLAY = 50
# The requests per second of a pool.
RATE = 8
# The faults begin after the rows' pasts, one after the other, and every verdict has settled before the operator acts.
FAULT_S, FAULT_GAP_S, ACTION_S = 55, 0.25, 80
# The last period of a play is longer than nginx's `fail_timeout`.
SETTLED_S, END_S = 98, 110
# This is a multiple of every row's interval, so a fault has the same distance from the agents' probes in every play.
ALIGNMENT_S = 10

# The settings with which each proxy ends a try after 500 ms.
TIMEOUTS: dict[str, Json] = {
    "haproxy": {"lines": ["timeout connect 500ms", "timeout server 500ms"]},
    "nginx": {"location": "proxy_connect_timeout 500ms; proxy_read_timeout 500ms;"},
    "envoy": {"cluster": {"connect_timeout": "0.5s"}, "route": {"timeout": "0.5s"}},
    "varnish": {"attributes": ".connect_timeout = 0.5s; .first_byte_timeout = 0.5s;"},
}
ENVOY_RETRIES = {"retry_on": "5xx", "per_try_timeout": "0.5s", "retry_host_predicate": [OTHER_HOST], "host_selection_retry_max_attempts": 3}
# The settings for each kind of retries. Envoy and Varnish have none by default.
RETRIES: dict[str, dict[str, Json]] = {
    "haproxy": {"none": {"lines": ["retries 0"]}, "default": {}, "status": {"lines": ["option redispatch 1", "retry-on all-retryable-errors"]}},
    "nginx": {
        "none": {"location": "proxy_next_upstream off;"},
        "default": {},
        "status": {"location": "proxy_next_upstream error timeout http_503;"},
    },
    "envoy": {"none": {}, "status": {"route": {"timeout": "2s", "retry_policy": ENVOY_RETRIES}}},
    "varnish": {"none": {}, "status": {"vcl_backend_error": RETRY, "vcl_backend_response": f"if (beresp.status == 503) {{ {RETRY} }}"}},
}


class Play(NamedTuple):
    """The circumstances that the rows of one scenario share."""

    proxy: str
    action: Literal["nothing", "reload", "upgrade"] = "nothing"
    servers: int = 3
    proxied: int = 1
    # Rows whose faults could affect the others have a play of their own, with this name.
    topic: str = ""
    client_timeout_s: float = 3

    @property
    def is_upgrade(self) -> bool:
        return self.action == "upgrade"

    @property
    def has_examples(self) -> bool:
        """The examples always run this build, so they have no upgrade."""
        return self.proxy == "nginx" and not self.is_upgrade

    @property
    def name(self) -> str:
        words = ["routing", self.proxy, self.action, self.topic, f"{self.servers}-servers" * (self.servers > 3)]
        return "-".join(filter(None, words))


class Definition(NamedTuple):
    """A row before it has a position in its play."""

    name: str
    play: Play
    arrange: Callable[["Row"], None]
    is_named: bool = False


class Row:
    """The pools and the events of one situation. All times count from the start of the play."""

    def __init__(self, definition: Definition, number: int) -> None:
        self.definition = definition
        self.name = definition.name
        self.proxy = definition.play.proxy
        self.number = number
        self.fault_s = FAULT_S + FAULT_GAP_S * number
        # The failures before this time belong to the row's past.
        self.start_s = self.fault_s
        self.pools: list[Pool] = []
        self.events: list[Event] = []
        # The numeric bound of a named row.
        self.bound: Measure | None = None
        self.bound_text = ""
        # The hosts that should get no requests in the end, and those that no rule requires or forbids.
        self.unwanted: list[str] = []
        self.faulty: list[str] = []
        definition.arrange(self)

    @property
    def pool(self) -> Pool:
        """The pool that receives the requests."""
        return self.pools[0]

    @property
    def letters(self) -> dict[str, str]:
        """The letter of each host. A backup has a capital one."""
        members = [member for pool in self.pools for member in pool.members]
        return {member.host: chr(ord("A" if member.is_backup else "a") + index) for index, member in enumerate(members)}

    @property
    def examples(self) -> tuple[str, ...]:
        """The example columns that apply. They have no limit on connections, and always send reports."""
        needs_module = self.pool.options.get("no_reports") or any(member.options for member in self.pool.members)
        return EXAMPLE_COLUMNS if self.definition.play.has_examples and not needs_module else ()

    def add_pool(self, primaries: int = 2, has_backup: bool = False, rate: float = RATE, **check: Any) -> Pool:
        """Adds the first pool of this row, or a second one that gets no requests of its own."""
        number = 2 * self.number + len(self.pools)
        members = members_of(number, primaries + has_backup)
        members[-1].is_backup = has_backup
        self.pools.append(Pool(f"p{number}", members, Check(**check), rate=0 if self.pools else rate, twin=self.name))
        return self.pools[-1]

    def add_options(self, options: Json) -> None:
        """Adds the driver's `options` to those of the first pool."""
        for key, value in options.items():
            known = self.pool.options.get(key, type(value)())
            self.pool.options[key] = known | value if isinstance(value, dict) else known + value

    def set_retries(self, retries: str) -> None:
        self.add_options(RETRIES[self.proxy][retries])

    def at(self, at_s: float, kind: str, **args: Any) -> None:
        self.events.append(Event(at_s, kind, args))

    def fail(self, hosts: Sequence[str], kind: str, at_s: float | None = None, **args: Any) -> None:
        """Begins a fault that lasts until the end."""
        self.faulty += hosts
        self.at(self.fault_s if at_s is None else at_s, kind, hosts=[*hosts], **args)

    def require(self, text: str, at_most: float | None = None, start_s: float | None = None, **fields: Any) -> None:
        """Bounds a figure from `start_s` to the end. `text` describes it, and `fields` are those of a `Measure`."""
        start_s = self.start_s if start_s is None else start_s
        fields = {"subjects": [self.pool.name]} | fields | ({} if at_most is None else {"factor": 0, "plus": at_most})
        self.bound = Measure(f"{self.name}: {text}", 0, END_S - start_s, **fields)
        self.bound_text = f"{text} ≥ {self.bound.at_least:g}" if at_most is None else f"{text} ≤ {at_most:g}"
        self.events.append(Event(start_s, "observe", measures=[self.bound]))

    def list_observations(self) -> list[Event]:
        """Returns the events that measure the coarse result."""
        length_s = END_S - SETTLED_S
        final = [Measure(f"{self.name}: failed in the end", 0, length_s, subjects=[self.pool.name])]
        final += [Measure(f"{self.name}: uses {letter}", 0, length_s, "used", [host]) for host, letter in self.letters.items()]
        total = Measure(f"{self.name}: failed in all", 0, END_S - self.start_s, subjects=[self.pool.name])
        return [Event(self.start_s, "observe", measures=[total]), Event(SETTLED_S, "observe", measures=final)]


def arrange(definitions: Sequence[Definition]) -> dict[Play, list[Row]]:
    """Returns the rows of each play. The named rows come first, so that their addresses do not depend on the others."""
    plays: dict[Play, list[Row]] = {}
    for definition in sorted(definitions, key=lambda definition: not definition.is_named):
        rows = plays.setdefault(definition.play, [])
        rows.append(Row(definition, len(rows)))
        assert len(rows) <= ROWS_PER_PLAY, f"{definition.play.name} has more than {ROWS_PER_PLAY} rows; divide it"
    return plays


def create_scenario(play: Play, rows: Sequence[Row], with_examples: bool = False) -> Scenario:
    # HAProxy spreads its first checks in the order of its file, so a named row has a later one than any other row.
    pools = [pool for row in sorted(rows, key=lambda row: row.definition.is_named) for pool in row.pools]
    site = Site(play.proxy, pools, play.servers, play.proxied, upgrades_from=RELEASE_COMMIT if play.is_upgrade else "")
    site.examples = [*EXAMPLE_COLUMNS] if with_examples and play.has_examples else []
    events = [dataclasses.replace(event) for row in rows for event in row.events + row.list_observations()]
    if play.action != "nothing":
        events.append(Event(ACTION_S, play.action))
    return Scenario(play.name, site, Traffic(timeout_s=play.client_timeout_s, warm_up_s=0), events, alignment_s=ALIGNMENT_S)
