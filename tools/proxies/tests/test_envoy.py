"""Tests the Envoy module in the real Envoy."""

import contextlib
import json
import re
import socket
import subprocess
import tempfile
import time
import unittest
from pathlib import Path

from proxies.drivers.envoy import Envoy
from proxies.fixtures import contract
from proxies.fixtures.contract import PORT, expect_only, set_health
from proxies.fixtures.envoy_proxy import (
    HOLDING,
    Resources,
    assignment,
    cluster,
    create,
    guide_resources,
    listener,
)
from proxies.fixtures.pop import DOWN, DRAINING, UP, Pop, origins_file
from proxies.fixtures.sandbox import TIMEOUT_S, WATCHFIRE, code_blocks, wait_until
from proxies.fixtures.traffic import Origin, addresses, clients

HEALTHY, DEGRADED, UNHEALTHY = "healthy", "/degraded_active_hc", "/failed_active_hc"

# Invalid settings, each with a part of the message that rejects it.
INVALID = [
    ({}, "`cluster` is missing"),
    ({"cluster": ""}, "`cluster` must be a string of 1 to 255 bytes"),
    ({"cluster": "x" * 5000}, "`cluster` must be a string of 1 to 255 bytes"),
    ({"cluster": "a\nb%s", "tabel": 1}, r"cluster a\x0ab%s: invalid health_checker_config: unknown key `tabel`"),
    ({"cluster": "a\0b"}, "invalid health_checker_config: \\u0000 is not allowed"),
    *(
        ({"cluster": "shop", **settings}, message)
        for settings, message in [
            ({"table": 7}, "`table` must be a string"),
            ({"when_stale": "closed"}, '`when_stale` must be "last_resort", "static" or "open"'),
            ({"hold_seconds": 3601}, "`hold_seconds` must be an integer from 0 to 3600"),
            ({"new_host_wait_seconds": "5s"}, "`new_host_wait_seconds` must be an integer"),
            ({"reports": "/" * 108}, "`reports` must be a string of 1 to 107 bytes"),
            ({"at_least": -1}, "`at_least` must be an integer from 0 to 4294967295"),
            ({"at_least": 1.5}, "`at_least` must be an integer"),
            ({"at_least": "2"}, "`at_least` must be an integer"),
            ({"share_percent": 101}, "`share_percent` must be an integer from 0 to 100"),
            ({"origin": None}, "`origin` must be a string"),
            ({"origins": ["a"]}, "`origins` must be a map"),
            ({"origins": {"shop.example:80": "a"}}, "the key `shop.example:80` of `origins` must be"),
            ({"origins": {"::1:80": "a"}}, "the key `::1:80` of `origins` must be"),
            ({"origins": {"[]:80": "a"}}, "the key `[]:80` of `origins` must be"),
            ({"origins": {"192.0.2.1:65536": "a"}}, "must be an IP address and a port"),
            ({"origins": {"[::1]:80": "a", "[0::1]:80": "b"}}, "`origins` lists [::1]:80 twice"),
            ({"origins": {"192.0.2.1:80": ""}}, "`origins.192.0.2.1:80` must be a string"),
        ]
    ),
]


def shop():
    """Runs three origins and a single agent, which starts faster than the POP of the scenarios."""
    return contract.shop(create(), agents=1)


def expect_health(origins, *flags):
    expected = {origin.address: flag for origin, flag in zip(origins, flags, strict=True)}
    wait_until(f"the health {expected}", lambda: Envoy.health() == expected)


def wait_for_checks(count):
    target = Envoy.stat("cluster.shop.health_check.attempt") + count
    wait_until(f"{count} checks", lambda: Envoy.stat("cluster.shop.health_check.attempt") >= target)


def wait_for_log(envoy, text):
    wait_until(f"the log line {text!r}", lambda: text in envoy.log())


def add_address(test, address):
    subprocess.run(["ip", "address", "add", address, "dev", "lo"], check=True)
    test.addCleanup(subprocess.run, ["ip", "address", "del", address, "dev", "lo"], check=True)


def use_hosts_file(test, names):
    hosts = Path(test.enterContext(tempfile.TemporaryDirectory()), "hosts")
    hosts.write_text("".join(f"{address} {name}\n" for address, name in names.items()))
    subprocess.run(["mount", "--bind", hosts, "/etc/hosts"], check=True)
    test.addCleanup(subprocess.run, ["umount", "--lazy", "/etc/hosts"], check=True)


