"""The agent checks the addresses that the proxy uses."""

import contextlib
import json
import time

from proxies.fixtures import traffic
from proxies.fixtures.operated_server import Case, OperatedServerWithDns
from proxies.fixtures.sandbox import wait_until
from proxies.fixtures.zone import FLEET, HOSTS, UNROUTABLE_HOST
from proxies.scenarios import operations
from proxies.tests.scenario_case import assert_passes


class Announced(Case):
    def begin(self, proxy):
        self.site = OperatedServerWithDns(self.enterContext(contextlib.ExitStack()), [proxy])
        self.edge = self.site.edge
        self.proxy = self.site.proxies[0]
        self.wait_for_entries(HOSTS[:2])
        return self.site

    def entries(self, prefix=""):
        """Returns the verdict of each address entry, by its IP address."""
        origins = json.loads(self.edge.command("table", "dump", "--json"))["origins"]
        verdicts = {origin["name"]: origin["verdict"] for origin in origins if origin["name"].startswith(prefix)}
        hosts = {name: name.rpartition("/")[2].rpartition(":")[0].strip("[]") for name in verdicts}
        return {host: verdicts[name] for name, host in hosts.items() if host[-1:].isdigit()}

    def wait_for_entries(self, up, down=(), prefix=""):
        expected = dict.fromkeys(up, "up") | dict.fromkeys(down, "down")
        wait_until(f"the entries {expected}", lambda: self.entries(prefix) == expected, 0.2)

    def start_clients(self):
        return self.enterContext(traffic.clients(self.proxy.port, 100))

    def wait_until_served_by(self, clients, hosts):
        expected = {f"{host}:{self.proxy.named_port}" for host in hosts}
        wait_until(f"requests to {hosts}", lambda: clients.sample(30) == expected)

    def test_haproxy_announces_only_its_addresses_and_they_outlast_restarts(self):
        site = self.begin("haproxy")
        site.answer_with(FLEET[:20])
        wait_until("four of the addresses", lambda: len(self.entries().keys() & FLEET) == 4, 0.2)
        used = list(self.entries())
        self.assertEqual(len(used), 4)
        self.wait_for_entries(used)
        site.stop("sync")
        site.stop("agent")
        self.edge.start_agent()
        self.assertEqual(self.entries(), dict.fromkeys(used, "up"))
        site.answer_with(HOSTS)
        site.start("sync")
        self.wait_for_entries(HOSTS)
        self.wait_for("announces its addresses", "why", "shop")
        self.assertEqual(site.agent_queries, 0)

    def test_without_an_announcement_dns_supplies_the_preferred_family(self):
        site = self.begin("haproxy")
        site.stop("sync")
        site.stop("agent")
        for file in self.edge.state_dir.glob("*.announced"):
            file.unlink()
        site.answer_with([HOSTS[2], "fd20::1"])
        self.edge.start_agent()
        self.wait_for_entries(["fd20::1"])

    def test_a_rollback_leaves_no_down_entry_of_a_hand_written_origin(self):
        site = self.begin("nginx")
        origin = '[[origin]]\nname = "own"\naddress = "own.test:8080"\naddresses = "each"\npath = "/health"\n'
        (self.edge.config.parent / "origins.d/own.toml").write_text(origin + 'interval = "500ms"\n')
        for hosts, entries in ((HOSTS[:2], HOSTS[:2]), (HOSTS[2:], HOSTS[2:]), (HOSTS[:2], HOSTS)):
            site.answer_with(hosts, ttl_s=4)
            self.wait_for_entries(entries, prefix="own")
        site.origins[HOSTS[3]].status = 404
        self.wait_for_entries(HOSTS[:3], prefix="own")

    def test_nginx_excludes_a_dead_address_that_dns_has_withdrawn(self):
        site = self.begin("nginx")
        site.answer_with(HOSTS[2:])
        site.origin(HOSTS[0], "503")
        self.wait_for_entries(HOSTS[1:2], HOSTS[:1])
        clients = self.start_clients()
        self.wait_until_served_by(clients, HOSTS[1:2])
        self.assertEqual(clients.failures, [])

        origin = '[[origin]]\nname = "web/own"\naddress = "nginx.test:8080"\naddresses = "announced"\n'
        (self.edge.config.parent / "origins.d/own.toml").write_text(origin)
        self.wait_for_entries(HOSTS[:2], prefix="web/own")
        site.answer_with([*HOSTS[2:], "127.0.0.9"])
        site.reload()
        self.wait_for_entries(HOSTS[2:])
        self.assertIn("may not probe the others", self.edge.agent.log.read_text())
        self.assertEqual(site.agent_queries, 0)

    def test_envoy_keeps_its_hosts_through_bad_answers_and_follows_a_move_without_an_agent(self):
        site = self.begin("envoy")
        clients = self.start_clients()
        site.answer_with([])
        time.sleep(1.5)
        site.origin(HOSTS[2], "503")
        site.answer_with([HOSTS[2], UNROUTABLE_HOST])
        self.wait_for_entries(HOSTS[:2], [HOSTS[2], UNROUTABLE_HOST])
        site.answer_with(HOSTS[:2])
        self.wait_for_entries(HOSTS[:2])
        site.stop("agent")
        site.answer_with(FLEET[:2])
        self.wait_until_served_by(clients, FLEET[:2])
        self.assertEqual(clients.failures, [])

    def test_envoy_keeps_announcing_after_it_has_rejected_an_update(self):
        site = self.begin("envoy")
        # Envoy creates the health checker before it finds that the load balancer is invalid.
        self.proxy.lines += "lb_policy: RING_HASH\nring_hash_lb_config: {minimum_ring_size: 2048, maximum_ring_size: 1024}\n"
        site.rewrite()
        site.reload()
        wait_until("the rejection", lambda: "rejected" in self.proxy.driver.log())
        site.origin(HOSTS[3], "503")
        site.answer_with(HOSTS[2:])
        wait_until("the new addresses", lambda: {HOSTS[2]: "up", HOSTS[3]: "down"}.items() <= self.entries().items(), 0.2)

    def test_envoy_drops_unchecked_hosts_beyond_the_limit(self):
        site = self.begin("envoy")
        hosts = [f"10.20.2.{n}" for n in range(1, 97)]
        for host in hosts:
            site.start_origin(host, self.proxy.named_port)
        clients = self.start_clients()
        for end in range(16, len(hosts) + 1, 16):
            site.answer_with(hosts[end - 16 : end])
            self.wait_for_entries((HOSTS[:2] + hosts[:end])[-64:])
        wait_until("64 matches", lambda: any(
            integration["matched"] == integration["servers"] == 64 for integration in self.edge.status()["integrations"]
        ), 0.2)
        self.assertEqual(self.edge.agent.log.read_text().count("that is the limit"), 1)
        self.assertEqual(clients.failures, [])

    def test_envoy_drops_a_removed_host_in_panic_mode(self):
        steps = "origin 10.20.0.2 503, dns fixed 5 272, origin 10.20.0.3 503, hot_restart, dns unroutable 10 133, wait 2, dns fixed 2 275"
        assert_passes(operations.create("panic", "envoy", steps.split(", ")))
