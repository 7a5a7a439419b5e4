"""Tests when the nginx module takes a Down server back, without failure reports."""

import json
from concurrent.futures import ThreadPoolExecutor

from proxies.fixtures.contract import PORT
from proxies.fixtures.nginx_proxy import get
from proxies.fixtures.sandbox import wait_until
from proxies.tests.nginx_case import PopTest

GUESSED = 'expect = "200-399"\ndegraded_status = "400-499"'


class Strain(PopTest):
    def start(self, keys, parameters=""):
        """Starts an upstream whose first server serves requests, but is Down."""
        origins = self.start_pop(2, keys=keys, config='[metrics]\nlisten = "127.0.0.1:9946"\n')
        servers = "".join(f"server {origin.address} max_fails=0 {parameters};" for origin in origins)
        self.start_nginx(f"upstream shop {{ watchfire; zone shop 64k; {servers} }}", main="worker_processes 2;")
        self.set_health(False, 0)
        return origins

    def send(self, count):
        with ThreadPoolExecutor(count) as clients:
            return sorted(clients.map(lambda _: get(PORT, "/shop/")[0], range(count)))

    def list_returned(self):
        integrations = json.loads(self.pop.command("status", "--json").stdout)["integrations"]
        return [pool for integration in integrations for pool in integration["returned"]]

    def test_late_responses_return_it_and_the_agent_names_the_upstream(self):
        down, remaining = self.start(GUESSED)
        for _ in range(5):
            self.send(10)
        self.assertEqual(down.requests, 0)

        remaining.client_delay_s = 0.7
        wait_until("a request to the Down server", lambda: self.send(6) and down.requests)
        wait_until("the heartbeat", self.list_returned)
        self.assertEqual(self.list_returned(), [{"pool": "shop", "servers": 1, "reason": "strained"}])
        self.assertIn("has taken 1 server back into the pool shop, because a remaining server is unusually late", self.pop.command("status").stdout)
        wait_until("the metric", lambda: 'watchfire_pools_with_returned_servers{reason="strained"} 1' in get(9946, "/metrics")[1])

        remaining.client_delay_s = 0

        def is_removed():
            before = down.requests
            self.send(10)
            return down.requests == before

        wait_until("its removal", is_removed)

    def test_it_takes_only_the_overflow_of_a_full_server(self):
        down, remaining = self.start(GUESSED, "max_conns=1")
        remaining.client_delay_s = 0.3
        self.assertEqual((self.send(2), down.requests), ([200, 200], 1))
        remaining.client_delay_s = 0
        for _ in range(6):
            # A worker releases its connection only after it has sent the response.
            self.settle()
            self.assertEqual((self.send(1), down.requests), ([200], 1))
        remaining.client_delay_s = 0.3
        for count in range(2, 6):
            self.settle()
            self.assertEqual((self.send(2), down.requests), ([200, 200], count))
        wait_until("the heartbeat", self.list_returned)
        self.assertEqual(self.list_returned(), [{"pool": "shop", "servers": 1, "reason": "unavailable"}])

    def test_a_hand_written_check_keeps_it_out(self):
        down, remaining = self.start("")
        remaining.client_status = 503
        self.assertEqual(([self.send(1) for _ in range(20)], down.requests), ([[503]] * 20, 0))