def convert(definition):
    """Returns the origins file for a cluster with Envoy's own check."""
    check = {"timeout": "5s", "interval": "0.1s", "healthy_threshold": 2, "unhealthy_threshold": 3}
    checked = {"name": "shop", "health_checks": [check | {"http_health_check": {"path": "/health"}}]}
    config = json.dumps({"static_resources": {"clusters": [checked | definition]}})
    text = subprocess.check_output([WATCHFIRE, "config", "convert", "envoy", "-"], input=config, text=True)
    return text[text.index("[defaults]") :] if "[defaults]" in text else "[defaults]\n" + text


class Scenarios(unittest.TestCase):
    def test_static_cluster_follows_verdicts(self):
        contract.follows_verdicts(create(Resources()))

    def test_eds_cluster_follows_verdicts(self):
        contract.follows_verdicts(create(guide_resources(eds=True)))

    def test_survives_disruptions(self):
        contract.survives_disruptions(create(guide_resources(eds=True, when_stale="static")))

    def test_starts_without_a_table(self):
        contract.starts_without_a_table(create())

    def test_appears_in_doctor(self):
        contract.appears_in_doctor(create(), "Envoy (process ")

    def test_a_stale_down_yields(self):
        contract.stale_down_yields(create())

    def test_uses_degraded_origins(self):
        contract.uses_degraded_origins(create(Resources(at_least=0)))

    def test_guide_starts_as_printed(self):
        add_address(self, "192.0.2.10/32")
        origins = [self.enterContext(contextlib.closing(Origin("192.0.2.10", port))) for port in (7001, 7002)]
        # The agent probes a stand-in on the loopback network, which its allow list covers.
        probed = self.enterContext(contextlib.closing(Origin("127.0.1.1")))
        name = "shop/192.0.2.10:7001"
        pop = self.enterContext(Pop.run(origins_file({name: probed.address}), agents=1))
        subprocess.run(["mount", "-t", "tmpfs", "-o", "mode=755", "none", "/run"], check=True)
        self.addCleanup(subprocess.run, ["umount", "--lazy", "/run"], check=True)
        subprocess.run(["mkdir", "/run/watchfire"], check=True)
        subprocess.run(["touch", "/run/watchfire/table"], check=True)
        subprocess.run(["mount", "--bind", pop.table_path, "/run/watchfire/table"], check=True)
        (pop.home / "envoy.yaml").write_text(code_blocks("proxies/envoy.md", "yaml")[0])
        envoy = Envoy(pop.home, ["-c", pop.home / "envoy.yaml"], port=PORT, env=Envoy.module_env())
        with envoy.run():
            with clients(PORT) as load:
                expect_only(load, origins, "at first")
                set_health(pop, name, probed, False)
                expect_only(load, origins[1:], "after a failure")
            wait_for_log(envoy, code_blocks("proxies/envoy.md", "text")[0])
        self.assertEqual(load.failures, [])


