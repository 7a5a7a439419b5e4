"""The situations in which every binding must respond and report like the nginx module."""

import contextlib
import re
import socket
import tempfile
import time
from pathlib import Path

from proxies.fixtures.bindings import Site
from proxies.fixtures.contract import PORT
from proxies.fixtures.pop import FakeAgent
from proxies.fixtures.sandbox import TIMEOUT_S, wait_until
from proxies.fixtures.traffic import Origin

EXPIRY_S = 2.1


def send_request(path="/page"):
    client = socket.create_connection(("127.0.0.1", PORT), TIMEOUT_S)
    client.sendall(f"GET {path} HTTP/1.1\r\nHost: shop\r\nConnection: close\r\n\r\n".encode())
    return client


def get(path="/page"):
    """Returns the status of the final response."""
    with send_request(path) as client, client.makefile("rb") as response:
        return int(re.findall(rb"HTTP/1.[01] (\d+)", response.read())[-1])


class Situations:
    """A subclass is also a test case, and has the static method `binding`."""

    # The statuses of requests that meet stale connections.
    stale_statuses = frozenset({200})
    sees_past_interim_responses = True

    def start(self, *servers, **features):
        """Each of `servers` is the state of an origin, which the word `backup` may follow."""
        home = Path(self.enterContext(tempfile.TemporaryDirectory(dir="/dev/shm")))
        agent = FakeAgent(home)
        self.receiver = self.enterContext(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK))
        self.receiver.bind(str(home / "received"))
        self.origins, self.reported, lines = [], set(), []
        for index, server in enumerate(servers):
            state, _, flags = server.partition(" ")
            self.origins.append(origin := self.enterContext(contextlib.closing(Origin(f"127.0.1.{index + 1}"))))
            agent.set(f"shop/{origin.address}", state)
            lines.append(f"{origin.address} {flags}")
            if state == "refusing":
                origin.close()
        self.enterContext(self.binding(Site(home, agent.table_path, home / "received", lines, **features)))
        return self.origins

    def list_reports(self):
        """Returns the index of each reported origin so far, and the kind of its failure."""
        with contextlib.suppress(BlockingIOError):
            while report := self.receiver.recv(4096).decode():
                index = int(re.search(r'origin="shop/127.0.1.(\d+):8080"', report)[1]) - 1
                self.reported.add((index, "connection" if "connect_time" in report else "response"))
        return sorted(self.reported)

    def expect(self, requests=None, reports=()):
        wait_until("the reports", lambda: len(self.list_reports()) >= len(reports))
        self.assertEqual(self.list_reports(), list(reports))
        if requests:
            self.assertEqual([origin.requests for origin in self.origins], requests)

    def test_a_refused_connection_is_retried(self):
        self.start("up", "up backup")[0].close()
        self.assertEqual(get(), 200)
        self.expect([0, 1], [(0, "connection")])

    def test_a_timeout_is_retried(self):
        self.start("up", "up backup", timeout_ms=2000)[0].hangs = True
        self.assertEqual(get(), 200)
        self.expect([1, 1], [(0, "response")])

    def test_a_retried_status_is_reported(self):
        self.start("up", "up backup", retry_status=503)[0].client_status = 503
        self.assertEqual(get(), 200)
        self.expect([1, 1], [(0, "response")])

    def test_the_last_response_is_passed_on(self):
        for origin in self.start("up", "up", "down", retry_status=404):
            origin.client_status = 404
        self.assertEqual(get(), 404)
        self.expect([1, 1, 0])

    def test_a_last_resort_does_not_replace_a_response(self):
        self.start("up", "refusing", retry_status=404)[0].client_status = 404
        self.assertEqual(get(), 404)
        self.expect()

    def test_a_request_that_closes_a_new_connection_reaches_its_server_once(self):
        self.start("up", "down", "down", "down")[0].drops = 20
        self.assertEqual(get(), 502)
        self.expect([1, 0, 0, 0], [(0, "response")])

    def test_each_request_has_the_same_limit_of_tries(self):
        for origin in self.start("up", "up", "up", tries=2):
            origin.drops = 100
        self.assertEqual({get() for _ in range(20)}, {502})
        self.assertEqual(sum(origin.requests for origin in self.origins), 40)

    def test_a_stale_connection_fails_no_request(self):
        self.start("up", "down")[0].drops_reused = True
        self.assertLessEqual({get() for _ in range(6)}, self.stale_statuses)
        self.expect()

    def test_a_stale_connection_is_no_failure_beside_a_last_resort(self):
        self.start("up", "refusing")[0].drops_reused = True
        self.assertLessEqual({get() for _ in range(6)}, self.stale_statuses)
        self.expect()

    def test_a_stale_connection_is_no_failure_beside_a_healthy_server(self):
        for origin in self.start("up", "up"):
            origin.drops_reused = True
        self.assertLessEqual({get() for _ in range(8)}, self.stale_statuses)
        self.expect()

    def test_a_refused_stream_is_retried(self):
        self.start("up", "up backup", uses_http2=True)[0].drops = 1
        self.assertEqual(get(), 200)
        self.expect([1, 1], [(0, "response")])

    def test_an_interim_response_does_not_end_a_try(self):
        [origin] = self.start("up")
        origin.interim, origin.client_status = b"HTTP/1.1 103 Early Hints\r\n\r\n", 503
        if self.sees_past_interim_responses:
            self.assertEqual(get(), 503)
            self.expect([1], [(0, "response")])
        else:
            self.assertIn(get(), (103, 503))
            self.expect([1])

    def test_a_client_that_leaves_is_no_failure(self):
        origin, _ = self.start("up", "up backup")
        origin.hangs = True
        with send_request():
            wait_until("the request", lambda: origin.requests)
        origin.hangs = False
        origin.client_delay_s = 0.2
        self.assertEqual(get(), 200)
        self.expect([2, 0])

    def test_a_failure_behind_an_error_page_is_reported(self):
        other = self.enterContext(contextlib.closing(Origin("127.0.2.1")))
        page = f"error_page 503 = /sorry; location = /sorry {{ proxy_pass http://{other.address}; }}"
        self.start("up", server=page, location="proxy_intercept_errors on;")[0].client_status = 503
        self.assertEqual((get(), other.requests), (200, 1))
        self.expect([1], [(0, "response")])

    def test_a_failed_subrequest_is_reported(self):
        self.start("up", location="auth_request /shop;")[0].client_status = 503
        self.assertEqual(get(), 500)
        self.expect([1], [(0, "response")])

    def start_with_stale_object(self, directive):
        [origin] = self.start("up", has_cache=True)
        origin.headers = f"Cache-Control: max-age=1, {directive}=600\r\n"
        self.assertEqual(get(), 200)
        time.sleep(EXPIRY_S)
        return origin

    def test_a_failure_behind_a_stale_object_is_reported(self):
        self.start_with_stale_object("stale-if-error").client_status = 503
        self.assertEqual(get(), 200)
        self.expect([2], [(0, "response")])

    def test_a_failed_background_update_is_reported(self):
        self.start_with_stale_object("stale-while-revalidate").client_status = 503
        self.assertEqual(get(), 200)
        self.expect([2], [(0, "response")])
