"""The proxy is the authority: it reports its loads, and its own check can object to a converted one."""

import contextlib
import socket
import subprocess
import time

from proxies.fixtures import traffic
from proxies.fixtures.edge import TABLE, TENANT_USER, Edge, as_user
from proxies.fixtures.followed_proxies import INTERVAL_S, RISE, FollowedProxy, Version
from proxies.fixtures.nginx_proxy import get
from proxies.fixtures.operated_server import Case, OperatedServer
from proxies.fixtures.sandbox import wait_until
from proxies.fixtures.zone import HOSTS
from proxies.harness.scenario import Event
from proxies.scenarios import operations
from proxies.tests.scenario_case import assert_passes


class Loads(Case):
    def wait_for_own_checks(self, cause):
        self.wait_for(cause, "status", "--all")
        wait_until("HAProxy's own checks", lambda: len(self.proxy.checked_servers()) == 2)

    def test_own_checks_run_exactly_while_the_loaded_check_is_unknown(self):
        site = self.begin("haproxy")
        site.edit(path="/health?b", mode=0o640)
        site.reload()
        self.wait_for_own_checks("does not know the loaded version")
        site.mode("644")
        site.wait_for_takeover()

        site.toggle("uses_variable")
        site.reload()
        self.wait_for_own_checks("value of the variable HEALTH")
        text = self.edge.config.read_text()
        self.edge.config.write_text(text.replace('kind = "haproxy"', 'kind = "haproxy"\nenv.HEALTH = "/health?env"'))
        site.watchfire_reload()
        site.wait_for_takeover()

        site.stop("agent")
        site.reload()
        site.rewrite()
        site.start("agent")
        self.wait_for_own_checks("does not know the loaded version")

    def test_a_reload_a_staged_edit_and_a_tenant_resume_no_check(self):
        site = self.begin("haproxy")
        site.toggle("exceeds_quota")
        site.reload()
        self.wait_for("other tenants are not affected", "status")
        site.tenant_file()
        self.wait_for("tenant.toml", "status")
        site.path("b")
        site.watchfire_reload()
        self.assertEqual(site.origins["10.20.0.1"].probes["/health?b"], 0)
        self.assertNotRegex(self.proxy.sync.log.read_text(), "enabled HAProxy's own check.*shop")
        site.reload()
        self.wait_for("/health?b", "why", "shop/s0")

    def test_a_tenant_cannot_steer_a_server_that_has_no_origin(self):
        # This `downinter` is below the quota's minimum.
        steps = "tenant_file, timing 1 1 0.2, reload, wait 2, stop agent, start agent, wait, tenant_file"
        scenario = operations.create("tenant", "haproxy", steps.split(", "))
        last = [event for event in scenario.events if event.kind == "add_tenant_origins"][-1]
        scenario.events.append(Event(last.at_s, "await_output", {"words": "status --all", "text": "its tenant exceeds a quota"}))
        assert_passes(scenario)

    def test_a_dry_run_reports_loads(self):
        site = self.begin("haproxy")
        self.proxy.sync.command = [*self.proxy.sync.command, "--dry-run"]
        self.proxy.sync.restart()
        site.hosts("10.20.0.1", "10.20.0.2", "10.20.0.3")
        site.reload()
        self.wait_for("shop/s2", "table", "dump")

    def test_only_a_load_that_nginx_accepts_applies(self):
        site = self.begin("nginx")
        self.wait_for("Watchfire covers 2 of 2 servers", "doctor")
        site.hosts("10.20.0.1", "10.20.0.3")
        site.rejected_reload()
        site.watchfire_reload()
        self.assertNotIn("10.20.0.3", self.edge.command("table", "dump"))
        site.reload()
        self.wait_for("web/10.20.0.3", "table", "dump")

    def test_envoy_reports_the_loads_of_a_cluster_file(self):
        site = self.begin("envoy")
        self.wait_for("Watchfire covers 2 of 2 servers", "doctor")
        site.hosts("10.20.0.1", "10.20.0.3")
        site.rejected_reload()
        site.watchfire_reload()
        self.assertNotIn("10.20.0.3", self.edge.command("table", "dump"))
        site.reload()
        self.wait_for("api/10.20.0.3", "table", "dump")

    def test_an_invalid_or_untrusted_message_is_counted_and_changes_nothing(self):
        site = self.begin("nginx")
        self.wait_for("Watchfire covers 2 of 2 servers", "doctor")
        site.hosts("10.20.0.1", "10.20.0.3")
        time.sleep(0.1)
        now_ms = time.time_ns() // 1_000_000
        hello = b"hello\tnginx\ttest\t\n\0"
        load = hello + f"load\t{self.proxy.file}\t{now_ms} {now_ms}\n".encode()
        rejected = [(TENANT_USER, load), (0, load + b"load\tx\tnever\n"), (0, load + b"\xff"), (0, b"x" * 9000)]
        for user, message in rejected:
            command = [*as_user(user), "socat", "-t5", "-", f"UNIX-CONNECT:{TABLE}.link"]
            subprocess.run(command, input=message + b"\0", capture_output=True, check=False)
        self.assertEqual(self.edge.status()["counters"]["integration_messages_rejected"], len(rejected))
        self.assertNotIn("10.20.0.3", self.edge.command("table", "dump"))
        with socket.socket(socket.AF_UNIX) as root:
            root.connect(f"{TABLE}.link")
            root.sendall(load + b"\0")
            self.wait_for("web/10.20.0.3", "table", "dump")


