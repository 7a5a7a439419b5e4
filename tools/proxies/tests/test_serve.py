"""Tests `watchfire serve` with real agents, and with Caddy, Envoy and PowerDNS as its clients."""

import contextlib
import http.client
import json
import re
import resource
import socket
import subprocess
import unittest
import unittest.mock
import urllib.parse
from collections.abc import Iterator
from typing import Any

from proxies.drivers.caddy import Caddy
from proxies.fixtures import contract
from proxies.fixtures.contract import PORT, expect_only, set_health
from proxies.fixtures.pop import DOWN, DRAINING, UP, Pop, origins_file
from proxies.fixtures.sandbox import (
    TIMEOUT_S,
    WATCHFIRE,
    code_blocks,
    need,
    running,
    wait_until,
)
from proxies.fixtures.serve_proxy import (
    GUIDE_FILES,
    GUIDE_HOSTS,
    SERVE_PORT,
    configure,
    create,
    serve,
)
from proxies.fixtures.traffic import Clients, Origin, addresses, clients

DEGRADED_STATUS = 429
# The connection limits of a process that can open 1,024 files.
KEEP_ALIVE_CONNECTIONS, NEW_CONNECTIONS = 512, 448


def get(path: str, **headers: str) -> tuple[int, Any]:
    """Returns the status and the JSON body. A keyword such as `pool` sets Watchfire-Pool."""
    named = {f"Watchfire-{key.replace('_', '-')}": value for key, value in headers.items()}
    client = http.client.HTTPConnection("127.0.0.1", SERVE_PORT, timeout=TIMEOUT_S)
    with contextlib.closing(client):
        client.request("GET", path, headers=named)
        response = client.getresponse()
        return response.status, json.load(response)


def connect() -> socket.socket:
    return socket.create_connection(("127.0.0.1", SERVE_PORT), TIMEOUT_S)


def exchange(request: bytes) -> bytes:
    """Sends `request`, and returns everything that arrives until the connection is closed."""
    with connect() as client, client.makefile("rb") as stream:
        client.sendall(request)
        return stream.read()


@contextlib.contextmanager
def guide_shop() -> Iterator[tuple[Pop, list[str], list[Origin]]]:
    """Runs the origins of the guide page at their printed addresses, and an agent."""
    with contextlib.ExitStack() as stack:
        origins = []
        for host in GUIDE_HOSTS:
            subprocess.run(["ip", "address", "replace", f"{host}/32", "dev", "lo"], check=True)
            origins.append(stack.enter_context(contextlib.closing(Origin(host))))
        named = {f"shop/{origin.address}": origin.address for origin in origins}
        definitions = origins_file(named, f'degraded_status = "{DEGRADED_STATUS}"')
        pop = stack.enter_context(Pop.run(definitions, agents=1))
        config = pop.home / "agent-0.toml"
        config.write_text(config.read_text().replace('"::1/128"', '"192.0.2.0/24"'))
        pop.kill()
        pop.start()
        for name in named:
            pop.table.wait_for(name, UP)
        yield pop, list(named), origins


def degrade(name: str, origin: Origin) -> None:
    origin.status = DEGRADED_STATUS
    wait_until("a degraded origin", lambda: get(f"/v1/up/{name}")[1]["result"] == "try last")


def share(load: Clients, origin: Origin) -> float:
    """Returns the fraction of the next requests that `origin` receives."""
    sent, received = load.sent, origin.requests
    load.sample(200)
    return (origin.requests - received) / (load.sent - sent)


