"""Faults between the servers and the origins: local verdicts, lost uplinks and lost data centres."""

import contextlib
import datetime
import functools
import json
import time
import unittest
import urllib.error
import urllib.request

from proxies.drivers.haproxy import Haproxy
from proxies.fixtures import (
    envoy_proxy,
    haproxy_proxy,
    network,
    nginx_proxy,
    traffic,
    varnish_proxy,
)
from proxies.fixtures.network import REFUSE
from proxies.fixtures.pop import DOWN, UP, Pop, Table, origins_file
from proxies.fixtures.sandbox import need, wait_until
from proxies.fixtures.sync_unit import SyncUnit

DEFAULTS = '[defaults]\npath = "/health"\ninterval = "1s"\nfast_interval = "200ms"\ntimeout = "1s"\n'
CONFIG = '[reports]\nsocket = "reports-{index}.sock"\n[metrics]\nlisten = "0.0.0.0:9946"\n'
SOURCE = network.uplink_address(0)


def get(path, server=0):
    """Returns the status and the body of a page of a server's metrics listener."""
    try:
        with urllib.request.urlopen(f"http://10.1.0.{server + 1}:9946{path}") as page:
            return page.status, page.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()


@functools.cache
def create_network():
    need("nft", "apt install nftables")
    return network.create(3), [network.start_origin(f"10.20.{n + 1}.1") for n in range(40)]


class PathTest(unittest.TestCase):
    """Three agents check 40 origins. The proxies use three origins that their own agent does not probe."""

    def start_pop(self, config="", further=()):
        hosts, origins = create_network()
        self.origins = [*origins, *further]
        self.stack = self.enterContext(contextlib.ExitStack())
        self.addCleanup(network.set_filter, [])
        definitions = origins_file({it.address: it.address for it in self.origins})
        self.pop = Pop(self.stack, DEFAULTS + definitions, hosts, config + CONFIG)
        self.tables = [Table(self.pop.home / f"table-{n}") for n in range(3)]
        self.wait_for_downs([])
        wait_until("checks on every agent", lambda: len(set(self.pop.owners().values())) == 3, 0.2)
        owners = self.pop.owners()
        self.pool = [it for it in self.origins if owners[it.address] == 2][:3]

    def start_proxy(self, stack, proxy):
        """Starts a proxy that reports its failures, and returns its directory."""
        home = self.pop.home / proxy
        home.mkdir()
        table, reports = self.pop.table_path, self.pop.reports_path
        if proxy == "HAProxy":
            stack.enter_context(haproxy_proxy.configure(home, haproxy_proxy.backend(self.pool, "check inter 1s")).run())
            stack.enter_context(SyncUnit(home, f"--table {table}").run())
        elif proxy == "nginx":
            http = f"watchfire; watchfire_reports {reports}; watchfire_report_statuses 403 500 502-504;"
            http += f"upstream shop {{ {nginx_proxy.servers(self.pool)} }} server {{ listen 8000; location / {{ proxy_pass http://shop; }} }}"
            stack.enter_context(nginx_proxy.configure(home, table, http, main="").run())
        elif proxy == "Envoy":
            envoy = envoy_proxy.Resources(reports=str(reports), **envoy_proxy.HOLDING)
            envoy.cluster.pop("outlier_detection")
            envoy.listener = envoy_proxy.listener(reports=True, retry_policy={"retry_on": "connect-failure"})
            stack.enter_context(envoy.run(self.pop, self.pool))
        else:
            probe = '.probe = { .url = "/health"; .interval = 1s; .timeout = 1s; .window = 4; .threshold = 2; }'
            backends = "".join(varnish_proxy.backend(f"shop{n}", origin, probe) for n, origin in enumerate(self.pool))
            init = f'watchfire.attach("{table}", "{reports}"); new shop = directors.round_robin();'
            init += "".join(f"shop.add_backend(shop{n});" for n in range(len(self.pool)))
            stack.enter_context(varnish_proxy.configure().run_vcl(varnish_proxy.program(backends, init)))
        return home

    def verdicts(self, origin):
        return [table.verdict(origin.address) for table in self.tables]

    def wait_for_downs(self, downs):
        def holds():
            return all(self.verdicts(it) == [DOWN if it in downs else UP] * 3 for it in self.origins)

        wait_until(f"{len(downs)} origins that are Down", holds, 0.1)

    def block(self, origin, rule):
        network.set_filter([f"{network.from_server(0)} {network.to([origin])} {rule}"])

    def report_until_down(self, origin):
        def is_down():
            self.pop.command("origin", "report", origin.address)
            return self.verdicts(origin) == [DOWN, UP, UP]

        wait_until("a local Down", is_down, 0.5)


