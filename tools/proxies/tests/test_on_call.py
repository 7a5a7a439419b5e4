"""Plays incidents on a POP that `watchfire init` set up, and follows the alerts into the runbook."""

import contextlib
import json
import re
import shlex
import signal
import subprocess
import sys
import tempfile
import time
import unittest
import urllib.request
from pathlib import Path

from proxies.drivers.haproxy import Haproxy
from proxies.fixtures import haproxy_proxy, network, traffic
from proxies.fixtures.network import REFUSE
from proxies.fixtures.sandbox import (
    REPOSITORY,
    TIMEOUT_S,
    WATCHFIRE,
    need,
    running,
    wait_until,
)

RUNBOOK = (REPOSITORY / "docs/operations/runbook.md").read_text()
RULES = REPOSITORY / "docs/monitoring/alerts.yml"
PORT = 8000
SOCKET = "/run/haproxy/admin.sock"
SYNC = "watchfire-sync-haproxy"
UNITS = {
    "watchfire": "watchfire run",
    SYNC: f"watchfire sync haproxy {SOCKET} --state-file /run/servers --reports /run/watchfire/reports.sock",
}
# The rules see 15 minutes of scrapes, which is longer than every `for` clause.
STEP_S, STEPS = 30, 30
MOUNTS = """set -e
hostname "$1"
mkdir upper work
mount -t overlay -o "lowerdir=/etc,upperdir=$PWD/upper,workdir=$PWD/work" none /etc
mount -t tmpfs none /run
mount -t tmpfs none /var/lib
rm -rf /etc/watchfire
mkdir -p /run/haproxy /etc/haproxy
touch ready
exec sleep infinity
"""


def find_commands(text):
    """Returns the commands in the `text` blocks and code spans of a part of the runbook."""
    found = []
    for language, block, span in re.findall(
        r"```(\w+)\n(.*?)```|`([^`]+)`", text, re.DOTALL
    ):
        if language == "text":
            found += [line.partition("#")[0].strip() for line in block.splitlines()]
        elif re.match(r"[a-z][a-z0-9]*\s[^=]", span):
            found.append(" ".join(span.split()))
    return found


def read_section(title):
    return re.search(
        rf"^#+ {title}\n(.*?)(?=^#|\Z)", RUNBOOK, re.MULTILINE | re.DOTALL
    )[1]


class Server:
    """A server with its own network, host name, /etc, /run and /var/lib."""

    def __init__(self, stack, home, index, host):
        self.stack, self.name, self.units = stack, f"edge-{index}", {}
        self.instance = host.gossip.replace(":7946", ":9946")
        self.home = home / self.name
        self.home.mkdir()
        command = [
            *host.enter,
            "unshare",
            "--mount",
            "--uts",
            "sh",
            "-c",
            MOUNTS,
            "sh",
            self.name,
        ]
        pid = stack.enter_context(running(command, self.home / "mounts.log")).pid
        wait_until("the mounts", (self.home / "ready").exists)
        self.etc = Path(f"/proc/{pid}/root/etc")
        path = f"PATH={home}:/usr/sbin:/usr/bin:/sbin:/bin"
        self.enter = [
            "nsenter",
            f"--target={pid}",
            "--net",
            "--mount",
            "--uts",
            "env",
            path,
        ]

    def start(self, unit):
        command = [*self.enter, *UNITS[unit].split()]
        self.units[unit] = self.stack.enter_context(
            running(command, self.home / f"{unit}.log")
        )

    def kill(self, unit):
        self.units[unit].kill()
        self.units[unit].wait()

    def run(self, command):
        """Returns the exit status and the output of `command`. The test stands in for systemd."""
        match shlex.split(command):
            case ["journalctl", "-u", unit, "-n", count]:
                lines = (self.home / f"{unit}.log").read_text().splitlines()
                return 0, "\n".join(lines[-int(count) :])
            case ["systemctl", "status", unit]:
                status = self.units[unit].poll()
                return (
                    0,
                    "active (running)"
                    if status is None
                    else f"failed (status {status})",
                )
            case ["systemctl", "restart", unit]:
                self.kill(unit)
                self.start(unit)
                return 0, ""
        line = [*self.enter, "sh", "-c", f"{command} 2>&1"]
        result = subprocess.run(
            line,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )
        return result.returncode, result.stdout

    def scrape(self):
        """Returns the value of each series, with the labels and the series that Prometheus adds."""
        target = f'job="watchfire",pop="ams",instance="{self.instance}"'
        try:
            with urllib.request.urlopen(f"http://{self.instance}/metrics") as page:
                samples = re.findall(
                    r"^(\w+)(?:\{(.*)\})? (\S+)$", page.read().decode(), re.MULTILINE
                )
        except OSError:
            return {f"up{{{target}}}": 0}
        series = {
            f"{name}{{{target},{labels}}}": float(value)
            for name, labels, value in samples
        }
        return series | {f"up{{{target}}}": 1}

    def metric(self, name, label=""):
        """Returns the sum of the series of `name` that contain `label`."""
        return sum(
            it
            for key, it in self.scrape().items()
            if key.startswith(name + "{") and label in key
        )


