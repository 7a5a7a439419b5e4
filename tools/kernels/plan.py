"""Defines the scenarios that every kernel runs, and the results that they must have."""

import json
from dataclasses import dataclass
from typing import Any

import network
import origins
from network import FAMILIES, Family

Keys = dict[str, Any]

# Maps each tested value of `probe.backend` to the backend that the agent must then use.
BACKENDS = {"auto": "io_uring", "epoll": "epoll"}
SERVER_NAME = "origin.example"
# The reason of a probe that a full neighbour table has dropped.
TABLE_FULL = "out_of_buffers"


@dataclass(frozen=True)
class Variant:
    """A check kind with a choice of options, and the port of its healthy origin."""

    name: str
    port: int | None
    keys: Keys

    @property
    def transport(self) -> str:
        kind = self.keys["kind"]
        return "icmp" if kind == "icmp" else "udp" if kind in origins.DATAGRAM_PORTS else "tcp"


def stream(name: str, kind: str, **keys: Any) -> Variant:
    if kind.endswith(("tls", "https")):
        keys["server_name"] = SERVER_NAME
    if kind.startswith("send-expect"):
        keys["steps"] = [{"expect": "READY\r\n"}, {"send": "PING\r\n"}, {"expect": "PONG"}]
    offset = {"v1": origins.PROXY_V1, "v2": origins.PROXY_V2}.get(keys.get("proxy_protocol", ""), 0)
    return Variant(name, origins.STREAM_PORTS[kind] + offset, {"kind": kind, **keys})


def datagram(kind: str, **keys: Any) -> Variant:
    return Variant(kind, origins.DATAGRAM_PORTS[kind], {"kind": kind, **keys})


VARIANTS = [
    Variant("tcp", origins.HALF_OPEN_PORT, {"kind": "tcp"}),
    Variant("tcp-full-open", origins.FULL_OPEN_PORT, {"kind": "tcp", "half_open": False}),
    *(stream(kind, kind) for kind in origins.STREAM_PORTS),
    stream("http-fin", "http", close="fin"),
    stream("http-large", "http", path="/large", expect_body="healthy"),
    stream("http-keep-alive", "http", connection="reuse"),
    stream("https-keep-alive", "https", connection="reuse"),
    stream("http-proxy-v1", "http", proxy_protocol="v1"),
    stream("https-proxy-v1", "https", proxy_protocol="v1"),
    stream("http-proxy-v2", "http", proxy_protocol="v2"),
    datagram("udp", steps=[{"send": "PING"}, {"expect": "PONG"}]),
    datagram("dns", query=SERVER_NAME, expect_answer=origins.DNS_ANSWER),
    datagram("quic"),
    Variant("icmp", None, {"kind": "icmp"}),
]
# Egress settings apply to the socket, so one variant for each way to use a socket covers them.
SOCKET_VARIANTS = ("tcp", "http", "http-keep-alive", "http-proxy-v1", "udp", "icmp")


@dataclass(frozen=True)
class Egress:
    """Settings that control how probes leave the host. `sources` holds host parts on `main0`."""

    sources: tuple[int, ...] = ()
    interface: str | None = None
    mark: int = 0
    dscp: int = 0


@dataclass(frozen=True)
class Scenario:
    """One agent configuration. Each of the `groups` overrides `probe` for some checks."""

    name: str
    groups: dict[str, Egress]
    probe: Egress = Egress()
    port_range: tuple[int, int] | None = None
    # If true, the group `plain` has every variant and every kind of dead origin.
    exhaustive: bool = False
    # If true, the neighbour tables are full, and only the gateway on `main0` has entries.
    full_neighbour_tables: bool = False

    @property
    def needs_net_admin(self) -> bool:
        return any(egress.mark for egress in (self.probe, *self.groups.values()))


