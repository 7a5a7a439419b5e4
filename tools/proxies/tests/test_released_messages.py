"""The agent reads and sends the reports, heartbeats and link records of release 0.7.0, byte for byte.

agent/table/tests/table/released_messages.rs tests the library's end. Never edit these messages.
"""

import contextlib
import json
import socket
import subprocess
import tempfile
import time
import unittest
from pathlib import Path

from proxies.fixtures.pop import Pop, origins_file
from proxies.fixtures.sandbox import TIMEOUT_S, WATCHFIRE, running, wait_until
from proxies.fixtures.traffic import Origin

HAPROXY = """\
backend shop
    option httpchk GET /health
    server a "192.0.2.1:${APP_PORT}" check inter 2s downinter 3s rise 4 fall 5
    server b 192.0.2.2:8080 check init-state down
"""
FOLLOW = '[[origins.follow]]\nkind = "haproxy"\nfiles = ["{file}"]\nenv = {{ APP_PORT = "8080" }}\n'
# After the first verdicts, only a report can cause a probe before the test ends.
RARE_PROBES = '[defaults]\nkind = "http"\ninterval = "1h"\ntimeout = "5s"\nrise = 1\n'

# The start of each integration's name identifies its proxy.
KINDS = {
    "the sync process for /a.sock": ("haproxy", False),
    "the dry run for /a.sock": ("haproxy", True),
    "nginx (http, /etc/nginx/nginx.conf)": ("nginx", False),
    "Envoy (process 1)": ("envoy", False),
    "Varnish (process 1, VCL boot)": ("varnish", False),
    "edge": (None, False),
}
REPORTS = [
    "{name}",
    '<11>1 - - - - - [watchfire connect_time="-" origin="{name}"]',
    *(f'<11>1 - - - - watchfire-{word} [watchfire origin="{{name}}"]' for word in ("isolated", "failing", "sustained", "outage")),
    '<190>Jan  2 03:04:05 edge-1 nginx: [watchfire pool="{pool}" address="127.0.1.1:8080" status="502"]',
    '<190>Jan  2 03:04:05 edge-1 nginx: [watchfire pool="{pool}" address="127.0.1.1:8080" connect_time="-"]',
]


def send(path, text):
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
        sender.sendto(text.encode(), str(path))


def read_status(pop):
    return json.loads(pop.command("status", "--json", check=False).stdout)


def read_message(link):
    message = b""
    while not message.endswith(b"\0"):
        byte = link.recv(1)
        assert byte, f"the agent has closed the link after {message}"
        message += byte
    return message.decode()


