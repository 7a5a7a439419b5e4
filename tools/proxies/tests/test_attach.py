"""`watchfire.attach()` replaces Varnish's probes exactly while their verdicts are current."""

import contextlib
import itertools
import json
import os
import random
import re
import time
from pathlib import Path

from proxies.fixtures import traffic, varnish_proxy
from proxies.fixtures.nginx_proxy import get
from proxies.fixtures.operated_server import Case, OperatedServerWithDns
from proxies.fixtures.sandbox import wait_until
from proxies.fixtures.zone import HOSTS

ATTACH = "watchfire.attach();"
POOL = "new health = watchfire.pool(at_least = 0);"


class Attached(Case):
    def setUp(self):
        super().setUp()
        self.begin("varnish")
        self.varnish = self.proxy.driver
        self.origins = list(self.site.origins.values())
        self.vcl = self.proxy.file.read_text()

    def use(self, vcl):
        self.proxy.file.write_text(vcl)
        self.varnish.reload()

    def controls(self):
        listed = json.loads(self.varnish.admin("backend.list", "-j", "-p"))[3].values()
        return [backend["watchfire"]["control"] for backend in listed if "watchfire" in backend]

    def wait_for_controls(self, *expected):
        wait_until(f"the controls {expected}", lambda: self.controls() == list(expected), 0.1)

    def wait_until_used(self, *indexes):
        def reached():
            return {body if status == 200 else status for status, body, _ in (get(8000) for _ in range(6))}

        expected = {self.origins[index].address for index in indexes} or {503}
        wait_until(f"requests to {expected}", lambda: reached() == expected, 0.1)

    def answer(self, index, varnish, watchfire):
        self.origins[index].answer_probe = lambda head: watchfire if b"user-agent" in head else varnish

    def test_no_switch_fails_a_request_or_revives_an_origin(self):
        for initial in (0, 3):
            self.site.origin(HOSTS[0], "503")
            self.use(self.vcl.replace("3; .threshold = 2;", f"6; .threshold = 3; .initial = {initial};"))
            self.site.wait_for_takeover()
            self.wait_until_used(1)
            with traffic.clients(8000, 100) as clients:
                self.site.stop("agent")
                wait_until("the probes", lambda: re.search(r"web1 +probe +\d/6", self.varnish.admin("backend.list")), 0.2)
                self.site.start("agent")
                self.site.wait_for_takeover()
            self.assertEqual(clients.failures, [])
        heads = []
        self.origins[1].answer_probe = heads.append
        wait_until("four probes", lambda: len(heads) > 3)
        self.assertEqual([head for head in heads if b"user-agent" not in head], [])

        self.varnish.admin("backend.set_health", "web1", "sick")
        self.wait_until_used()
        self.origins[0].client_status = 200
        self.varnish.admin("backend.set_health", "web0", "healthy")
        self.wait_until_used(0)
        self.varnish.admin("backend.set_health", "web?", "auto")
        self.edge.command("origin", "drain", "web1", "--yes")
        self.wait_until_used()
        self.site.stop("agent")
        self.origins[0].status = 200
        self.wait_until_used(0)

    def test_a_resumed_probe_needs_its_whole_threshold(self):
        self.use(self.vcl.replace("3; .threshold = 2;", "4; .threshold = 4;"))
        self.site.wait_for_takeover()
        self.site.origin(HOSTS[0], "503")
        self.wait_until_used(1)
        statuses = itertools.cycle([200, 200, 503])
        with traffic.clients(8000, 50) as clients:
            self.site.stop("agent")
            self.origins[0].answer_probe = lambda _: next(statuses)
            probes = len(self.origins[0].probe_times)
            wait_until("four probes", lambda: len(self.origins[0].probe_times) > probes + 3)
        self.assertEqual(clients.failures, [])

    def test_a_silent_backend_is_avoided_unless_the_vcl_names_it(self):
        self.edge.configure('[[origins.follow.pool]]\nmatch = "*"\navoid = true')
        self.site.watchfire_reload()
        slow = self.vcl.replace("3; .threshold = 2;", "60; .threshold = 1;")
        named = slow.replace("sub vcl_recv {", 'sub vcl_recv { if (req.url == "/x") { set req.backend_hint = web0; }')
        for vcl, is_avoided in ((slow, True), (named, False)):
            self.use(vcl)
            self.wait_for_controls("watchfire", "watchfire")
            time.sleep(2)
            self.origins[0].hangs = True
            time.sleep(2)
            self.assertEqual("is avoided" in self.varnish.admin("backend.list", "-p"), is_avoided)
            if is_avoided:
                self.wait_until_used(1)
            self.origins[0].hangs = False
            self.wait_until_used(0, 1)

    def test_an_avoided_backend_returns_while_the_other_is_late(self):
        def is_avoided():
            return "is avoided" in self.varnish.admin("backend.list", "-p")

        def returned():
            return [pool for entry in self.edge.status()["integrations"] for pool in entry["returned"]]

        self.edge.configure('[[origins.follow.pool]]\nmatch = "*"\navoid = true')
        self.site.watchfire_reload()
        self.use(self.vcl.replace("3; .threshold = 2;", "60; .threshold = 1;"))
        self.wait_for_controls("watchfire", "watchfire")
        # Only the probes hang, so that this origin can still serve.
        self.origins[0].probe_delay_s = 30
        wait_until("the avoidance", is_avoided, 0.1)
        with traffic.clients(8000, 100) as clients:
            self.assertEqual(clients.sample(20), {self.origins[1].address})
            self.origins[1].client_delay_s = 0.7
            wait_until("a request", lambda: clients.served[self.origins[0].address], 0.1)
            wait_until("the status", lambda: returned() == [{"pool": "shop", "servers": 1, "reason": "strained"}], 0.2)
            self.origins[1].client_delay_s = 0
            wait_until("the avoidance", is_avoided, 0.1)
        self.assertEqual(clients.failures, [])

    def test_a_verdict_applies_only_to_a_vcl_that_has_its_probe(self):
        self.site.retire("b")
        wrapped = re.sub(r"\((web\d)\)", r"(health.wrap(\1))", self.vcl)
        for index, vcl in enumerate([self.vcl, wrapped.replace(ATTACH, POOL), wrapped.replace(ATTACH, ATTACH + POOL)]):
            self.use(vcl)
            self.wait_for("2 up", "status")
            self.proxy.file.write_text(vcl.replace("health?a", "health?b"))
            self.varnish.admin("vcl.load", f"wrong{index}", str(self.proxy.file))
            self.varnish.admin("vcl.use", f"wrong{index}")
            self.wait_for("2 down", "status")
            self.wait_until_used()
            self.varnish.admin("vcl.use", self.varnish.active)
            self.assertEqual(get(8000)[0], 200)
            self.wait_for("2 up", "status")
        self.site.wait_for_takeover()
        self.use(re.sub("probe default.*", "", self.vcl))
        wait_until("the deletion", lambda: "web0" not in self.edge.command("table", "dump"), 0.2)

    def test_the_probe_objects_to_a_wrong_verdict(self):
        for index in (0, 1):
            self.answer(index, 200, 404)
        self.wait_for("web0 passes, but the verdict is down", "doctor")
        self.wait_until_used(0, 1)
        # A role check that passes on every server must not replace the probe of the primary either.
        self.answer(0, 200, 200)
        self.answer(1, 503, 200)
        self.wait_for("web1 fails, but the verdict is up", "doctor")
        self.assertEqual(self.controls(), ["unproven"] * 2)
        self.answer(0, 503, 200)
        self.answer(1, 200, 200)
        self.wait_until_used(1)
        self.answer(0, 200, 200)
        self.site.wait_for_takeover()

    def test_every_form_of_a_backend_and_an_untested_version(self):
        Path("/proc/sys/net/ipv6/ip_nonlocal_bind").write_text("1")
        self.site.start_origin("fd20::1", 8080)
        pace = ".interval = 0.45s; .threshold = 1;"
        plain = f'.probe = {{ .url = "/health"; {pace} }}'
        request = '"HEAD /health HTTP/1.1" "Host: shop" "Connection: close"'
        forms = [
            f'.host = "[fd20::1]:8080"; {plain}',
            f'.host = "{HOSTS[0]}"; .port = "8080"; .host_header = "shop"; {plain}',
            f'.host = "{HOSTS[0]}:8080"; .probe = {{ .request = {request}; .expected_response = 200; {pace} }}',
            f'.host = "{HOSTS[0]}"; .port = "8080"; .probe = {{ {pace} }}',
            f'.host = "{HOSTS[2]}:8080";',
            f'.host = "{HOSTS[0]}:8080"; {plain}',
        ]
        self.edge.configure('[[origins.follow.pool]]\nmatch = "web4"\npath = "/health"\ninterval = "500ms"')
        self.site.watchfire_reload()
        backends = "".join(f"backend web{n} {{ {form} }}\n" for n, form in enumerate(forms))
        init = 'watchfire.attach(except = "*5"); new shop = directors.shard();'
        init += "".join(f"shop.add_backend(web{n});" for n in range(len(forms)))
        self.use(varnish_proxy.program(backends, init, "web4"))
        self.wait_for_controls(*["watchfire"] * 5)
        self.assertEqual(self.proxy.checked_servers(), ["web5"])
        self.assertEqual(json.loads(self.varnish.get("/status"))["attached"][0]["address"], "[fd20::1]:8080")
        self.assertIn("Varnish sends no probe", self.varnish.admin("backend.list", "-p"))
        self.origins[2].status = 503
        self.wait_until_used()
        self.site.stop("agent")
        self.wait_until_used(2)

        self.site.start("agent")
        self.varnish.vmod_dir = self.varnish.build("-DWF_CAN_HOOK=0")
        self.site.restart_proxies()
        self.wait_for("attach() has no effect", "doctor")
        self.assertIn("attach() has no effect", self.varnish.log())
        self.assertEqual(len(self.proxy.checked_servers()), len(forms))

    def test_loads_and_random_faults_cause_no_failure_and_no_leak(self):
        reports = self.edge.home / "reports"
        reports.mkdir()
        self.varnish.sanitize(reports)
        self.site.hosts(*HOSTS)
        self.site.restart_proxies()
        self.wait_until_used(0, 1, 2, 3)
        # Cleanups also run if a crash of Varnish has failed a command.
        self.addCleanup(lambda: self.assertNotRegex(self.varnish.log(), "Panic|died"))
        self.addCleanup(lambda: self.assertEqual(self.varnish.read_findings(reports), []))
        self.maxDiff = None
        draw = random.Random(1)
        with traffic.clients(8000, 40, keep_alive=True) as clients:
            for load in range(int(os.environ.get("WATCHFIRE_LOADS", "6"))):
                draw.choice(self.origins[1:]).status = draw.choice([200, 503])
                if draw.random() < 0.1:
                    self.site.path(draw.choice("ab"))
                if draw.random() < 0.25:
                    was_running = self.edge.agent.is_running
                    self.edge.agent.process.kill()
                    (self.site.stop if was_running else self.site.start)("agent")
                self.varnish.use(probed="web0")
                if load % 10 == 0:
                    self.varnish.admin("vcl.load", f"spare{load}", str(self.proxy.file), "cold")
                    for state in ("warm", "cold", "warm"):
                        self.varnish.admin("vcl.state", f"spare{load}", state)
                    self.varnish.admin("vcl.discard", f"spare{load}")
                time.sleep(draw.random() / 5)
        self.assertEqual(clients.failures, [])
        self.varnish.discard_all()
        self.assertNotIn("/run/watchfire/table", Path(f"/proc/{self.varnish.child_pid()}/maps").read_text())
        self.varnish.stop()


class HostNames(Case):
    def test_the_agent_checks_the_address_of_the_active_vcl(self):
        site = OperatedServerWithDns(self.enterContext(contextlib.ExitStack()), ["varnish"])
        self.edge = site.edge
        site.answer_with(HOSTS[2:3])
        self.wait_for(f"web0/{HOSTS[1]}:", "table", "dump")
        proxy = site.proxies[0]
        proxy.driver.admin("vcl.load", "moved", str(proxy.file))
        proxy.driver.admin("vcl.use", "moved")
        site.wait_for_takeover()
        self.assertEqual(re.findall(r"web0/([\d.]+)", self.edge.command("table", "dump")), HOSTS[2:3])
        self.assertEqual(site.agent_queries, 0)
