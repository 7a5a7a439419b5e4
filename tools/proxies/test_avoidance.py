"""Each proxy avoids an origin that is still Up, unless that would harm its pool."""

import contextlib
import json
import unittest

import envoy_proxy
import haproxy_proxy
import nginx_proxy
import varnish_proxy
from edge import Edge
from pop import UP, Pop, origins_file
from sandbox import wait_until
from scenarios import PORT, expect_only
from traffic import Origin, clients

# No origin becomes Down during a test.
DEFAULTS = '[defaults]\npath = "/health"\ninterval = "200ms"\ntimeout = "30s"\nfast_interval = "1s"\nrise = 1\nfall = 100\n'


class Envoy(envoy_proxy.GuideEnvoy):
    def write_cluster(self):
        self.cluster["load_assignment"]["policy"] = {"overprovisioning_factor": 200}
        super().write_cluster()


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
        self.assert_avoids(Envoy())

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

    def test_init_enables_avoidance_only_for_the_pools_that_it_suits(self):
        pools = {"plain": "", "hashed": " balance uri\n", "counted": " acl few nbsrv lt 2\n"}
        servers = " server a 10.20.0.1:80 check\n server b 10.20.0.2:80 check\n"
        text = "".join(f"backend {name}\n{lines}{servers}" for name, lines in pools.items())
        for follow in ([], ["--follow"]):
            with contextlib.ExitStack() as stack:
                edge = Edge(stack)
                file = edge.home / "haproxy.cfg"
                file.write_text(text + "backend single\n server a 10.20.0.1:80 check\n")
                edge.init("--avoid", *follow, "--from", file)
                edge.start_agent()
                wait_until("the origins", lambda edge=edge: edge.status()["origins"] == 7, 0.1)
                avoiding = [name for name in (*pools, "single") if "early avoidance" in edge.command("why", f"{name}/a")]
                self.assertEqual(avoiding, ["plain"])
                self.assertEqual(json.loads(edge.command("status", "--json"))["outdated_snapshots"], [])