class LocalVerdicts(PathTest):
    def test_each_reporting_proxy_avoids_an_origin_that_blocks_its_server(self):
        self.start_pop()
        refusing, denying, working = self.pool
        self.addCleanup(denying.denied.clear)
        for proxy in ("HAProxy", "nginx", "Varnish"):
            with self.subTest(proxy), contextlib.ExitStack() as stack:
                self.start_proxy(stack, proxy)
                clients = stack.enter_context(traffic.clients(8000, rate=60))
                self.assertEqual(clients.sample(12), traffic.addresses(self.pool))
                self.block(refusing, REFUSE)
                denying.denied.add(SOURCE)
                for origin in (refusing, denying):
                    self.tables[0].wait_for(origin.address, DOWN)
                    self.assertEqual(self.verdicts(origin), [DOWN, UP, UP])
                self.assertEqual(clients.sample(30), {working.address})
                requests = denying.requests
                clients.sample(12)
                self.assertEqual(denying.requests, requests)
                network.set_filter([])
                denying.denied.clear()
                self.wait_for_downs([])

    def test_a_local_down_names_the_source_and_yields_to_an_override(self):
        self.start_pop()
        origin = self.pool[0]
        self.block(origin, "drop")
        self.report_until_down(origin)
        expected = f"edge-0 has failed to reach {origin.address} ({origin.address}) from {SOURCE}"
        self.assertIn(expected, self.pop.command("status").stdout)
        self.assertIn(expected, self.pop.command("why", origin.address).stdout)
        labels = f'origin="{origin.address}",source="{SOURCE}",reason="connect_timeout"'
        self.assertIn(f"watchfire_origin_local_down{{{labels}}} 1", get("/metrics")[1])
        self.assertNotIn("watchfire_origin_verdict{", get("/metrics")[1])
        self.assertIn('"WatchfireOriginDownLocally"', self.pop.command("why", origin.address).stdout)
        self.assertIn(expected, self.pop.command("doctor", check=False).stdout)
        self.assertEqual(get("/reachable")[0], 200)
        moment = datetime.datetime.now(datetime.UTC).isoformat()
        self.pop.command("origin", "up", origin.address, index=1)
        self.wait_for_downs([])
        self.pop.command("origin", "auto", origin.address, index=1)
        self.tables[0].wait_for(origin.address, DOWN)

        network.set_filter([f"{network.to([origin])} {REFUSE}"])
        self.wait_for_downs([origin])
        self.assertEqual(json.loads(self.pop.command("status", "--json").stdout)["local"]["down"], [])
        events = self.pop.command("events", "--name", origin.address).stdout
        self.assertRegex(events, r"(?s)down on this server only  connect_timeout.*forced up.*no longer down on this")
        self.assertIn("was down on this server only", self.pop.command("why", origin.address, "--at", moment).stdout)

    def remove_routes(self, stack, origins):
        server, hosts = create_network()[0][0], [origin.host for origin in origins]
        network.set_routes(server, hosts, is_routed=False)
        stack.callback(network.set_routes, server, hosts, is_routed=True)

    def test_each_reporting_proxy_avoids_origins_without_a_route_until_it_returns(self):
        self.start_pop()
        # The server's own agent probes the first origin of the pool.
        self.pool[0] = next(it for it in self.origins if self.pop.owners()[it.address] == 0)
        *unrouted, working = self.pool
        for proxy in ("HAProxy", "nginx", "Varnish", "Envoy"):
            with self.subTest(proxy), contextlib.ExitStack() as stack:
                self.start_proxy(stack, proxy)
                clients = stack.enter_context(traffic.clients(8000, rate=60))
                self.assertEqual(clients.sample(12), traffic.addresses(self.pool))
                with contextlib.ExitStack() as fault:
                    self.remove_routes(fault, unrouted)
                    for origin in unrouted:
                        self.tables[0].wait_for(origin.address, DOWN)
                        self.assertEqual(self.verdicts(origin), [DOWN, UP, UP])
                    wait_until("requests to one origin", lambda clients=clients: clients.sample(30) == {working.address})
                self.wait_for_downs([])

    def assert_displays(self, origin, text, section):
        for command in (["status"], ["why", origin.address], ["doctor"]):
            self.assertIn(text, " ".join(self.pop.command(*command, check=False).stdout.split()))
        self.assertIn(f'"{section}"', self.pop.command("why", origin.address).stdout)

    def test_a_missing_route_is_shown_with_its_remedy(self):
        self.start_pop()
        origin = self.pool[0]
        self.remove_routes(self.stack, [origin])
        self.report_until_down(origin)
        labels = f'origin="{origin.address}",address="{origin.address}",reason="net_unreachable"'
        remedy = f"net_unreachable; restore the route, and verify it with `ip route get {origin.host}`"
        self.assert_displays(origin, remedy, "WatchfireOriginUnmeasuredLocally")
        self.assertIn(f'watchfire_origin_local_unmeasured{{{labels}}} 1', get("/metrics")[1])

    def test_a_lost_address_family_is_down_while_the_other_one_works(self):
        create_network()
        unrouted = [network.start_origin(f"fd20::{n + 1}") for n in range(6)]
        self.start_pop(further=unrouted)
        with contextlib.ExitStack() as fault:
            self.remove_routes(fault, unrouted)
            self.report_until_down(unrouted[0])
            wait_until("a dead path", lambda: "watchfire_unreachable 1" in get("/metrics")[1], 0.1)
            self.report_until_down(unrouted[1])
        self.wait_for_downs([])

    def test_a_server_without_any_route_marks_no_origin_down(self):
        self.start_pop()
        self.remove_routes(self.stack, self.origins)
        for origin in self.pool:
            self.pop.command("origin", "report", origin.address)
        wait_until("status 503", lambda: get("/reachable")[0] == 503, 0.1)
        wait_until("the end of the local checks", lambda: "watchfire_checks_local_unmeasured 0" in get("/metrics")[1], 0.1)
        self.assertIn("watchfire_checks_local_down 0", get("/metrics")[1])
        self.assertEqual([self.verdicts(origin) for origin in self.pool], [[UP] * 3] * 3)

    def test_a_probe_that_stays_unmeasured_resumes_the_check_of_haproxy(self):
        self.start_pop()
        origin = self.pool[0]
        haproxy = Haproxy(self.start_proxy(self.stack, "HAProxy"))

        def list_states():
            return {it[:2] for it in haproxy.servers("shop").values()}

        clients = self.stack.enter_context(traffic.clients(8000, rate=60))
        wait_until("paused checks", lambda: list_states() == {("up", "disabled")}, 0.1)
        series = f'watchfire_origin_local_unmeasured{{origin="{origin.address}",address="{origin.address}",reason="not_permitted"}} 1'
        with contextlib.ExitStack() as fault:
            network.run(["ip", "route", "add", "prohibit", origin.host])
            fault.callback(network.run, ["ip", "route", "del", "prohibit", origin.host])
            wait_until("an unmeasured origin", lambda: series in get("/metrics")[1], 0.2)
            wait_until("HAProxy's own result", lambda: clients.sample(30) == traffic.addresses(self.pool[1:]))
            self.assertEqual(self.verdicts(origin), [UP] * 3)
            text = f"cannot probe {origin.address} ({origin.address}): not_permitted, so the verdict is not current here"
            self.assert_displays(origin, text, "WatchfireOriginUnmeasuredLocally")
        wait_until("a measured origin", lambda: "watchfire_checks_local_unmeasured 0" in get("/metrics")[1], 0.2)
        wait_until("paused checks", lambda: list_states() == {("up", "disabled")}, 0.1)

    def test_one_key_disables_local_probes(self):
        self.start_pop("local_verdicts = false\n")
        self.block(self.pool[0], REFUSE)

        def is_forwarded():
            self.pop.command("origin", "report", self.pool[0].address)
            return "watchfire_reports_forwarded_total 0" not in get("/metrics")[1]

        wait_until("a report at the owner", is_forwarded, 0.5)
        self.assertIn("watchfire_local_probes_total 0", get("/metrics")[1])
        self.assertEqual(self.verdicts(self.pool[0]), [UP] * 3)