def repeat(key, values):
    """Returns promtool's notation for a series whose scraped `values` repeat. A counter is constant."""
    name = key.partition("{")[0]
    last = next(it for it in reversed(values) if it is not None)
    if name.endswith("_total"):
        return f"{last:f}x{STEPS}"
    if name == "watchfire_members_behind_age_seconds" and all(values):
        return f"{last:f}+{STEP_S}x{STEPS}"
    return " ".join(["stale" if it is None else f"{it:f}" for it in values] * STEPS)


class OnCall(unittest.TestCase):
    """Three servers run HAProxy in front of twelve origins, each in its own network."""

    @classmethod
    def setUpClass(cls):
        for program, package in (
            ("nft", "nftables"),
            ("haproxy", "haproxy"),
            ("promtool", "prometheus"),
        ):
            need(program, f"apt install {package}")
        stack = cls.enterClassContext(contextlib.ExitStack())
        cls.home = Path(
            stack.enter_context(tempfile.TemporaryDirectory(dir="/dev/shm"))
        )
        (cls.home / "watchfire").symlink_to(WATCHFIRE)
        cls.servers = [
            Server(stack, cls.home, *it) for it in enumerate(network.create(3))
        ]
        cls.origins = [network.start_origin(f"10.20.{n + 1}.1") for n in range(12)]
        for server in cls.servers:
            (server.etc / "haproxy/haproxy.cfg").write_text(
                f"global\n    maxconn 500\n    stats socket {SOCKET} mode 660 level admin\n"
                f"{haproxy_proxy.DEFAULTS}frontend web\n    bind 127.0.0.1:{PORT}\n    default_backend shop\n"
                + haproxy_proxy.backend(cls.origins, "check inter 1s")
            )
        first = cls.servers[0]
        status, output = first.run(
            "watchfire init --join 10.1.0.1 --join 10.1.0.2 --interface gossip "
            "--follow --from /etc/haproxy/haproxy.cfg"
        )
        assert status == 0, output
        with (first.etc / "watchfire/agent.toml").open("a") as config:
            config.write('\n[metrics]\nlisten = "0.0.0.0:9946"\n')
        for server in cls.servers[1:]:
            network.run(["cp", "-a", str(first.etc / "watchfire"), str(server.etc)])
        for server in cls.servers:
            server.start("watchfire")
            socket = server.etc.parent / SOCKET.lstrip("/")
            stack.enter_context(Haproxy(server.home, ["-f", "/etc/haproxy/haproxy.cfg"], enter=server.enter, socket_name=socket).run())
            server.start(SYNC)

    def setUp(self):
        healthy = {
            ("watchfire_origins_by_verdict", '"up"'): len(self.origins),
            ("watchfire_members", '"alive"'): len(self.servers),
            ("watchfire_sync_working", ""): 1,
            ("watchfire_braked", ""): 0,
            ("watchfire_unreachable", ""): 0,
            ("watchfire_config_refused", ""): 0,
        }
        for metric, value in healthy.items():
            self.wait_for(self.servers, value, *metric)
        self.server, self.origin = self.servers[0], self.origins[3]
        self.values = {"NAME": "shop/s3", "ADDRESS": self.origin.host, "SOCKET": SOCKET}

    def wait_for(self, servers, value, *metric):
        wait_until(
            f"{metric} = {value}",
            lambda: all(it.metric(*metric) == value for it in servers),
            0.2,
        )

    def evaluate_alerts(self):
        """Repeats three real scrapes of every agent, and returns the names of the alerts that fire."""
        scrapes = []
        for _ in range(3):
            time.sleep(0.7)
            scrapes.append(
                {
                    key: it
                    for server in self.servers
                    for key, it in server.scrape().items()
                }
            )
        used = {"up", *re.findall(r"watchfire_\w+", RULES.read_text())}
        keys = {
            key for scrape in scrapes for key in scrape if key.partition("{")[0] in used
        }
        series = [
            {"series": key, "values": repeat(key, [it.get(key) for it in scrapes])}
            for key in keys
        ]
        # promtool has no query command for test data, but it prints the samples that it did not expect.
        query = {
            "expr": 'last_over_time(ALERTS{alertstate="firing"}[1h])',
            "eval_time": f"{STEP_S * STEPS}s",
        }
        test = {
            "interval": f"{STEP_S}s",
            "input_series": series,
            "promql_expr_test": [query],
        }
        file = self.home / "alerts_test.json"
        file.write_text(json.dumps({"rule_files": [str(RULES)], "tests": [test]}))
        result = subprocess.run(
            ["promtool", "test", "rules", file],
            capture_output=True,
            text=True,
            check=False,
        )
        output = result.stdout + result.stderr
        self.assertTrue(result.returncode == 0 or "got:" in output, output)
        return sorted(re.findall(r'alertname="(\w+)"', output.partition("got:")[2]))

    def assert_status(self, pattern, server=None):
        _, output = (server or self.server).run("watchfire status")
        print(f"\n$ watchfire status\n{output}", file=sys.stderr)
        self.assertRegex("\n".join(output.splitlines()[:5]), pattern)

    def run_as_printed(self, command):
        command = re.sub(r"\b[A-Z]{3,}\b", lambda it: self.values[it[0]], command)
        status, output = self.server.run(command)
        print(f"$ {command}\n{output}", file=sys.stderr)
        return status, output

    def follow(self, title, expected):
        """Runs the commands of a section. `expected` maps each to a pattern of its output."""
        self.assertEqual(find_commands(read_section(title)), list(expected))
        for command, pattern in expected.items():
            self.assertRegex(self.run_as_printed(command)[1], pattern, command)

    def test_a_healthy_pop_raises_no_alert_and_accepts_every_subcommand_of_the_runbook(
        self,
    ):
        self.assertEqual(self.evaluate_alerts(), [])
        self.addCleanup(self.server.run, "watchfire origin auto shop/s3")
        commands = [
            it
            for it in dict.fromkeys(find_commands(RUNBOOK))
            if it.startswith("watchfire")
        ]
        self.assertGreater(len(commands), 10)
        for command in commands:
            self.assertEqual(self.run_as_printed(command)[0], 0, command)

    def test_an_origin_answers_503(self):
        self.origin.status = 503
        self.addCleanup(setattr, self.origin, "status", 200)
        self.wait_for(self.servers, 1, "watchfire_origins_by_verdict", '"down"')
        self.assertEqual(self.evaluate_alerts(), ["WatchfireOriginDown"])
        self.assert_status("^DOWN: shop/s3")
        self.follow(
            "WatchfireOriginDown",
            {"watchfire why NAME": "bad_status", "watchfire check NAME": "503"},
        )
        self.follow("bad_status", {"watchfire check NAME": "503"})

    def test_an_origin_blocks_one_server(self):
        self.addCleanup(network.set_filter, [])
        network.set_filter(
            [f"{network.from_server(0)} {network.to([self.origin])} {REFUSE}"]
        )
        with traffic.clients(PORT, rate=60):
            self.wait_for([self.server], 1, "watchfire_origin_local_down")
        self.assertEqual(self.evaluate_alerts(), ["WatchfireOriginDownLocally"])
        self.assert_status("LOCAL DOWN: .*shop/s3")
        source = network.uplink_address(0)
        expected = {
            "watchfire why NAME": f"from {source}",
            "watchfire check NAME --everywhere": r"edge-0 .*refused.*\n.*edge-1 .*pass.*\n.*edge-2 .*pass",
            "ip route get ADDRESS": f"src {source}",
        }
        self.follow("WatchfireOriginDownLocally", expected)

    def test_the_uplink_fails(self):
        self.addCleanup(network.set_filter, [])
        self.addCleanup(self.server.run, "watchfire origin auto shop/s3")
        network.set_filter(["drop"])
        self.wait_for([self.server], 1, "watchfire_braked")
        self.wait_for([self.server], 1, "watchfire_unreachable")
        self.assertEqual(self.evaluate_alerts(), ["WatchfireBraked"])
        self.assert_status("BRAKED: .*\nUNREACHABLE: .*No origin is reachable")
        self.assertNotRegex(
            self.server.run("watchfire status")[1], "WatchfireServerCutOff|(?i:frozen)"
        )
        everywhere = {"watchfire check NAME --everywhere": r"(edge-\d .*time.*\n.*){3}"}
        self.follow(
            "No origin is reachable",
            everywhere | {"ip route get ADDRESS": "dev uplink"},
        )
        expected = {
            "watchfire status": "BRAKED",
            **everywhere,
            "watchfire origin down NAME --for 1h": "shop/s3",
        }
        self.follow("WatchfireBraked", expected)

    def test_the_sync_process_hangs(self):
        show_stat = f"echo 'show stat' | socat - {SOCKET}"
        wait_until("the takeover", lambda: self.server.run(show_stat)[1].count("no check") == len(self.origins), 0.2)
        process = self.server.units[SYNC]
        self.addCleanup(process.send_signal, signal.SIGCONT)
        process.send_signal(signal.SIGSTOP)
        self.wait_for([self.server], 0, "watchfire_sync_working")
        self.assertEqual(self.evaluate_alerts(), ["WatchfireSyncFailing"])
        self.assert_status(f"SYNC: .*{SOCKET}")
        expected = {
            "watchfire status": f"SYNC: .*{SOCKET}",
            f"journalctl -u {SYNC} -n 50": "disabled HAProxy's own check",
            "watchfire sync haproxy SOCKET --restore": r"own check \(12\)",
            f"systemctl restart {SYNC}": "^$",
        }
        self.follow("WatchfireSyncFailing", expected)
        self.wait_for([self.server], 1, "watchfire_sync_working")

    def test_a_file_has_a_typo(self):
        file = self.server.etc / "watchfire/origins.d/api.toml"
        file.write_text(f'[[origin]]\nname = "api"\nadress = "{self.origin.address}"\n')
        self.addCleanup(file.unlink)
        self.wait_for([self.server], 1, "watchfire_config_refused")
        self.assertEqual(self.evaluate_alerts(), ["WatchfireConfigRefused"])
        self.assert_status("REJECTED: .*api.toml")
        cause = "(?s)api.toml:3.*adress"
        commands = ["watchfire status", "watchfire config check", "watchfire reload"]
        self.follow("WatchfireConfigRefused", dict.fromkeys(commands, cause))

    def test_an_agent_dies(self):
        survivors, self.server = self.servers[:2], self.servers[2]
        self.server.kill("watchfire")
        self.addCleanup(self.server.run, "systemctl restart watchfire")
        self.wait_for(survivors, 1, "watchfire_members", '"dead"')
        self.assertEqual(self.evaluate_alerts(), ["WatchfireAgentGone"])
        self.assert_status("MEMBER: .*edge-2", survivors[0])
        expected = {
            "watchfire status": "no agent answers",
            "systemctl status watchfire": "failed",
            "journalctl -u watchfire -n 50": "edge-2",
        }
        self.follow("WatchfireAgentGone", expected)
