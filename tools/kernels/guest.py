"""Runs the plan in the guest and writes one JSON line for each run to the second serial port.

This program only observes. The host compares the observations with the expected results.
"""

import json
import os
import shutil
import socket
import subprocess
import time
from pathlib import Path
from typing import Any

from network import DEFAULT_SOURCE, FAMILIES, GATEWAY, LINKS
from origins import REPORT_PORT

Json = dict[str, Any]

CONFIG = "/etc/watchfire/agent.toml"
TABLE = "/run/watchfire/table"
DROP_IN = Path("/run/systemd/system/watchfire.service.d/mark.conf")
# docs/start/requirements.md prescribes this change to the unit for firewall marks.
NET_ADMIN = "[Service]\nCapabilityBoundingSet=CAP_NET_ADMIN\nAmbientCapabilities=CAP_NET_ADMIN\n"
IN_ORIGINS = ("ip", "netns", "exec", "origins")
LINK_TIMEOUT_S = 10
VERDICT_TIMEOUT_S = 10
LOG_LINES_MAX = 20
DEFAULT_NEIGHBOURS_MAX = 1024


def run(*command: str, stdin: str = "") -> str:
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        output = (done.stderr + done.stdout).strip()
        raise RuntimeError(f"`{' '.join(command)}` failed with status {done.returncode}: {output}")
    return done.stdout


def read_all(connection: socket.socket) -> bytes:
    with connection, connection.makefile("rb") as stream:
        return stream.read()


def get(route: str) -> Json:
    connection = socket.socket(socket.AF_UNIX)
    connection.connect("/run/watchfire/admin.sock")
    request = f"GET {route} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"
    connection.sendall(request.encode())
    head, _, body = read_all(connection).partition(b"\r\n\r\n")
    if head.split()[1:2] != [b"200"]:
        raise RuntimeError(f"GET {route} failed: {head!r} {body!r}")
    return json.loads(body)


def wait_for_links() -> None:
    """Waits for the link-local address of each link, without which neighbour discovery fails."""
    show = ("ip", "-6", "-oneline", "address", "show", "scope", "link", "-tentative")
    deadline = time.monotonic() + LINK_TIMEOUT_S
    for command in (show, (*IN_ORIGINS, *show)):
        while len(run(*command).splitlines()) < len(LINKS):
            if time.monotonic() > deadline:
                raise RuntimeError(f"the links did not come up within {LINK_TIMEOUT_S} s")
            time.sleep(0.25)


def set_up(plan: Json) -> None:
    run("systemd-sysusers", "watchfire.conf")
    run("systemd-tmpfiles", "--create", "watchfire.conf")
    if features := plan["disabled_features"]:
        run("systemctl", "set-environment", f"WATCHFIRE_DISABLE_FEATURES={features}")
    group = os.stat("/etc/watchfire").st_gid
    run("sysctl", "-w", f"net.ipv4.ping_group_range={group} {group}")
    run("sysctl", "-w", "net.ipv6.conf.default.accept_dad=0")
    run("ip", "-batch", "-", stdin=plan["agent_commands"])
    # Without rate limits, every probe of a closed port or an unreachable host gets its ICMP error.
    unlimited = ["net.ipv4.icmp_ratemask=0", "net.ipv6.icmp.ratemask=255"]
    run(
        *IN_ORIGINS,
        "sysctl",
        "-w",
        *unlimited,
        *(f"net.ipv6.conf.{it}.accept_dad=0" for it in LINKS),
    )
    run(*IN_ORIGINS, "ip", "-batch", "-", stdin=plan["origin_commands"])
    run(*IN_ORIGINS, "nft", "-f", "-", stdin=plan["origin_firewall"])
    run(*IN_ORIGINS, "tc", "qdisc", "add", "dev", "main0", "root", "netem", "delay", "5ms")
    # With the lowest priority, the origins do not delay the agent on the guest's single core.
    command = [*IN_ORIGINS, "chrt", "-i", "0", "python3", "-S", "/matrix/origins.py"]
    server = subprocess.Popen(command, stdout=subprocess.PIPE)
    if not server.stdout or server.stdout.readline() != b"ready\n":
        raise RuntimeError("failed to start the origins; see the console log")
    wait_for_links()


