"""Tests the failure reports of the nginx modules."""

import contextlib
import itertools
import json
import re
import socket
import tempfile
import time
import unittest
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from proxies.drivers.nginx import SOURCE, Nginx
from proxies.fixtures.contract import PORT
from proxies.fixtures.nginx_proxy import configure, get
from proxies.fixtures.pop import DOWN, UP, Pop, origins_file
from proxies.fixtures.sandbox import TIMEOUT_S, code_blocks, wait_until
from proxies.fixtures.traffic import Origin
from proxies.tests.nginx_case import (
    FRONTEND,
    HTTP_METHODS,
    RANDOM_METHODS,
    STREAM_METHODS,
    dns_server,
)

# REPORT_GAP_MS and RETRY_GAP_MS in the library
REPORT_INTERVAL_S = 1
RETRY_INTERVAL_S = 0.1

HEALTHY = "127.0.1.1:8080"
REFUSING = "127.0.1.2:8080"
# The test itself accepts the connections to this address.
MANUAL = "127.0.1.3:8080"
# This server responds to /UPSTREAM/STATUS with that status. It inherits no `error_page`.
ECHO = "127.0.1.4:8080"
UNMATCHED = "127.0.1.9:8080"

STATUSES = (200, 404, 429, 500, 502, 503, 504)
ECHO_SERVER = (
    f"server {{ listen {ECHO}; error_page 418 /;"
    + "".join(f"location ~ /{status}$ {{ return {status}; }}" for status in STATUSES)
    + "}"
)
ONE_WORKER = "worker_processes 1;"


def setUpModule() -> None:
    Nginx.build()


def upstream(name: str, address: str, directives: str = "") -> str:
    """Returns an upstream that tries `address` in every request, and then a healthy server."""
    return (
        f"upstream {name} {{ watchfire; {directives}"
        f" server {address} max_fails=0; server {HEALTHY} backup; }}"
    )


def stream_server(name: str, listen: int | str) -> str:
    return f"server {{ listen 127.0.0.1:{listen}; proxy_pass {name}; }}"


