"""The network of the failover benchmark.

The sandbox's own namespace is server 0, which runs the proxies and the clients. Each other server
has a namespace of its own. The namespace `router` joins their gossip links and their uplinks, and
holds every origin.
"""

import contextlib
import ctypes
import socket
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path

from pop import Host
from traffic import Origin

ORIGIN_PORT = 8080
CLONE_NEWNET = 0x40000000
ROUTER = ("ip", "netns", "exec", "router")


def run(command: Sequence[str], text: str = "") -> None:
    subprocess.run(command, input=text, text=True, check=True)


def uplink_address(server: int) -> str:
    return f"10.2.0.{server + 1}"


def create(servers: int) -> list[Host]:
    """Creates the namespaces, and returns the place of each server's agent."""
    run(["mount", "-t", "tmpfs", "none", "/run"])
    run(["ip", "netns", "add", "router"])
    router = ["link set lo up", "route add local 10.20.0.0/16 dev lo"]
    for bridge, network in (("gossip", 1), ("uplink", 2)):
        router += [f"link add name {bridge} up type bridge"]
        router += [f"address add 10.{network}.0.254/24 dev {bridge}"]
    run([*ROUTER, "ip", "-batch", "-"], "\n".join(router))
    hosts = []
    for server in range(servers):
        enter = ["nsenter", f"--net=/run/netns/edge-{server}"] if server else []
        if server:
            run(["ip", "netns", "add", f"edge-{server}"])
        lines, ports = ["link set lo up"], []
        for bridge, network in (("gossip", 1), ("uplink", 2)):
            lines += [f"link add name {bridge} up type veth peer name {bridge}{server} netns router"]
            lines += [f"address add 10.{network}.0.{server + 1}/24 dev {bridge}"]
            ports += [f"link set {bridge}{server} up master {bridge}"]
        lines += ["route add default via 10.2.0.254"]
        run([*enter, "ip", "-batch", "-"], "\n".join(lines))
        run([*ROUTER, "ip", "-batch", "-"], "\n".join(ports))
        hosts.append(Host(f"10.1.0.{server + 1}:7946", enter))
    set_filter([])
    return hosts


@contextlib.contextmanager
def inside(namespace: str) -> Iterator[None]:
    """Moves the calling thread into a network namespace, so that its new sockets belong there."""
    libc = ctypes.CDLL(None, use_errno=True)
    with open("/proc/thread-self/ns/net") as own, open(f"/run/netns/{namespace}") as other:
        assert libc.setns(other.fileno(), CLONE_NEWNET) == 0, ctypes.get_errno()
        try:
            yield
        finally:
            assert libc.setns(own.fileno(), CLONE_NEWNET) == 0, ctypes.get_errno()


def start_origin(host: str) -> Origin:
    """Starts an origin at an address of 10.20.0.0/16."""
    with inside("router"):
        return Origin(host, ORIGIN_PORT, socket.create_server((host, ORIGIN_PORT)))


def use_name_server(address: str, home: Path) -> None:
    """Makes every program in the sandbox resolve names through `address`."""
    (home / "resolv.conf").write_text(f"nameserver {address}\n")
    run(["mount", "--bind", str(home / "resolv.conf"), "/etc/resolv.conf"])


def set_filter(rules: Sequence[str]) -> None:
    """Replaces the nftables rules for the packets that reach the origins."""
    replace_rules(ROUTER, "".join(f"tcp dport {ORIGIN_PORT} {rule};" for rule in rules))


def replace_rules(enter: Sequence[str], chain: str) -> None:
    table = f"table inet faults {{ chain in {{ type filter hook input priority 0; {chain} }}; }}"
    run([*enter, "nft", "-f", "-"], f"flush ruleset\n{table}\n")


def set_loss(hosts: Sequence[Host], percent: int) -> None:
    """Drops `percent` of the packets to and from the origins, at their receivers."""
    rule = f"numgen random mod 100 < {percent} drop"
    set_filter([rule])
    for host in hosts:
        replace_rules(host.enter, f"tcp sport {ORIGIN_PORT} {rule};")


def from_server(server: int) -> str:
    """Returns the nftables expression for the packets from a server's uplink."""
    return f"ip saddr {uplink_address(server)}"


def to(origins: Sequence[Origin]) -> str:
    """Returns the nftables expression for the packets to `origins`."""
    return f"ip daddr {{ {', '.join(origin.host for origin in origins)} }}"


def set_gossip_link(server: int, is_connected: bool) -> None:
    """Connects or disconnects the server at the switch, so that its own link stays up."""
    master = ["master", "gossip"] if is_connected else ["nomaster"]
    run([*ROUTER, "ip", "link", "set", f"gossip{server}", *master])
