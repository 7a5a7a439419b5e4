#!/usr/bin/env python3
"""Runs a released agent, and saves the state directory that it writes with its configuration.

It also saves the messages with which another member requests the history in that directory.
agent/tests/agent/released_state.rs starts the current build on the result. The agent's clock is
set to the past with libfaketime, so the state is old, and never in the future, on any host.
"""

import argparse
import contextlib
import os
import shutil
import socket
import subprocess
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from string import Template

import sandbox
from running_agent import wait_for_verdict
from sandbox import HOME, Handler, Program, wait_until, write

RECORDED_AT = datetime(2025, 1, 1, tzinfo=UTC)
ETH_P_IP = 0x0800

# Nothing listens at the webhook's port, so every event stays in the spool.
AGENT = """\
node = { name = "edge-1", pop = "ams1", state_dir = "state" }
gossip = { bind = "127.0.0.1:7946", join = ["127.0.0.1:7948"], insecure = true }
probe = { allow = ["127.0.0.0/8"], join_patience = "100ms" }
resolver = { nameservers = ["127.0.0.1:5353"] }
table = { path = "table", capacity = 256 }
admin = { socket = "admin.sock" }
agent_check = { listen = "127.0.0.1:5777" }
events = { webhook = { url = "http://127.0.0.1:8081/events" } }
defaults = { interval = "1s", timeout = "1s", rise = 1, fall = 1 }

[origins]
files = ["origins.toml"]
remote = { url = "http://127.0.0.1:8080/origins" }
proxy = [{ kind = "haproxy", socket = "haproxy.sock", pool = [{ match = "*" }] }]
follow = [{ kind = "haproxy", files = ["loaded.cfg"] }, { kind = "envoy", files = ["envoy.yaml"] }]
"""

PEER = """\
node = { name = "edge-2", state_dir = "peer", capacity = 0 }
gossip = { bind = "127.0.0.1:7947", join = ["127.0.0.1:7946"], insecure = true }
table = { path = "peer.table", capacity = 256 }
admin = { socket = "peer.sock" }
origins = { files = [] }
"""

# In the agent's first run, the peer owns every check, so that the agent can have a local Down.
FIRST_RUN = Template("""\
node = { name = "$name", pop = "ams1", state_dir = "$state", capacity = $capacity }
gossip = { bind = "127.0.0.1:$port", join = ["127.0.0.1:7946"], insecure = true }
probe = { allow = ["127.0.0.0/8"], join_patience = "100ms", user_agent = "{node}" }
table = { path = "$table", capacity = 256 }
admin = { socket = "$name.sock" }
reports = { socket = "$name.reports" }
defaults = { interval = "1s", timeout = "1s", rise = 1, fall = 3, avoid = true }
origins = { files = ["origins.toml"] }
""")

LOADED = """\
backend loaded
    http-request deny if { nbsrv eq 0 }
    server one 127.0.0.1:8080 check inter 1s
"""

HAPROXY = """\
global
    stats socket unix@haproxy.sock level admin
backend followed
    server one 127.0.0.1:8080 check
"""

ENVOY = """\
static_resources:
  clusters:
    - name: edge
      health_checks:
        - interval: 1s
          timeout: 1s
          healthy_threshold: 1
          unhealthy_threshold: 1
          tcp_health_check: {}
      load_assignment:
        cluster_name: edge
        endpoints:
          - lb_endpoints:
              - endpoint: { address: { socket_address: { address: HOST, port_value: 8080 } } }
"""

ORIGINS = """\
origin = [
    { name = "shop", address = "127.0.0.1:8080", path = "/shop" },
    { name = "named", address = "shop.test:8080" },
    { name = "each", address = "each.test:8080", addresses = "each" },
    { name = "announced", address = "announced.test:8080", addresses = "announced" },
    { name = "forced", address = "127.0.0.1:8080", path = "/forced" },
    { name = "drained", address = "127.0.0.1:8080", path = "/drained" },
    { name = "expired", address = "127.0.0.1:8080", path = "/expired" },
    { name = "blocked", address = "127.0.0.1:8080", path = "/blocked" },
    { name = "closed", address = "127.0.0.1:9" },
]
"""

