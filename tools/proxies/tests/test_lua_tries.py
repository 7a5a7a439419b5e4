"""Tests the responses and the reports of the manual's Lua configuration when tries fail."""

import contextlib
import http.client
import re
import time
import unittest

from proxies.drivers.base import fetch
from proxies.drivers.nginx import Nginx
from proxies.fixtures.builds import THIS
from proxies.fixtures.nginx_proxy import TEMP_PATHS
from proxies.fixtures.pop import Pop
from proxies.fixtures.sandbox import need, wait_until
from proxies.fixtures.traffic import Origin

PORT = 8000
REPORTS = '[reports]\nsocket = "reports-{index}.sock"\n'
KEEP_ALIVE = {"upstream": "keepalive 4;", "location": 'proxy_http_version 1.1; proxy_set_header Connection "";'}
# With this interval, only a report can reveal a fault.
RARELY = 'interval = "10m", fast_interval = "100ms"'


def get(path="/page"):
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", PORT, timeout=10)) as connection:
        connection.request("GET", path)
        return connection.getresponse().status


class LuaTries(unittest.TestCase):
    def start(self, size, check='interval = "100ms", timeout = "2s"', options="", upstream="", server="", location="", balance="balance"):
        need("/usr/lib/nginx/modules/ngx_http_lua_module.so", "apt-get install libnginx-mod-http-lua")
        self.origins = [self.enterContext(contextlib.closing(Origin(f"127.0.1.{index + 1}"))) for index in range(size)]
        self.pop = pop = self.enterContext(Pop.run("", agents=1, config=REPORTS))
        manual = (THIS.source_dir / "docs/proxies/own-proxy.md").read_text()
        text = re.search(r"```nginx\n(.*?)```", manual, re.DOTALL)[1]
        paths = "".join(f"{kind}_temp_path {kind};" for kind in TEMP_PATHS)
        for old, new in {
            "user www-data;": "user root; daemon off; pid nginx.pid;",
            "worker_processes 4;": "",
            "http {": f"http {{ access_log off; {paths} proxy_cache_path cache keys_zone=pages:1m;",
            "/etc/nginx/lua": f"{THIS.source_dir}/agent/proxies/nginx",
            '"edge"': f'"edge", {{ library = "{THIS.library}", table = "{pop.table_path}", reports = "{pop.reports_path}" }}',
            re.search(r"servers = (.*)", text)[1]: "{" + ", ".join(f'"{origin.address}"' for origin in self.origins) + "}",
            'interval = "2s" }': f"{check} }}, {options}",
            "shop:balance() }": f"shop:{balance}() }} {upstream}",
            "listen 8080;": f"listen 127.0.0.1:{PORT}; {server}",
            "proxy_pass http://shop;": f"proxy_pass http://shop; {location}",
        }.items():
            self.assertIn(old, text)
            text = text.replace(old, new, 1)
        (pop.home / "nginx.conf").write_text(text)
        self.enterContext(Nginx(pop.home, port=PORT).run())
        self.wait_for("up", self.origins)

    def wait_for(self, verdict, origins, meanwhile=lambda: None):
        def has_verdict(origin):
            meanwhile()
            return f'"verdict":"{verdict}"' in self.pop.command("table", "get", f"shop/{origin.address}", "--json", check=False).stdout

        wait_until(verdict, lambda: all(map(has_verdict, origins)), 0.05)

    def take_down(self, origins, refuses=False):
        for origin in origins:
            origin.status = 503
            if refuses:
                origin.close()
        self.wait_for("down", origins)

    def test_the_tries_continue_across_a_redirect(self):
        self.start(5, options="tries = 2", server="error_page 502 = @again; location @again { proxy_pass http://shop; }")
        for origin in self.origins:
            origin.drops = 20
        self.assertEqual((get(), sum(origin.requests for origin in self.origins)), (502, 3))

    def test_a_cache_skips_a_failing_origin_but_not_one_whose_health_path_fails(self):
        cache = "proxy_cache pages; proxy_cache_valid 200 1s; proxy_cache_use_stale error timeout http_503;"
        state = "location = /state { content_by_lua_block { ngx.print(shop:health(), ' ', shop:status()[1].origin) } }"
        self.start(1, location=cache, server=state, balance="balance_for_cache")
        [origin] = self.origins
        self.take_down(self.origins)
        self.assertEqual({get(f"/page-{number}") for number in range(20)}, {200})

        origin.client_status = 503
        wait_until("the state", lambda: get("/new") and fetch(PORT, "/state") == f"down shop/{origin.address}", 0.05)
        before, began = origin.requests, time.monotonic()
        self.assertEqual({get(f"/page-{number}") for number in range(20)}, {200})
        self.assertLessEqual({get("/new") for _ in range(20)}, {502, 503})
        # One trial per second passes.
        self.assertLessEqual(origin.requests - before, time.monotonic() - began + 1.1)

        origin.client_status = 200
        wait_until("a trial", lambda: get("/new") == 200, 0.05)
