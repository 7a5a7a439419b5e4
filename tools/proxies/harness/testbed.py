"""The running sides of a scenario, with their common origins, clients and name servers."""

import collections
import contextlib
import copy
import functools
import json
import operator
import os
import subprocess
import time
import zlib
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TypeVar

from proxies.fixtures import network
from proxies.fixtures.builds import THIS, Build, of_commit
from proxies.fixtures.sandbox import need, wait_until
from proxies.fixtures.traffic import zone_server
from proxies.fixtures.zone import HeldAnswer, Zone
from proxies.harness.configs import envoy, haproxy, nginx, varnish
from proxies.harness.configs.base import Config
from proxies.harness.configs.examples import CONTROLS, EXAMPLES
from proxies.harness.installation import ExampleInstallation, Installation
from proxies.harness.judge import Record
from proxies.harness.scenario import ALONE, Json, Pool, Scenario
from proxies.harness.server import AGENT_RESOLVER, PROXY_RESOLVER, Server

T = TypeVar("T")
CONFIGS: dict[str, type[Config]] = {
    "haproxy": haproxy.HaproxyConfig, "nginx": nginx.NginxConfig, "envoy": envoy.EnvoyConfig, "varnish": varnish.VarnishConfig
}
RECORDS = Path("/dev/shm/records")
# The number of servers that run a command at the same time.
PARALLEL_SERVERS = 4


def for_each(items: Iterable[T], act: Callable[[T], object]) -> None:
    with ThreadPoolExecutor(PARALLEL_SERVERS) as pool:
        list(pool.map(act, items))


class Side:
    """A whole POP, which runs `build`, or else the proxy alone."""

    def __init__(self, bed: "Testbed", number: int, name: str, build: Build | None) -> None:
        site = bed.site
        self.name = name
        self.build = build
        hosts = network.create(site.servers if build else site.proxied or site.servers, number)
        example = site.replacement or name
        config_class = (EXAMPLES | CONTROLS).get(example, CONFIGS[site.proxy])
        self.configs = [config_class(Server(host, number, index), site, bool(build)) for index, host in enumerate(hosts)]
        self.proxies = self.configs[: site.proxied]
        if build and site.upgrades_from and not build.precedes(site.upgrades_from):
            build = of_commit(site.upgrades_from)
        installation_class = ExampleInstallation if example in EXAMPLES else Installation
        self.installations = [installation_class(build, config) for config in self.configs] if build else []


