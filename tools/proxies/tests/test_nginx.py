"""Tests the nginx modules with a real nginx and real agents."""

import collections
import contextlib
import itertools
import json
import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from proxies.drivers.nginx import MODULE_DIR, SOURCE, Nginx
from proxies.fixtures import contract, nginx_proxy
from proxies.fixtures.contract import PORT
from proxies.fixtures.nginx_proxy import configure, get, servers
from proxies.fixtures.pop import DOWN, DRAINING, NOT_IN_TABLE, Pop, origins_file
from proxies.fixtures.sandbox import (
    ENTRY_POINT,
    LIBRARY_DIR,
    REPOSITORY,
    TIMEOUT_S,
    code_blocks,
    is_listening,
    need,
    outside,
    running,
    wait_until,
)
from proxies.fixtures.traffic import Origin, addresses
from proxies.tests.nginx_case import (
    HTTP_METHODS,
    RANDOM_METHODS,
    STREAM_METHODS,
    PopTest,
    dns_server,
)


def setUpModule():
    Nginx.build()


def reached(upstream, count=12):
    """Returns every server that `count` successful requests to an http upstream tried."""
    tried = set()
    for n in range(count):
        status, _, header = get(PORT, f"/{upstream}/{n}", source=f"127.9.{n}.1")
        assert status == 200, (upstream, status, header)
        tried.update(header.split(", "))
    return tried


def answered(port, count=12):
    """Returns the origins that answer `count` requests to a port."""
    return {get(port, source=f"127.9.{n}.1")[1] for n in range(count)}


class Scenarios(unittest.TestCase):
    def test_follows_verdicts(self):
        contract.follows_verdicts(nginx_proxy.create())

    def test_survives_disruptions(self):
        contract.survives_disruptions(nginx_proxy.create())

    def test_starts_without_a_table(self):
        contract.starts_without_a_table(nginx_proxy.create())

    def test_appears_in_doctor(self):
        contract.appears_in_doctor(nginx_proxy.create(), "nginx (http, ")

    def test_a_stale_down_yields(self):
        contract.stale_down_yields(nginx_proxy.create())

    def test_uses_degraded_origins(self):
        contract.uses_degraded_origins(nginx_proxy.create("at_least=0"))


