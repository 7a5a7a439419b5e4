"""Tests the VMOD in a real varnishd. Run with `tools/proxies/run.py test test_varnish`."""

import collections
import contextlib
import json
import os
import re
import subprocess
import tempfile
import time
import unittest
import urllib.error
from pathlib import Path

from proxies.fixtures import contract
from proxies.fixtures.contract import PORT, expect_only, set_health, shop
from proxies.fixtures.pop import DOWN, DRAINING, UP, Pop, Table, origins_file
from proxies.fixtures.sandbox import INSIDE, WATCHFIRE, code_blocks, wait_until
from proxies.fixtures.traffic import Origin, addresses, clients
from proxies.fixtures.varnish_proxy import (
    DIRECTORS,
    backend,
    configure,
    create,
    program,
    shop_vcl,
)

PROBE = '.probe = { .url = "/health"; .interval = 0.1s; .window = 1; .threshold = 1; }'

# Statements of vcl_init, each with a part of the error that it causes.
INVALID = [
    ('new other = watchfire.pool("table");', "pool other: table must be an absolute path"),
    ("new other = watchfire.pool(at_least = -1);", "at_least must be from 0"),
    ("new other = watchfire.pool(share_percent = 101);", "share_percent must be from 0 to 100"),
    ('watchfire.attach("table");', "failed to attach: table must be an absolute path"),
    ('watchfire.attach(reports = "socket");', "failed to attach: reports must be an absolute path"),
    ("watchfire.attach(); watchfire.attach();", "call attach() once"),
    ("shop.add_backend(health.wrap(shop.backend()));", "wrap shop: it is a director"),
    ("shop.add_backend(health.wrap(health.wrap(shop0)));", "it is a director"),
    ("shop.add_backend(health.wrap(nothing));", "the backend is none"),
    ('shop.add_backend(health.wrap(shop0, ""));', "origin must have 1 to 255 bytes"),
    (f'shop.add_backend(health.wrap(shop0, "{"x" * 256}"));', "origin must have 1 to 255"),
    ('shop.add_backend(health.wrap(shop0, "x"));', "already wrapped with a different origin"),
]


@contextlib.contextmanager
def mounted(target, *source):
    """Mounts over `target` in the sandbox's private mount namespace."""
    assert INSIDE in os.environ, "run this test with tools/proxies/run.py"
    subprocess.run(["mount", *source, target], check=True)
    try:
        yield
    finally:
        subprocess.run(["umount", "--lazy", target], check=True)


def reconfigure(pop, old, new):
    """Restarts agent 0 with a changed configuration."""
    pop.kill()
    config = pop.home / "agent-0.toml"
    assert old in config.read_text()
    config.write_text(config.read_text().replace(old, new))
    pop.start()


def wait_for_poll():
    """Waits for the maximum age of a cached decision, so that later requests follow the table."""
    time.sleep(0.01)


def owners(varnish, prefix="/", count=40):
    """Returns the address of the origin that serves each of `count` different paths."""
    wait_for_poll()
    return [varnish.get(f"{prefix}{key}") for key in range(count)]


def column(status, field):
    return {it["name"]: it[field] for it in status["backends"]}


class Case(unittest.TestCase):
    def start(self, varnish):
        """Runs three origins, a POP and `varnish` until the test ends."""
        self.varnish = varnish
        self.pop, named = self.enterContext(shop(create()))
        self.origins = list(named.values())
        self.enterContext(varnish.run_vcl(shop_vcl(self.pop, self.origins)))

    def set_health(self, index, healthy):
        set_health(self.pop, f"shop{index}", self.origins[index], healthy)

    def assert_used(self, *indexes, prefix="/", count=6):
        expected = addresses([self.origins[index] for index in indexes])
        self.assertEqual(set(owners(self.varnish, prefix, count)), expected)

    def assert_unavailable(self, path="/"):
        wait_for_poll()
        with self.assertRaisesRegex(urllib.error.HTTPError, "503"):
            self.varnish.get(path)

    def assert_rejected(self, statement, message):
        declarations = backend("shop0", self.origins[0])
        declarations += "backend nothing none;\n" if "nothing" in statement else ""
        init = "new shop = directors.round_robin();\n"
        init += f'new health = watchfire.pool("{self.pop.table_path}");\n'
        init += f"shop.add_backend(health.wrap(shop0));\n{statement}"
        path = self.varnish.write("invalid", program(declarations, init))
        result = self.varnish.try_admin("vcl.load", "invalid", path)
        self.assertNotEqual(result.returncode, 0, statement)
        self.assertIn(message, result.stdout)

    def use_routes(self, init, routes):
        """Activates a VCL in which a path that starts with a key of `routes` goes to its value."""
        declarations = "".join(backend(f"shop{n}", it) for n, it in enumerate(self.origins))
        statements = "".join(
            f'if (req.url ~ "^/{key}/") {{ set req.backend_hint = {hint}; return (pass); }}\n'
            for key, hint in routes.items()
        )
        self.varnish.use(program(declarations, init, "shop0", statements))


