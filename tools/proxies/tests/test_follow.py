"""After `watchfire init`, an edit of the proxy's configuration applies at its reload."""

import subprocess
import tempfile
import unittest
from pathlib import Path

from proxies.fixtures.sandbox import SOURCE_DIR, need
from proxies.scenarios import follow
from proxies.tests.scenario_case import assert_passes


class Follow(unittest.TestCase):
    def assert_follows(self, proxy, program):
        need(program, "see .ci/install")
        figures = assert_passes(follow.create(proxy, staged_s=3, measured_s=2))
        self.assertEqual([figures["staged origins"], figures["staged origins that are Up"], figures["failed"]], [3, 3, 0])
        self.assertGreater(figures["probes per origin and interval"], 0)

    def test_haproxy(self):
        self.assert_follows("haproxy", "haproxy")

    def test_nginx(self):
        self.assert_follows("nginx", "nginx")

    def test_envoy(self):
        self.assert_follows("envoy", "envoy")

    def test_varnish(self):
        self.assert_follows("varnish", "varnishd")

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
