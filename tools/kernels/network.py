"""Defines the guest's network.

The agent runs in the initial network namespace and the origins run in the namespace `origins`. The
link `main0` connects them with a delay, so that socket operations complete asynchronously. The link
`side0` has no delay and carries only the probes that are bound to it.

An origin's address encodes its group of egress settings and the behaviour of its host.
"""

from dataclasses import dataclass

GROUPS_MAX = 6
ANSWERING_HOST, SILENT_HOST, UNREACHABLE_HOST = 1, 2, 3
# The host parts of the addresses on each link. Only `main0` has the extra sources.
DEFAULT_SOURCE, GATEWAY, EXTRA_SOURCES = 1, 2, (11, 12, 13)
LINKS = ("main0", "side0")


@dataclass(frozen=True)
class Family:
    name: str
    nft: str
    icmp: str
    link_format: str
    origin_format: str
    prefix_bits: int
    origins: str

    def on_link(self, link: str, host: int) -> str:
        return self.link_format.format(LINKS.index(link) + 1, host)

    def origin(self, group: int, host: int) -> str:
        return self.origin_format.format(group + 1, host)

    def group_prefix(self, group: int) -> str:
        return f"{self.origin(group, 0)}/{self.prefix_bits}"


IPV4 = Family("ipv4", "ip", "icmp", "198.19.{}.{}", "198.18.{}.{}", 24, "198.18.0.0/16")
IPV6 = Family("ipv6", "ip6", "icmpv6", "2001:db8:f00{}::{}", "2001:db8:{}::{}", 64, "2001:db8::/40")
FAMILIES = (IPV4, IPV6)


def agent_commands() -> str:
    """Returns the `ip -batch` input that creates the links and configures the agent's side."""
    lines = ["netns add origins", "link set lo up"]
    for metric, link in enumerate(LINKS, start=1):
        lines += [f"link add {link} type veth peer {link} netns origins", f"link set {link} up"]
        for family in FAMILIES:
            source = family.on_link(link, DEFAULT_SOURCE)
            lines.append(f"address add {source}/{family.prefix_bits} dev {link} {nodad(family)}")
            lines.append(
                f"route add {family.origins} via {family.on_link(link, GATEWAY)} dev {link}"
                f" src {source} metric {metric}"
            )
    for family in FAMILIES:
        for host in EXTRA_SOURCES:
            lines.append(f"address add {family.on_link('main0', host)} dev main0 {nodad(family)}")
    return "\n".join(lines) + "\n"


def origin_commands() -> str:
    """Returns the `ip -batch` input for the namespace `origins`."""
    lines = [f"link set {link} up" for link in ("lo", *LINKS)]
    for family in FAMILIES:
        for link in LINKS:
            gateway = family.on_link(link, GATEWAY)
            lines.append(f"address add {gateway}/{family.prefix_bits} dev {link} {nodad(family)}")
        for group in range(GROUPS_MAX):
            for host in (ANSWERING_HOST, SILENT_HOST, UNREACHABLE_HOST):
                lines.append(f"address add {family.origin(group, host)} dev lo {nodad(family)}")
    return "\n".join(lines) + "\n"


def nodad(family: Family) -> str:
    return "nodad" if family is IPV6 else ""


def origin_firewall() -> str:
    """Returns the nftables rules that make the silent and unreachable hosts dead."""
    actions = {SILENT_HOST: "drop", UNREACHABLE_HOST: "reject with icmpx host-unreachable"}
    rules = [
        f"{family.nft} daddr {family.origin(group, host)} {action}"
        for family in FAMILIES
        for group in range(GROUPS_MAX)
        for host, action in actions.items()
    ]
    return ruleset("input", rules)


def ruleset(hook: str, rules: list[str]) -> str:
    chain = [f"type filter hook {hook} priority 0;", *rules]
    return "\n".join(["flush ruleset", "table inet matrix {", "chain rules {", *chain, "}", "}\n"])