class Scenarios(unittest.TestCase):
    def test_follows_verdicts(self):
        contract.follows_verdicts(create())

    def test_survives_disruptions(self):
        contract.survives_disruptions(create())

    def test_starts_without_a_table(self):
        contract.starts_without_a_table(create())

    def test_appears_in_doctor(self):
        contract.appears_in_doctor(create(), "Varnish (process ")

    def test_a_stale_down_yields_with_and_without_a_probe(self):
        contract.stale_down_yields(create())
        contract.stale_down_yields(create(probe=PROBE))

    def test_uses_degraded_origins(self):
        contract.uses_degraded_origins(create(settings=", at_least = 0"))

    def test_the_guide_runs_as_printed(self):
        _, vcl = code_blocks("proxies/varnish.md", "vcl")
        varnish = configure()
        subprocess.run(["ip", "address", "replace", "192.0.2.10/32", "dev", "lo"], check=True)
        origins = [Origin("192.0.2.10", port) for port in (7001, 7002, 7003)]
        for origin in origins:
            self.addCleanup(origin.close)
        self.enterContext(mounted("/run", "-t", "tmpfs", "-o", "mode=755", "none"))
        os.mkdir("/run/watchfire", 0o755)

        # The origins get their names from the converter.
        source = Path("/run/default.vcl")
        source.write_text(vcl + "probe default {}\n")
        converted = subprocess.check_output([WATCHFIRE, "config", "convert", "varnish", source])
        found = re.findall(r'^name = "(.*)"\naddress = "(.*)"', converted.decode(), re.MULTILINE)
        self.assertEqual([address for _, address in found], [it.address for it in origins])
        pop = self.enterContext(Pop.run("", agents=1))
        reconfigure(pop, '"::1/128"', '"192.0.2.10/32"')
        pop.write_origins(origins_file(dict(found)))
        reconfigure(pop, '"table-0"', '"/run/watchfire/table"')
        pop.table = Table(Path("/run/watchfire/table"))

        with varnish.run_vcl(vcl), clients(PORT) as load:
            expect_only(load, origins, "at first")
            set_health(pop, found[0][0], origins[0], False)
            expect_only(load, origins[1:], "after a failure")
            (pool,) = json.loads(varnish.get("/watchfire"))["pools"]
        self.assertEqual(pool["unmatched"], [])
        self.assertEqual(load.failures, [])