def configure(step: Json) -> None:
    Path(CONFIG).write_text(step["agent_toml"])
    Path("/etc/watchfire/origins.d/matrix.toml").write_text(step["origins_toml"])
    # A new agent would adopt the verdicts in the previous agent's table.
    for directory in ("/run/watchfire", "/var/lib/watchfire"):
        shutil.rmtree(directory, ignore_errors=True)
    if step["net_admin"] != DROP_IN.exists():
        DROP_IN.parent.mkdir(parents=True, exist_ok=True)
        DROP_IN.unlink(missing_ok=True)
        if step["net_admin"]:
            DROP_IN.write_text(NET_ADMIN)
        run("systemctl", "daemon-reload")
    run("nft", "-f", "-", stdin=step["egress_rules"])


def limit_neighbours(entries: int) -> None:
    for family in FAMILIES:
        run("sysctl", "-w", f"net.{family.name}.neigh.default.gc_thresh3={entries}")


def fill_neighbour_tables() -> None:
    """Leaves no room for an entry. Both ends of `main0` get permanent ones, which need none."""
    for here, there, host in (((), IN_ORIGINS, GATEWAY), (IN_ORIGINS, (), DEFAULT_SOURCE)):
        mac = json.loads(run(*there, "ip", "-json", "link", "show", "main0"))[0]["address"]
        for family in FAMILIES:
            address = family.on_link("main0", host)
            run(*here, "ip", "neighbour", "replace", address, "lladdr", mac, "dev", "main0")
    limit_neighbours(0)
    # The kernel would replace any other entry, such as that of a multicast address.
    for place in ((), IN_ORIGINS):
        run(*place, "ip", "neighbour", "flush", "nud", "noarp")
        run(*place, "ip", "neighbour", "flush", "all")


def count_rings(pid: str) -> int:
    rings = 0
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        try:
            rings += os.readlink(descriptor) == "anon_inode:[io_uring]"
        except FileNotFoundError:
            pass  # A probe has closed its socket.
    return rings


def unit_properties() -> dict[str, str]:
    shown = run("systemctl", "show", "--property=MainPID,NRestarts,Result", "watchfire")
    return dict(line.split("=", 1) for line in shown.splitlines())


def observe() -> Json:
    deadline = time.monotonic() + VERDICT_TIMEOUT_S
    while get("/v1/status")["unknown"] and time.monotonic() < deadline:
        time.sleep(0.5)
    table = json.loads(run("watchfire", "table", "dump", "--json", "--table", TABLE))
    origins = {}
    for entry in table["origins"]:
        probes = get(f"/v1/why?origin={entry['name']}")["probes"]
        origins[entry["name"]] = [
            entry["verdict"],
            entry["reason"],
            [it["reason"] for it in probes],
        ]
    status, unit = get("/v1/status"), unit_properties()
    return {
        "origins": origins,
        "backend": status["backend"],
        "rings": count_rings(unit["MainPID"]),
        "restarts": int(unit["NRestarts"]),
        "counters": {name: count for name, count in status["counters"].items() if count},
    }


def count_packets() -> dict[str, int]:
    counts = {}
    for line in run("nft", "list", "ruleset").splitlines():
        if " counter packets " in line:
            counts[line.split('"')[-2]] = int(line.split(" counter packets ")[1].split()[0])
    return counts


def execute(step: Json, report_host: str) -> Json:
    configure(step)
    if step["full_neighbour_tables"]:
        fill_neighbour_tables()
    observed: Json = {}
    try:
        run("systemctl", "start", "watchfire")
        observed = observe()
    except (OSError, RuntimeError) as error:
        observed["error"] = str(error)
    run("systemctl", "stop", "watchfire")
    limit_neighbours(DEFAULT_NEIGHBOURS_MAX)
    observed["unit_result"] = unit_properties()["Result"]
    observed["packets"] = count_packets()
    with socket.socket() as connection:
        connection.connect((report_host, REPORT_PORT))
        observed["events"] = json.loads(read_all(connection))
    journal = run("journalctl", "--cursor-file=/run/cursor", "--output=cat", "-t", "watchfire")
    log = [line for line in journal.splitlines() if "verdict changed" not in line]
    observed["log"] = log[:LOG_LINES_MAX]
    return observed


def main() -> None:
    plan = json.loads(Path("/matrix/plan.json").read_text())
    with open("/dev/ttyS1", "w", buffering=1) as host:
        set_up(plan)
        for step in plan["runs"]:
            observed = execute(step, plan["report_host"])
            print(json.dumps(observed, separators=(",", ":")), file=host)
    # The host stops the guest when it has received the last line.
    time.sleep(60)


if __name__ == "__main__":
    main()
