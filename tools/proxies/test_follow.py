"""After `watchfire init --follow`, an edit of the proxy's configuration applies at its reload."""

import unittest

from bench_follow import run_apart
from sandbox import need


class Follow(unittest.TestCase):
    def assert_follows(self, proxy, program, paths):
        need(program, "see .ci/install")
        result = run_apart(proxy, "watchfire", staged_s=3, measured_s=2)
        self.assertEqual(result["staged_verdicts"], ["up"] * 3)
        self.assertEqual(result["early_probes"], 0)
        self.assertEqual(result["paths"], paths)
        self.assertEqual(result["origins_used"], [f"10.20.0.{it}:8080" for it in (1, 2, 4, 5)])
        self.assertEqual(result["failed"], 0, result["errors"])
        self.assertGreater(result["probes_per_interval"], 0)

    def test_haproxy(self):
        self.assert_follows("haproxy", "haproxy", ["/ready"])

    def test_nginx(self):
        self.assert_follows("nginx", "nginx", [])

    def test_envoy(self):
        self.assert_follows("envoy", "envoy", ["/health"])

    def test_varnish(self):
        self.assert_follows("varnish", "varnishd", ["/ready"])