class Routing(Case):
    def test_every_standard_director(self):
        self.start(configure())
        init = f'new health = watchfire.pool("{self.pop.table_path}");\n'
        init += "new plain = directors.shard();\nnew renamed = directors.shard();\n"
        routes = {
            name: f'{name}.backend(by = KEY, key = {name}.key(regsub(req.url, ".*/", "")))'
            for name in ("plain", "renamed", "my_shard")
        }
        for index in range(3):
            init += f"plain.add_backend(shop{index});\n"
            init += f"renamed.add_backend(health.wrap(shop{index}));\n"
        for kind, (added, selected) in DIRECTORS.items():
            init += f"new my_{kind} = directors.{kind}();\n"
            routes.setdefault(f"my_{kind}", f"my_{kind}.backend({selected})")
            for name in ("shop0", "shop1", "shop2"):
                init += f"my_{kind}.add_backend(health.wrap({name}){added.format(name=name)});\n"
        self.use_routes(init, routes)

        def assert_directors_use(*indexes):
            for kind in DIRECTORS:
                with self.subTest(kind):
                    expected = indexes[:1] if kind == "fallback" else indexes
                    self.assert_used(*expected, prefix=f"/my_{kind}/", count=60)

        assert_directors_use(0, 1, 2)
        ring = owners(self.varnish, "/plain/")
        self.assertEqual(owners(self.varnish, "/my_shard/"), ring, "ident preserves the ring")
        self.assertNotEqual(owners(self.varnish, "/renamed/"), ring)
        self.set_health(0, False)
        assert_directors_use(1, 2)
        for before, after in zip(ring, owners(self.varnish, "/my_shard/"), strict=True):
            self.assertEqual(before == after, before != self.origins[0].address)
        self.set_health(0, True)
        assert_directors_use(0, 1, 2)
        self.assertEqual(owners(self.varnish, "/my_shard/"), ring)

        self.use_routes(init + "my_shard.set_rampup(1h);", routes)
        for healthy in (False, True):
            self.set_health(0, healthy)
            owners(self.varnish, "/my_shard/", 1)
        listed = json.loads(self.varnish.admin("backend.list", "-j", "-p", "my_shard"))[3]
        (details,) = (it["probe_details"]["backends"] for it in listed.values())
        remaining = {it["ident"]: it["rampup_remaining"] for it in details.values()}
        self.assertGreater(remaining["shop0"], remaining["shop1"], "the recovery restarts rampup")

    def test_pool_settings(self):
        self.start(configure())
        pools = {
            "standard": "",
            "two": ", at_least = 2",
            "half": ", share_percent = 50",
            "never": ", at_least = 0",
            "opened": ", when_stale = open",
        }
        init = ""
        for name, settings in pools.items():
            init += f'new {name} = watchfire.pool("{self.pop.table_path}"{settings});\n'
            init += f"new to_{name} = directors.round_robin();\n"
            init += "".join(f"to_{name}.add_backend({name}.wrap(shop{n}));\n" for n in range(3))
        self.use_routes(init, {name: f"to_{name}.backend()" for name in pools})

        def expect(**used):
            for name, indexes in used.items():
                with self.subTest(name):
                    self.assert_used(*indexes, prefix=f"/{name}/")

        self.set_health(0, False)
        expect(**dict.fromkeys(pools, (1, 2)))
        self.set_health(1, False)
        expect(standard=[2], two=[0, 1, 2], half=[0, 1, 2], never=[2], opened=[2])
        self.set_health(2, False)
        expect(standard=[0, 1, 2])
        self.assert_unavailable("/never/")

        keys = 'degraded_status = "429"\n'
        named = {f"shop{n}": it.address for n, it in enumerate(self.origins)}
        self.pop.write_origins(origins_file(named, keys))
        self.origins[1].status = 429
        wait_until(
            "degraded", lambda: column(self.varnish.status(), "verdict")["shop1"] == "degraded"
        )
        expect(standard=[1], never=[1])
        self.set_health(2, True)
        expect(standard=[2], two=[1, 2], never=[2])

        self.pop.kill()
        wait_until("a stale table", lambda: not self.pop.table.is_fresh())
        expect(standard=[2], opened=[0, 1, 2])
        self.assertEqual(self.varnish.status()["table"]["state"], "stale")

    def test_an_operator_overrides_the_verdict(self):
        self.start(configure())
        self.set_health(0, False)
        for name in ("shop{}", "health:shop{}"):
            self.varnish.admin("backend.set_health", name.format(1), "sick")
            self.assert_used(2)
            self.varnish.admin("backend.set_health", name.format(2), "sick")
            self.assert_used(0)
            self.assertTrue(self.varnish.status()["panic"])
            self.varnish.admin("backend.set_health", name.format(0), "sick")
            self.assert_unavailable()
            self.varnish.admin("backend.set_health", name.format("?"), "auto")
            self.assert_used(1, 2)
        self.varnish.admin("backend.set_health", "shop0", "healthy")
        self.assert_used(1, 2)
        self.varnish.admin("backend.set_health", "health:shop0", "healthy")
        self.assert_used(0, 1, 2)

        init = f'new health = watchfire.pool("{self.pop.table_path}");\n'
        init += "if (health.wrap(shop1) == health.wrap(shop2)) { return (fail); }"
        self.use_routes(init, {"direct": "health.wrap(shop1)", "other": "health.wrap(shop0)"})
        self.assert_used(1, prefix="/direct/")
        self.assert_unavailable("/other/")
        self.varnish.admin("backend.set_health", "health:shop1", "sick")
        self.assert_unavailable("/direct/")

    def test_a_probe_and_a_verdict_must_both_pass(self):
        probe = '.probe = { .url = "/health"; .interval = 50ms; .window = 1; .threshold = 1; }'
        self.origins = [Origin(f"127.0.1.{n}") for n in (1, 2, 3)]
        # Watchfire probes other servers, so that the two can disagree.
        checked = [Origin(f"127.0.2.{n}") for n in (1, 2, 3)]
        for origin in self.origins + checked:
            self.addCleanup(origin.close)
        named = {a.address: b.address for a, b in zip(self.origins, checked, strict=True)}
        pop = self.enterContext(Pop.run(origins_file(named), agents=1))
        with configure().run_vcl(shop_vcl(pop, self.origins, probe=probe)), clients(PORT) as load:
            expect_only(load, self.origins, "at first")
            set_health(pop, self.origins[0].address, checked[0], False)
            self.origins[1].status = 503
            expect_only(load, self.origins[2:], "when each check rejects one backend")
            self.origins[2].status = 503
            expect_only(load, self.origins[:1], "in panic mode")
            self.origins[1].status = 200
            expect_only(load, self.origins[1:2], "after the probe has recovered")

    def test_vcl_temperature_and_a_child_restart(self):
        varnish = configure()
        # Idle workers would otherwise keep a discarded VCL for a minute.
        varnish.parameters += ["debug=+vclrel"]
        self.start(varnish)
        self.set_health(0, False)
        varnish.admin("vcl.load", "spare", varnish.write("spare", shop_vcl(self.pop, self.origins)), "cold")
        for dead in (1, 0):
            self.set_health(1 - dead, True)
            self.set_health(dead, False)
            varnish.admin("vcl.state", "spare", "warm")
            varnish.admin("vcl.use", "spare")
            self.assert_used(1 - dead, 2)
            varnish.admin("vcl.use", "boot")
            varnish.admin("vcl.state", "spare", "cold")
            self.assertIn("spare.health:shop0", varnish.admin("backend.list", "spare.*"))
        wait_until("the access", lambda: varnish.status()["table"]["state"] == "fresh", 0.1)
        self.assert_used(1, 2)

        # Varnish unloads the VMOD and the reader library with the last VCL that imports them.
        child = re.findall(r"Child \((\d+)\) Started", varnish.log())[-1]
        maps = Path(f"/proc/{child}/maps")
        self.assertIn(str(self.pop.table_path), maps.read_text())
        varnish.admin("vcl.discard", "spare")
        varnish.use("vcl 4.1;\n" + backend("shop0", self.origins[0]))

        def is_unloaded():
            varnish.admin("vcl.list")
            return "_vmod_watchfire" not in maps.read_text()

        wait_until("the VMOD to be unloaded", is_unloaded, 0.2)
        self.assertNotIn(str(self.pop.table_path), maps.read_text())
        varnish.reload()
        self.assert_used(1, 2)
        self.assertIn("_vmod_watchfire", maps.read_text())


