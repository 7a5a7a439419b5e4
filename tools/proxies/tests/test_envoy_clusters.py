"""Envoy's module must replace a cluster's check only if a shared verdict can be right for all its hosts."""

import contextlib
import json
import subprocess
import textwrap

from proxies.fixtures import envoy_proxy
from proxies.fixtures.edge import Edge
from proxies.fixtures.followed_proxies import ENVOY_CHECK, FollowedProxy
from proxies.fixtures.operated_server import Case
from proxies.fixtures.sandbox import wait_until

PIPE = {"endpoint": {"address": {"pipe": {"path": "/run/app.sock"}}}}
DRAINED = {"endpoint": {"address": envoy_proxy.socket_address("10.20.0.2:8080")}, "health_status": "DRAINING"}
# The host that each cluster has beside an ordinary one.
HOSTS = {
    "api": DRAINED,
    "bridged": {"endpoint": {"address": envoy_proxy.socket_address("10.20.1.2:8080")}},
    "denied": {"endpoint": {"address": envoy_proxy.socket_address("127.0.0.1:8080")}},
    "piped": PIPE,
}


def render(lines):
    """Returns a CDS file in which each cluster has its `lines`, or else Envoy's own check."""
    text = "resources:\n"
    for name, host in HOSTS.items():
        hosts = envoy_proxy.assignment(["10.20.0.1:8080"], name)
        hosts["endpoints"][0]["lb_endpoints"].append(host)
        text += f'- "@type": {envoy_proxy.TYPES}envoy.config.cluster.v3.Cluster\n  name: {name}\n'
        text += f"  load_assignment: {json.dumps(hosts)}\n" + textwrap.indent(lines.get(name, ENVOY_CHECK), "  ")
    return text


class Clusters(Case):
    def find_problem(self):
        findings = json.loads(self.edge.command("doctor", "--json"))["findings"]
        return " ".join(finding["found"] for finding in findings if finding["weight"] == "wrong" and finding["what"] == "proxy")

    def assert_only_a_wrong_edit_fails(self, *options):
        self.edge = Edge(self.enterContext(contextlib.ExitStack()))
        subprocess.run(["ip", "-batch", "-"], input="link add docker0 up type bridge\naddress add 10.20.1.1/24 dev docker0", text=True, check=True)
        self.addCleanup(subprocess.run, ["ip", "link", "delete", "docker0"], check=True)
        proxy = FollowedProxy(self.edge, "envoy", 8000, has_watchfire=True)
        proxy.file.write_text(render({}))
        report = self.edge.init(*options, "--from", proxy.file)
        edits = {edit["name"]: edit["lines"] for step in report["steps"] for edit in step["edits"] if edit["target"] == "cluster"}
        self.assertEqual(list(edits), ["api"])

        proxy.file.write_text(render(edits))
        self.edge.start_agent()
        proxy.driver.start()
        wait_until("the module", lambda: [module for module in self.edge.status()["integrations"] if module["matched"]], 0.2)
        self.assertEqual(self.find_problem(), "")

        proxy.file.write_text(render({name: edits["api"].replace('"api"', f'"{name}"') for name in HOSTS}))
        proxy.driver.reload()
        wait_until("the problem", lambda: "check of 3 hosts" in self.find_problem(), 0.2)
        self.assertRegex(self.find_problem(), r"bridged/10.20.1.2:8080 is not covered, because the address is on a local container bridge")
        self.assertRegex(self.find_problem(), r"denied/127.0.0.1:8080 is not covered")
        self.assertRegex(self.find_problem(), r"piped \(line \d+\) is not covered, because the endpoint has no TCP address")

    def test_a_followed_file(self):
        self.assert_only_a_wrong_edit_fails()

    def test_a_snapshot(self):
        self.assert_only_a_wrong_edit_fails("--snapshot")
