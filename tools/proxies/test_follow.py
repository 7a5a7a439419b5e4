"""After `watchfire init --follow`, an edit of the proxy's configuration applies at its reload."""

import subprocess
import tempfile
import unittest
from pathlib import Path

from bench_follow import run_apart
from sandbox import SOURCE_DIR, need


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

    def test_only_a_unit_that_can_reload_gains_a_reload_command(self):
        own = "ExecReload=/bin/true"
        for unit, drop_in, gains in ((own, "", True), ("", "", False), ("", own, True), (own, "ExecReload=", False)):
            home = Path(self.enterContext(tempfile.TemporaryDirectory()))
            (home / "varnish.service.d").mkdir()
            (home / "varnish.service").write_text(f"[Service]\n{unit}")
            (home / "varnish.service.d/override.conf").write_text(f"[Service]\n{drop_in}")
            generator = SOURCE_DIR / "agent/examples/drop-ins/watchfire-reload-generator"
            subprocess.run([generator, home / "out"], env={"SYSTEMD_UNIT_PATH": home}, check=True)
            self.assertEqual([file.parent.name for file in home.glob("out/*/*")], ["varnish.service.d"] * gains)