class Matching(Case):
    def test_a_verdict_applies_only_to_the_probed_address(self):
        self.start(configure())
        # Nothing listens on port 1, so all three origins are Down.
        targets = {"shop0": "127.0.1.9:8080", "shop1": "127.0.1.2:1", "shop2": "127.0.1.3:1"}
        self.pop.write_origins(origins_file(targets))
        for name in targets:
            self.pop.table.wait_for(name, DOWN)
        vcl = shop_vcl(self.pop, self.origins).replace('"127.0.1.2"; .port = "8080";', f'"127.0.1.2:8080"; {PROBE}')
        self.varnish.use(vcl)
        wait_until("the probe", lambda: column(self.varnish.status(), "used")["shop1"])
        self.assert_used(0, 1)
        status = self.varnish.status()
        self.assertEqual(list(column(status, "other_address").values()), [True, False, False])
        self.assertEqual(list(column(status, "left_to_probe").values()), [False, True, False])
        self.assertIn("shop0 (its origin probes another address)", self.varnish.log())

    def test_names_addresses_and_unmatched_backends(self):
        varnish = self.varnish = configure()
        hosts = ["127.0.1.1", "127.0.1.2", "::1", "127.0.1.4", "127.0.1.5"]
        self.origins = origins = [Origin(host) for host in hosts]
        for origin in origins:
            self.addCleanup(origin.close)
            origin.status = 503
        odd = 'a "b"; \\c %s é'
        names = ["named", origins[1].address, "[::1]:8080", odd, f"each/{origins[4].address}"]
        definitions = dict(zip(names, (it.address for it in origins), strict=True))
        # These origins have lower precedence, and they are Up.
        healthy = Origin("127.0.1.6")
        self.addCleanup(healthy.close)
        definitions |= dict.fromkeys([origins[0].address, "explicit", "each"], healthy.address)
        pop = self.enterContext(Pop.run(origins_file(definitions), agents=1))
        for name, address in definitions.items():
            pop.table.wait_for(name, UP if address == healthy.address else DOWN)

        backends = ["named", "by_ipv4", "by_ipv6", "explicit", "each"]
        declarations = "".join(map(backend, backends, origins))
        declarations = declarations.replace('"::1"', '"[::1]"')
        declarations += (
            backend("typo", healthy) + 'backend local_socket { .path = "/dev/shm/none"; }'
        )
        arguments = {"explicit": f', origin = {{"{odd}"}}', "typo": ', {"new\nline\udcff"}'}
        init = f'new health = watchfire.pool("{pop.table_path}");\n'
        init += "new shop = directors.fallback();\n"
        for name in [*backends, "typo", "local_socket"]:
            init += f"shop.add_backend(health.wrap({name}{arguments.get(name, '')}));\n"
        with varnish.run_vcl(program(declarations, init)):
            unmatched = (
                "no origin matches 2 of 7 backends, so no verdict applies to: typo, local_socket"
            )
            wait_until("the log line before any request", lambda: unmatched in varnish.log())
            self.assertEqual(varnish.get("/"), healthy.address)
            status = varnish.status()
            self.assertEqual(list(column(status, "origin").values()), [*names, None, None])
            self.assertEqual(status["unmatched"], ["typo", "local_socket"])
            self.assertEqual(column(status, "explicit_origin")["typo"], "new\nline\ufffd")
            self.assertIsNone(column(status, "address")["local_socket"])

            listing = varnish.admin("backend.list", "-p")
            self.assertRegex(listing, r"health:named +probe +down +sick ")
            self.assertRegex(listing, r"health:typo +probe +unmatched +healthy ")
            self.assertIn('origin "named" is down because the response has an unexpected', listing)
            listed = json.loads(varnish.admin("backend.list", "-j", "-p"))[3][
                "boot.health:explicit"
            ]
            self.assertEqual(listed["probe_message"], [0, 1, "sick"])
            self.assertEqual(listed["probe_details"], status["backends"][3])

            pop.write_origins(origins_file(definitions | {"local_socket": healthy.address}))
            wait_until("a match", lambda: varnish.status()["unmatched"] == ["typo"])
            wait_until("the log line", lambda: "no origin matches 1 of 7 backends" in varnish.log())
            self.assertEqual(varnish.log().count("watchfire:"), 2)
            raw = ["varnishlog", "-n", varnish.home / "work", "-d", "-g", "raw", "-i", "Error"]
            self.assertIn(unmatched, subprocess.check_output(raw, text=True))

    def test_many_unmatched_backends_have_a_bounded_log_and_a_complete_status(self):
        varnish = configure()
        origin = self.enterContext(contextlib.closing(Origin("127.0.1.1")))
        pop = self.enterContext(Pop.run("", agents=1))
        # Without a limit, the log lines would fill the pipe to the manager.
        names = [f"{'long' * 12}{n}" for n in range(11)]
        declarations = "".join(backend(name, origin) for name in names)
        init = "new shop = directors.round_robin();\n"
        for index in range(150):
            init += f'new pool{index} = watchfire.pool("{pop.table_path}");\n'
            init += "".join(f"shop.add_backend(pool{index}.wrap({name}));\n" for name in names)
        with varnish.run_vcl(program(declarations, init)):
            pools = json.loads(varnish.get("/status"))["pools"]
            self.assertEqual([it["unmatched"] for it in pools], [names] * 150)
            wait_until("the last log line", lambda: "too many messages" in varnish.log())
            self.assertEqual(varnish.log().count(f"{names[9]} and 1 more"), 20)
            self.assertEqual(varnish.log().count("too many messages"), 1)


