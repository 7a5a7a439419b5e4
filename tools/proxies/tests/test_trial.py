"""A trial steers nothing and counts what it sees, and the displayed probe rates match the origins' logs."""

import contextlib
import json
import random
import re
import tempfile
import time
import unittest
from pathlib import Path

from proxies.fixtures import haproxy_proxy
from proxies.fixtures.edge import Edge
from proxies.fixtures.followed_proxies import FollowedProxy, Version
from proxies.fixtures.operated_server import Case
from proxies.fixtures.pop import Pop
from proxies.fixtures.sandbox import running, wait_until
from proxies.fixtures.traffic import Origin, clients


class Trial(Case):
    def prepare(self, proxy, count):
        self.edge = Edge(self.enterContext(contextlib.ExitStack()))
        self.version = Version(hosts=tuple(f"10.20.{n}.1" for n in range(count)))
        self.origins = [self.enterContext(contextlib.closing(Origin(host))) for host in self.version.hosts]
        self.proxy = FollowedProxy(self.edge, proxy, 8000, has_watchfire=False)
        self.proxy.write(self.version)

    def summary(self):
        return next(iter(self.edge.status()["local"].get("trials", [])), {})

    def assert_counts_and_steers_nothing(self, restart, count_down):
        wrong, *others = self.origins
        wrong.answer_probe = lambda head: 503 if b"user-agent" in head else None
        self.edge.start_agent()
        self.proxy.driver.start()
        wait_until("the disagreement", lambda: self.summary().get("disagreements"), 0.2)
        rng = random.Random(1)
        for failures, interrupt in ((7, self.edge.agent.stop), (14, restart), (20, restart)):
            self.wait_for("1 down, 0 unknown", "status")
            # The comparison must see the servers up before they fail.
            time.sleep(2)
            for origin in rng.sample(others, failures - self.summary()["failures"]):
                origin.status = 503
                time.sleep(rng.random() / 3)
            wait_until("the failures", lambda count=failures: self.summary()["failures"] >= count, 0.2)
            for origin in others:
                origin.status = 200
            wait_until("the recovery", lambda: count_down() == 0, 0.2)
            interrupt()
            self.edge.start_agent()
            wait_until("the trial", self.summary, 0.2)
        self.edge.command("origin", "down", "*", "--yes")
        self.wait_for("has no usable origin", "status")
        with clients(8000, 100) as load:
            wait_until("requests to all origins", lambda: all(origin.requests > 2 for origin in self.origins))
        self.assertEqual((load.failures, count_down()), ([], 0))
        self.assertEqual(len(self.proxy.checked_servers()), len(self.origins))
        summary = self.summary()
        print(self.edge.command("status"))
        self.assertEqual((summary["compared"], summary["failures"]), (len(self.origins), 20))
        (disagreement,) = summary["disagreements"]
        self.assertRegex("{server} {proxy} {watchfire}".format(**disagreement), r"^\D+0 passes.* down \(")

    def test_haproxy(self):
        self.prepare("haproxy", 12)
        self.proxy.tenant_file.write_text("")
        self.proxy.sync.command += ["--dry-run", "--reconcile-interval", "200ms"]
        self.proxy.adopt(self.version)
        self.assert_counts_and_steers_nothing(
            self.proxy.sync.restart, lambda: self.proxy.driver.admin("show stat shop 4 -1").count(",DOWN")
        )
        self.assertNotIn("changed from CLI", self.proxy.driver.log())

    def test_varnish(self):
        self.prepare("varnish", 12)
        self.proxy.adopt(self.version)
        self.proxy.lines = self.proxy.lines.replace("attach()", "attach(dry_run = true)")
        self.proxy.write(self.version)
        self.assert_counts_and_steers_nothing(
            self.proxy.driver.reload, lambda: self.proxy.driver.admin("backend.list").count("sick")
        )

    def test_an_upstream_that_only_redirects_or_rejects_its_probes_is_named(self):
        self.prepare("nginx", 2)
        self.edge.init("--follow", "--health-path", "/health", "--from", self.proxy.file)
        self.edge.start_agent()
        for statuses, expected in (([302, 404], ["web"]), ([200, 404], []), ([302, 302], ["web"])):
            for origin, status in zip(self.origins, statuses, strict=True):
                origin.status = status

            def is_shown(expected=expected):
                return self.edge.status()["local"]["followed"][0]["coverage"].get("without_success", []) == expected

            wait_until(f"the upstreams {expected}", is_shown, 0.2)
        self.wait_for("web: no server answers the health path with a 2xx status", "status")

    def test_a_module_that_is_enabled_must_report(self):
        self.prepare("nginx", 2)
        self.proxy.adopt(self.version)
        self.edge.start_agent()
        self.wait_for("would cover 2 of 2 servers", "status")
        self.wait_for("Watchfire adds 4.0 probes/s", "status")
        self.proxy.has_watchfire = True
        self.proxy.write(self.version)
        self.wait_for("WatchfireIntegrationAbsent", "status")
        self.wait_for("the module does not report", "doctor")
        self.proxy.driver.start()
        self.wait_for("Watchfire covers 2 of 2 servers", "status")
        self.assertNotIn("WatchfireIntegrationAbsent", self.edge.command("status"))


class FourServers(unittest.TestCase):
    def measure(self):
        """Returns the probes per second that the origins receive."""
        for origin in self.origins:
            origin.probe_times.clear()
        started = time.monotonic()
        time.sleep(8)
        return sum(len(origin.probe_times) for origin in self.origins) / (time.monotonic() - started)

    def test_the_displayed_rates_match_the_origins_and_a_server_retires(self):
        self.origins = [self.enterContext(contextlib.closing(Origin(f"127.0.1.{n}"))) for n in range(1, 21)]
        homes = [Path(self.enterContext(tempfile.TemporaryDirectory(dir="/dev/shm"))) for _ in range(4)]
        # Two servers keep their own check.
        backend = haproxy_proxy.backend(self.origins, "check inter 2s").replace("2s", "1s", 8)
        backend = backend.replace("1s", "1s observe layer4", 2)
        proxies = [self.enterContext(haproxy_proxy.configure(home, backend, port=8000 + index).run()) for index, home in enumerate(homes)]
        alone = self.measure()
        pop = self.enterContext(Pop.run("", 4, f'[[origins.follow]]\nkind = "haproxy"\nfiles = ["{homes[0]}/haproxy.cfg"]\n'))
        for index, proxy in enumerate(proxies):
            command = haproxy_proxy.sync_command(proxy.socket, pop.home / f"table-{index}")
            self.enterContext(running(command, proxy.home / "sync.log"))
        for index in range(4):
            wait_until("the takeover", lambda index=index: "send 8.0 of" in pop.command("status", index=index).stdout, 0.2)
        text = pop.command("status").stdout
        displayed = re.search(r"sends (\d+) probes/s; its 4 proxies alone would send about (\d+)", text).groups()
        for shown, measured in zip(displayed, (self.measure(), alone), strict=True):
            print(f"displayed {shown} probes/s, and measured {measured:.1f}")
            self.assertAlmostEqual(int(shown) / measured, 1, delta=0.1)

        pop.command("drain", "--wait", index=3)
        pop.processes[3].terminate()
        wait_until("the departure", lambda: "its 3 proxies" in pop.command("status").stdout, 0.2)
        status = json.loads(pop.command("status", "--json").stdout)
        self.assertEqual((status["members"][3]["state"], status["up"]), ("left", 20))