class Proxies(unittest.TestCase):
    def test_caddy_follows_verdicts(self) -> None:
        contract.follows_verdicts(create("Caddy"))

    def test_envoy_follows_verdicts(self) -> None:
        contract.follows_verdicts(create("Envoy"))

    def test_caddy_survives_disruptions(self) -> None:
        @contextlib.contextmanager
        def counting_only_responses(port: int) -> Iterator[Clients]:
            """Caddy closes new connections when it reloads, even without health checks."""
            with clients(port) as load:
                yield load
            closed = ("ConnectionResetError", "IncompleteReadError")
            load.failures = [it for it in load.failures if not it.startswith(closed)]

        with unittest.mock.patch("proxies.fixtures.contract.clients", counting_only_responses):
            contract.survives_disruptions(create("Caddy", "--when-stale=static"))

    def test_caddy_starts_without_a_table(self) -> None:
        contract.starts_without_a_table(create("Caddy"))

    def test_caddy_with_https_origins_as_printed(self) -> None:
        [commands] = (it for it in code_blocks("proxies/serve.md", "sh") if it.startswith("openssl"))
        [transport] = code_blocks("proxies/serve.md", "text")
        with contract.shop(create("Caddy"), 2) as (pop, named):
            subprocess.run(["sh", "-c", commands], cwd=pop.home, capture_output=True, check=True)
            certificate, key = pop.home / "serve.crt", pop.home / "serve.key"
            (name, dead), (_, alive) = named.items()
            set_health(pop, name, dead, False)
            # A second site of the same Caddy is the HTTPS origin at port 8443 of each address.
            hosts = f"{dead.host}:8443 {alive.host}:8443"
            pop.write_origins(
                origins_file({f"shop/{it.host}:8443": it.address for it in named.values()})
            )
            pop.table.wait_for(f"shop/{dead.host}:8443", DOWN)
            [site] = code_blocks("proxies/serve.md", "caddyfile")
            site = re.sub(r"(reverse_proxy) .* \{", rf"\1 {hosts} {{\nTRANSPORT", site)
            origin = f"https://:8443 {{\ntls {certificate} {key}\nrespond {{http.request.local.host}}\n}}\n"
            trusting = transport.replace("/etc/watchfire", str(pop.home))
            files = ["--tls-certificate", str(certificate), "--tls-key", str(key)]
            insecure = "transport http {\ntls_insecure_skip_verify\n}"
            for settings, options in ((trusting, files), (insecure, [])):
                text = "{\nauto_https off\n}\n" + site.replace("TRANSPORT", settings) + origin
                (pop.home / "Caddyfile").write_text(text)
                with serve(pop.table_path, *options), Caddy(pop.home).run(), clients(PORT, rate=100) as load:
                    wait_until("only the healthy origin", lambda it=load: it.sample() == {alive.host})

    def test_caddy_as_printed(self) -> None:
        self.check_as_printed("Caddy")

    def test_envoy_as_printed(self) -> None:
        self.check_as_printed("Envoy")

    def check_as_printed(self, proxy: str) -> None:
        """The proxy avoids Down and degraded origins, and fails closed without the process."""
        with (
            guide_shop() as (pop, names, origins),
            serve(pop.table_path) as process,
            configure(proxy, pop, origins).run(),
        ):
            language, name = GUIDE_FILES[proxy]
            self.assertIn((pop.home / name).read_text(), code_blocks("proxies/serve.md", language))
            with clients(PORT) as load:
                expect_only(load, origins, "at first")
                degrade(names[0], origins[0])
                if proxy == "Caddy":
                    expect_only(load, origins[1:], "with a degraded origin")
                else:
                    # The overprovisioning factor of 1.4 leaves 7 % for the degraded origin.
                    wait_until("a reduced share", lambda: 0 < share(load, origins[0]) < 0.15)
                set_health(pop, names[1], origins[1], False)
                set_health(pop, names[2], origins[2], False)
                expect_only(load, origins[:1], "when only a degraded origin is left")
            self.assertEqual(load.failures, [])
            self.assertEqual(get("/v1/status")[1]["unmatched"], [])

            process.kill()
            process.wait()
            with clients(PORT) as load:
                wait_until("a failure of every request", lambda: not load.sample(20))
            self.assertEqual({line.split()[1] for line in load.failures}, {"503"})
            with serve(pop.table_path), clients(PORT) as load:
                expect_only(load, origins[:1], "after the restart")

    def test_powerdns_as_printed(self) -> None:
        server = need("pdns_server", "Debian: pdns-server and pdns-backend-bind")
        dig = [need("dig", "Debian: bind9-dnsutils"), "+short", "@127.0.0.1", "-p5300", "www.shop.test"]

        def resolves_to(hosts: list[str]) -> bool:
            answers = (subprocess.run(dig, capture_output=True, check=False) for _ in range(8))
            return {answer.stdout.decode().strip() for answer in answers} == set(hosts)

        with guide_shop() as (pop, names, origins), serve(pop.table_path) as process:
            [settings], [record] = code_blocks("proxies/serve.md", "ini"), code_blocks("proxies/serve.md", "zone")
            (pop.home / "zone").write_text(f"@ 5 IN SOA ns admin 1 60 60 60 60\n{record}")
            zone = f'zone "shop.test" {{ type master; file "{pop.home}/zone"; }};\n'
            (pop.home / "named.conf").write_text(zone)
            (pop.home / "pdns.conf").write_text(
                f"launch=bind\nbind-config={pop.home}/named.conf\nsocket-dir={pop.home}\n"
                f"local-address=127.0.0.1\nlocal-port=5300\nsecurity-poll-suffix=\n{settings}"
            )
            with running([server, f"--config-dir={pop.home}"], pop.home / "pdns.log"):
                wait_until("the first address", lambda: resolves_to(GUIDE_HOSTS[:1]))
                set_health(pop, names[0], origins[0], False)
                wait_until("the second address", lambda: resolves_to(GUIDE_HOSTS[1:2]))
                process.kill()
                wait_until("both addresses", lambda: resolves_to(GUIDE_HOSTS[:2]))