class Health(unittest.TestCase):
    def test_degraded_hosts_and_the_pool_rule(self):
        origins = [self.enterContext(contextlib.closing(Origin(f"127.0.1.{n}"))) for n in range(1, 5)]
        definitions = origins_file({it.address: it.address for it in origins}, 'degraded_status = "429"')
        envoy = guide_resources(share_percent=75)
        with Pop.run(definitions, agents=1) as pop, envoy.run(pop, origins), clients(PORT) as load:
            origins[0].status = 429
            expect_health(origins, DEGRADED, HEALTHY, HEALTHY, HEALTHY)
            expect_only(load, origins[1:], "with a degraded origin")
            origins[1].status = 503
            expect_health(origins, HEALTHY, UNHEALTHY, HEALTHY, HEALTHY)
            origins[2].status = 503
            wait_for_log(envoy.driver, "cluster shop: entered panic mode")
            expect_only(load, origins, "in panic mode")
            origins[1].status = origins[2].status = 200
            expect_health(origins, DEGRADED, HEALTHY, HEALTHY, HEALTHY)
            self.assertIn("cluster shop: left panic mode", envoy.driver.log())
        self.assertEqual(load.failures, [])

    def test_each_chunk_of_a_large_pool_follows_its_origins(self):
        hosts = [f"127.0.2.{n}:80" for n in range(1, 132)]
        origins = [self.enterContext(contextlib.closing(Origin(f"127.0.1.{n}"))) for n in (1, 2, 3)]
        groups = [hosts[:1], hosts[1:-1], hosts[-1:]]
        targets = {host: origin.address for group, origin in zip(groups, origins, strict=True) for host in group}
        envoy = guide_resources(share_percent=50)
        with Pop.run(origins_file(targets), agents=1) as pop, envoy.run_hosts(pop, hosts):
            # If the large group fails, the pool is in panic mode.
            for failing, unhealthy in [([2], groups[2]), ([0], groups[0]), ([0, 1], []), ([0], groups[0]), ([], [])]:
                for index, origin in enumerate(origins):
                    origin.status = 503 if index in failing else 200
                expected = {it: UNHEALTHY if it in unhealthy else HEALTHY for it in hosts}
                wait_until(f"the failure of {failing}", lambda it=expected: Envoy.health() == it)

    def test_when_stale_open_uses_down_hosts(self):
        envoy = Resources(when_stale="open")
        with shop() as (pop, named), envoy.run(pop, list(named.values())):
            names, origins = list(named), list(named.values())
            set_health(pop, names[0], origins[0], False)
            pop.command("origin", "drain", names[1], "--yes")
            expect_health(origins, UNHEALTHY, UNHEALTHY, HEALTHY)
            pop.kill()
            expect_health(origins, HEALTHY, UNHEALTHY, HEALTHY)

    def test_pool_follows_eds(self):
        envoy = guide_resources(eds=True)
        with shop() as (pop, named):
            names, origins = list(named), list(named.values())
            set_health(pop, names[0], origins[0], False)
            with envoy.run(pop, origins[1:2]), clients(PORT) as load:
                envoy.write_endpoints([it.address for it in origins])
                expect_only(load, origins[1:], "after hosts were added")
                self.assertEqual(origins[0].requests, 0)
            envoy = Resources(eds=True)
            with envoy.run(pop, origins):
                envoy.write_endpoints([origins[0].address])
                expect_health(origins[:1], HEALTHY)
                envoy.write_endpoints([])
                expect_health([])
                envoy.write_endpoints([it.address for it in origins[:2]])
                expect_health(origins[:2], UNHEALTHY, HEALTHY)
        self.assertEqual(load.failures, [])


class Matching(unittest.TestCase):
    def test_ipv6_and_explicit_names(self):
        hosts = [("::1", 8080), ("::1", 8081), ("127.0.1.1", 8080), ("127.0.1.2", 8080)]
        origins = [self.enterContext(contextlib.closing(Origin(*host))) for host in hosts]
        names = ["shop/[::1]:8080", 'a;"b"%s', "127.0.1.1:8080", "web/127.0.1.2:8080"]
        envoy = Resources(origins={"[0:0::1]:8081": names[1], "127.0.1.2:8080": "web"})
        definitions = origins_file({name: it.address for name, it in zip(names, origins, strict=True)})
        with Pop.run(definitions, agents=1) as pop, envoy.run(pop, origins), clients(PORT) as load:
            for name, origin in zip(names, origins, strict=True):
                set_health(pop, name, origin, False)
                expect_only(load, [it for it in origins if it is not origin], f"without {name}")
                set_health(pop, name, origin, True)
            # The cluster's origin applies to the hosts that `origins` does not list.
            set_health(pop, names[3], origins[3], False)
            envoy.settings["origin"] = names[3]
            envoy.reload()
            expect_health(origins, UNHEALTHY, HEALTHY, UNHEALTHY, UNHEALTHY)
        self.assertEqual(load.failures, [])

    def test_dns_cluster_matches_resolved_addresses(self):
        envoy = guide_resources()
        envoy.cluster |= {"type": "STRICT_DNS", "dns_lookup_family": "V4_ONLY"}
        with shop() as (pop, named):
            names, origins = list(named), list(named.values())
            set_health(pop, names[0], origins[0], False)
            use_hosts_file(self, {it.host: "shop.example" for it in origins})
            with envoy.run_hosts(pop, ["shop.example:8080"]), clients(PORT) as load:
                for _ in range(3):
                    envoy.reload()
                    expect_only(load, origins[1:], "in a DNS cluster")
        self.assertEqual((load.failures, origins[0].requests), ([], 0))

    def test_converted_dns_clusters_match(self):
        origins = [self.enterContext(contextlib.closing(Origin(f"127.0.1.{n}"))) for n in (1, 2, 3)]
        checked = [self.enterContext(contextlib.closing(Origin(f"127.0.1.{n}", 8081))) for n in (1, 2)]
        use_hosts_file(self, {"127.0.1.1": "a.example", "127.0.1.2": "a.example", "127.0.1.3": "b.example"})
        # Each case has the cluster's type, its endpoints, a check port, and the hosts with the last failing.
        for kind, endpoints, port, hosts in [
            ("STRICT_DNS", ["a.example:8080"], None, origins[:2]),
            ("STRICT_DNS", ["a.example:8080", "b.example:8080"], None, origins),
            ("STRICT_DNS", ["127.0.1.3:8080", "a.example:8080"], None, origins[::-1]),
            ("STRICT_DNS", ["a.example:8080"], 8081, origins[:2]),
            ("LOGICAL_DNS", ["b.example:8080"], None, origins[2:]),
        ]:
            discovery = {"type": kind, "dns_lookup_family": "V4_ONLY"}
            members = assignment(endpoints)
            if port:
                members["endpoints"][0]["lb_endpoints"][0]["endpoint"]["health_check_config"] = {"port_value": port}
            envoy = guide_resources(at_least=0)
            envoy.cluster |= discovery
            with (
                self.subTest(kind=kind, endpoints=endpoints, port=port),
                Pop.run(convert(discovery | {"load_assignment": members}), agents=1) as pop,
                envoy.run_hosts(pop, endpoints),
            ):
                failing = checked[-1] if port else hosts[-1]
                failing.status = 503
                expect_health(hosts, *[HEALTHY] * (len(hosts) - 1), UNHEALTHY)
                failing.status = 200
                expect_health(hosts, *[HEALTHY] * len(hosts))

    def test_unmatched_hosts_are_logged_when_they_change(self):
        envoy = Resources(eds=True)
        with shop() as (pop, named):
            known = sorted(addresses(named.values()))
            with envoy.run_hosts(pop, [*known, "127.0.2.1:80"]):
                wait_for_log(envoy.driver, "1 of 4 hosts match no origin and are not checked: 127.0.2.1:80\n")
                wait_for_checks(4 * 22)
                self.assertEqual(envoy.driver.log().count("match no origin"), 1)
                envoy.write_endpoints([f"127.0.2.{n}:80" for n in range(1, 101)])
                wait_for_log(envoy.driver, "100 of 100 hosts match no origin")
                line = next(it for it in envoy.driver.log().splitlines() if "100 of 100" in it)
                self.assertEqual((line.count(":80"), line[-5:]), (20, ", ..."))
                envoy.write_endpoints(known)
                wait_for_log(envoy.driver, "cluster shop: every host matches an origin")