# The messages of an integration whose addresses, agreements and trial the agent persists.
LINK_MESSAGES = (
    "hello\thaproxy\tsync-haproxy\trecorded\n\0"
    "addresses\tannounced\tannounced.test 127.0.0.3:8080\n"
    "memory\tagreed\t 1f 2e \n"
    "figures\ttrial\t1 21 20 7 6\n\0"
)

# A worker declares a pool, and then a version with an invalid check, so the agent persists the first one.
POOL = "ndeclared\tc1f\ttcustomer\tkpath\tr2e\tkfall\tv{fall}\ts127.0.0.7:8080"
DECLARATION = "text\t2e\t/declared\nbucket\t0\t{version} 2\npool\t{version}\t" + POOL + "\n\0"

OPERATIONS = [
    "origin add added 127.0.0.1:8080 path=/added",
    "origin down forced --why maintenance",
    "origin drain drained",
    "origin down expired --for 1h",
    "origin up elsewhere --for 10y",
    "member evict edge-9 --why broken",
    "freeze --why incident",
    "unfreeze",
]


def run_with_local_down(program: Program) -> None:
    """Runs the agent for an earlier period, in which an origin rejects only this server."""
    for file, name, state, capacity, port, table in (
        ("first.toml", "edge-1", "state", 0, 7946, "table"),
        ("owner.toml", "edge-2", "peer", 100, 7947, "peer.table"),
    ):
        keys = {"name": name, "state": state, "capacity": capacity, "port": port, "table": table}
        write(file, FIRST_RUN.substitute(keys))
    blocked = '{ name = "blocked", address = "127.0.0.1:8080", path = "/blocked" }'
    write("origins.toml", f"origin = [{blocked}]\n")
    with program.agent("owner.toml"), program.agent("first.toml"):
        wait_for_verdict(program, "blocked", "up")
        Handler.rejected_nodes.add("edge-1")
        program.require("origin report blocked --config first.toml")
        wait_for_verdict(program, "blocked", "down")
        Handler.rejected_nodes.clear()
        wait_for_verdict(program, "blocked", "up")


def operate(program: Program) -> None:
    wait_for_verdict(program, "closed", "down")
    for name in ("shop", "named", "forced", "drained", "expired", "remote", "followed/one"):
        wait_for_verdict(program, name, "up")
    wait_for_verdict(program, "loaded/one", "up")
    for status, verdict in ((503, "down"), (200, "up")):
        Handler.statuses["/shop"] = status
        wait_for_verdict(program, "shop", verdict)
    for line in OPERATIONS:
        program.require(f"{line} --config agent.toml")
    wait_for_verdict(program, "added", "up")
    wait_for_verdict(program, "drained", "draining")
    wait_for_verdict(program, "each/127.0.0.2:8080", "up")
    for name in ("drained", "forced"):
        with socket.create_connection(("127.0.0.1", 5777)) as haproxy:
            haproxy.sendall(f"{name}\n".encode())
            haproxy.recv(100)
    with socket.socket(socket.AF_UNIX) as link:
        link.connect("table.link")
        link.sendall(LINK_MESSAGES.encode())
        wait_for_verdict(program, "announced/127.0.0.3:8080", "up")
        wait_until("the saved announcement", (HOME / "state/edge-1.announced").exists)


def reject_envoy_update(program: Program, link: socket.socket) -> None:
    """Replaces the host of a cluster, while Envoy's `link` still announces the old one."""
    link.connect("table.link")
    link.sendall(b"hello\tenvoy\tenvoy\trecorded\n\0addresses\tedge\t127.0.0.5 127.0.0.5:8080\n\0")
    wait_for_verdict(program, "edge/127.0.0.5:8080", "up")
    write("envoy.yaml", ENVOY.replace("HOST", "127.0.0.6"))
    program.require("reload --config agent.toml")
    retained = next((HOME / "state").glob("*.retained"))
    wait_until("the earlier version", lambda: "127.0.0.5" in retained.read_text())