class Switches(Case):
    def test_a_deployment_fails_no_more_requests_than_with_the_proxy_alone(self):
        steps = ["timing 4 1 0.5", "reload", "deploy maintenance", f"hosts {HOSTS[0]}", "reload", "deploy restart"]
        assert_passes(operations.create("deployment", "haproxy", steps))

    def test_overrides_act_alike_in_both_proxies(self):
        site = OperatedServer(self.enterContext(contextlib.ExitStack()), ["haproxy", "varnish"])

        def wait_until_reached(host):
            for proxy in site.proxies:
                wait_until(f"{proxy.name}", lambda port=proxy.port: {get(port)[1] for _ in range(4)} == {f"{host}:8080"}, 0.1)

        # The forced origin fails its probes, and the other one passes them.
        site.origins[HOSTS[0]].status = 503
        wait_until_reached(HOSTS[1])
        for verb, names in (("up", ["shop/s0", "web0"]), ("down", ["shop/s1", "web1"])):
            for name in names:
                site.edge.command("origin", verb, name, "--yes")
        wait_until_reached(HOSTS[0])
        site.stop("agent")
        # The table becomes stale, and the proxies' checks have time to change twice.
        time.sleep(7)
        wait_until_reached(HOSTS[0])


# The agent converts a copy of HAProxy's file, in which each backend has one of these replacements.
CORRUPTIONS = {
    "path": ("/health?role", "/health?other"),
    "port": ("check port 8080", "check port 8081"),
    "host": ("role.test", "other.test"),
    "status": ("status 200,202", "status 200,429"),
}