class HeldChecks(unittest.TestCase):
    def test_idle_hosts_are_not_checked(self):
        envoy = guide_resources()
        hosts = [f"127.0.2.{n}:80" for n in range(1, 201)]
        with shop() as (pop, _), envoy.run_hosts(pop, hosts):
            wait_for_checks(5)
            before, began = Envoy.stat("cluster.shop.health_check.attempt"), time.monotonic()
            wait_for_checks(20)
            checks = Envoy.stat("cluster.shop.health_check.attempt") - before
            # One host is checked every 20 ms. The others may still be due for their third check.
            self.assertLess(checks, (time.monotonic() - began) * 100 + 2 * len(hosts))

    def test_verdicts_apply_after_the_pacer_is_removed(self):
        envoy = guide_resources(eds=True)
        with shop() as (pop, named):
            names, origins = list(named), list(named.values())
            # The only fast host is the pacer. The slow cluster must not take over while `shop` is held.
            fast, slow = (cluster(HOLDING | {"cluster": it, "table": str(pop.table_path)}) for it in "ab")
            fast["health_checks"][0] |= {"no_traffic_interval": "0.002s"}
            slow["health_checks"][0] |= {"no_traffic_interval": "100s"}
            envoy.other_clusters = [
                it | {"name": name, "load_assignment": assignment(["127.0.2.1:80"], name)}
                for name, it in (("b", slow), ("a", fast))
            ]
            with envoy.run(pop, origins):
                wait_until("the fast pacer", lambda: Envoy.stat("cluster.a.health_check.attempt") > 200)
                envoy.other_clusters.pop()
                envoy.write_cluster(is_changed=False)
                wait_until("the removal", lambda: Envoy.stat("cluster_manager.cluster_removed"))
                set_health(pop, names[2], origins[2], False)
                expect_health(origins, HEALTHY, HEALTHY, UNHEALTHY)
                envoy.write_endpoints([it.address for it in origins[1:]])
                set_health(pop, names[2], origins[2], True)
                expect_health(origins[1:], HEALTHY, HEALTHY)

    def test_checks_are_answered_before_a_short_timeout(self):
        envoy = guide_resources()
        envoy.cluster["health_checks"][0]["timeout"] = "0.5s"
        with shop() as (pop, named), envoy.run(pop, list(named.values())):
            wait_for_log(envoy.driver, "a held check timed out")
            expect_health(named.values(), HEALTHY, HEALTHY, HEALTHY)
            failures = Envoy.stat("cluster.shop.health_check.failure")
            wait_for_checks(70)
            self.assertEqual(Envoy.stat("cluster.shop.health_check.failure"), failures)
            self.assertEqual(envoy.driver.log().count("a held check timed out"), 1)