@contextlib.contextmanager
def activated(pop: Pop, *listeners: socket.socket) -> Iterator[subprocess.Popen[bytes]]:
    """Runs `watchfire serve` with `listeners`, which it receives as from systemd."""
    files = [it.fileno() for it in listeners]
    moves = " ".join(f"{3 + index}<&{file}" for index, file in enumerate(files))
    script = f'LISTEN_PID=$$ LISTEN_FDS={len(files)} exec "$@" {moves}'
    command = ["bash", "-c", script, "bash", WATCHFIRE, "serve", "--table", pop.table_path]
    with subprocess.Popen(command, pass_fds=files, stderr=subprocess.PIPE) as process:
        try:
            yield process
        finally:
            process.terminate()


class SocketActivation(unittest.TestCase):
    def test_restarts_fail_no_request(self) -> None:
        with (
            guide_shop() as (pop, names, origins),
            socket.create_server(("127.0.0.1", SERVE_PORT)) as listener,
            contextlib.ExitStack() as stack,
        ):
            set_health(pop, names[0], origins[0], False)
            process = stack.enter_context(activated(pop, listener))
            stack.enter_context(configure("Envoy", pop, origins).run())
            with clients(PORT) as load:
                expect_only(load, origins[1:], "at first")
            with (
                clients(PORT) as load,
                clients(SERVE_PORT, keep_alive=True) as persistent,
                clients(SERVE_PORT) as short,
            ):
                for _ in range(5):
                    process.terminate()
                    self.assertEqual(process.wait(TIMEOUT_S), 0)
                    process = stack.enter_context(activated(pop, listener))
                    self.assertEqual(get(f"/v1/up/{names[0]}")[0], 503)
                    load.sample()
            self.assertEqual((load.failures, set(load.served)), ([], addresses(origins[1:])))
            # These clients request paths that do not exist.
            self.assertEqual({*persistent.failures, *short.failures}, {"http/1.1 404 not found"})

    def test_an_unsuitable_socket_is_an_error(self) -> None:
        with Pop.run("", agents=1) as pop, socket.socket(type=socket.SOCK_DGRAM) as datagrams:
            for count, cause in ((1, b"not a valid tcp socket"), (2, b"there are 2 sockets")):
                with activated(pop, *[datagrams] * count) as process:
                    message = process.communicate(timeout=TIMEOUT_S)[1]
                self.assertEqual(process.returncode, 2)
                self.assertRegex(message, cause + rb"\s+help: .* one ListenStream=")