class WrongConversions(Case):
    def start(self, answers, *init_options):
        """`answers` has the statuses with which each origin answers the right check and a wrong one."""
        self.edge = Edge(self.enterContext(contextlib.ExitStack()))
        self.answers = answers
        for index in range(2):
            for port in (8080, 8081):
                origin = traffic.Origin(f"10.20.0.{index + 1}", port)
                origin.answer_probe = lambda head, n=index, p=port: self.answers[n][p == 8081 or b"other" in head]
                self.addCleanup(origin.close)
        self.proxy = FollowedProxy(self.edge, "haproxy", 8000, True)
        self.proxy.write(Version())
        right = wrong = self.proxy.render(Version()).partition("listen")[0]
        self.ports = range(8000, 8000 + len(CORRUPTIONS))
        for port, (name, replacement) in zip(self.ports, CORRUPTIONS.items(), strict=True):
            text = f"listen {name}\n bind 127.0.0.1:{port}\n balance roundrobin\n option httpchk\n"
            text += " http-check send meth GET uri /health?role hdr Host role.test\n http-check expect status 200,202\n"
            text += "".join(f" server s{n} 10.20.0.{n}:8080 check port 8080 inter 500 fall 2\n" for n in (1, 2))
            right += text
            wrong += text.replace(*replacement)
        self.proxy.file.write_text(right)
        (self.edge.home / "wrong.cfg").write_text(wrong)
        self.edge.init(*init_options, "--from", self.edge.home / "wrong.cfg")
        self.proxy.driver.start()
        self.proxy.sync.start()

    def wait_for_disputes(self, count):
        def disputes():
            return sum(len(integration["disputes"]) for integration in self.edge.status()["integrations"])

        wait_until(f"{count} disputes", lambda: disputes() == count, 0.3)

    def reached(self):
        responses = [get(port) for port in self.ports for _ in range(2)]
        return {body if status == 200 else status for status, body, _ in responses}

    def count_replaced(self):
        return sum(server.check == "disabled" for server in self.proxy.driver.servers().values())

    def test_no_request_fails_when_watchfire_starts_with_a_wrong_snapshot(self):
        self.start([(202, 404)] * 2, "--snapshot")
        clients = [self.enterContext(traffic.clients(port, 20)) for port in self.ports]
        self.edge.start_agent()
        # A snapshot's verdict of another port never applies, so three backends remain.
        self.wait_for_disputes(6)
        self.assertEqual([failure for client in clients for failure in client.failures], [])
        for command in (["status", "--all"], ["doctor"], ["why", "path/s1"]):
            text = " ".join(self.edge.command(*command).split())
            self.assertRegex(text, r"path/s1 passes \(L7OK\), but the verdict is down.*watchfire check path/s1")

        snapshot = next(self.edge.config.parent.glob("origins.d/*.toml"))
        snapshot.write_text(snapshot.read_text().replace("rise = 2", "rise = 3"))
        wait_until("the edited snapshot", lambda: self.count_replaced() == 6)

    def test_no_replica_stays_up(self):
        self.start([(200, 200), (429, 200)], "--follow")
        self.edge.start_agent()
        self.wait_for_disputes(4)
        self.assertEqual(self.reached(), {"10.20.0.1:8080"})
        self.answers.reverse()
        wait_until("the failover", lambda: self.reached() == {"10.20.0.2:8080"}, 0.1)
        self.wait_for_disputes(4)
        self.assertNotIn("disabled HAProxy's own check", self.proxy.sync.log.read_text())

    def test_a_later_difference_ends_after_rise_own_probes(self):
        self.start([(200, 200)] * 2, "--follow")
        self.edge.start_agent()
        wait_until("the agreement", lambda: self.count_replaced() == 8)
        self.answers = [(202, 404)] * 2
        self.wait_for("8 down", "status")
        began = time.monotonic()
        wait_until("the recovery", lambda: not self.count_replaced() and 503 not in self.reached())
        self.assertLess(time.monotonic() - began, (RISE + 1) * INTERVAL_S + 2)
        self.wait_for_disputes(8)
        self.answers = [(200, 200)] * 2
        wait_until("the new agreement", lambda: self.count_replaced() == 8)
        self.wait_for_disputes(0)

    def test_an_agreement_outlasts_restarts(self):
        self.start([(200, 200)] * 2, "--follow")
        self.edge.start_agent()
        state = self.edge.state_dir
        wait_until("the record", lambda: any(len(file.read_text().split()) == 10 for file in state.glob("*.link-*json")))
        self.proxy.sync.stop()
        self.edge.agent.restart()
        # Without its own probes, HAProxy cannot agree again.
        self.proxy.file.write_text(self.proxy.file.read_text().replace("inter 500", "inter 1d"))
        self.proxy.driver.reload()
        self.proxy.sync.start()
        wait_until("the takeover", lambda: self.count_replaced() == 8)