SOURCE = Egress(sources=network.EXTRA_SOURCES[:1])
SCENARIOS = [
    Scenario(
        "kinds",
        {
            "plain": Egress(),
            "source": SOURCE,
            "interface": Egress(interface="side0"),
            "dscp": Egress(dscp=8),
        },
        exhaustive=True,
    ),
    Scenario("port-range", {"plain": Egress(), "source": SOURCE}, port_range=(40000, 40999)),
    # The kernel ignores a range outside net.ipv4.ip_local_port_range, so the agent must emulate it.
    Scenario("low-ports", {"plain": Egress(), "source": SOURCE}, port_range=(20000, 20999)),
    Scenario("mark", {"plain": Egress(), "mark": Egress(mark=7)}),
    Scenario(
        "probe-section",
        {"plain": Egress(), "override": Egress(SOURCE.sources, "main0", mark=7, dscp=8)},
        probe=Egress(sources=network.EXTRA_SOURCES[1:], mark=5, dscp=10),
    ),
    Scenario(
        "neighbours",
        {"plain": Egress(), "interface": Egress(interface="side0")},
        full_neighbour_tables=True,
    ),
]


@dataclass(frozen=True)
class Origin:
    name: str
    keys: Keys
    # Every probe of the origin must end with this reason.
    reason: str

    @property
    def verdict(self) -> str:
        return {"passed": "up", TABLE_FULL: "unknown"}.get(self.reason, "down")


@dataclass(frozen=True)
class State:
    """A condition of an origin: its host, its port and the reason that probes must report."""

    host: int
    port: int | None
    reason: str


def states(variant: Variant, exhaustive: bool) -> dict[str, State]:
    tcp = variant.transport == "tcp"
    timeout = "connect_timeout" if tcp else "no_answer"
    found = {
        "healthy": State(network.ANSWERING_HOST, variant.port, "passed"),
        "silent": State(network.SILENT_HOST, variant.port, timeout),
    }
    if exhaustive:
        found["unreachable"] = State(network.UNREACHABLE_HOST, variant.port, "host_unreachable")
    if exhaustive and variant.port:
        refused = "connect_refused" if tcp else "port_unreachable"
        found["closed"] = State(network.ANSWERING_HOST, origins.CLOSED_PORT, refused)
    if exhaustive and tcp and variant.name == variant.keys["kind"] != "tcp":
        hung = "tls_timeout" if "server_name" in variant.keys else "first_byte_timeout"
        found["hung"] = State(network.ANSWERING_HOST, origins.HUNG_PORT, hung)
    return found


def socket_address(host: str, port: int | None) -> str:
    if port is None:
        return host
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def egress_keys(egress: Egress, family: Family) -> Keys:
    source = family.on_link("main0", egress.sources[0]) if egress.sources else None
    keys = {
        "source_address": source,
        "interface": egress.interface,
        "mark": egress.mark,
        "dscp": egress.dscp,
    }
    return {key: value for key, value in keys.items() if value}


def list_origins(scenario: Scenario) -> list[Origin]:
    found = []
    for index, (group, egress) in enumerate(scenario.groups.items()):
        exhaustive = scenario.exhaustive and group == "plain"
        variants = [it for it in VARIANTS if exhaustive or it.name in SOCKET_VARIANTS]
        for variant in variants:
            for family in FAMILIES:
                for label, state in states(variant, exhaustive).items():
                    name = f"{group}.{variant.name}.{family.name}.{label}"
                    address = socket_address(family.origin(index, state.host), state.port)
                    keys = {"address": address, **variant.keys, **egress_keys(egress, family)}
                    if keys["kind"] in ("http", "https"):
                        # The origin counts the reused connections of each path.
                        keys.setdefault("path", f"/{name}")
                    is_dropped = scenario.full_neighbour_tables and egress.interface
                    found.append(Origin(name, keys, TABLE_FULL if is_dropped else state.reason))
    return found