class Balancing(PopTest):
    def assert_reaches(self, request, expected, what):
        """Asserts that requests reach all of `expected`, and never another server."""
        seen = set()
        # Random methods can miss a server. A request to a wrong server fails at once.
        for _ in range(20):
            seen |= request()
            self.assertLessEqual(seen, addresses(expected), what)
            if seen == addresses(expected):
                return
        self.fail(f"{what} reached only {seen}")

    def test_every_method_with_and_without_keepalive_and_zone(self):
        origins = self.start_pop()
        zones = ["", "zone {name} 256k;"]
        http, stream = {}, {}
        variants = itertools.product(HTTP_METHODS + RANDOM_METHODS, ["", "keepalive 4;"], zones)
        for n, variant in enumerate(variants):
            directives = " ".join(variant).format(name=f"u{n}") + servers(origins)
            http[f"u{n}"] = "watchfire;" + directives if n % 3 else directives + "watchfire;"
        for n, variant in enumerate(itertools.product(STREAM_METHODS + RANDOM_METHODS, zones)):
            stream[9000 + n] = " ".join(variant).format(name=f"s{n}") + servers(origins)
        self.assertEqual((len(http), len(stream)), (28, 12))
        self.start_nginx(
            "".join(f"upstream {name} {{ {body} }}" for name, body in http.items()),
            "".join(
                f"upstream s{port} {{ watchfire; {body} }}"
                f"server {{ listen 127.0.0.1:{port} reuseport; proxy_pass s{port}; }}"
                for port, body in stream.items()
            ),
        )

        def expect(expected):
            for name, body in http.items():
                self.assert_reaches(lambda name=name: reached(name, 16), expected, body)
            for port, body in stream.items():
                self.assert_reaches(lambda port=port: answered(port, 16), expected, body)

        expect(origins)
        self.set_health(False, 0)
        expect(origins[1:])
        self.set_health(True, 0)
        self.set_health(False, 2)
        expect(origins[:2])

    def test_one_directive_enables_every_upstream_that_does_not_opt_out(self):
        good, dead = self.start_pop(2)
        both = servers([good, dead])
        (self.pop.home / "elsewhere").write_text(f"upstream linked {{ {both} }}")
        (self.pop.home / "site.conf").symlink_to("elsewhere")
        spellings = {
            "plain": f"upstream plain {{\n{both}\n}}",
            "comment": f"upstream comment {{ # The origins.\n{both}\n}}",
            "brace": f"upstream brace\n{{\n{both}\n}}",
            "line": f"upstream line {{ {both} }}",
            "linked": "include site.conf;",
        }
        others = f"upstream off {{ watchfire off; {both} }} upstream own {{ watchfire at_least=2; {both} }}"
        stream = f"watchfire; upstream tcp {{ {both} }} server {{ listen 127.0.0.1:9000; proxy_pass tcp; }}"
        self.start_nginx("\n".join([*spellings.values(), others, "watchfire;"]), stream)
        self.set_health(False, 1)
        for name in spellings:
            self.assertEqual(reached(name), {good.address}, name)
        self.assertEqual(len(answered(9000)), 1)
        for name in ("off", "own"):
            self.assertEqual(reached(name), {good.address, dead.address}, name)

    def test_backup_servers_are_used_before_panic_mode(self):
        origins = self.start_pop(4)
        body = "watchfire;" + servers(origins[:2]) + servers(origins[2:], "backup")
        self.start_nginx(f"upstream plain {{ {body} }} upstream shared {{ zone z 256k; {body} }}")

        def expect(expected):
            for name in ("plain", "shared"):
                self.assertEqual(reached(name), addresses(expected), name)

        expect(origins[:2])
        self.set_health(False, 0, 1, 2)
        expect(origins[3:])
        self.set_health(False, 3)
        expect(origins[:2])
        self.wait_for_log('upstream "plain" is in panic mode')
        self.set_health(True, 2)
        expect(origins[2:3])
        self.wait_for_log('upstream "plain" has left panic mode')

    def test_a_server_written_down_stays_down_and_does_not_prevent_panic_mode(self):
        origins = self.start_pop()
        self.start_nginx(
            f"upstream shop {{ watchfire; {servers(origins[:1], 'down')} {servers(origins[1:])} }}"
        )
        for healthy, indexes in [(False, [0]), (True, [0]), (False, [1, 2]), (False, [0])]:
            self.set_health(healthy, *indexes)
            self.assertEqual(reached("shop"), addresses(origins[1:]))

    def test_parameters(self):
        origins = self.start_pop(4, keys='degraded_status = "429"')
        rules = {
            "default": "watchfire;",
            "three": "watchfire at_least=3;",
            "share": "watchfire share_percent=75;",
            "open": "watchfire when_stale=open;",
            "never": "watchfire at_least=0;",
            "disabled": "",
        }
        self.start_nginx(
            "".join(f"upstream {name} {{ {it} {servers(origins)} }}" for name, it in rules.items()),
            main="worker_processes 1;",
        )

        def counts():
            return [len(reached(name)) for name in ("default", "three", "share", "open", "disabled")]

        def upstream(index):
            return self.server.status()["http"]["upstreams"][index]

        origins[0].status = 429
        wait_until("a degraded origin", lambda: upstream(0)["servers"][0]["origin"]["degraded"])
        self.set_health(False, 1)
        self.assertEqual(counts(), [2, 3, 3, 2, 4])
        self.set_health(False, 2)
        self.assertEqual(counts(), [1, 4, 4, 1, 4])
        self.assertEqual([upstream(n)["panic"] for n in range(3)], [False, True, True])
        self.set_health(False, 0, 3)
        self.assertEqual(get(PORT, "/never/")[::2], (502, "never"))
        self.set_health(True, 3)
        self.pop.kill()
        self.wait_for_log("is stale; check that the agent is running")
        self.assertEqual(counts(), [1, 4, 4, 4, 4])

    def test_a_degraded_server_precedes_a_backup_and_follows_a_failed_server(self):
        degraded, healthy = self.start_pop(2, keys='degraded_status = "429"')
        self.start_nginx(
            f"""upstream backed {{ watchfire; {servers([degraded])} {servers([healthy], "backup")} }}
            upstream retried {{ watchfire; {servers([degraded])} server 127.0.0.1:1 max_fails=0; }}"""
        )
        degraded.status = 429
        wait_until("a degraded origin", lambda: '"degraded": true' in json.dumps(self.server.status()))
        self.settle()
        self.assertEqual(reached("backed"), {degraded.address})
        # After two failures of the preferred server, the degraded one also gets first tries.
        for _ in range(2):
            self.assertEqual(get(PORT, "/retried/")[::2], (200, f"127.0.0.1:1, {degraded.address}"))

    def test_a_degraded_server_is_tried_after_the_healthy_ones_and_before_a_backup(self):
        degraded, backup = self.start_pop(2, keys='degraded_status = "429"')
        refusing = "server 127.0.0.1:1 max_fails={0}; server 127.0.0.1:2 max_fails={0};"
        rest = servers([degraded], "max_fails=0") + servers([backup], "backup")
        variants = itertools.product(["", "least_conn;"], ["", "keepalive 4;"], ["", "zone z 1m;"])
        http = {f"u{n}": " ".join(it) + refusing.format(0) for n, it in enumerate(variants)}
        self.start_nginx(
            "".join(
                f"upstream {name} {{ watchfire; {body} {rest} }}"
                for name, body in (http | {"ejected": refusing.format(1)}).items()
            ),
            f"""upstream s {{ watchfire; {refusing.format(0)} {rest} }}
            server {{ listen 127.0.0.1:9000; proxy_pass s; }}""",
        )
        degraded.status = 429
        wait_until("a degraded origin", lambda: '"degraded": true' in json.dumps(self.server.status()))
        self.settle()
        for name in http:
            tried = get(PORT, f"/{name}/")[2].split(", ")
            self.assertEqual((sorted(tried[:2]), tried[2:]), (["127.0.0.1:1", "127.0.0.1:2"], [degraded.address]))
        self.assertEqual(reached("ejected"), {"127.0.0.1:1", "127.0.0.1:2", degraded.address})
        self.assertEqual(answered(9000), {degraded.address})

    def test_a_backup_follows_a_degraded_server_that_fails(self):
        degraded, backup = self.start_pop(2, keys='degraded_status = "429"')
        rest = servers([degraded], "max_fails=0") + servers([backup], "backup")
        self.start_nginx(
            f"""proxy_next_upstream error http_503;
            upstream u {{ watchfire; server 127.0.0.1:1 max_fails=0; {rest} }}"""
        )
        degraded.status, degraded.client_status = 429, 503
        wait_until("a degraded origin", lambda: '"degraded": true' in json.dumps(self.server.status()))
        self.settle()
        self.assertEqual(get(PORT, "/u/")[::2], (200, f"127.0.0.1:1, {degraded.address}, {backup.address}"))

    def test_only_an_explicit_static_policy_keeps_a_down_after_the_others_fail(self):
        first, second = self.start_pop(2)
        self.set_health(False, 0)
        body = f"zone {{}} 256k; {servers([first])} server 127.0.0.1:1;"
        self.start_nginx(
            f"""upstream unset {{ watchfire; {body.format("a")} }}
            upstream chosen {{ watchfire when_stale=static; {body.format("b")} }}
            upstream healthy {{ watchfire; {servers([first, second])} }}"""
        )
        self.pop.kill()
        self.wait_for_log("is stale")
        self.assertIn(first.address, reached("unset"))
        self.assertEqual(get(PORT, "/chosen/")[0], 502)
        self.assertEqual(reached("healthy"), {second.address})

    def test_excluded_servers_use_no_try_and_leave_max_fails_alone(self):
        origins = self.start_pop()
        # Nothing listens on this address, and no origin matches it.
        refusing = "127.0.1.9:8080"
        self.start_nginx(
            f"""proxy_next_upstream_tries 2;
            upstream shop {{
                watchfire; zone z 256k; server {refusing} weight=9 max_fails=2 fail_timeout=1h;
                {servers(origins, "max_fails=1 fail_timeout=1h")}
            }}"""
        )
        self.set_health(False, 0, 1)
        tried = collections.Counter(get(PORT, "/shop/")[::2] for _ in range(20))
        alive = origins[2].address
        self.assertEqual(tried, {(200, f"{refusing}, {alive}"): 2, (200, alive): 18})
        # The dead servers were charged no failure, and the refusing server keeps its failures.
        self.set_health(True, 0, 1)
        self.assertEqual(reached("shop"), addresses(origins))

    def test_a_timeout_of_the_last_server_is_a_gateway_timeout(self):
        origins = self.start_pop(2)
        self.enterContext(socket.create_server(("127.0.1.9", 8080)))
        self.start_nginx(
            f"""proxy_read_timeout 50ms;
            upstream shop {{
                watchfire; server 127.0.1.9:8080 max_fails=0;
                {servers(origins[:1])} {servers(origins[1:], "backup")}
            }}"""
        )
        self.set_health(False, 0, 1)
        self.assertEqual(get(PORT, "/shop/")[::2], (504, "127.0.1.9:8080"))

    def test_a_retry_uses_the_verdicts_at_the_time_of_the_retry(self):
        origins = self.start_pop(2)
        slow = self.enterContext(socket.create_server(("127.0.1.9", 8080)))
        slow.settimeout(TIMEOUT_S)
        self.start_nginx(
            f"""upstream shop {{
                watchfire; server 127.0.1.9:8080 weight=9;
                {servers(origins[:1])} {servers(origins[1:], "backup")}
            }}"""
        )
        with ThreadPoolExecutor() as executor:
            response = executor.submit(get, PORT, "/shop/")
            with slow.accept()[0]:
                self.set_health(False, 0)
            self.assertEqual(response.result()[::2], (200, f"127.0.1.9:8080, {origins[1].address}"))

    def test_resolve_follows_the_addresses_of_a_name(self):
        names = [f"app/127.0.1.{n}:8080" for n in (1, 2, 3, 4)]
        origins = self.start_pop(4, names)
        self.set_health(False, 0, 2)
        hosts = [origin.host for origin in origins[:2]]
        self.enterContext(dns_server(hosts))
        resolver = "resolver 127.0.0.1:5353 valid=1s ipv6=off;"
        by_address = "server app.test:8080 resolve; watchfire_origin app.test:8080 app;"
        by_service = "server app.test service=http resolve; watchfire_origin app.test app;"
        self.start_nginx(
            f"""{resolver}
            upstream shop {{ watchfire; zone a 256k; {by_address} }}
            upstream srv {{ watchfire; zone b 256k; {by_service} }}""",
            f"""{resolver} upstream tcp {{ watchfire; zone c 256k; {by_address} }}
            server {{ listen 127.0.0.1:9000; proxy_pass tcp; }}""",
        )

        def expect(expected):
            def has_resolved():
                status = self.server.status()
                upstreams = status["http"]["upstreams"] + status["stream"]["upstreams"]
                wanted = {f"{host}:8080" for host in hosts}
                return all({it["address"] for it in u["servers"]} == wanted for u in upstreams)

            wait_until("the new addresses", has_resolved)
            for seen in (reached("shop"), reached("srv"), answered(9000)):
                self.assertEqual(seen, addresses(expected))

        expect(origins[1:2])
        hosts[:] = [origin.host for origin in origins[2:]]
        expect(origins[3:])
        self.server.reload()
        expect(origins[3:])
        hosts[:] = []
        wait_until("an empty upstream", lambda: get(PORT, "/shop/")[0] == 502)
        hosts[:] = [origins[0].host]
        expect(origins[:1])

    if not SOURCE:
        # Debian's nginx lacks `resolve`. The script newer-nginx runs this test.
        del test_resolve_follows_the_addresses_of_a_name

    def test_a_drain_keeps_sticky_sessions_until_the_checks_fail(self):
        origins = self.start_pop(2)
        routed = "".join(f"server {it.address} route={it.host};" for it in origins)
        self.start_nginx(f"upstream shop {{ watchfire; sticky route $arg_to; {routed} }}")
        self.pop.command("origin", "drain", origins[0].address, "--yes")
        self.pop.table.wait_for(origins[0].address, DRAINING)
        self.settle()

        def session():
            return get(PORT, f"/shop/?to={origins[0].host}")[1]

        self.assertEqual(reached("shop"), {origins[1].address})
        self.assertEqual({session() for _ in range(4)}, {origins[0].address})
        origins[0].status = 503
        wait_until("the session to move", lambda: session() == origins[1].address)

    if not (SOURCE and "STICKY" in Path(SOURCE, "auto/options").read_text()):
        # `sticky` needs nginx 1.30.
        del test_a_drain_keeps_sticky_sessions_until_the_checks_fail