class NewHosts(unittest.TestCase):
    def test_a_converted_host_is_unused_until_it_passes(self):
        origins = [self.enterContext(contextlib.closing(Origin(f"127.0.1.{n}"))) for n in (1, 2)]
        hosts = [it.address for it in origins]
        envoy = guide_resources(new_host_wait_seconds=600)
        with Pop.run(convert({"load_assignment": assignment(hosts[:1])}), agents=1) as pop:
            pop.table.wait_for(f"shop/{hosts[0]}", UP)
            with envoy.run_hosts(pop, hosts[:1]), clients(PORT) as load:
                # Envoy learns of the host before the agent does, and a further update changes nothing.
                envoy.cluster["load_assignment"] = assignment(hosts)
                for _ in range(2):
                    envoy.reload()
                    expect_health(origins, HEALTHY, UNHEALTHY)
                origins[1].hangs = True
                pop.write_origins(convert({"load_assignment": assignment(hosts)}))
                pop.command("reload")
                pop.table.wait_for(f"shop/{hosts[1]}", DOWN)
                load.sample()
                self.assertEqual(origins[1].requests, 0)
                origins[1].hangs = False
                expect_only(load, origins, "after the first probes")
        self.assertEqual(load.failures, [])

    def test_the_wait_ends_without_a_verdict(self):
        unknown = ["127.0.2.1:80", "127.0.2.2:80"]
        with shop() as (pop, named):
            known = next(iter(named.values())).address

            def join(host, flag):
                envoy.write_endpoints([known, host])
                wait_until(f"{host} to be {flag}", lambda: Envoy.health() == {known: HEALTHY, host: flag})

            envoy = guide_resources(eds=True, new_host_wait_seconds=1)
            with envoy.run_hosts(pop, [known]):
                join(unknown[0], UNHEALTHY)
                wait_until("the end of the wait", lambda: Envoy.health()[unknown[0]] == HEALTHY)
            envoy = guide_resources(eds=True, new_host_wait_seconds=600)
            with envoy.run_hosts(pop, [known, unknown[0]]):
                self.assertEqual(Envoy.health()[unknown[0]], HEALTHY)
                envoy.write_endpoints(unknown[1:])
                wait_until("the only host", lambda: Envoy.health() == {unknown[1]: HEALTHY})
                join(unknown[1], UNHEALTHY)
                pop.kill()
                wait_until("a stale table", lambda: Envoy.health()[unknown[1]] == HEALTHY)


