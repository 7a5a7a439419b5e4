"""A snapshot stops steering a server whose check has changed in the proxy's configuration."""

import contextlib
import subprocess

from proxies.fixtures.edge import Edge, replace_file
from proxies.fixtures.followed_proxies import FollowedProxy, Version
from proxies.fixtures.nginx_proxy import get
from proxies.fixtures.operated_server import Case
from proxies.fixtures.sandbox import wait_until
from proxies.fixtures.traffic import Origin

# For each proxy, a server with a check of its own, whose name is among the proxy's `checked_servers` while that runs.
OTHER = {
    "haproxy": "backend webs\n option httpchk GET /health?other\n server other 10.20.0.3:8080 check inter 500\n",
    "varnish": 'backend webs { .host = "10.20.0.3:8080"; .probe = { .url = "/health?other"; .interval = 0.5s; } }\n'
    'sub vcl_backend_fetch { if (bereq.url == "/other") { set bereq.backend = webs; } }\n',
}


class Snapshots(Case):
    def write(self, path):
        replace_file(self.proxy.file, self.proxy.render(Version(path=path)) + OTHER[self.proxy.kind])

    def convert(self, kind):
        command = [self.edge.program, "config", "convert", kind, self.proxy.file]
        replace_file(self.edge.config.parent / f"origins.d/{kind}.toml", subprocess.check_output(command, text=True))

    def wait_for_own_checks(self, *names):
        wait_until(f"own checks of {names}", lambda: sorted(self.proxy.checked_servers()) == list(names), 0.2)

    def assert_changed_servers_return(self, kind, *changed):
        stack = self.enterContext(contextlib.ExitStack())
        self.edge = Edge(stack)
        origins = [stack.enter_context(contextlib.closing(Origin(f"10.20.0.{n}"))) for n in (1, 2, 3)]
        self.proxy = FollowedProxy(self.edge, kind, 8000, has_watchfire=True)
        self.proxy.write(Version())
        self.write("/health?a")
        report = self.edge.init("--snapshot", "--from", self.proxy.file)
        if kind == "varnish":
            self.proxy.lines = report["proxy_lines"]
            self.write("/health?a")
        self.edge.start_agent()
        self.proxy.driver.start()
        if kind == "haproxy":
            self.proxy.sync.start()
        wait_until("the integration", lambda: self.edge.status()["integrations"], 0.2)
        self.wait_for_own_checks()

        origins[0].answer_probe = lambda head: 503 if b"/health?b" in head else None
        self.write("/health?b")
        self.proxy.driver.reload()
        wait_until("the new check's effect", lambda: {get(8000)[1] for _ in range(4)} == {"10.20.0.2:8080"}, 0.2)
        self.wait_for_own_checks(*changed)
        self.assertIn("own check decides for 2 servers", self.edge.command("doctor"))

        origins[0].answer_probe = lambda head: None
        self.convert(kind)
        self.wait_for_own_checks()
        self.assertEqual(self.edge.status()["outdated_snapshots"], [])

    def test_haproxy(self):
        self.assert_changed_servers_return("haproxy", "s0", "s1")

    def test_varnish(self):
        self.assert_changed_servers_return("varnish", "web0", "web1")