class ReleasedMessages(unittest.TestCase):
    def setUp(self):
        self.origin = self.enterContext(contextlib.closing(Origin("127.0.1.1")))
        self.home = Path(self.enterContext(tempfile.TemporaryDirectory(dir="/dev/shm")))

    def report_until_probed(self, pop, report, path):
        before = self.origin.probes[path]

        def is_probed():
            # The agent limits the probes that reports can cause.
            send(pop.reports_path, report)
            return self.origin.probes[path] > before

        wait_until(f"a probe after {report}", is_probed, 0.1)

    def test_each_form_of_a_report_causes_a_probe(self):
        names = [f"p{index}/{self.origin.address}" for index in range(len(REPORTS))]
        origins = "".join(origins_file({name: self.origin.address}, f'path = "/health?{index}"') for index, name in enumerate(names))
        pop = self.enterContext(Pop.run(RARE_PROBES + origins, agents=1, config='[reports]\nsocket = "reports-{index}.sock"\n'))
        wait_until("the first verdicts", lambda: read_status(pop)["up"] == len(names), 0.1)
        for index, (name, report) in enumerate(zip(names, REPORTS, strict=True)):
            self.report_until_probed(pop, report.format(name=name, pool=f"p{index}"), f"/health?{index}")

    def test_the_agent_reads_both_forms_of_a_heartbeat(self):
        pop = self.enterContext(Pop.run("", agents=1))
        heartbeats = [f"reader\n{name}\n3\n2\na problem" for name in KINDS]
        for text in [*heartbeats, "running\n/a\n\n7", "running\n/b\na problem\n", "stopped\n/c\n\n"]:
            send(f"{pop.table_path}.sync", text)
        wait_until("the last heartbeat", lambda: len(read_status(pop)["sync_processes"]) == 3)
        status = read_status(pop)
        self.assertEqual(
            [(process["socket"], process["state"], process["problem"]) for process in status["sync_processes"]],
            [("/a", "working", None), ("/b", "failing", "a problem"), ("/c", "stopped", None)],
        )
        self.assertEqual({entry["name"]: (entry.get("kind"), entry.get("dry_run", False)) for entry in status["integrations"]}, KINDS)
        self.assertEqual({(entry["servers"], entry["matched"], entry["problem"]) for entry in status["integrations"]}, {(3, 2, "a problem")})

    def test_the_sync_process_sends_its_heartbeat(self):
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as agent:
            agent.bind(f"{self.home}/table.sync")
            agent.settimeout(TIMEOUT_S)
            command = [WATCHFIRE, "sync", "haproxy", "--table", self.home / "table", "/absent.sock"]
            with running(command, self.home / "sync.log"):
                while (heartbeat := agent.recv(4096).decode()).startswith("reader\n"):
                    self.assertIn("reader\nthe sync process for /absent.sock\n0\n0\n", heartbeat)
        self.assertRegex(heartbeat, r"\Arunning\n/absent\.sock\n.+\n\Z")

    def test_the_agent_reads_and_sends_the_records_of_a_link(self):
        subprocess.run(["ip", "route", "add", "local", "192.0.2.0/24", "dev", "lo"], check=True)
        self.enterContext(contextlib.closing(Origin("192.0.2.1")))
        file = self.home / "haproxy.cfg"
        file.write_text(HAPROXY)
        pop = self.enterContext(Pop.run("", agents=1, config=FOLLOW.format(file=file)))
        link = self.enterContext(socket.socket(socket.AF_UNIX))
        link.settimeout(TIMEOUT_S)
        link.connect(f"{pop.table_path}.link")
        link.sendall(b"hello\thaproxy\tedge\t/a.sock\n\0")
        self.assertEqual(read_message(link), "welcome\t\ttrue\n\0")
        checks = read_message(link)
        # A later release may add kinds of records, and fields at the end of a check.
        self.assertRegex(checks, r"\Achecks\t\t\ncheck\tshop/a\tba18a7bada846204 2000 3000 16000 22000 1 0 0 0 0 0 0[ \n]")
        self.assertIn("\ninit-state\tshop/b\t\n", checks)
        self.assertIn("\nvariable\tAPP_PORT=4406aca6780a5ccc\t\n", checks)

        load_ms = time.time_ns() // 1_000_000
        records = (
            "connect\tshop/a\t6\n"
            "dispute\tshop/a\torigin\tpasses\tfails\n"
            "empty\ta, b\ttrue\n"
            "figures\tprobes\t8 9\n"
            f"load\t/a.sock\t{load_ms} {load_ms}\n"
            "property\tnotice\ta notice\n"
            "variable\tAPP_PORT=4406aca6780a5ccc\ttrue\n\0"
        )
        link.sendall(records.encode())
        expected = {"connection\tshop/a\t6 true\n\0", f"applied\t\t{load_ms}\n\0"}
        while expected:
            expected.discard(read_message(link))

        link.sendall(b"property\tstandby\ttrue\n\0")
        send(f"{pop.table_path}.sync", "reader\nedge\n1\n1\n")
        wait_until("the last record", lambda: any(entry.get("standby") for entry in read_status(pop)["integrations"]))
        (entry,) = read_status(pop)["integrations"]
        self.assertEqual((entry["kind"], entry["notice"], entry["empty_pools"]), ("haproxy", "a notice", ["a, b"]))
        self.assertEqual(entry["own_probes"], {"running_per_hour": 8, "alone_per_hour": 9})
        self.assertEqual(entry["disputes"], [{"server": "shop/a", "origin": "origin", "proxy": "passes", "watchfire": "fails"}])