class Uplinks(PathTest):
    def setUp(self):
        self.start_pop()
        self.haproxy = Haproxy(self.start_proxy(self.stack, "HAProxy"))
        self.wait_for_servers("up", "disabled")

    def wait_for_servers(self, *state):
        def holds():
            return {it[:2] for it in self.haproxy.servers("shop").values()} == {state}

        wait_until(f"servers that are {state}", holds, 0.1)

    def test_a_server_without_an_uplink_says_so(self):
        network.set_filter([f"{network.from_server(0)} drop"])
        self.wait_for_servers("down", "enabled")
        wait_until("status 503", lambda: get("/reachable")[0] == 503, 0.1)
        self.assertEqual([get("/ready")[0], get("/reachable", 1)[0]], [200, 200])
        self.assertIn("reaches practically no IPv4 origin", self.pop.command("status").stdout)
        network.set_filter([])
        self.wait_for_servers("up", "disabled")
        self.assertEqual(get("/reachable")[0], 200)

    def test_a_dead_uplink_resumes_the_proxys_checks_unless_the_pop_is_frozen(self):
        inside = next(it for it in self.origins if it not in self.pool)
        network.set_filter([f"ip daddr != {inside.host} drop"])
        self.wait_for_servers("down", "enabled")
        time.sleep(3)
        self.assertEqual({it for origin in self.origins for it in self.verdicts(origin)}, {UP})
        self.assertEqual([get("/reachable", server)[0] for server in range(3)], [200] * 3)
        self.pop.command("freeze")
        self.wait_for_servers("up", "disabled")

    def test_a_lost_data_centre_is_down_without_reference_addresses(self):
        lost = [it for it in self.origins if it not in self.pool][:30]
        network.set_filter([f"{network.to(lost)} drop"])
        self.wait_for_downs(lost)
        self.wait_for_servers("up", "disabled")