class BadInput(Case):
    def test_an_invalid_vcl_is_rejected_and_the_active_one_continues(self):
        self.start(configure())
        self.set_health(0, False)
        for statement, message in INVALID:
            self.assert_rejected(statement, message)
        self.assert_used(1, 2)

    def test_the_worker_needs_the_group_of_the_table(self):
        if Path("/proc/self/uid_map").read_text().split() != ["0", "0", "4294967295"]:
            self.skipTest("Varnish's jail needs root")
        groups = Path(self.enterContext(tempfile.TemporaryDirectory(dir="/dev/shm"))) / "group"
        lines = Path("/etc/group").read_text().splitlines(keepends=True)
        others = "".join(line for line in lines if not line.startswith("watchfire-readers:"))
        groups.write_text(f"{others}watchfire-readers:x:64321:varnish\n")
        groups.chmod(0o644)
        self.enterContext(mounted("/etc/group", "--bind", groups))
        self.addCleanup(os.setgroups, os.getgroups())
        # The inherited group stands for SupplementaryGroups=.
        os.setgroups([64321])

        varnish = self.varnish = configure()
        varnish.jail = "unix,user=vcache"
        self.pop, named = self.enterContext(shop(create()))
        self.origins = list(named.values())
        reconfigure(self.pop, 'mode = "0644"', 'mode = "0640"\ngroup = "watchfire-readers"')
        self.set_health(0, False)
        self.enterContext(varnish.run_vcl(shop_vcl(self.pop, self.origins)))
        self.assert_used(0, 1, 2)
        # Covers at least one retry, which must not be logged.
        time.sleep(1.1)
        table = varnish.status()["table"]
        self.assertEqual(table["state"], "unavailable")
        self.assertIn("group", table["error"])
        self.assertEqual(varnish.log().count("table-0: permission denied; help: "), 1)
        self.assertRegex(varnish.admin("backend.list"), r"health:shop0 +probe +no-table +healthy")

        groups.write_text(f"{others}watchfire-readers:x:64321:vcache\n")
        varnish.admin("stop")
        varnish.admin("start")
        self.assert_used(1, 2)


