"""Tests that nginx's module does not fail a deployment that nginx alone survives."""

import itertools
import json

from proxies.fixtures.contract import PORT
from proxies.fixtures.nginx_proxy import get, servers
from proxies.fixtures.pop import DOWN
from proxies.fixtures.sandbox import wait_until
from proxies.fixtures.traffic import Origin
from proxies.tests import nginx_case

STOPPED = "server 127.0.0.1:1 max_fails=0; server 127.0.0.1:2 max_fails=0 backup;"


class Deployments(nginx_case.PopTest):
    def test_a_server_that_has_refused_connections_follows_the_backups(self):
        # Closing the listener can reset one probe. The second failure, which gives the reason, is a refusal.
        restarted, replica = self.start_pop(2, keys='fall = 2\ndown_interval = "1h"')
        self.set_health(False, 1)
        restarted.close()
        self.pop.table.wait_for(self.names[0], DOWN)
        self.addCleanup(Origin(restarted.address.split(":")[0]).close)
        rest = servers([restarted, replica]) + STOPPED
        variants = [*map(" ".join, itertools.product(["", "least_conn;"], ["", "keepalive 4;"], ["", "zone z 1m;"]))]
        self.start_nginx(
            "".join(f"upstream u{n} {{ watchfire; {variant} {rest} }}" for n, variant in enumerate(variants))
            + f"upstream role {{ watchfire at_least=0; {rest} }}",
            f"upstream s {{ watchfire; {rest} }} server {{ listen 127.0.0.1:9000; proxy_pass s; }}",
        )
        for n, variant in enumerate(variants):
            self.assertEqual(get(PORT, f"/u{n}/")[::2], (200, f"127.0.0.1:1, 127.0.0.1:2, {restarted.address}"), variant)
        self.assertEqual(get(9000, "/")[:2], (200, restarted.address))
        self.assertEqual(get(PORT, "/role/")[::2], (502, "127.0.0.1:1, 127.0.0.1:2"))
        self.pop.command("origin", "down", self.names[0], "--yes")
        self.settle()
        self.assertEqual(get(PORT, "/u0/")[::2], (502, "127.0.0.1:1, 127.0.0.1:2"))

    def test_a_missing_health_path_moves_traffic_only_to_a_majority(self):
        old, new = self.start_pop(2, keys='degraded_status = "400-499"')
        self.start_nginx(
            "".join(f"upstream w{n} {{ watchfire; {servers([old], 'weight=2')} {servers([new], f'weight={n}')} }}" for n in (1, 2, 3))
        )
        old.status = 404
        wait_until("a degraded origin", lambda: '"degraded": true' in json.dumps(self.server.status()))
        self.settle()
        uses_old = [any(get(PORT, f"/w{n}/")[2] == old.address for _ in range(10)) for n in (1, 2, 3)]
        self.assertEqual(uses_old, [True, True, False])

    def test_a_refusing_server_is_no_try_unless_a_connection_fails(self):
        live, stopped = self.start_pop(2)
        stopped.close()
        self.pop.table.wait_for(self.names[1], DOWN)
        self.start_nginx(
            "proxy_next_upstream error timeout http_404 http_503;"
            f"upstream shop {{ watchfire; {servers([live, stopped])} }}"
            f"upstream dead {{ watchfire; server 127.0.0.1:1 max_fails=0; {servers([stopped])} }}"
            "server { listen 127.0.0.1:9000; add_header X-Tried $upstream_addr always; proxy_next_upstream_tries 1;"
            " location / { proxy_pass http://dead; } }"
        )
        for status in (404, 503, 200):
            live.client_status = status
            self.assertEqual(get(PORT, "/shop/")[::2], (status, live.address))
        self.assertEqual(get(PORT, "/dead/")[::2], (502, f"127.0.0.1:1, {stopped.address}"))
        self.assertEqual(get(9000, "/")[::2], (502, "127.0.0.1:1"))

    def test_a_server_that_rejects_everything_leaves_in_every_worker_until_it_passes(self):
        broken, healthy = self.start_pop(2, keys='degraded_status = "400-499"')
        self.start_nginx(f"upstream shop {{ watchfire; {servers([broken, healthy])} }}")

        def list_used():
            return {get(PORT, "/shop/")[2] for _ in range(30)}

        self.assertEqual(list_used(), {broken.address, healthy.address})
        broken.status = 403
        wait_until("a degraded origin", lambda: '"degraded": true' in json.dumps(self.server.status()))
        self.settle()
        self.assertIn(broken.address, list_used())
        broken.client_status = 403
        wait_until("the rejecting server to leave", lambda: list_used() == {healthy.address}, 0.2)
        self.server.reload()
        self.assertEqual(list_used(), {healthy.address})
        broken.status = 200
        wait_until("its return", lambda: broken.address in list_used(), 0.2)
