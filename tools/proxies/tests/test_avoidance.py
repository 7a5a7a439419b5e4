"""Each proxy avoids an origin that is still Up, unless that would harm its pool."""

import contextlib
import json
import re
import subprocess
import unittest

from proxies.drivers.haproxy import Haproxy
from proxies.fixtures import envoy_proxy, haproxy_proxy, nginx_proxy, varnish_proxy
from proxies.fixtures.contract import PORT, expect_only
from proxies.fixtures.edge import Edge
from proxies.fixtures.pop import UP, Pop, origins_file
from proxies.fixtures.sandbox import WATCHFIRE, wait_until
from proxies.fixtures.traffic import Origin, clients

# No origin becomes Down during a test.
DEFAULTS = '[defaults]\npath = "/health"\ninterval = "200ms"\ntimeout = "30s"\nfast_interval = "1s"\nrise = 1\nfall = 100\n'


class Avoidance(unittest.TestCase):
    def start_pop(self, proxy):
        self.origins = [self.enterContext(contextlib.closing(Origin(f"127.0.1.{n}"))) for n in (1, 2, 3)]
        self.names = [proxy.origin_name(*pair) for pair in enumerate(self.origins)]
        addresses = {name: origin.address for name, origin in zip(self.names, self.origins, strict=True)}
        self.pop = self.enterContext(Pop.run(DEFAULTS + origins_file(addresses, "avoid = true")))
        for name in self.names:
            self.pop.table.wait_for(name, UP)

    def assert_avoids(self, proxy):
        self.start_pop(proxy)
        with proxy.run(self.pop, self.origins), clients(PORT, rate=100) as load:
            expect_only(load, self.origins, "at first")
            self.origins[0].status = 503
            expect_only(load, self.origins[1:], "after a failed probe")
            self.origins[1].status = 503
            expect_only(load, self.origins, "when too many origins qualify")
            self.origins[0].status = 200
            expect_only(load, self.origins[::2], "after the suspension")
            self.assertEqual([self.pop.table.verdict(name) for name in self.names], [UP] * 3)
        self.assertEqual(load.failures, [])

    def test_haproxy(self):
        self.assert_avoids(haproxy_proxy.create())

    def test_nginx(self):
        self.assert_avoids(nginx_proxy.create())

    def test_envoy(self):
        resources = envoy_proxy.guide_resources()
        resources.assignment_fields = {"policy": {"overprovisioning_factor": 200}}
        self.assert_avoids(envoy_proxy.create(resources))

    def test_varnish(self):
        self.assert_avoids(varnish_proxy.create())

    def test_why_shows_an_avoided_origin_until_its_probes_pass(self):
        self.start_pop(haproxy_proxy.create())
        for status in (503, 200):
            self.origins[0].status = status

            def is_shown(status=status):
                texts = [self.pop.command("why", self.names[0], index=index).stdout for index in (0, 1)]
                return all(("in the whole POP, because" in text) == (status == 503) for text in texts)

            wait_until("both agents", is_shown, 0.1)
        texts = [self.pop.command("why", self.names[0], index=index).stdout for index in (0, 1)]
        self.assertRegex("".join(texts), r"avoided .* ago for .*: probes got a wrong answer")
        self.assertIn("origin is avoided, because", (self.pop.home / "agent-0.log").read_text())

    def test_every_keyword_of_haproxy_is_classified(self):
        def dump(section):
            command = [Haproxy.find_program(), f"-dK{section}", "-q", "-c", "-f", "/dev/null"]
            return subprocess.run(command, capture_output=True, text=True, check=False).stdout

        def convert(line):
            text = f"backend a\n server a 192.0.2.1:80 check\n server b 192.0.2.2:80 check {line}\n"
            command = [WATCHFIRE, "config", "convert", "haproxy", "--avoid", "--json", "-"]
            return subprocess.run(command, input=text, capture_output=True, text=True, check=False).stdout

        # Each of these fetches takes a backend or a server, so an avoidance can change its result.
        fetches = re.findall(r"\] (\w+)\((?:\[?backend|server)", dump("smp"))
        self.assertIn("nbsrv", fetches)
        for fetch in fetches:
            self.assertNotIn('"avoid":true', convert(f"\n acl x {fetch}(a/a) gt 1"), fetch)
        listen = re.search(r"^listen\n((?:\t.*\n)+)", dump("cfg"), re.MULTILINE)[1]
        lines = [f"\n {word}" for word in re.findall(r"^\t([\w-]+)$", listen, re.MULTILINE)]
        lines += [f"\n option {word}" for word in re.findall(r"^\t(?:\[no\] )?option ([\w-]+)", listen, re.MULTILINE)]
        values = {"ssl-max-ver": "TLSv1.3", "ssl-min-ver": "TLSv1.2", "verify": "none"}
        for word, count in re.findall(r"^\tserver .*? ([a-z][\w-]+)(?: \+(\d))?$", listen, re.MULTILINE):
            lines.append("source 192.0.2.9 " * (word == "usesrc") + word + f" {values.get(word, 1)}" * int(count or word == "usesrc"))
        self.assertGreater(len(lines), 100)
        unknown = [line for line in lines if not line.endswith(("check", "timeout")) and "not understood" in convert(line)]
        self.assertEqual(unknown, [])

    def test_init_enables_avoidance_only_for_the_pools_that_it_suits(self):
        pools = {"plain": "", "hashed": " balance uri\n", "counted": " acl few nbsrv lt 2\n"}
        servers = " server a 10.20.0.1:80 check\n server b 10.20.0.2:80 check\n"
        text = "".join(f"backend {name}\n{lines}{servers}" for name, lines in pools.items())
        for options in (["--snapshot"], []):
            with contextlib.ExitStack() as stack:
                edge = Edge(stack)
                file = edge.home / "haproxy.cfg"
                file.write_text(text + "backend single\n server a 10.20.0.1:80 check\n")
                report = edge.init("--avoid", *options, "--from", file)
                edge.start_agent()
                wait_until("the origins", lambda edge=edge: edge.status()["origins"] == 7, 0.1)
                texts = {name: edge.command("why", f"{name}/a") for name in (*pools, "single")}
                self.assertEqual([name for name, text in texts.items() if re.search("avoidance +on", text)], ["plain"])
                self.assertEqual([pool["pool"] for pool in report["avoidance"] if pool["enabled"]], ["plain"])
                self.assertEqual("`nbsrv`" in texts["counted"], not options)
                self.assertEqual(json.loads(edge.command("status", "--json"))["outdated_snapshots"], [])
