"""Tests what the operator of a Lua balancer is told about a mistake."""

import contextlib
import json
import time
import unittest

from proxies.drivers.base import fetch
from proxies.drivers.nginx import Nginx
from proxies.fixtures.builds import THIS
from proxies.fixtures.pop import Pop, origins_file
from proxies.fixtures.sandbox import has_other_users, need, wait_until
from proxies.fixtures.traffic import Origin
from proxies.harness.configs.examples import MODULES

PORT = 8000
NOBODY = 65534
REPORTS = '[reports]\nsocket = "reports-{index}.sock"\n'


def configure(pop, pool, workers=1, user="root"):
    """Returns an nginx whose pool has the arguments `pool`, and which records no try."""
    need("/usr/lib/nginx/modules/ngx_http_lua_module.so", "apt-get install libnginx-mod-http-lua")
    paths = "".join(f"{kind}_temp_path {kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (pop.home / "nginx.conf").write_text(
        f"{MODULES}user {user} root; daemon off; pid nginx.pid; worker_processes {workers}; events {{}}\n"
        f'http {{ access_log off; {paths} lua_package_path "{THIS.source_dir}/agent/proxies/nginx/?.lua;;";\n'
        f'init_by_lua_block {{ client = require("watchfire_client").open("edge", {{ library = "{THIS.library}",\n'
        f'table = "{pop.table_path}", reports = "{pop.reports_path}" }}); shop = client:pool("shop", {pool}) }}\n'
        "init_worker_by_lua_block { client:start() }\n"
        "upstream shop { server 0.0.0.1; balancer_by_lua_block { shop:balance() } }\n"
        f"server {{ listen 127.0.0.1:{PORT}; location / {{ proxy_pass http://shop; }} }} }}\n"
    )
    return Nginx(pop.home, port=PORT)


def wait_for_doctor(pop, text):
    wait_until(f"'{text}' in doctor", lambda: text in pop.command("doctor", check=False).stdout, 0.5)


class LuaClient(unittest.TestCase):
    def setUp(self):
        self.origin = self.enterContext(contextlib.closing(Origin("127.0.1.1")))
        self.origins = origins_file({f"shop/{self.origin.address}": self.origin.address})

    def test_a_misspelt_option_is_an_error(self):
        with Pop.run(self.origins, agents=1) as pop, self.assertRaisesRegex(AssertionError, 'invalid setting "avoids=false"'):
            configure(pop, f'{{ "{self.origin.address}" }}, {{ avoids = false }}').start()

    def test_many_workers_that_record_no_try_are_named_once(self):
        with Pop.run(self.origins, agents=1, config=REPORTS) as pop, configure(pop, f'{{ "{self.origin.address}" }}', 192).run():
            self.assertEqual(fetch(PORT, "/"), self.origin.address)
            wait_for_doctor(pop, "never records a try")
            status = json.loads(pop.command("status", "--json", check=False).stdout)
            self.assertEqual([(entry["name"], entry["matched"]) for entry in status["integrations"]], [("edge", 1)])

    def test_doctor_names_an_unmatched_server_and_needs_no_announcer_for_a_name(self):
        if not has_other_users():
            self.skipTest("the sandbox has no other users")
        pool = f'{{ "{self.origin.address} name=shop.test:8080", "127.0.1.9:8080" }}'
        with Pop.run(self.origins, agents=1, config=REPORTS) as pop, configure(pop, pool, 1, "nobody").run():
            wait_for_doctor(pop, "no origin matches shop/127.0.1.9:8080")
            # The agent's refusal arrives with the second tick, and would be in the heartbeat of the third.
            time.sleep(3)
            self.assertNotIn("announcer", pop.command("doctor", check=False).stdout)

    def test_only_the_configured_user_can_announce(self):
        if not has_other_users():
            self.skipTest("the sandbox has no other users")
        origin = '[[origin]]\nname = "shop"\naddress = "shop.test:8080"\naddresses = "announced"\n'
        resolver = '[resolver]\nnameservers = ["127.0.0.1"]\n'
        pool = f'{{ "{self.origin.address} host=shop.test" }}'
        with Pop.run(origin, agents=1, config=resolver + REPORTS) as pop, configure(pop, pool, 4, "nobody").run():
            wait_for_doctor(pop, f'announcer = "{NOBODY}"')
            self.assertNotIn(self.origin.address, pop.command("table", "dump").stdout)
        config = f'{resolver}{REPORTS}announcer = "nobody"\n'
        with Pop.run(origin, agents=1, config=config) as pop, configure(pop, pool, 4, "nobody").run():
            wait_for_doctor(pop, "matches 1 of 1")