class Requests(unittest.TestCase):
    def test_a_server_is_not_withheld_without_a_better_one_or_current_knowledge(self) -> None:
        with guide_shop() as (pop, names, origins), serve(pop.table_path, "--at-least=0"):

            def statuses() -> list[int]:
                return [get("/v1/up", pool="shop", address=it.address)[0] for it in origins]

            statuses()
            degrade(names[0], origins[0])
            set_health(pop, names[1], origins[1], False)
            self.assertEqual(statuses(), [503, 503, 200])
            set_health(pop, names[2], origins[2], False)
            self.assertEqual(statuses(), [200, 503, 503])
            set_health(pop, names[2], origins[2], True)
            pop.kill()
            wait_until("a stale table", lambda: not pop.table.is_fresh())
            self.assertEqual(statuses(), [503, 200, 200])

    def test_names_and_protocols(self) -> None:
        names = ["a/b:80", "[::1]:80", "100%41", "a;b?c#d", 'say"+é\\', "a//../b/"]
        with (
            Pop.run(origins_file(dict.fromkeys(names, "127.0.1.1:9")), agents=1) as pop,
            serve(pop.table_path),
        ):
            for name in names:
                pop.table.wait_for(name, DOWN)
                for safe in ("", "/:[];+"):
                    status, body = get(f"/v1/up/{urllib.parse.quote(name, safe)}?ignored")
                    self.assertEqual((status, body["origin"], body["verdict"]), (503, name, "down"))
            for headers, origin in [
                ({"origin": "100%41"}, "100%41"),
                ({"pool": "a", "address": "b:80"}, "a/b:80"),
                ({"pool": "a", "server": "b:80"}, "a/b:80"),
                ({"pool": "other", "address": "[::1]:80"}, "[::1]:80"),
                ({"origin": "a", "address": "b:80"}, "a/b:80"),
                ({"origin": "typo", "address": "[::1]:80"}, None),
            ]:
                status, body = get("/v1/up", **headers)
                self.assertEqual((status, body["origin"]), (503 if origin else 200, origin))

            self.assertRegex(exchange(b"GET /v1/up/a/b:80 HTTP/1.0\r\n\r\n"), rb"(?s)^HTTP/1.0 503 .*}\n$")
            self.assertRegex(exchange(b"HEAD /v1/up/x HTTP/1.0\r\n\r\n"), rb"(?s)^HTTP/1.0 200 .*\r\n\r\n$")
            first = b"HEAD /v1/up/a/b:80 HTTP/1.1\r\nHost: x\r\n\r\n"
            both = exchange(first + b"GET /v1/up/x HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
            self.assertRegex(both, rb"(?s)^HTTP/1.1 503 .*\r\n\r\nHTTP/1.1 200 ")
            for request, status in [
                (b"GET /v1/up HTTP/1.0\r\nWatchfire-Pool: a", 400),
                (b"GET /v1/up/ HTTP/1.0", 400),
                (b"GET /v1/up/a HTTP/1.0\r\nWatchfire-Origin: b", 400),
                (b"GET /v1/up HTTP/1.0\r\nWatchfire-Origin: a\r\nWatchfire-Origin: b", 400),
                (b"GET /v1/up/a HTTP/1.0\r\nWatchfire-Try-Last: maybe", 400),
                (b"GET /v1/up/" + b"a" * 256 + b" HTTP/1.0", 400),
                (b"GET /v1/upper HTTP/1.0", 404),
                (b"POST /v1/up/a HTTP/1.0", 405),
            ]:
                self.assertRegex(exchange(request + b"\r\n\r\n"), rb'(?s)^HTTP/1.0 %d .*"error"' % status)
            self.assertRegex(exchange(b"\x17\x03\x01 binary\r\n\r\n"), rb"^HTTP/1.1 400 ")
            self.assertRegex(exchange(b"GET / HTTP/1.1\r\nX: ".ljust(16_384, b"x")), rb"^HTTP/1.1 431 ")

    def test_unmatched_servers_are_listed_as_text(self) -> None:
        with guide_shop() as (pop, names, _), serve(pop.table_path, "--json"):
            hostile = 'a\r\nSet-Cookie: "b"'
            response = exchange(f"GET /v1/up/{urllib.parse.quote(hostile)} HTTP/1.0\r\n\r\n".encode())
            self.assertRegex(response, rb"^HTTP/1.0 200 ")
            self.assertNotIn(b"Cookie", response)
            self.assertEqual(get(f"/v1/up/{names[0]}")[0], 200)
            self.assertEqual(get("/v1/status")[1]["unmatched"], [{"origin": hostile}])
            for number in range(1100):
                get("/v1/up", pool="typo", address=f"192.0.2.1:{number}")
            status = get("/v1/status")[1]
            self.assertEqual((status["unmatched_count"], len(status["unmatched"])), (1101, 1000))
            log = pop.home / "serve.log"
            wait_until("the log line", lambda: '"count":1101' in log.read_text())
            logged = json.loads(json.loads(log.read_text().splitlines()[-1])["fields"]["servers"])
            self.assertEqual((len(logged), logged[0]), (20, {"origin": hostile}))

    def test_a_pool_consists_of_the_recently_requested_servers(self) -> None:
        with guide_shop() as (pop, names, origins):

            def statuses(count: int = 3, **more: str) -> list[int]:
                return [get("/v1/up", pool="shop", address=it.address, **more)[0] for it in origins[:count]]

            set_health(pop, names[0], origins[0], False)
            with serve(pop.table_path, "--forget-after", "1s"):
                self.assertEqual(statuses(), [503, 200, 200])
                wait_until("panic in a pool of one", lambda: statuses(1) == [200])
                self.assertEqual(get(f"/v1/up/{names[0]}")[0], 503)
            with serve(pop.table_path, "--share-percent", "50"):
                degrade(names[1], origins[1])
                response = exchange(f"GET /v1/up/{names[1]} HTTP/1.0\r\n\r\n".encode())
                self.assertIn(b"x-envoy-degraded: true", response)
                statuses()
                self.assertEqual(statuses(), [503, 200, 200])
                set_health(pop, names[1], origins[1], False)
                self.assertEqual(statuses(), [200, 200, 200])
            with serve(pop.table_path, "--at-least", "0", "--when-stale", "open"):
                pop.command("origin", "drain", names[2], "--yes")
                pop.table.wait_for(names[2], DRAINING)
                self.assertEqual(statuses() + statuses(), [503] * 6)
                pop.kill()
                wait_until("a stale table", lambda: get("/v1/status")[1]["table"] == "stale")
                self.assertEqual(statuses(), [200, 200, 503])

    def test_a_proxy_may_connect_for_all_servers_before_its_first_request(self) -> None:
        _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
        with Pop.run("", agents=1) as pop, serve(pop.table_path), contextlib.ExitStack() as stack:
            burst = [stack.enter_context(connect()) for _ in range(2000)]
            # This response shows that the process has accepted all earlier connections.
            self.assertEqual(get("/v1/up/a")[0], 200)
            for client in burst:
                client.sendall(b"HEAD /v1/up/a HTTP/1.0\r\n\r\n")
            self.assertEqual({client.recv(12) for client in burst}, {b"HTTP/1.0 200"})

    def test_idle_connections_do_not_block_requests(self) -> None:
        with (
            Pop.run("", agents=1) as pop,
            serve(pop.home / "missing", files="1024:1024"),
            contextlib.ExitStack() as stack,
        ):
            closed = []
            for _ in range(KEEP_ALIVE_CONNECTIONS + 10):
                client = stack.enter_context(connect())
                client.sendall(b"HEAD /v1/up/a HTTP/1.1\r\nHost: x\r\n\r\n")
                closed.append(b"connection: close" in client.recv(1000))
                if len(closed) == 1:
                    first = client
            self.assertEqual(closed, [False] * KEEP_ALIVE_CONNECTIONS + [True] * 10)
            silent = [stack.enter_context(connect()) for _ in range(NEW_CONNECTIONS + 10)]
            self.assertEqual(get("/v1/up/a")[0], 200)
            self.assertEqual({client.recv(1) for client in silent}, {b""})
            first.sendall(b"HEAD /v1/up/a HTTP/1.1\r\nHost: x\r\n\r\n")
            self.assertRegex(first.recv(1000), rb"^HTTP/1.1 200 ")

            self.assertEqual(get("/v1/status")[1]["table"], "unavailable")
            self.assertEqual((pop.home / "serve.log").read_text().count("failed to open the table"), 1)
            second = subprocess.run([WATCHFIRE, "serve"], capture_output=True, text=True, check=False)
            self.assertNotEqual(second.returncode, 0)
            self.assertIn("failed to listen on 127.0.0.1:5778", second.stderr)
