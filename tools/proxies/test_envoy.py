"""Tests the Envoy health checker in the real Envoy."""

import contextlib
import json
import subprocess
import time
import unittest

import scenarios
from envoy_proxy import Envoy, build, health, stat
from pop import DRAINING, UP, Pop, origins_file
from sandbox import TIMEOUT_S, code_blocks, wait_until
from scenarios import PORT, expect_only, set_health
from traffic import Origin, addresses, clients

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
            ({"when_stale": "closed"}, '`when_stale` must be "static" or "open"'),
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


@contextlib.contextmanager
def shop():
    """Runs three origins and a single agent, which starts faster than the POP of the scenarios."""
    with contextlib.ExitStack() as stack:
        origins = [stack.enter_context(contextlib.closing(Origin(f"127.0.1.{n}"))) for n in (1, 2, 3)]
        named = {f"shop/{it.address}": it for it in origins}
        definitions = origins_file({name: it.address for name, it in named.items()})
        pop = stack.enter_context(Pop.run(definitions, agents=1))
        for name in named:
            pop.table.wait_for(name, UP)
        yield pop, named


def expect_health(origins, *flags):
    expected = {origin.address: flag for origin, flag in zip(origins, flags, strict=True)}
    wait_until(f"the health {expected}", lambda: health() == expected)


def wait_for_checks(count):
    target = stat("cluster.shop.health_check.attempt") + count
    wait_until(f"{count} checks", lambda: stat("cluster.shop.health_check.attempt") >= target)


def wait_for_log(envoy, text):
    wait_until(f"the log line {text!r}", lambda: text in envoy.log())


def add_address(test, address):
    subprocess.run(["ip", "address", "add", address, "dev", "lo"], check=True)
    test.addCleanup(subprocess.run, ["ip", "address", "del", address, "dev", "lo"], check=True)


class Scenarios(unittest.TestCase):
    def test_static_cluster_follows_verdicts(self):
        scenarios.follows_verdicts(Envoy())

    def test_eds_cluster_follows_verdicts(self):
        scenarios.follows_verdicts(Envoy(eds=True))

    def test_survives_disruptions(self):
        scenarios.survives_disruptions(Envoy(eds=True, when_stale="static"))

    def test_starts_without_a_table(self):
        scenarios.starts_without_a_table(Envoy())

    def test_a_stale_down_yields(self):
        scenarios.stale_down_yields(Envoy())

    def test_uses_degraded_origins(self):
        scenarios.uses_degraded_origins(Envoy(at_least=0))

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
        envoy = Envoy()
        with envoy.start(pop.home / "envoy.yaml"):
            envoy.wait_until_live()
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
        envoy = Envoy(share_percent=75)
        with Pop.run(definitions, agents=1) as pop, envoy.run(pop, origins), clients(PORT) as load:
            origins[0].status = 429
            expect_health(origins, DEGRADED, HEALTHY, HEALTHY, HEALTHY)
            expect_only(load, origins[1:], "with a degraded origin")
            origins[1].status = 503
            expect_health(origins, HEALTHY, UNHEALTHY, HEALTHY, HEALTHY)
            origins[2].status = 503
            wait_for_log(envoy, "cluster shop: entered panic mode")
            expect_only(load, origins, "in panic mode")
            origins[1].status = origins[2].status = 200
            expect_health(origins, DEGRADED, HEALTHY, HEALTHY, HEALTHY)
            self.assertIn("cluster shop: left panic mode", envoy.log())
        self.assertEqual(load.failures, [])

    def test_when_stale_open_uses_down_hosts(self):
        envoy = Envoy(when_stale="open")
        with shop() as (pop, named), envoy.run(pop, list(named.values())):
            names, origins = list(named), list(named.values())
            set_health(pop, names[0], origins[0], False)
            pop.command("origin", "drain", names[1], "--yes")
            expect_health(origins, UNHEALTHY, UNHEALTHY, HEALTHY)
            pop.kill()
            expect_health(origins, HEALTHY, UNHEALTHY, HEALTHY)

    def test_pool_follows_eds(self):
        envoy = Envoy(eds=True)
        with shop() as (pop, named):
            names, origins = list(named), list(named.values())
            set_health(pop, names[0], origins[0], False)
            with envoy.run(pop, origins[1:2]), clients(PORT) as load:
                envoy.write_endpoints([it.address for it in origins])
                expect_only(load, origins[1:], "after hosts were added")
                self.assertEqual(origins[0].requests, 0)
            envoy = Envoy(eds=True)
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
        envoy = Envoy(origins={"[0:0::1]:8081": names[1], "127.0.1.2:8080": "web"})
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
        envoy = Envoy()
        envoy.cluster |= {"type": "STRICT_DNS", "dns_lookup_family": "V4_ONLY"}
        with shop() as (pop, named):
            names, origins = list(named), list(named.values())
            set_health(pop, names[0], origins[0], False)
            hosts = pop.home / "hosts"
            hosts.write_text("".join(f"{it.host} shop.example\n" for it in origins))
            subprocess.run(["mount", "--bind", hosts, "/etc/hosts"], check=True)
            self.addCleanup(subprocess.run, ["umount", "--lazy", "/etc/hosts"], check=True)
            with envoy.run_hosts(pop, ["shop.example:8080"]), clients(PORT) as load:
                for _ in range(3):
                    envoy.reload()
                    expect_only(load, origins[1:], "in a DNS cluster")
        self.assertEqual((load.failures, origins[0].requests), ([], 0))

    def test_unmatched_hosts_are_logged_when_they_change(self):
        envoy = Envoy(eds=True)
        with shop() as (pop, named):
            known = sorted(addresses(named.values()))
            with envoy.run_hosts(pop, [*known, "127.0.2.1:80"]):
                wait_for_log(envoy, "1 of 4 hosts match no origin and are always healthy: 127.0.2.1:80\n")
                wait_for_checks(4 * 22)
                self.assertEqual(envoy.log().count("match no origin"), 1)
                envoy.write_endpoints([f"127.0.2.{n}:80" for n in range(1, 101)])
                wait_for_log(envoy, "100 of 100 hosts match no origin")
                line = next(it for it in envoy.log().splitlines() if "100 of 100" in it)
                self.assertEqual((line.count(":80"), line[-5:]), (20, ", ..."))
                envoy.write_endpoints(known)
                wait_for_log(envoy, "cluster shop: every host matches an origin")