class Reports(unittest.TestCase):
    def test_each_failed_try_is_reported(self):
        hosts = [("127.0.1.1", 8080), ("127.0.1.2", 8080), ("::1", 8080), ("127.0.1.4", 8080)]
        good, *failing = origins = [self.enterContext(contextlib.closing(Origin(*it))) for it in hosts]
        refusing, erring, hanging = names = [f"shop/{it.address}".encode() for it in failing]
        envoy = guide_resources()
        retries = {"retry_on": "5xx", "per_try_timeout": "0.3s", "num_retries": 20}
        envoy.listener = listener(reports=True, retry_policy=retries)
        with (
            Pop.run(origins_file({f"shop/{it.address}": good.address for it in origins}), agents=1) as pop,
            socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as agent,
        ):
            pop.table.wait_for(hanging.decode(), UP)
            good.client_status = 404
            failing[0].close()
            failing[1].client_status = 503
            failing[2].hangs = True
            with envoy.run(pop, origins), clients(PORT):
                wait_for_log(envoy.driver, f"failed to send a report to {pop.reports_path}: No such file")
                agent.bind(str(pop.reports_path))
                agent.settimeout(TIMEOUT_S)
                received, began = [], time.monotonic()
                while not all(any(name in it for it in received) for name in names):
                    received.append(agent.recv(2048))
                self.assertLessEqual(len(received), len(names) * (time.monotonic() - began + 2))
                self.assertEqual(envoy.driver.log().count("failed to send a report"), 1)
            failing[2].hangs = False
        kinds = {(re.search(rb'origin="(.*)"', report)[1], b"connect" in report) for report in received}
        self.assertEqual(kinds, {(refusing, True), (erring, False), (hanging, False)})

    def test_a_failing_host_without_a_verdict_is_left_out_until_a_retest_succeeds(self):
        with shop() as (pop, named), contextlib.closing(Origin("127.0.1.9")) as unchecked:
            origins = [*named.values(), unchecked]
            with guide_resources().run(pop, origins), clients(PORT, 100):
                unchecked.client_status = 503
                expect_health(origins, HEALTHY, HEALTHY, HEALTHY, UNHEALTHY)
                unchecked.client_status = 200
                expect_health(origins, HEALTHY, HEALTHY, HEALTHY, HEALTHY)

    def test_a_restarted_host_serves_while_the_last_usable_one_is_unreachable(self):
        for settings, is_admitted in (({}, True), ({"at_least": 0, "has_envoy_panic": True}, True), ({"at_least": 0}, False)):
            with self.subTest(settings), contextlib.ExitStack() as stack:
                origins = [stack.enter_context(contextlib.closing(Origin(f"127.0.1.{n}"))) for n in (1, 2, 3)]
                restarted, last, probed = origins
                # The checks have other addresses, so the verdicts stay as they are.
                definitions = origins_file({restarted.address: "127.0.1.9:8080", last.address: probed.address})
                pop = stack.enter_context(Pop.run(definitions, agents=1))
                stack.enter_context(guide_resources(**settings).run(pop, origins[:2]))
                expect_health(origins[:2], UNHEALTHY, HEALTHY)
                # A connection from an earlier request would stay open.
                last.close()
                load = stack.enter_context(clients(PORT, 100))
                wait_until("failed requests", lambda load=load: len(load.failures) > 30)
                expect_health(origins[:2], HEALTHY if is_admitted else UNHEALTHY, HEALTHY)
                stack.enter_context(contextlib.closing(Origin(last.host)))
                expect_health(origins[:2], UNHEALTHY, HEALTHY)

    def test_a_restarted_host_serves_beside_a_backup_unless_it_still_refuses(self):
        for backups, still_refuses, expected in ((1, False, HEALTHY), (1, True, UNHEALTHY), (0, False, UNHEALTHY)):
            with self.subTest(backups=backups, still_refuses=still_refuses), contextlib.ExitStack() as stack:
                origins = [stack.enter_context(contextlib.closing(Origin(f"127.0.1.{n}"))) for n in (1, 2, 3)]
                restarted, last, backup = origins
                # The checks have other addresses, so the verdicts stay as they are.
                definitions = origins_file({restarted.address: "127.0.1.9:8080", last.address: backup.address, backup.address: backup.address})
                pop = stack.enter_context(Pop.run(definitions, agents=1))
                stack.enter_context(guide_resources(at_least=0, has_envoy_panic=True, backups=backups).run(pop, origins))
                expect_health(origins, UNHEALTHY, HEALTHY, HEALTHY)
                last.close()
                if still_refuses:
                    restarted.close()
                load = stack.enter_context(clients(PORT, 100))
                wait_until("failed requests", lambda load=load: len(load.failures) > 30)
                expect_health(origins, expected, HEALTHY, HEALTHY)

    def test_a_report_through_an_aggregate_cluster_triggers_a_probe(self):
        origins = [self.enterContext(contextlib.closing(Origin(f"127.0.1.{n}"))) for n in (1, 2)]
        definitions = origins_file({it.address: it.address for it in origins}, 'interval = "1h"')
        envoy = guide_resources()
        kind = "type.googleapis.com/envoy.extensions.clusters.aggregate.v3.ClusterConfig"
        aggregate = {"name": "aggregate", "typed_config": {"@type": kind, "clusters": ["shop"]}}
        envoy.other_clusters = [{"name": "all", "lb_policy": "CLUSTER_PROVIDED", "cluster_type": aggregate}]
        envoy.listener = listener(reports=True, cluster="all")
        with Pop.run(definitions, agents=1, config='[reports]\nsocket = "reports-{index}.sock"\n') as pop:
            pop.table.wait_for(origins[0].address, UP)
            with envoy.run(pop, origins), clients(PORT):
                origins[0].status = origins[0].client_status = 503
                expect_health(origins, UNHEALTHY, HEALTHY)


