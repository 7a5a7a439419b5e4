"""Agents that crash or restart, while the proxy's own check would accept a replica that is Down."""

import contextlib
import time
import unittest

from proxies.fixtures import haproxy_proxy, traffic
from proxies.fixtures.pop import DOWN, UP, Pop, origins_file
from proxies.fixtures.sandbox import wait_until
from proxies.fixtures.sync_unit import SyncUnit

DEFAULTS = '[defaults]\npath = "/health"\ninterval = "2s"\ntimeout = "2s"\n'
AGENTS = 3
# A verdict stays current without an owner for a period, a timeout and 4 s.
EXPIRY_S = 10


def have_checks_ended(haproxy):
    """Returns whether every check is configured, but neither enabled nor running."""
    return {row[13] for row in haproxy.read_states("shop")} == {"2"}


class RoleCheck(unittest.TestCase):
    def setUp(self):
        stack = self.enterContext(contextlib.ExitStack())
        self.primary, *self.replicas = pool = [traffic.Origin(f"127.0.1.{n}") for n in range(1, 13)]
        # HAProxy's own checks go to this listener, so they always pass and can be counted.
        self.checked = traffic.Origin("127.0.2.1")
        for origin in [*pool, self.checked]:
            stack.callback(origin.close)
        for replica in self.replicas:
            replica.status = 503
        names = {f"shop/s{n}": origin.address for n, origin in enumerate(pool)}
        self.pop = stack.enter_context(Pop.run(DEFAULTS + origins_file(names), AGENTS))
        for name in names:
            self.pop.table.wait_for(name, UP if name == "shop/s0" else DOWN)
        self.wait_for_owners()

        home = self.pop.home / "haproxy"
        home.mkdir()
        backend = "backend shop\n    option httpchk GET /health\n" + "".join(
            f"    server s{n} {origin.address} check inter 200ms addr {self.checked.host}\n"
            for n, origin in enumerate(pool)
        )
        haproxy = stack.enter_context(haproxy_proxy.configure(home, backend).run())
        stack.enter_context(SyncUnit(home, f"--table {self.pop.table_path}").run())
        expected = [("up", "disabled")] + [("down", "disabled")] * len(self.replicas)
        # A check that is running when it is disabled can still mark its server up.
        wait_until("the end of HAProxy's checks", lambda: have_checks_ended(haproxy))
        wait_until("the verdicts", lambda: [it[:2] for it in haproxy.servers("shop").values()] == expected)
        self.clients = stack.enter_context(traffic.clients(haproxy_proxy.PORT, rate=50))
        self.clients.sample(10)
        self.checks = self.checked.probes.total()

    def wait_for_owners(self):
        wait_until("checks on every agent", lambda: len(set(self.pop.owners().values())) == AGENTS, 0.2)

    def restart(self, index):
        self.pop.processes[index].terminate()
        self.pop.processes[index].wait()
        self.pop.start(index)
        self.wait_for_owners()

    def assert_only_the_primary_has_served(self):
        time.sleep(EXPIRY_S)
        self.assertEqual(set(self.clients.served), {self.primary.address})
        self.assertEqual(self.clients.failures, [])

    def test_a_crash_of_another_agent_resumes_no_check(self):
        self.pop.kill(1)
        self.assert_only_the_primary_has_served()
        self.assertEqual(self.checked.probes.total(), self.checks)

    def test_a_rolling_restart_sends_no_request_to_a_replica(self):
        for index in range(1, AGENTS):
            self.restart(index)
        self.assertEqual(self.checked.probes.total(), self.checks)
        self.restart(0)
        self.assert_only_the_primary_has_served()