class Testbed:
    def __init__(self, scenario: Scenario, builds: Mapping[str, Build]) -> None:
        self.scenario = scenario
        # The operator's events change this copy.
        self.site = copy.deepcopy(scenario.site)
        examples = {name: THIS if name in EXAMPLES else None for name in self.site.examples}
        self.sides = [Side(self, number, *side) for number, side in enumerate({**builds, **examples, ALONE: None}.items())]
        self.behaviours: dict[str, Json] = collections.defaultdict(self.default_behaviour)
        self.filters: list[str] = []
        self.added_records: list[Record] = []
        program = need(str(THIS.program.with_name("watchfire-traffic")), "cargo build -p watchfire-traffic")
        ports = [str(network.ORIGIN_PORT), str(network.CHECK_PORT)]
        with RECORDS.open("wb") as output:
            self.traffic = subprocess.Popen([*network.ROUTER, program, *ports], stdin=subprocess.PIPE, stdout=output)
        # This process is all origins and clients, so the proxies must not delay it.
        with contextlib.suppress(PermissionError):
            os.setpriority(os.PRIO_PROCESS, self.traffic.pid, -15)
        wait_until("the origins", RECORDS.read_text)
        for member in (member for pool in self.site.pools for member in pool.members if not member.is_name):
            self.set_behaviour(member.host, member.behaviour)
        # The zone of each name's first label, and the time at which it was set.
        self.zones: dict[str, tuple[Zone, float]] = collections.defaultdict(lambda: (Zone(), 0))
        self.held: dict[str, HeldAnswer] = collections.defaultdict(HeldAnswer)
        self.name_servers = contextlib.ExitStack()
        with network.inside("router"):
            for client, address in ((self.site.proxy, PROXY_RESOLVER), ("agent", AGENT_RESOLVER)):
                self.name_servers.enter_context(zone_server(functools.partial(self.resolve, client), address))

    def resolve(self, client: str, label: str) -> tuple[int, Sequence[str]]:
        zone, since = self.zones[label]
        now = time.monotonic()
        hosts = zone.answer(client, now - since)
        return zone.ttl_s, self.held[label].select(hosts, now) if client == "envoy" else hosts

    @property
    def proxies(self) -> list[Config]:
        """The running proxies. The sides take turns, so that none is always reloaded first."""
        return [proxy for same_server in zip(*(side.proxies for side in self.sides), strict=True) for proxy in same_server]

    def installations(self, servers: Sequence[int] | None = None) -> list[Installation]:
        """Returns the installations on `servers`, or on all servers, of each side that has Watchfire."""
        return [entry for side in self.sides for index, entry in enumerate(side.installations) if servers is None or index in servers]

    def find_pool(self, name: str) -> Pool:
        return {pool.name: pool for pool in self.site.pools}[name]

    def write_files(self) -> None:
        for side in self.sides:
            for config in side.configs:
                config.write()

    def start(self) -> None:
        self.write_files()
        for_each(self.proxies, lambda proxy: proxy.start())
        for peers in (side.installations for side in self.sides if side.installations):
            peers[0].adopt(peers)
            for_each(peers[1:], operator.methodcaller("adopt", peers))
        for installation in self.installations():
            wait_until("the adoption", installation.is_ready, 0.3)

    def start_clients(self) -> None:
        for pool in filter(self.scenario.rate_of, self.site.pools):
            self.add_clients(pool, self.scenario.rate_of(pool))

    def add_clients(self, pool: Pool, rate: float, seconds: float | None = None) -> None:
        traffic = self.scenario.traffic
        clients = {
            "pool": pool.name,
            "rate": rate,
            "seconds": seconds,
            "seed": zlib.crc32(f"{self.scenario.name}/{pool.twin or pool.name}".encode()),
            "timeout_s": traffic.timeout_s,
            "has_sessions": pool.has_sessions,
            "burst_share": traffic.background if traffic.is_bursty else 0,
            "sides": [[str(proxy.socket) for proxy in side.proxies if pool in proxy.pools] for side in self.sides],
        }
        self.send({"clients": clients})

    def send(self, command: Json) -> None:
        """Sends a command to `watchfire-traffic`."""
        assert self.traffic.stdin
        self.traffic.stdin.write(json.dumps(command).encode() + b"\n")
        self.traffic.stdin.flush()

    def default_behaviour(self) -> Json:
        traffic = self.scenario.traffic
        return {"background": 0 if traffic.is_bursty else traffic.background, "keeps_alive": traffic.keeps_alive}

    def set_behaviour(self, host: str, changes: Json) -> Json:
        """Changes fields of an origin's behaviour, of which None is the default. Returns their previous values."""
        behaviour = self.behaviours[host]
        before = {key: behaviour.get(key) for key in changes}
        behaviour.update(changes)
        self.send({"origin": [host, {key: value for key, value in behaviour.items() if value is not None}]})
        return before

    def record(self, figure: str, side: Side, subject: str = "-", detail: object = "-") -> None:
        self.added_records.append(Record(figure, time.monotonic(), side.name, subject, str(detail)))

    def read_records(self) -> list[Record]:
        assert self.traffic.poll() is None, "watchfire-traffic has exited"
        rows = (line.split() for line in RECORDS.read_text().split("\n")[:-1])
        return [Record(figure, float(at), self.sides[int(side)].name, *rest) for figure, at, side, *rest in rows] + self.added_records