class Matching(PopTest):
    def test_names_and_the_status_document(self):
        names = ["shop/127.0.1.1:8080", "127.0.1.2:8080", 'a"b\\c;é']
        origins = self.start_pop(4, names)
        explicit = f"watchfire_origin {origins[2].address} 'a\"b\\\\c;é';"
        self.start_nginx(
            f"""upstream shop {{
                watchfire; {explicit} {servers(origins[:3])} {servers(origins[3:], "backup")}
            }}"""
        )
        self.set_health(False, 2)
        self.pop.command("origin", "drain", names[1], "--yes")
        self.pop.table.wait_for(names[1], DRAINING)
        self.settle()
        self.assertEqual(reached("shop"), {origins[0].address})

        status = self.server.status()
        self.assertIsNone(status["stream"])
        table = {"path": str(self.pop.table_path), "error": None, "fresh": True, "pop_state": "normal"}
        self.assertEqual(status["http"]["table"], table)
        listed = status["http"]["upstreams"][0]["servers"]
        self.assertEqual(
            [(it["used"], *map(it["origin"].get, ("name", "verdict", "forced"))) for it in listed[:3]],
            [
                (True, names[0], "up", False),
                (False, names[1], "draining", True),
                (False, names[2], "down", False),
            ],
        )
        last = {"name": origins[3].address, "address": origins[3].address}
        self.assertEqual(listed[3], {**last, "backup": True, "used": True, "origin": None})
        self.assertEqual(status["http"]["unmatched"], [{"upstream": "shop", "other_address": False, **last}])

    def test_the_name_of_the_block_and_the_probed_address_decide(self):
        first, second = self.start_pop(2, ["shop/127.0.1.1:8080", "shop/localhost:8080"])
        moved = self.enterContext(contextlib.closing(Origin("127.0.0.1")))
        self.set_health(False, 0, 1)
        self.start_nginx(
            f"""server {{ listen 127.0.0.1:8002; location / {{ proxy_pass http://Shop; }} }}
            upstream shop {{ watchfire; server {first.address}; server localhost:8080; }}"""
        )
        self.assertEqual((answered(8002), second.requests), ({moved.address}, 0))
        self.wait_for_log("because the origin of that name probes another address")
        self.assertTrue(self.server.status()["http"]["unmatched"][0]["other_address"])

    def test_one_dead_address_of_a_host_name(self):
        origins = self.start_pop(4, [f"shop/app.test:8080/127.0.1.{n}:8080" for n in (1, 2, 3, 4)])
        hosts = self.pop.home / "hosts"
        hosts.write_text("".join(f"{origin.host} app.test\n" for origin in origins))
        self.enterContext(mounted("/etc/hosts", "--bind", hosts))
        self.start_nginx("upstream shop { watchfire; zone z 256k; server app.test:8080; }")
        self.set_health(False, 1)
        self.assertEqual(reached("shop"), addresses(origins) - {origins[1].address})

    def test_unmatched_servers_are_logged_once_per_change_and_bounded(self):
        self.start_pop(1)
        many = [f"127.0.2.{n}:80" for n in range(1, 31)]
        body = "".join(f"server {address};" for address in many)
        self.start_nginx(f"upstream shop {{ watchfire; {servers(self.origins)} {body} }}")
        self.wait_for_log("are always used: 30 ")
        self.assertEqual(self.server.log().count("no origin matches server"), 20)
        self.assertEqual([it["address"] for it in self.server.status()["http"]["unmatched"]], many)
        self.set_health(False, 0)
        self.pop.write_origins(origins_file({address: address for address in many}))
        self.pop.table.wait_for(self.names[0], NOT_IN_TABLE)
        self.wait_for_log('no origin matches server "127.0.1.1:8080" (127.0.1.1:8080) in upstream "shop"')
        self.wait_for_log("are always used: 1 ")
        self.assertEqual(self.server.log().count("are always used: 30 "), 1)

    def test_a_missing_table_is_logged_once(self):
        origins = self.start_pop(2)
        self.pop.kill()
        self.pop.table_path.write_bytes(b"not a table")
        self.start_nginx(f"upstream shop {{ watchfire; zone z 256k; {servers(origins)} }}")
        self.assertEqual(reached("shop"), addresses(origins))
        self.assertIn(str(self.pop.table_path), self.server.status()["http"]["table"]["error"])
        self.wait_for_log("failed to open the table")
        self.pop.table_path.unlink()
        # The log has one line for each cause.
        self.wait_for_log("failed to open the table", 2)
        self.pop.start()
        self.wait_for_log("opened the table")
        lines = re.findall(r"failed to open the table.*", self.server.log())
        self.assertEqual(len(lines), len(set(lines)), lines)

    def test_hostile_names_stay_text_and_memory_is_clean_under_valgrind(self):
        valgrind = need("valgrind", "apt-get install valgrind")
        origins = self.start_pop()
        # nginx's escapes for a newline and a quote, a control character, and invalid UTF-8.
        hostile = 'a\\nb\\"; c\x01\udcff\udced\udca0\udc80\udcc3'
        large = "".join(f"server 127.0.2.{n}:80;" for n in range(1, 201))
        body = f"watchfire; {servers(origins[:2])} {servers(origins[2:], 'backup')}"
        options = ["--quiet", "--leak-check=full", "--error-markers=BEGIN,END", "--vgdb=no"]
        server = self.start_nginx(
            f"""upstream shop {{ zone z 256k; {body} }}
            upstream "{hostile}" {{ watchfire; server "unix:/tmp/a\\nb"; }}
            upstream large {{ watchfire; {large} watchfire_origin 127.0.2.7:80 {"x" * 255}; }}""",
            f"upstream tcp {{ {body} }} server {{ listen 127.0.0.1:9000; proxy_pass tcp; }}",
            wrapper=[valgrind, *options],
            main="master_process off;",
        )
        self.set_health(False, 0)
        self.assertEqual(reached("shop") | answered(9000), {origins[1].address})
        status = server.status()
        self.assertEqual(status["http"]["upstreams"][1]["name"], 'a\nb"; c\x01' + "\ufffd" * 5)
        self.assertEqual(len(status["http"]["unmatched"]), 201)
        self.assertEqual([it["used"] for it in status["stream"]["upstreams"][0]["servers"]], [0, 1, 1])
        self.assertIn('server "unix:/tmp/a\\nb" (unix:/tmp/a\\nb) in upstream "a\\nb\\"; c', server.log())
        server.process.terminate()
        self.assertEqual(server.process.wait(TIMEOUT_S), 0)
        # Other versions of nginx are unpacked in the repository, whose own path can contain "watchfire".
        reports = re.findall(r"BEGIN(.*?)END", server.log().replace(f"{REPOSITORY}/", ""), re.DOTALL)
        # nginx does not free its own configuration at exit.
        self.assertEqual([it for it in reports if "watchfire" in it or " lost in " not in it], [])

    def test_invalid_directives_are_rejected(self):
        home = Path(self.enterContext(tempfile.TemporaryDirectory(dir="/dev/shm")))
        origin = "watchfire_origin 127.0.0.1:1"
        cases = {
            "watchfire; watchfire;": '"watchfire" directive is duplicate',
            "watchfire off at_least=1;": 'invalid parameter "off"',
            "watchfire at_least=-1;": 'invalid parameter "at_least=-1"',
            "watchfire at_least=4294967296;": "invalid parameter",
            "watchfire share_percent=101;": "share_percent=0..100",
            "watchfire when_stale=closed;": "when_stale=static|open",
            f"{origin} a;": 'add "watchfire;" to the upstream',
            f"watchfire; {origin}2 a;": 'upstream "shop" has no server "127.0.0.1:12"',
            f"watchfire; {origin} a; {origin} b;": 'more than one "watchfire_origin"',
            f"watchfire; {origin} '';": "a name has 1 to 255 bytes",
            f"watchfire; {origin} {'x' * 256};": "a name has 1 to 255 bytes",
        }
        for directives, message in cases.items():
            upstream = f"upstream shop {{ server 127.0.0.1:1; {directives} }}"
            for blocks in [(upstream, ""), ("", upstream)]:
                result = configure(home, home / "table", *blocks).control("-t")
                self.assertEqual(result.returncode, 1, directives)
                self.assertIn(message, result.stderr)