class Memory(Case):
    def test_clean_under_address_and_undefined_behavior_sanitizers(self):
        reports = Path(self.enterContext(tempfile.TemporaryDirectory(dir="/dev/shm")))
        varnish = self.varnish = configure()
        varnish.sanitize(reports)
        self.pop, named = self.enterContext(shop(create()))
        self.origins = origins = list(named.values())
        original = shop_vcl(self.pop, origins)
        with varnish.run_vcl(original):
            pool, director = re.findall(r"^new .*\n", original, re.MULTILINE)
            with clients(PORT, keep_alive=True) as load:
                self.set_health(0, False)
                expect_only(load, origins[1:], "after a failure")
                # Varnish destroys objects in reverse order, and both orders must work.
                varnish.use(original.replace(pool + director, director + pool))
                self.pop.command("origin", "drain", "shop1", "--yes")
                self.pop.table.wait_for("shop1", DRAINING)
                expect_only(load, origins[2:], "during a drain")
                varnish.use(
                    original.replace("watchfire.status()", "health.status() + health.status()")
                )
                self.assertEqual(varnish.get("/status").count('"draining"'), 2)
                varnish.use(original)
                self.pop.table_path.unlink()
                wait_until("a new table", self.pop.table_path.exists)
                self.set_health(2, False)
                expect_only(load, origins[::2], "in panic mode")
                verdicts = collections.Counter(column(varnish.status(), "verdict").values())
                self.assertEqual(verdicts, {"down": 2, "draining": 1})
                for flags in (["-p"], ["-j", "-p"]):
                    varnish.admin("backend.list", *flags)
            self.assertEqual(load.failures, [])
            self.assert_rejected(*INVALID[0])
            self.assert_rejected(*INVALID[-1])
            varnish.discard_all()
        self.assertEqual(varnish.read_findings(reports), [])