class Reports(unittest.TestCase):
    """Tests in which a socket stands in for the agent, and every origin remains Up."""

    pop: Pop

    @classmethod
    def setUpClass(cls) -> None:
        cls.enterClassContext(contextlib.closing(Origin("127.0.1.1")))
        names = [HEALTHY, REFUSING, MANUAL, ECHO, f"shop/{REFUSING}", "first", "x" * 255]
        names += [f"app/127.0.2.{n}:8080" for n in (1, 2)]
        definitions = origins_file(dict.fromkeys(names, HEALTHY))
        cls.pop = cls.enterClassContext(Pop.run(definitions, agents=1))
        for name in names:
            cls.pop.table.wait_for(name, UP)

    def setUp(self) -> None:
        self.path = self.pop.home / "reports.sock"
        self.start_receiver()

    def start_receiver(self) -> None:
        self.path.unlink(missing_ok=True)
        self.receiver = self.enterContext(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
        self.receiver.bind(str(self.path))

    def start_nginx(self, http: str, stream: str = "", **options: str) -> None:
        reports = f"watchfire_reports {self.path};"
        blocks = (reports + http + ECHO_SERVER + FRONTEND, stream and reports + stream)
        server = configure(self.pop.home, self.pop.table_path, *blocks, **options)
        self.server = self.enterContext(server.run())

    def listen(self) -> None:
        self.listener = self.enterContext(socket.create_server(("127.0.1.3", 8080)))
        self.listener.settimeout(TIMEOUT_S)

    @contextlib.contextmanager
    def accept(self) -> Iterator[socket.socket]:
        """Accepts a connection to MANUAL, and reads its first request."""
        with self.listener.accept()[0] as connection:
            connection.settimeout(TIMEOUT_S)
            self.assertTrue(connection.recv(4096))
            yield connection

    def send_request(self, path: str, port: int = PORT) -> socket.socket:
        client = self.enterContext(socket.create_connection(("127.0.0.1", port), TIMEOUT_S))
        client.sendall(f"GET {path} HTTP/1.1\r\nHost: shop\r\n\r\n".encode())
        return client

    def receive_name(self) -> str:
        """Returns the name in the next report, which must be a connect failure if the origin refuses."""
        report = self.receiver.recv(4096).decode()
        if report == "filler":
            return report
        [(self.severity, kind, name)] = re.findall(r'^<11>1 - - - - watchfire-(\w+) \[watchfire( connect_time="-")? origin="(.*)"]$', report)
        self.assertTrue(kind or name != REFUSING)
        return name

    def wait_for_report(self) -> str:
        self.receiver.settimeout(TIMEOUT_S)
        return self.receive_name()

    def take_reports(self) -> list[str]:
        """Returns the queued reports. nginx sends a report before it responds to the client."""
        self.receiver.setblocking(False)
        reports = []
        with contextlib.suppress(BlockingIOError):
            while True:
                reports.append(self.receive_name())
        return reports

    def counters(self, block: str = "http") -> Any:
        return self.server.status()[block]["reports"]

    def count_failures(self, block: str = "http") -> int:
        counters = self.counters(block)
        return sum(counters[it] for it in ("sent", "rate_limited", "unmatched", "send_errors"))

    def test_every_method_reports_a_try_that_a_retry_rescued(self) -> None:
        def define(name: str, *directives: str) -> str:
            servers = f"server {REFUSING}; server {HEALTHY};"
            return f"upstream {name} {{ watchfire; {' '.join(directives)} {servers} }}"

        def expect_one_report(what: str, port: int, name: str) -> None:
            # After the first failure, `max_fails` excludes the refusing server.
            for n in range(250):
                self.assertEqual(get(port, f"/{name}/{n}", f"127.9.{n}.1")[:2], (200, HEALTHY), what)
                if reports := self.take_reports():
                    break
            self.assertEqual(reports, [REFUSING], what)

        variants = itertools.product(
            HTTP_METHODS + RANDOM_METHODS, ["", "keepalive 4;"], ["", "zone h 2m;"]
        )
        http = [define(f"u{n}", *it) for n, it in enumerate(variants)]
        methods = itertools.product(STREAM_METHODS + RANDOM_METHODS, ["", "zone s 1m;"])
        stream = [
            define(f"s{n}", *it) + stream_server(f"s{n}", 9000 + n) for n, it in enumerate(methods)
        ]
        self.start_nginx("".join(http), "".join(stream))
        for n, text in enumerate(http):
            expect_one_report(text, PORT, f"u{n}")
        for n, text in enumerate(stream):
            expect_one_report(text, 9000 + n, "")
        self.assertEqual([self.counters(it)["sent"] for it in ("http", "stream")], [28, 12])

    def test_a_report_names_the_origin_that_the_peer_matches(self) -> None:
        long_name = "x" * 255
        self.start_nginx(
            upstream("shop", REFUSING)
            + upstream("unmatched", UNMATCHED)
            + f"""upstream twins {{
                watchfire; zone z 256k;
                server {REFUSING}; watchfire_origin {REFUSING} first;
                server 127.0.1.2:08080 backup; watchfire_origin 127.0.1.2:08080 {long_name};
            }}"""
        )
        expected = {"shop": [f"shop/{REFUSING}"], "unmatched": [], "twins": ["first", long_name]}
        for name, reports in expected.items():
            get(PORT, f"/{name}/")
            self.assertEqual(self.take_reports(), reports)
        counts = {"sent": 3, "rate_limited": 0, "unmatched": 1, "send_errors": 0}
        self.assertEqual(self.counters(), {"path": str(self.path), "error": None, **counts})

    def test_statuses_are_selected_per_block_and_upstream(self) -> None:
        def find_reported(name: str) -> list[int]:
            reported = []
            for status in STATUSES:
                before = self.count_failures()
                get(PORT, f"/{name}/{status}")
                reported += [status] * (self.count_failures() - before)
            return reported

        upstreams = (
            upstream("plain", ECHO)
            + upstream("own", ECHO, "watchfire_report_statuses 404 500-502;")
            + upstream("none", ECHO, "watchfire_report_statuses none;")
            + upstream("off", ECHO, "watchfire_reports off;")
        )
        handlings = {
            "": [502, 503, 504],
            "proxy_next_upstream http_404 http_500 http_503;": [502, 503, 504],
            "proxy_intercept_errors on; error_page 500 503 http://shop/;": [502, 503, 504],
            "watchfire_report_statuses 429;": [429],
        }
        for directives, expected in handlings.items():
            with self.subTest(directives):
                self.start_nginx(upstreams + directives, main=ONE_WORKER)
                try:
                    found = [find_reported(name) for name in ("plain", "own", "none", "off")]
                    self.assertEqual(found, [expected, [404, 500, 502], [], []])
                    self.assertEqual(set(self.take_reports()), {ECHO})
                finally:
                    self.server.stop()

    def test_a_failure_is_reported_while_the_request_continues(self) -> None:
        self.listen()
        rescued = f"upstream rescued {{ watchfire; server {REFUSING}; server {MANUAL} backup; }}"
        self.start_nginx(upstream("passed", MANUAL) + rescued, rescued + stream_server("rescued", 9000))
        for port in (PORT, 9000):
            self.send_request("/rescued/", port)
            with self.accept() as connection:
                self.assertEqual(self.take_reports(), [REFUSING])
                connection.sendall(b"HTTP/1.1 204 X\r\n\r\n")

        client = self.send_request("/passed/")
        with self.accept() as connection:
            connection.sendall(b"HTTP/1.1 503 X\r\nContent-Length: 4\r\n\r\n")
            self.assertEqual(self.wait_for_report(), MANUAL)
            connection.sendall(b"body")
            self.assertEqual(connection.recv(1), b"")
        self.assertIn(b" 503 ", client.recv(4096))
        # The end of the response did not count the status again.
        self.assertEqual(self.count_failures(), 2)

    def test_a_status_that_a_stale_response_hides_is_reported(self) -> None:
        self.listen()
        self.start_nginx(
            "proxy_cache_path cache keys_zone=c:64k; proxy_cache c; proxy_cache_use_stale http_503;"
            + f"upstream shop {{ watchfire; server {MANUAL}; }}",
            # Another worker could receive the second request before the response is stored.
            main="worker_processes 1;",
        )
        with ThreadPoolExecutor() as executor:
            # nginx stores the first response although it has already expired.
            for head, reports in [("200 X\r\nX-Accel-Expires: @1", []), ("503 X", [MANUAL])]:
                response = executor.submit(get, PORT, "/shop/")
                with self.accept() as connection:
                    connection.sendall(f"HTTP/1.1 {head}\r\nContent-Length: 2\r\n\r\nok".encode())
                self.assertEqual((response.result()[0], self.take_reports()), (200, reports))

    def test_timeouts_and_udp_errors_are_reported(self) -> None:
        self.listen()
        self.start_nginx(
            f"proxy_read_timeout 50ms; upstream slow {{ watchfire; server {MANUAL}; }}",
            "proxy_timeout 50ms;" + upstream("udp", REFUSING) + stream_server("udp", "9000 udp"),
        )
        self.assertEqual((get(PORT, "/slow/")[0], self.take_reports()), (504, [MANUAL]))
        with socket.socket(type=socket.SOCK_DGRAM) as client:
            client.sendto(b"query", ("127.0.0.1", 9000))
        self.receiver.settimeout(TIMEOUT_S)
        self.assertIn(f'[watchfire origin="{REFUSING}"]', self.receiver.recv(4096).decode())

    def test_client_aborts_and_disabled_upstreams_are_not_reported(self) -> None:
        self.listen()
        upstreams = upstream("slow", MANUAL) + upstream("off", REFUSING, "watchfire_reports off;")
        self.start_nginx(upstreams, upstreams + stream_server("slow", 9000) + stream_server("off", 9001))
        for port in (PORT, 9000):
            client = self.send_request("/slow/", port)
            with self.accept() as connection:
                client.close()
                self.assertEqual(connection.recv(1), b"")
        self.assertEqual([get(port, "/off/")[1] for port in (PORT, 9001)], [HEALTHY] * 2)
        self.assertEqual([self.count_failures(it) for it in ("http", "stream")], [0, 0])

    def test_a_closed_keepalive_connection_is_reported_only_at_max_fails(self) -> None:
        self.listen()
        expected = {0: [], 1: [MANUAL], 2: []}
        self.start_nginx(
            "".join(
                f"upstream u{n} {{ watchfire; keepalive 1;"
                f" server {MANUAL} max_fails={n}; server {HEALTHY} backup; }}"
                for n in expected
            ),
            main=ONE_WORKER,
        )
        for max_fails, reports in expected.items():
            with ThreadPoolExecutor() as executor:
                response = executor.submit(get, PORT, f"/u{max_fails}/")
                with self.accept() as connection:
                    connection.sendall(b"HTTP/1.1 204 X\r\n\r\n")
                    self.assertEqual(response.result()[0], 204)
                    response = executor.submit(get, PORT, f"/u{max_fails}/")
                    self.assertTrue(connection.recv(4096))
                self.assertEqual(response.result()[::2], (200, f"{MANUAL}, {HEALTHY}"))
            self.assertEqual(self.take_reports(), reports, max_fails)

    def test_all_workers_together_report_each_severity_once_a_second(self) -> None:
        self.start_nginx(upstream("dead", REFUSING))
        started, requests = time.monotonic(), 0
        reports: list[str] = []

        def has_three_reports() -> bool:
            nonlocal requests
            get(PORT, "/dead/")
            requests += 1
            reports.extend(self.severity for _ in self.take_reports())
            return len(reports) == 3

        wait_until("the third report", has_three_reports)
        self.assertEqual(reports, ["isolated", "failing", "sustained"])
        self.assertGreaterEqual(time.monotonic() - started, REPORT_INTERVAL_S - 0.001)
        self.server.reload()
        self.assertEqual([self.counters()[it] for it in ("sent", "rate_limited")], [3, requests - 3])

    def test_errors_among_successes_are_isolated_and_a_run_is_not(self) -> None:
        self.start_nginx(upstream("echo", ECHO))
        for statuses, expected in [(([200] * 19 + [503]) * 10, "isolated"), ([503] * 10, "failing")]:
            for status in statuses:
                get(PORT, f"/echo/{status}")
            self.assertEqual((set(self.take_reports()), self.severity), ({ECHO}, expected))

    def test_an_absent_or_stalled_agent_delays_no_request(self) -> None:
        def expect_error(error: str) -> None:
            time.sleep(1.5 * RETRY_INTERVAL_S)
            self.assertEqual(get(PORT, "/dead/")[0], 200)
            self.assertEqual(self.counters()["error"], error)

        self.start_nginx(upstream("dead", REFUSING))
        self.receiver.close()
        expect_error("Connection refused")
        self.path.unlink()
        expect_error("No such file or directory")
        self.start_receiver()
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as filler:
            with contextlib.suppress(BlockingIOError):
                while True:
                    filler.sendto(b"filler", socket.MSG_DONTWAIT, str(self.path))
            expect_error("Resource temporarily unavailable")
        self.take_reports()

        time.sleep(1.5 * RETRY_INTERVAL_S)
        get(PORT, "/dead/")
        self.assertEqual(self.take_reports(), [REFUSING])
        self.assertEqual([self.counters()[it] for it in ("error", "sent", "send_errors")], [None, 1, 3])
        self.assertEqual(self.server.log().count("failed to send a report"), 1)
        self.assertIn(f"report to {self.path}: Connection refused; check that", self.server.log())

    def test_resolve_reports_the_current_addresses_of_a_name(self) -> None:
        hosts = ["127.0.2.1"]
        self.enterContext(dns_server(hosts))
        shop = """resolver 127.0.0.1:5353 valid=1s ipv6=off;
            upstream shop {{
                watchfire; zone {zone} 256k; server app.test {parameters} resolve max_fails=0;
                watchfire_origin app.test app;
            }}"""
        self.start_nginx(
            shop.format(zone="a", parameters="service=http"),
            shop.format(zone="b", parameters="").replace("app.test", "app.test:8080")
            + stream_server("shop", 9000),
        )
        for host, (block, port) in itertools.product(
            ["127.0.2.1", "127.0.2.2"], [("http", PORT), ("stream", 9000)]
        ):
            hosts[:] = [host]

            def has_resolved(block: str = block, host: str = host) -> bool:
                servers = self.server.status()[block]["upstreams"][0]["servers"]
                return [it["address"] for it in servers] == [f"{host}:8080"]

            wait_until("the new address", has_resolved)
            self.send_request("/shop/", port)
            self.assertEqual(self.wait_for_report(), f"app/{host}:8080")

    if not SOURCE:
        # Debian's nginx lacks `resolve`. The script newer-nginx runs this test.
        del test_resolve_reports_the_current_addresses_of_a_name


class Directives(unittest.TestCase):
    def test_the_example_in_the_manual_is_valid(self) -> None:
        home = Path(self.enterContext(tempfile.TemporaryDirectory(dir="/dev/shm")))
        [printed] = [it for it in code_blocks("proxies/nginx.md", "nginx") if "watchfire_reports" in it]
        http = printed.removeprefix("http {").removesuffix("}\n")
        result = configure(home, home / "table", http).control("-t")
        self.assertEqual(result.returncode, 0, result.stderr)

    def test_invalid_directives_are_rejected(self) -> None:
        def shop(directives: str) -> str:
            return f"upstream shop {{ server {HEALTHY}; {directives} }}"

        home = Path(self.enterContext(tempfile.TemporaryDirectory(dir="/dev/shm")))
        in_both = {
            "watchfire_reports a; watchfire_reports off;": "is duplicate",
            "watchfire_reports '';": "specify the agent's reports.socket",
            "watchfire_reports on;": "specify the agent's reports.socket",
            "watchfire_reports unix:/a;": "needs a plain path",
            f"watchfire_reports /{'x' * 107};": "use at most 107 bytes",
            shop("watchfire; watchfire_reports /a;"): 'accepts only "off" in an upstream',
        }
        in_http = {
            shop("watchfire_report_statuses 500;"): '"watchfire_report_statuses" has no effect',
            "watchfire_report_statuses 500; watchfire_report_statuses none;": "is duplicate",
            **{
                f"watchfire_report_statuses 500 {it};": f'invalid status "{it}"'
                for it in ("399", "600", "5xx", "504-502", "500-", "-500", "none")
            },
        }
        cases = [((text, ""), message) for text, message in (in_both | in_http).items()]
        cases += [(("", text), message) for text, message in in_both.items()]
        for blocks, message in cases:
            result = configure(home, home / "table", *blocks).control("-t")
            self.assertEqual(result.returncode, 1, blocks)
            self.assertIn(message, result.stderr)


class RealAgent(unittest.TestCase):
    def test_one_failed_request_makes_an_origin_down_long_before_its_interval(self) -> None:
        origins = [self.enterContext(contextlib.closing(Origin(f"127.0.1.{n}"))) for n in (1, 2)]
        keys = 'interval = "30s"\nfast_interval = "200ms"\nfall = 2'
        definitions = origins_file({it.address: it.address for it in origins}, keys)
        config = '[reports]\nsocket = "reports.sock"\n'
        pop = self.enterContext(Pop.run(definitions, agents=1, config=config))
        for origin in origins:
            pop.table.wait_for(origin.address, UP)
        http = f"watchfire_reports {pop.home}/reports.sock;" + upstream("shop", REFUSING)
        self.enterContext(configure(pop.home, pop.table_path, http + FRONTEND).run())

        origins[1].close()
        self.assertEqual(get(PORT, "/shop/")[::2], (200, f"{REFUSING}, {HEALTHY}"))
        pop.table.wait_for(REFUSING, DOWN)
        wait_until("the verdict in nginx", lambda: get(PORT, "/shop/")[2] == HEALTHY)

        why = json.loads(pop.command("why", REFUSING, "--json").stdout)
        self.assertIsNotNone(why.get("reported"))
        failed_ms = min(probe["at_ms"] for probe in why["probes"] if probe["outcome"] == "fail")
        # Rarely, the scheduled probe finds the failure before the report arrives.
        if why.get("triggered") or failed_ms > why["reported"]["first_ms"]:
            self.assertEqual(why["triggered"]["outcome"], "fail")
            self.assertEqual(why["triggered"]["reported_by"], "edge-0")