@contextlib.contextmanager
def mounted(target, *source):
    """Mounts a file system in the sandbox's private mount namespace."""
    subprocess.run(["mount", *source, target], check=True)
    try:
        yield
    finally:
        subprocess.run(["umount", "--lazy", target], check=True)


class Manual(unittest.TestCase):
    def test_the_demo_shows_requests_leaving_a_dead_origin_and_returning(self):
        output = subprocess.run([sys.executable, ENTRY_POINT, "demo"], env=outside(), stdout=subprocess.PIPE, text=True, check=True).stdout
        last_rows = [phase.splitlines()[-1] for phase in output.split("\n\n")[-3:]]
        self.assertEqual(
            [re.findall(r"(Up|Down) +(\d+)", row)[1][0] for row in last_rows], ["Up", "Down", "Up"]
        )
        self.assertRegex(last_rows[1], r"Up +15 #+ +Down +0 +Up +15 #+ +0 +0$")
        self.assertRegex(last_rows[2], r"(Up +\d+ #+ +){3}0 +0$")

    def test_the_installed_packages_run_the_configuration_as_printed(self):
        if SOURCE or Path("/proc/self/uid_map").read_text().split()[2] == "1":
            self.skipTest("installing packages needs root and Debian's nginx")
        home = self.enterContext(tempfile.TemporaryDirectory(dir="/dev/shm"))
        env = os.environ | {"WATCHFIRE_LIBRARY_DIR": str(LIBRARY_DIR)}
        packages = subprocess.check_output([MODULE_DIR / "build-deb.sh", Nginx.build()], env=env, text=True).splitlines()
        http_package, stream_package = (shutil.move(package, home) for package in packages)
        root = self.overlay_root()

        def run(*command, succeeds=True):
            line = ["chroot", root, *command]
            result = subprocess.run(line, capture_output=True, text=True, check=False)
            self.assertEqual(result.returncode == 0, succeeds, result.stdout + result.stderr)
            return result.stdout + result.stderr

        run("dpkg", "--purge", "--force-depends", "libwatchfire-table", "libnginx-mod-stream")
        self.assertIn("libwatchfire-table", run("dpkg", "--install", http_package, succeeds=False))
        self.assertRegex(run("dpkg-deb", "--field", http_package, "Depends"), r"^nginx-abi-\d")
        run("dpkg", "--install", self.library_package(), http_package)
        config = root / "etc/nginx/nginx.conf"
        printed = code_blocks("proxies/nginx.md", "nginx")[0]
        config.write_text(printed.partition("stream {")[0])
        run("nginx", "-t")

        root = self.overlay_root()
        run("dpkg", "--install", self.library_package(), http_package, stream_package)
        (root / "etc/nginx/nginx.conf").write_text(printed)
        self.serve_the_printed_configuration(root)
        run("dpkg", "--purge", "libnginx-mod-http-watchfire", "libnginx-mod-stream-watchfire")
        self.assertEqual(list(root.glob("etc/nginx/modules-enabled/*watchfire*")), [])

    def overlay_root(self):
        """Returns a copy-on-write view of this system, which shares /dev/shm with the test."""
        home = Path(self.enterContext(tempfile.TemporaryDirectory(dir="/dev/shm")))
        for name in ("upper", "work", "root"):
            (home / name).mkdir()
        root, layers = home / "root", f"lowerdir=/,upperdir={home}/upper,workdir={home}/work"
        self.enterContext(mounted(root, "-t", "overlay", "-o", layers, "overlay"))
        self.enterContext(mounted(root / "run", "-t", "tmpfs", "-o", "mode=755", "none"))
        for path in ("dev", "dev/shm", "proc"):
            self.enterContext(mounted(root / path, "--bind", f"/{path}"))
        return root

    def library_package(self):
        """Packages the library under test in place of libwatchfire-table."""
        home = Path(self.enterContext(tempfile.TemporaryDirectory(dir="/dev/shm")))
        for name in ("DEBIAN", "usr/lib"):
            (home / "root" / name).mkdir(parents=True)
        library = (LIBRARY_DIR / "libwatchfire_table.so").read_bytes()
        (home / "root/usr/lib/libwatchfire_table.so.0").write_bytes(library)
        (home / "root/DEBIAN/control").write_text(
            "Package: libwatchfire-table\nVersion: 99\nArchitecture: all\n"
            "Maintainer: test\nDescription: test\n"
        )
        command = ["dpkg-deb", "-Znone", "--build", home / "root", home / "library.deb"]
        subprocess.run(command, check=True, capture_output=True)
        return home / "library.deb"

    def serve_the_printed_configuration(self, root):
        subprocess.run(["ip", "address", "replace", "192.0.2.1/24", "dev", "lo"], check=True)
        named = {f"shop/192.0.2.{n}:7001": Origin(f"192.0.2.{n}", 7001) for n in (10, 11, 12)}
        named["cache/192.0.2.20:6379"] = Origin("192.0.2.20", 6379)
        named["cache-large"] = Origin("192.0.2.21", 6379)
        for origin in named.values():
            self.addCleanup(origin.close)
        definitions = origins_file({name: origin.address for name, origin in named.items()})
        pop = self.enterContext(Pop.run("", agents=1))
        pop.kill()
        agent_config = pop.home / "agent-0.toml"
        agent_config.write_text(agent_config.read_text().replace("127.0.0.0/8", "192.0.2.0/24"))
        pop.write_origins(definitions)
        pop.start()
        for name in ("shop/192.0.2.10:7001", "cache-large"):
            named[name].status = 503
            pop.table.wait_for(name, DOWN)
        (root / "run/watchfire").mkdir()
        self.enterContext(mounted(root / "run/watchfire", "--bind", pop.home))
        os.link(pop.table_path, pop.home / "table")

        with running(["chroot", root, "nginx", "-g", "daemon off;"], pop.home / "nginx.log"):
            wait_until("nginx", lambda: is_listening(8081) and is_listening(6380))
            status = json.loads(get(8081, "/watchfire")[1])
            self.assertEqual([status[it]["unmatched"] for it in ("http", "stream")], [[], []])
            self.assertEqual(answered(8080), {"192.0.2.11:7001"})
            self.assertEqual(answered(6380), {"192.0.2.20:6379"})