class Reloads(unittest.TestCase):
    def test_reload_in_panic_mode_loses_no_request(self):
        envoy = guide_resources()
        with shop() as (pop, named):
            for name, origin in named.items():
                set_health(pop, name, origin, False)
            with envoy.run(pop, list(named.values())), clients(PORT) as load:
                for _ in range(5):
                    envoy.reload()
                    load.sample(10)
        self.assertEqual(load.failures, [])

    def test_replacing_a_cluster_during_its_checks_does_not_crash_envoy(self):
        envoy = Resources()
        envoy.cluster["health_checks"][0] |= {"interval": "0.003s", "no_traffic_interval": "0.003s"}
        hosts = [f"127.0.2.{n}:80" for n in range(1, 101)]
        with shop() as (pop, _), envoy.run_hosts(pop, hosts):
            for update in range(60):
                envoy.settings["cluster"] = f"shop-{update // 2}"
                envoy.reload()
            self.assertEqual(Envoy.health(), dict.fromkeys(hosts, HEALTHY))

    def test_removing_clusters_while_results_change_does_not_crash_envoy(self):
        envoy = guide_resources()
        hosts = [f"127.0.2.{n}:80" for n in range(1, 101)]
        with shop() as (pop, named), envoy.run_hosts(pop, hosts):
            name, origin = next(iter(named.items()))
            settings = HOLDING | {"table": str(pop.table_path), "origin": name, "at_least": 0}
            for update in range(20):
                envoy.other_clusters = [
                    cluster(settings | {"cluster": it}) | {"name": it, "load_assignment": assignment(hosts, it)}
                    for it in (f"c{update}", f"c{update + 1}")
                ]
                set_health(pop, name, origin, update % 2 == 1)
                envoy.reload()
            self.assertEqual(Envoy.stat("cluster_manager.cluster_removed"), 19)

    def test_a_second_check_does_not_crash_a_small_cluster(self):
        envoy = Resources()
        [module] = envoy.cluster["health_checks"]
        module |= {"name": "module", "interval": "0.003s", "no_traffic_interval": "0.003s"}
        own = {key: value for key, value in module.items() if key != "custom_health_check"}
        own |= {"name": "own", "no_traffic_interval": "30s", "tcp_health_check": {}}
        envoy.cluster["health_checks"].append(own)
        with shop() as (pop, _), envoy.run_hosts(pop, [f"127.0.2.{n}:80" for n in range(1, 31)]):
            for _ in range(12):
                envoy.reload()

    def test_hot_restart_revives_no_dead_origin(self):
        envoy = guide_resources()
        with shop() as (pop, named):
            names, origins = list(named), list(named.values())
            set_health(pop, names[0], origins[0], False)
            with envoy.run(pop, origins), clients(PORT) as load:
                parent = envoy.driver.process
                envoy.driver.arguments += ["--drain-time-s", "1", "--parent-shutdown-time-s", "2"]
                envoy.driver.hot_restart()
                self.assertEqual(parent.wait(TIMEOUT_S), 0)
                expect_only(load, origins[1:], "after the hot restart")
                set_health(pop, names[1], origins[1], False)
                expect_only(load, origins[2:], "after another failure")
                self.assertEqual((load.failures, origins[0].requests), ([], 0))


