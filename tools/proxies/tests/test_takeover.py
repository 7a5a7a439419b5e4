"""Watchfire replaces only the checks of HAProxy that it reproduces, and that have passed."""

import contextlib
import subprocess
import time
import unittest

from proxies.fixtures import traffic
from proxies.fixtures.edge import Edge
from proxies.fixtures.haproxy_proxy import configure
from proxies.fixtures.nginx_proxy import get
from proxies.fixtures.sandbox import has_other_users, wait_until

FIRST, SECOND = "10.20.0.1:8080", "10.20.0.2:8080"
ROLE_CHECKS = "".join(
    f'[[origin]]\nname = "shop/s{n}"\nurl = "http://{address}/health"\ninterval = "200ms"\ntimeout = "1s"\n'
    for n, address in enumerate((FIRST, SECOND))
)


class Case(unittest.TestCase):
    def begin(self, keywords, settings="", origins=None):
        """Starts HAProxy, and an agent that follows it unless there are hand-written `origins`."""
        if not has_other_users():
            self.skipTest("acting as other users needs root")
        self.edge = edge = Edge(self.enterContext(contextlib.ExitStack()))
        self.origins = [traffic.Origin(f"10.20.0.{n}") for n in (1, 2)]
        self.addCleanup(lambda: [origin.close() for origin in self.origins])
        backend = f"backend shop\n balance roundrobin\n option httpchk GET /health\n default-server inter 200 {keywords}\n"
        self.haproxy = configure(edge.home, f"{backend} timeout check 1s\n server s0 {FIRST}\n server s1 {SECOND}\n", port=8000)
        self.enterContext(self.haproxy.run())
        if origins:
            edge.init()
            (edge.config.parent / "origins.d/own.toml").write_text(origins)
        else:
            edge.init("--follow", "--from", edge.home / "haproxy.cfg")
        edge.configure(settings)
        self.sync = edge.service("sync", [edge.program, "sync", "haproxy", self.haproxy.socket])

    def start(self):
        self.edge.start_agent()
        self.sync.start()

    def states(self):
        return [f"{server.health} {server.check}" for server in self.haproxy.servers().values()]

    def wait_for_states(self, *states):
        wait_until(str(states), lambda: self.states() == [*states], 0.05)

    def wait_for(self, text, *command):
        wait_until(text, lambda: text in " ".join(self.edge.command(*command).split()), 0.2)

    def reached(self):
        return {get(8000)[1] for _ in range(6)}


class Takeover(Case):
    def assert_needs_a_pass(self, settings, *states_after_a_pass):
        self.begin("check", settings)
        for origin in self.origins:
            origin.answer_probe = lambda head: 403 if b"watchfire" in head else 200
        self.start()
        self.wait_for("but the verdict is down", "doctor")
        self.assertEqual(self.states(), ["up enabled"] * 2)
        self.origins[0].answer_probe = lambda head: 200
        self.wait_for("1 up", "status")
        time.sleep(1)
        self.wait_for_states(*states_after_a_pass)

    def test_a_default_for_the_transport_is_no_deliberate_difference(self):
        self.assert_needs_a_pass("[defaults]\ndscp = 10", "up enabled", "up enabled")

    def test_an_expectation_applies_after_its_first_pass(self):
        self.assert_needs_a_pass('[defaults]\nexpect_body = "10."', "up disabled", "down disabled")

    def test_the_path_of_a_pool_applies_after_its_first_pass(self):
        self.assert_needs_a_pass('[[origins.follow.pool]]\nmatch = "shop"\npath = "/health?x"', "up disabled", "down disabled")

    def test_a_wrong_answer_ends_the_grace_after_a_maintenance(self):
        self.begin("no-check", origins=ROLE_CHECKS)
        self.origins[1].close()
        self.start()
        self.wait_for_states("up none", "down none")
        self.haproxy.admin("disable server shop/s1")
        time.sleep(2)
        self.haproxy.admin("enable server shop/s1")
        began = time.monotonic()
        time.sleep(2)
        self.assertEqual(self.states(), ["up none"] * 2)
        self.origins[1] = traffic.Origin("10.20.0.2")
        self.origins[1].status = 503
        self.wait_for_states("up none", "down none")
        self.assertLess(time.monotonic() - began, 9, "the grace of 10 s has run out instead")

    def test_a_command_without_effect_is_a_problem(self):
        self.begin("no-check", origins=ROLE_CHECKS)
        self.origins[1].status = 503
        self.start()

        def is_reported():
            self.haproxy.admin("set server shop/s1 health up")
            return "no lasting effect" in " ".join(self.edge.command("status").split())

        wait_until("the problem", is_reported)
        wait_until("the recovery", lambda: self.edge.status()["sync_processes"][0]["state"] == "working", 0.2)


class InitState(Case):
    """These tests need HAProxy 3.1 or later."""

    def setUp(self):
        if subprocess.run(["haproxy", "-cc", "version_atleast(3.1)"], check=False).returncode:
            self.skipTest("HAProxy has no init-state")

    def test_the_check_keeps_running_undisturbed(self):
        self.begin("check init-state fully-down")
        self.wait_for_states("up enabled", "up enabled")
        self.start()
        self.sync.restart()
        time.sleep(2)
        self.assertEqual(self.states(), ["up enabled"] * 2)
        self.assertNotIn("is stopping", self.haproxy.log())

    def assert_survives_a_hand_back(self, state):
        self.begin(f"check init-state {state}", origins=ROLE_CHECKS)
        self.origins[1].status = 503
        self.start()
        self.wait_for_states("up disabled", "down disabled")
        self.origins[1].answer_probe = lambda head: None if b"watchfire" in head else 200
        self.sync.stop()
        self.assertIn(FIRST, self.reached())
        wait_until("both servers", lambda: self.reached() == {FIRST, SECOND}, 0.1)

    def test_a_hand_written_origin_with_init_state_down(self):
        self.assert_survives_a_hand_back("fully-down")

    def test_a_hand_written_origin_with_init_state_up(self):
        self.assert_survives_a_hand_back("fully-up")