class Reloads(unittest.TestCase):
    def test_reload_in_panic_mode_loses_no_request(self):
        envoy = Envoy()
        with shop() as (pop, named):
            for name, origin in named.items():
                set_health(pop, name, origin, False)
            with envoy.run(pop, list(named.values())), clients(PORT) as load:
                for _ in range(5):
                    envoy.reload()
                    load.sample(10)
        self.assertEqual(load.failures, [])

    def test_replacing_a_cluster_during_its_checks_does_not_crash_envoy(self):
        envoy = Envoy()
        envoy.cluster["health_checks"][0] |= {"interval": "0.003s", "no_traffic_interval": "0.003s"}
        hosts = [f"127.0.2.{n}:80" for n in range(1, 101)]
        with shop() as (pop, _), envoy.run_hosts(pop, hosts):
            for update in range(60):
                envoy.settings["cluster"] = f"shop-{update // 2}"
                envoy.reload()
            self.assertEqual(health(), dict.fromkeys(hosts, HEALTHY))

    def test_hot_restart_revives_no_dead_origin(self):
        envoy = Envoy()
        with shop() as (pop, named):
            names, origins = list(named), list(named.values())
            set_health(pop, names[0], origins[0], False)
            with envoy.run(pop, origins), clients(PORT) as load:
                parent = envoy.process
                options = ["--restart-epoch", "1", "--drain-time-s", "1", "--parent-shutdown-time-s", "2"]
                with envoy.start(envoy.home / "envoy.json", *options):
                    self.assertEqual(parent.wait(TIMEOUT_S), 0)
                    expect_only(load, origins[1:], "after the hot restart")
                    set_health(pop, names[1], origins[1], False)
                    expect_only(load, origins[2:], "after another failure")
                    self.assertEqual((load.failures, origins[0].requests), ([], 0))


class EnvoyDefaults(unittest.TestCase):
    """Each test compares one default of Envoy with the setting in the guide."""

    def setUp(self):
        self.envoy = Envoy(eds=True)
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
            return stat("cluster_manager.cluster_updated_via_merge")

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
            wait_until("an ejection", lambda: stat(ejections))
            wait_for_checks(4 * 5)
            self.assertEqual((stat(ejections), health()[hosts[-1]]), (1, "/failed_outlier_check"))
            del detection["successful_active_health_check_uneject_host"]
            self.envoy.reload()
            wait_until("repeated ejections", lambda: stat(ejections) >= 5)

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
        envoy = Envoy()
        with shop() as (pop, named), envoy.run(pop, list(named.values())), clients(PORT) as load:
            names, origins = list(named), list(named.values())
            for count, (settings, message) in enumerate(INVALID, start=1):
                envoy.settings.clear()
                envoy.settings.update(settings)
                envoy.write_cluster()
                wait_until("a rejection", lambda n=count: stat("cluster_manager.cds.update_rejected") == n)
                errors = [it for it in envoy.log().splitlines() if "invalid health_checker_config" in it]
                self.assertEqual(len(errors), count)
                self.assertIn(message, errors[-1])
            set_health(pop, names[0], origins[0], False)
            expect_only(load, origins[1:], "after the rejected updates")
        self.assertEqual(load.failures, [])

    def test_unusable_table_is_logged_once(self):
        envoy = Envoy()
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
                (line,) = (it for it in envoy.log().splitlines() if "watchfire: " in it)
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
            documents = [json.dumps(it) for it in (valid, [], *(settings for settings, _ in INVALID))]
            command = [build("test_host"), *documents]
            result = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
        self.assertEqual((result.returncode, result.stderr), (0, ""))
        self.assertIn("1997 of 2000 hosts match no origin", result.stdout)