def egress_rules(scenario: Scenario) -> list[str]:
    """Returns nftables rules that count each group's packets and those with a wrong setting."""
    # The kernel sends some resets without a socket, and therefore without its options.
    rules = ["tcp flags rst accept"]
    # That also applies to its error for a UDP response that arrives after the socket has closed.
    rules += [f"{icmp} type destination-unreachable accept" for icmp in ("icmp", "icmpv6")]
    for index, (group, egress) in enumerate(scenario.groups.items()):
        link = egress.interface or "main0"
        hosts = egress.sources or scenario.probe.sources or (network.DEFAULT_SOURCE,)
        for family in FAMILIES:
            sources = " ".join(f"{family.nft} saddr != {family.on_link(link, it)}" for it in hosts)
            for transport in ("tcp", "udp", family.icmp):
                tests = {
                    "sent": "",
                    "source address": sources,
                    "interface": f"oifname != {link}",
                    "mark": f"meta mark != {egress.mark or scenario.probe.mark}",
                    "DSCP": f"{family.nft} dscp != {egress.dscp or scenario.probe.dscp}",
                }
                if scenario.port_range and transport != family.icmp:
                    low, high = scenario.port_range
                    tests["source port"] = f"th sport != {low}-{high}"
                rules += [
                    f"{family.nft} daddr {family.group_prefix(index)} meta l4proto {transport}"
                    f' {test} counter comment "{group}.{transport}.{family.name}:{label}"'
                    for label, test in tests.items()
                ]
    return rules


def toml_value(value: Any) -> str:
    if isinstance(value, dict):
        return "{ " + ", ".join(f"{key} = {toml_value(it)}" for key, it in value.items()) + " }"
    if isinstance(value, list | tuple):
        return "[" + ", ".join(map(toml_value, value)) + "]"
    return json.dumps(value)


def toml_table(header: str, keys: Keys) -> str:
    return header + "\n" + "".join(f"{key} = {toml_value(it)}\n" for key, it in keys.items())


def agent_toml(scenario: Scenario, backend: str) -> str:
    probe = {
        "backend": backend,
        "allow": [family.origins for family in FAMILIES],
        "tls_roots": "/matrix/origin.pem",
        "source_addresses": [
            family.on_link("main0", host) for family in FAMILIES for host in scenario.probe.sources
        ],
        "mark": scenario.probe.mark,
        "dscp": scenario.probe.dscp,
        "port_range": scenario.port_range,
    }
    sections: dict[str, Keys] = {
        "node": {"name": "guest", "state_dir": "/var/lib/watchfire"},
        "gossip": {"bind": "127.0.0.1:7946"},
        "probe": {key: value for key, value in probe.items() if value},
        # Most origins are dead, so the brake would withhold their Down verdicts.
        "brake": {"enabled": False},
        "table": {"path": "/run/watchfire/table", "capacity": 1024, "group": "watchfire-readers"},
        "admin": {"socket": "/run/watchfire/admin.sock"},
        "origins": {"files": ["origins.d/*.toml"]},
        "defaults": {"interval": "1s", "timeout": "800ms"},
    }
    return "".join(toml_table(f"[{name}]", keys) for name, keys in sections.items())


def guest_run(scenario: Scenario, backend: str) -> Keys:
    """Returns the instructions from which the guest runs `scenario` on `backend`."""
    listed = list_origins(scenario)
    return {
        "net_admin": scenario.needs_net_admin,
        "full_neighbour_tables": scenario.full_neighbour_tables,
        "agent_toml": agent_toml(scenario, backend),
        "origins_toml": "".join(
            toml_table("[[origin]]", {"name": origin.name, **origin.keys}) for origin in listed
        ),
        "egress_rules": network.ruleset("postrouting", egress_rules(scenario)),
    }


def guest_plan(runs: list[tuple[Scenario, str]], disabled_features: str | None) -> Keys:
    return {
        "disabled_features": disabled_features,
        "agent_commands": network.agent_commands(),
        "origin_commands": network.origin_commands(),
        "origin_firewall": network.origin_firewall(),
        "report_host": network.IPV4.on_link("side0", network.GATEWAY),
        "runs": [guest_run(scenario, backend) for scenario, backend in runs],
    }