class EnvoyDefaults(unittest.TestCase):
    """Each test compares one default of Envoy with the setting in the guide."""

    def setUp(self):
        self.envoy = Resources(eds=True)
        self.pop, named = self.enterContext(shop())
        self.names, self.origins = list(named), list(named.values())

    def test_no_traffic_interval(self):
        check = self.envoy.cluster["health_checks"][0]
        documented = check.pop("no_traffic_interval")
        with self.envoy.run(self.pop, self.origins):
            set_health(self.pop, self.names[0], self.origins[0], False)
            time.sleep(0.5)
            with clients(PORT) as load:
                self.assertEqual(load.sample(), addresses(self.origins))
        check["no_traffic_interval"] = documented
        with self.envoy.run(self.pop, self.origins):
            set_health(self.pop, self.names[1], self.origins[1], False)
            expect_health(self.origins, UNHEALTHY, UNHEALTHY, HEALTHY)

    def test_update_merge_window(self):
        def count_delayed_updates():
            for healthy in (False, True) * 3:
                set_health(self.pop, self.names[0], self.origins[0], healthy)
                expect_health(self.origins, HEALTHY if healthy else UNHEALTHY, HEALTHY, HEALTHY)
            return Envoy.stat("cluster_manager.cluster_updated_via_merge")

        with self.envoy.run(self.pop, self.origins):
            self.assertEqual(count_delayed_updates(), 0)
            del self.envoy.cluster["common_lb_config"]["update_merge_window"]
            self.envoy.reload()
            wait_until("a delayed update", count_delayed_updates)

    def test_healthy_panic_threshold(self):
        for name in self.names[:2]:
            self.pop.command("origin", "drain", name, "--yes")
            self.pop.table.wait_for(name, DRAINING)
        with self.envoy.run(self.pop, self.origins), clients(PORT) as load:
            self.assertEqual(load.sample(), addresses(self.origins[2:]))
            del self.envoy.cluster["common_lb_config"]["healthy_panic_threshold"]
            self.envoy.reload()
            expect_only(load, self.origins, "with Envoy's panic mode")

    def test_outlier_ejection(self):
        # Nothing listens on the last address, and it matches no origin.
        hosts = [*addresses(self.origins), "127.0.2.1:80"]
        detection = self.envoy.cluster["outlier_detection"]
        detection |= {"consecutive_5xx": 1, "max_ejection_percent": 50, "base_ejection_time": "300s"}
        ejections = "cluster.shop.outlier_detection.ejections_enforced_total"
        with self.envoy.run_hosts(self.pop, hosts), clients(PORT):
            wait_until("an ejection", lambda: Envoy.stat(ejections))
            wait_for_checks(4 * 5)
            self.assertEqual((Envoy.stat(ejections), Envoy.health()[hosts[-1]]), (1, "/failed_outlier_check"))
            del detection["successful_active_health_check_uneject_host"]
            self.envoy.reload()
            wait_until("repeated ejections", lambda: Envoy.stat(ejections) >= 5)

    def test_ignore_health_on_host_removal(self):
        hosts = [it.address for it in self.origins]
        del self.envoy.cluster["ignore_health_on_host_removal"]
        with self.envoy.run(self.pop, self.origins), clients(PORT) as load:
            self.envoy.write_endpoints(hosts[1:])
            expect_health(self.origins, "/pending_dynamic_removal", HEALTHY, HEALTHY)
            self.assertEqual(load.sample(), set(hosts))
        self.envoy.cluster["ignore_health_on_host_removal"] = True
        with self.envoy.run(self.pop, self.origins):
            self.envoy.write_endpoints(hosts[1:])
            expect_health(self.origins[1:], HEALTHY, HEALTHY)


class BadInput(unittest.TestCase):
    def test_invalid_settings_leave_the_previous_cluster_active(self):
        envoy = Resources()
        with shop() as (pop, named), envoy.run(pop, list(named.values())), clients(PORT) as load:
            names, origins = list(named), list(named.values())
            for count, (settings, message) in enumerate(INVALID, start=1):
                envoy.settings.clear()
                envoy.settings.update(settings)
                envoy.write_cluster()
                wait_until("a rejection", lambda n=count: Envoy.stat("cluster_manager.cds.update_rejected") == n)
                errors = [it for it in envoy.driver.log().splitlines() if "invalid health_checker_config" in it]
                self.assertEqual(len(errors), count)
                self.assertIn(message, errors[-1])
            set_health(pop, names[0], origins[0], False)
            expect_only(load, origins[1:], "after the rejected updates")
        self.assertEqual(load.failures, [])

    def test_unusable_table_is_logged_once(self):
        envoy = Resources()
        with shop() as (pop, named):
            names, origins = list(named), list(named.values())
            set_health(pop, names[0], origins[0], False)
            path = pop.home / "not a\ntable"
            path.write_bytes(bytes(8192))
            envoy.settings["table"] = str(path)
            with envoy.run(pop, origins):
                wait_for_checks(3 * 12)
                envoy.reload()
                expect_health(origins, HEALTHY, HEALTHY, HEALTHY)
                (line,) = (it for it in envoy.driver.log().splitlines() if "watchfire: " in it)
                self.assertIn("every host is healthy until the table can be opened", line)
                self.assertRegex(line, r"not a\\(x0a|n)table")
                path.unlink()
                path.hardlink_to(pop.table_path)
                expect_health(origins, UNHEALTHY, HEALTHY, HEALTHY)

    def test_module_is_clean_under_the_sanitizers(self):
        with shop() as (pop, named):
            names, origins = list(named), list(named.values())
            set_health(pop, names[0], origins[0], False)
            valid = {"cluster": "shop", "table": str(pop.table_path), "origins": {origins[1].address: names[1]}}
            valid["reports"] = str(pop.reports_path)
            holding = valid | {"hold_seconds": 1}
            documents = [json.dumps(it) for it in (valid, holding, [], *(settings for settings, _ in INVALID))]
            command = [Envoy.build("test_host"), *documents]
            result = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
        self.assertEqual((result.returncode, result.stderr), (0, ""))
        self.assertIn("1997 of 2000 hosts match no origin", result.stdout)