def declare_refused_pool(program: Program, link: socket.socket) -> None:
    link.connect("table.link")
    link.sendall(b"hello\tpools\tedge\t\n\0" + DECLARATION.format(version=1, fall="1").encode())
    wait_for_verdict(program, "declared/127.0.0.7:8080", "up")
    link.sendall(DECLARATION.format(version=2, fall="often").encode())
    wait_until("the last valid check", (HOME / "state/edge-1.declared.json").exists)


def read_history_frames(capture: socket.socket) -> Iterator[bytes]:
    """Yields the captured frames of gossip protocol 7. On loopback, each is one TCP segment."""
    with contextlib.suppress(BlockingIOError):
        while packet := capture.recv(1 << 16, socket.MSG_DONTWAIT):
            segment = packet[4 * (packet[0] & 15) :]
            if packet[9] == socket.IPPROTO_TCP:
                frame = segment[4 * (segment[12] >> 4) + 4 :]
                if frame.startswith(b"WF\x07"):
                    yield frame


def record_history_exchange(program: Program) -> str:
    """Lets a new member request the agent's history. Returns a line for each message."""
    until = datetime.fromtimestamp(time.time() + int(os.environ["FAKETIME"]), UTC)
    query = f"outages --since 2024-12-31 --until {until:%FT%T.%fZ} --name * --config peer.toml"
    shutil.rmtree("peer")
    with (
        program.agent("agent.toml"),
        program.agent("peer.toml"),
        socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM) as capture,
    ):
        wait_until("the agent's history", lambda: "edge-1" in program.query(query)["servers"])
        capture.bind(("lo", ETH_P_IP))
        program.require(query)
        frames = list(read_history_frames(capture))
    lines = []
    for frame in frames:
        # The body follows a header of 32 bytes. It has a step, a token of 16 bytes and the payload.
        step, payload = frame[32], frame[49:-16]
        if step == 1:
            lines.append(f"hello {frame.hex()}\n")
        elif name := {3: "request", 4: "response"}.get(step):
            lines.append(f"{name} {payload.decode()}\n")
    return "".join(lines)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("watchfire", type=Path, help="the released program")
    parser.add_argument("directory", type=Path, help="where to save the state; must not exist")
    options = parser.parse_args()
    program, directory = Program(options.watchfire.resolve()), options.directory.resolve()
    sandbox.enter()
    sandbox.start_servers()
    write("haproxy.cfg", HAPROXY)
    write("loaded.cfg", LOADED)
    write("envoy.yaml", ENVOY.replace("HOST", "127.0.0.5"))
    subprocess.run(["/usr/sbin/haproxy", "-D", "-q", "-f", "haproxy.cfg"], check=True)
    os.environ.update(
        LD_PRELOAD=str(next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))),
        FAKETIME=f"{RECORDED_AT.timestamp() - time.time():.0f}",
        FAKETIME_DONT_FAKE_MONOTONIC="1",
    )
    run_with_local_down(program)
    for name, text in (("agent.toml", AGENT), ("peer.toml", PEER), ("origins.toml", ORIGINS)):
        write(name, text)
    # The peer stops last, so that the agent's state lists it as a member.
    with (
        socket.socket(socket.AF_UNIX) as envoy,
        socket.socket(socket.AF_UNIX) as worker,
        program.agent("peer.toml"),
        program.agent("agent.toml"),
    ):
        operate(program)
        reject_envoy_update(program, envoy)
        declare_refused_pool(program, worker)
        wait_until("the list of peers", (HOME / "state/edge-1.peers").exists)
    shutil.copytree("state", directory / "state", ignore=shutil.ignore_patterns("*.lock", "*.db-shm"))
    shutil.copy("agent.toml", directory)
    (directory / "history_exchange.txt").write_text(record_history_exchange(program), "utf-8")


if __name__ == "__main__":
    main()
