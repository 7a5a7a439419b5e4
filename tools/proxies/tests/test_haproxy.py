"""`watchfire sync haproxy` with a real HAProxy."""

import contextlib
import http.client
import json
import os
import select
import signal
import socket
import subprocess
import tempfile
import threading
import time
import unittest
import urllib.request
from pathlib import Path

from proxies.drivers.haproxy import Haproxy
from proxies.fixtures import contract
from proxies.fixtures.contract import PORT, expect_only, set_health
from proxies.fixtures.haproxy_proxy import (
    backend,
    configure,
    create,
    sync,
    sync_command,
)
from proxies.fixtures.pop import DOWN, NOT_IN_TABLE, UP, Pop, origins_file
from proxies.fixtures.sandbox import (
    REPOSITORY,
    TIMEOUT_S,
    WATCHFIRE,
    code_blocks,
    need,
    running,
    wait_until,
)
from proxies.fixtures.sync_unit import SyncUnit
from proxies.fixtures.traffic import Origin, clients, name_server

CHECK = "check inter 100ms rise 1 fall 1"
# HAProxy runs this check once at its start, so any later change of state is the integration's.
RARE_CHECK = "check inter 1h"
EACH = 'addresses = "each"'
RESOLVER = '[resolver]\nnameservers = ["127.0.0.1"]\n'
FAST = ("--reconcile-interval", "100ms")


class Scenarios(unittest.TestCase):
    def test_follows_verdicts(self):
        contract.follows_verdicts(create(CHECK, ["--at-least=1"]))

    def test_survives_disruptions(self):
        contract.survives_disruptions(create())

    def test_starts_without_a_table(self):
        contract.starts_without_a_table(create())

    def test_appears_in_doctor(self):
        contract.appears_in_doctor(create(), "the sync process for ")

    def test_a_stale_down_yields_with_and_without_an_own_check(self):
        contract.stale_down_yields(create(CHECK))
        contract.stale_down_yields(create())

    def test_uses_degraded_origins(self):
        contract.uses_degraded_origins(create(CHECK))


class Case(unittest.TestCase):
    def start_shop(self, count=3):
        self.pop, named = self.enterContext(contract.shop(create(), count))
        self.origins = list(named.values())

    def start_haproxy(self, proxies, global_lines=""):
        self.haproxy = self.enterContext(configure(self.pop.home, proxies, global_lines).run())

    def set_health(self, index, healthy):
        set_health(self.pop, f"shop/s{index}", self.origins[index], healthy)

    def keep_origins(self, *indexes):
        self.pop.write_origins(
            origins_file({f"shop/s{n}": self.origins[n].address for n in indexes})
        )

    def expect(self, *states):
        """Waits until the servers have `states`, each a health and the state of the check."""

        def current():
            return tuple(f"{it.health} {it.check}" for it in self.haproxy.servers().values())

        try:
            wait_until(states, lambda: current() == states)
        except AssertionError:
            log = self.log() if (self.pop.home / "sync.log").exists() else ""
            self.fail(f"expected {states}, found {current()}\n{log}")

    def log(self):
        return (self.pop.home / "sync.log").read_text()

    def expect_log(self, text):
        wait_until(f"{text!r} in the log", lambda: text in self.log())

    def warnings(self):
        return [line for line in self.log().splitlines() if " WARN " in line]

    def stop(self, process):
        process.terminate()
        self.assertEqual(process.wait(TIMEOUT_S), 0, self.log())

    def dry_run(self, *options, path="user.sock"):
        command = sync_command(
            self.pop.home / path, self.pop.table_path, "--dry-run", "--once", *options
        )
        return subprocess.run(command, capture_output=True, text=True, check=False)


class Control(Case):
    def test_changes_are_undone_when_an_origin_is_removed_and_at_exit(self):
        self.start_shop()
        self.start_haproxy(backend(self.origins, RARE_CHECK), "max-spread-checks 1ms")
        wait_until(
            "the first checks", lambda: self.haproxy.admin("show stat").count(",L7OK,") == 3
        )
        self.set_health(0, False)
        self.set_health(1, False)
        with sync(self.pop) as process:
            self.expect("down disabled", "down disabled", "up disabled")
            self.keep_origins(1, 2)
            self.expect("down enabled", "down disabled", "up disabled")
            self.expect_log("servers that match no origin (1): shop/s0")
            self.stop(process)
        self.expect("down enabled", "down enabled", "up enabled")
        self.assertNotIn("marked up", self.log())

    def test_maintenance_drain_and_weight_stay_with_the_operator(self):
        self.start_shop(4)
        self.start_haproxy(backend(self.origins, CHECK))
        self.haproxy.admin("set server shop/s0 state maint")
        with sync(self.pop, *FAST) as process:
            self.expect("down paused", "up disabled", "up disabled", "up disabled")
            self.haproxy.admin("set server shop/s1 state drain; set weight shop/s2 7")
            for index in range(3):
                self.set_health(index, False)
            self.expect("down paused", "down disabled", "down disabled", "up disabled")
            self.set_health(1, True)
            self.set_health(2, True)
            self.expect("down paused", "up disabled", "up disabled", "up disabled")
            self.haproxy.admin("set server shop/s3 state maint")
            self.stop(process)
        settings = [(it.admin, it.weight) for it in self.haproxy.servers().values()]
        self.assertEqual(settings, [(1, 1), (8, 1), (0, 7), (1, 1)])
        self.haproxy.admin("set server shop/s0 state ready; set server shop/s3 state ready")
        self.expect("down enabled", "up enabled", "up enabled", "up enabled")

    def test_changes_inside_haproxy_are_reconciled(self):
        self.start_shop(2)
        dead, alive = (origin.address for origin in self.origins)
        self.pop.write_origins(origins_file({f"shop/{dead}": dead, alive: alive}))
        self.origins[0].status = 503
        self.pop.table.wait_for(f"shop/{dead}", DOWN)
        self.start_haproxy(
            f"backend shop\n server a {alive}\n server-template t 2 0.0.0.0:8080 disabled\n"
        )
        with sync(self.pop, *FAST):
            self.haproxy.admin(
                "set server shop/t1 addr 127.0.1.1; set server shop/t1 state ready"
            )
            self.expect_log("marked down (1): shop/t1")
            self.haproxy.admin("set server shop/t1 state maint; set server shop/t1 state ready")
            self.expect("up none", "down none", "down none")
            self.haproxy.admin("set server shop/t1 addr 127.0.1.2")
            self.expect("up none", "up none", "down none")
            self.haproxy.admin(f"add server shop/new {dead}; set server shop/new state ready")
            self.expect("up none", "up none", "down none", "down none")
        self.assertEqual(self.warnings(), [])

    def test_explicit_names_trackers_and_the_panic_rule(self):
        self.start_shop()
        address = self.origins[0].address
        self.start_haproxy(
            backend(self.origins, RARE_CHECK)
            + f"backend other\n server x {address}\n server y {address} track shop/s1\n"
            + f" server typo {address}\n"
        )
        names = ("other/x=shop/s0", "other/y=shop/s0", "other/gone=shop/s0")
        with sync(self.pop, "--share-percent=30", *(f"--origin={name}" for name in names)):
            self.set_health(0, False)
            self.expect_log("invalid name (1): other/y")
            self.expect_log("match no origin (1): other/typo")
            self.expect_log("HAProxy does not have (1): other/gone")
            self.expect(
                "down disabled", "up disabled", "up disabled", "down none", "up none", "up none"
            )
            self.set_health(1, False)
            self.expect(
                "down disabled", "down disabled", "up disabled", "down none", "down none", "up none"
            )
        with sync(self.pop, "--share-percent=50", f"--origin={names[0]}"):
            self.expect_log("backends in panic mode (1): shop")
            self.expect(
                "up disabled", "up disabled", "up disabled", "down none", "up none", "up none"
            )

    def test_with_the_policy_static_only_the_checks_of_servers_in_use_resume(self):
        self.start_shop()
        self.start_haproxy(backend(self.origins, CHECK))
        self.set_health(0, False)
        with sync(self.pop, "--when-stale=static"):
            self.expect("down disabled", "up disabled", "up disabled")
            self.pop.kill()
            self.origins[0].status, self.origins[1].status = 200, 503
            self.expect("down disabled", "down enabled", "up enabled")
            self.expect_log("is stale")
            self.pop.start()
            self.expect("up disabled", "down disabled", "up disabled")

    def test_a_restarted_process_undoes_the_changes_of_a_crashed_one(self):
        self.start_shop()
        self.start_haproxy(
            backend(self.origins[:2]) + f" server s2 {self.origins[2].address} {CHECK}\n"
        )
        self.set_health(0, False)
        self.set_health(1, False)
        state = ("--state-file", str(self.pop.home / "servers"))
        with sync(self.pop, *state) as process:
            self.expect("down none", "down none", "up disabled")
            process.kill()
        self.keep_origins(1, 2)
        self.expect("down none", "down none", "up disabled")
        with sync(self.pop, *state) as process:
            self.expect("up none", "down none", "up disabled")
            process.kill()
        # A matched server needs no state file.
        with sync(self.pop) as process:
            self.set_health(1, True)
            self.expect("up none", "up none", "up disabled")
            self.stop(process)
        self.expect("up none", "up none", "up enabled")

    def test_a_reload_is_noticed_without_a_reconciliation_and_the_old_worker_exits(self):
        self.start_shop(2)
        self.start_haproxy(backend(self.origins))
        self.set_health(0, False)
        with sync(self.pop, "--reconcile-interval=1h"):
            self.expect("down none", "up none")
            old = self.haproxy.pid()
            self.haproxy.reload()
            self.expect("down none", "up none")
            wait_until("the exit of the old worker", lambda: not os.path.exists(f"/proc/{old}"))


class Policy(Case):
    def test_panic_mode_applies_only_to_the_backends_that_ask_for_it(self):
        self.start_shop(1)
        address = self.origins[0].address
        self.pop.write_origins(origins_file({address: address}))
        self.origins[0].status = 503
        self.pop.table.wait_for(address, DOWN)
        servers = "".join(f"backend {it}\n server s {address} check\n" for it in ("shop", "a", "b"))
        self.start_haproxy(servers + f"backend c\n server s {address} track shop/s\n")
        with sync(self.pop, "--panic=a=1", "--panic=b=50%", "--panic=typo=1"):
            self.expect("down disabled", "up disabled", "up disabled", "down none")
            self.expect_log("backends in --panic that HAProxy does not have (1): typo")
        with sync(self.pop, "--at-least=1", "--panic=a=0"):
            self.expect("up disabled", "down disabled", "up disabled", "up none")

    def test_observe_ejects_a_server_and_an_override_still_applies(self):
        self.start_shop(2)
        observe = "observe layer7 error-limit 3 on-error mark-down"
        self.start_haproxy(backend(self.origins, f"check inter 100ms rise 1000 {observe}"))
        with sync(self.pop), clients(PORT):
            self.expect_log("`observe` needs it (2): shop/s0, shop/s1")
            self.origins[0].client_status = 503
            self.expect("down enabled", "up enabled")
            self.pop.command("origin", "down", "shop/s1", "--yes")
            self.expect("down enabled", "down disabled")

    def test_a_drain_keeps_sticky_sessions_until_the_origin_is_down(self):
        self.start_shop(2)
        first, second = (it.address for it in self.origins)
        self.start_haproxy(
            f"backend shop\n cookie S insert\n server s0 {first} cookie 0\n server s1 {second}\n"
        )

        def served(cookie):
            request = urllib.request.Request(f"http://127.0.0.1:{PORT}", headers={"Cookie": cookie})
            return {urllib.request.urlopen(request).read().decode() for _ in range(4)}

        with sync(self.pop):
            self.pop.command("origin", "drain", "shop/s0", "--yes")
            self.expect("stopping none", "up none")
            self.assertEqual((served("S=0"), served("")), ({first}, {second}))
            self.origins[0].status = 503
            self.expect("down none", "up none")
            self.assertEqual(served("S=0"), {second})

    def test_a_verdict_applies_only_to_the_probed_address(self):
        dead, alive = (self.enterContext(contextlib.closing(Origin(f"127.0.1.{n}"))) for n in (1, 2))
        dead.status = 503
        names = ["moved", "port", "addr", "explicit", "new-port", "name", "name-unchecked"]
        targets = dict.fromkeys(names, dead.address) | dict.fromkeys(names[5:], "dead.test:8080")
        definitions = origins_file({f"shop/{name}": it for name, it in targets.items()})
        each = origins_file(dict.fromkeys(["shop/each", "shop/left"], "dead.test:8080"), EACH)
        self.enterContext(name_server(lambda: [dead.host]))
        self.pop = self.enterContext(Pop.run(definitions + each, 1, RESOLVER))
        for name in [*names, "each", "left"]:
            self.pop.table.wait_for(f"shop/{name}", DOWN)
        self.start_haproxy(
            f"""backend shop
            server moved {alive.address} check
            server port {dead.host}:1 check port 8080
            server addr {alive.address} check addr {dead.host}
            server explicit {alive.address} check
            server new-port {dead.host}:1 check
            server name {dead.address} check
            server name-unchecked {dead.address}
            server each {dead.host}:1 check port 8080
            server left {alive.address}\n"""
        )
        with sync(self.pop, "--origin=shop/explicit=shop/explicit"):
            taken, left = "down disabled", ("up enabled", "down none", "down disabled", "up none")
            self.expect("up enabled", taken, taken, taken, "down enabled", *left)
            self.expect_log("or use --origin (2): shop/moved, shop/left")
            self.expect_log("or --origin (2): shop/new-port, shop/name")
            self.pop.command("origin", "down", "shop/moved", "--yes")
            self.expect(taken, taken, taken, taken, "down enabled", *left)
        listed = json.loads(self.dry_run("--json").stdout)["left_to_haproxy"]
        self.assertIn({"server": "shop/name", "cause": "unknown_address"}, listed)

    def test_a_disabled_backend_and_a_severity_prefix_cause_no_warning(self):
        self.start_shop(2)
        self.pop.write_origins(origins_file({it.address: it.address for it in self.origins}))
        self.origins[0].status = 503
        self.pop.table.wait_for(self.origins[0].address, DOWN)
        retired = backend(self.origins, CHECK).replace("shop\n", "retired\n disabled\n")
        path = self.pop.home / "severity.sock"
        socket_line = f"stats socket {path} level admin severity-output number"
        self.start_haproxy(backend(self.origins) + retired, socket_line)
        with running(sync_command(path, self.pop.table_path), self.pop.home / "sync.log") as process:
            self.expect_log("marked down (1): shop/s0")
            self.stop(process)
        self.assertEqual(self.warnings(), [])


class FailSafe(Case):
    def test_checks_that_a_server_state_file_disables_run_again(self):
        self.start_shop(2)
        state = self.pop.home / "server-state"
        state.write_text("1\n")
        proxies = backend(self.origins, CHECK) + " load-server-state-from-file global\n"
        self.haproxy = configure(self.pop.home, proxies, f"server-state-file {state}")
        self.set_health(0, False)
        with self.haproxy.run(), sync(self.pop):
            self.expect("down disabled", "up disabled")
            state.write_text(self.haproxy.admin("show servers state"))
        self.origins[0].status, self.origins[1].status = 200, 503
        missing = self.pop.home / "missing"
        for options in ([], ["--restore"]):
            with self.haproxy.run():
                self.expect("down disabled", "up disabled")
                command = sync_command(self.haproxy.socket, missing, *options)
                with running(command, self.pop.home / "sync.log"):
                    self.expect("up enabled", "down enabled")

    def test_the_unit_recovers_from_a_hang_and_doctor_notices_a_dead_process(self):
        self.start_shop(2)
        self.start_haproxy(backend(self.origins, CHECK))

        def finding():
            report = json.loads(self.pop.command("doctor", "--json", check=False).stdout)
            return next((it["weight"] for it in report["findings"] if it["what"] == "sync"), None)

        with SyncUnit(self.pop.home, f"--table {self.pop.table_path}").run() as unit:
            self.expect("up disabled", "up disabled")
            wait_until("a working process", lambda: finding() == "ok", 0.5)
            unit.options = "--no-such-option"
            unit.send_signal(signal.SIGSTOP)
            self.origins[0].status = 503
            self.expect("down enabled", "up enabled")
            wait_until("a silent process", lambda: finding() == "wrong", 0.5)
        with sync(self.pop) as process:
            wait_until("a working process", lambda: finding() == "ok", 0.5)
            self.stop(process)
        self.assertEqual(finding(), "advice")


class Reports(Case):
    def test_failures_are_attributed_to_their_server_and_cause(self):
        self.start_shop(2)
        failing, healthy = (it.address for it in self.origins)
        self.origins[0].client_status = 500
        retry = "retry-on all-retryable-errors"
        other = f"\n option redispatch 1\n server other {healthy}"
        backends = {f"dead{n}": (failing, "disabled") for n in range(40)} | {
            "redirected": (failing, "\n http-response redirect location / if { status 500 }"),
            "rewritten": (failing, "\n http-response set-status 200"),
            "numbered": (failing, "\n id 80"),
            "80": (healthy, ""),
            "retried": (failing, f"\n {retry}"),
            "redispatched": (failing, f"\n {retry}{other}"),
            "refused": ("127.0.0.1:1", f"\n {retry}{other}"),
        }
        self.pop.write_origins(origins_file({f"{name}/s": it[0] for name, it in backends.items()}))
        self.pop.table.wait_for("refused/s", DOWN)
        self.start_haproxy(
            " use_backend %[req.hdr(host)]\nbackend shop\n"
            + "".join(f"backend {name}\n server s {it[0]} {it[1]}\n" for name, it in backends.items())
        )
        inbox = self.enterContext(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
        inbox.bind(str(self.pop.reports_path))
        inbox.setblocking(False)
        reports = {}

        def collect():
            for name in backends:
                with contextlib.closing(http.client.HTTPConnection("127.0.0.1", PORT)) as client:
                    client.request("GET", "/", headers={"Host": name})
                    client.getresponse().read()
                with contextlib.suppress(BlockingIOError):
                    while report := inbox.recv(4096).decode():
                        server = next(it for it in backends if f"{it}/s" in report)
                        reports.setdefault(server, set()).add("connect" in report)
            return len(reports) >= 6

        # Panic mode keeps the refusing server in use.
        with sync(self.pop, f"--reports={self.pop.reports_path}", "--panic=refused=2"):
            wait_until("the reports", collect, 0.1)
        errors = ["redirected", "rewritten", "numbered", "retried"]
        self.assertEqual([reports[name] for name in errors], [{False}] * 4)
        self.assertIn(False, reports["redispatched"])
        self.assertEqual(reports["refused"], {True})


class Strain(Case):
    def test_an_avoided_server_returns_while_the_other_is_late(self):
        origins = [self.enterContext(contextlib.closing(Origin(f"127.0.1.{n}"))) for n in (1, 2)]
        named = {f"shop/s{n}": origin.address for n, origin in enumerate(origins)}
        defaults = '[defaults]\npath = "/health"\ninterval = "200ms"\nrise = 1\nfall = 100\nfast_interval = "1s"\n'
        self.pop = self.enterContext(Pop.run(defaults + origins_file(named, "avoid = true")))
        self.start_haproxy(backend(origins, RARE_CHECK))
        with sync(self.pop), clients(PORT, rate=50) as load:
            self.expect("up disabled", "up disabled")
            origins[0].status = 503
            self.expect("stopping disabled", "up disabled")
            # The sync process learns the usual duration from these requests.
            self.assertEqual(load.sample(60), {origins[1].address})
            origins[1].client_delay_s = 1
            self.expect("up disabled", "up disabled")

            def returned():
                return [entry["returned"] for entry in json.loads(self.pop.command("status", "--json").stdout)["integrations"]]

            wait_until("the status", lambda: returned() == [[{"pool": "shop", "servers": 1, "reason": "strained"}]], 0.2)
            origins[1].client_delay_s = 0
            self.expect("stopping disabled", "up disabled")
        self.assertEqual(load.failures, [])


class Removal(Case):
    def test_the_package_scripts_restore_only_the_changes_of_watchfire(self):
        self.start_shop(3)
        self.keep_origins(0)
        self.set_health(0, False)
        self.start_haproxy(backend(self.origins[:2], CHECK) + f" server s2 {self.origins[2].address}\n")
        subprocess.run(["mount", "-t", "tmpfs", "none", "/run"], check=True)
        self.addCleanup(subprocess.run, ["umount", "/run"], check=True)
        os.mkdir("/run/haproxy")
        os.symlink(self.haproxy.socket, "/run/haproxy/admin.sock")
        self.haproxy.admin("disable health shop/s1")
        # HAProxy applies the result of a probe in progress, which would mark the server up again.
        wait_until("the last probe", lambda: not self.haproxy.is_probing("shop", "s1"))
        self.haproxy.admin("set server shop/s1 health down; set server shop/s2 health down")
        spec = (REPOSITORY / "agent/rpm/watchfire.spec").read_text()
        scripts = {
            "remove": (REPOSITORY / "agent/debian/prerm").read_text(),
            "0": spec.partition("%preun\n")[2].partition("%postun")[0],
        }
        environment = os.environ | {"PATH": f"{WATCHFIRE.parent}:{os.environ['PATH']}:/usr/sbin"}

        def remove(argument):
            command = ["sh", "-c", scripts[argument], "sh", argument]
            subprocess.run(command, env=environment, check=True, capture_output=True)
            self.expect("down enabled", "down disabled", "down none")

        for argument in scripts:
            remove(argument)
        os.mkdir("/run/watchfire-sync-haproxy")
        self.pop.table.wait_for("shop/s2", NOT_IN_TABLE)
        for argument in scripts:
            with sync(self.pop, "--state-file=/run/watchfire-sync-haproxy/servers") as process:
                self.expect("down disabled", "down disabled", "down none")
                process.kill()
            remove(argument)

    def test_a_server_state_file_does_not_make_later_changes_those_of_watchfire(self):
        self.start_shop(2)
        state = self.pop.home / "server-state"
        state.write_text("1\n")
        proxies = backend(self.origins) + " load-server-state-from-file global\n"
        self.start_haproxy(proxies, f"server-state-file {state}")
        self.haproxy.admin("set server shop/s0 health down")
        rows = [it.split(" ") for it in self.haproxy.admin("show servers state").splitlines()]
        for row in rows[2:4]:
            row[9] = "3600"
        state.write_text("".join(" ".join(row) + "\n" for row in rows))
        self.haproxy.reload()
        self.expect("down none", "up none")
        # HAProxy reports both ages in whole seconds.
        time.sleep(3)
        self.haproxy.admin("set server shop/s1 health down")
        options = ("--restore", f"--state-file={self.pop.home}/servers")
        command = sync_command(self.haproxy.socket, self.pop.table_path, *options)
        subprocess.run(command, check=True, capture_output=True)
        self.expect("up none", "down none")


class Watchdog(Case):
    def test_it_is_fed_between_slow_requests_and_while_a_dry_run_waits(self):
        self.start_shop(1)
        self.start_haproxy(backend(self.origins, CHECK))
        path, manager = self.pop.home / "relay.sock", self.pop.home / "notify.sock"
        notifications = self.enterContext(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
        notifications.bind(str(manager))
        notifications.settimeout(TIMEOUT_S)
        was_fed = []

        def delay_request(data):
            if data.startswith((b"show", b"prompt")):
                was_fed.append(bool(select.select([notifications], [], [], 0)[0]))
                while select.select([notifications], [], [], 0)[0]:
                    notifications.recv(100)
                # This exceeds the minimum interval between two notifications.
                time.sleep(0.55)
            return data, False

        def run(socket_path, *options):
            command = sync_command(socket_path, self.pop.table_path, *options)
            return running(command, self.pop.home / "sync.log", {"NOTIFY_SOCKET": str(manager)})

        with run(self.haproxy.socket, "--dry-run", "--reconcile-interval=1h"):
            self.assertEqual([notifications.recv(100) for _ in range(3)], [b"WATCHDOG=1"] * 3)
        self.enterContext(relay(path, self.haproxy.socket, delay_request))
        with run(path, f"--reports={manager}") as process:
            wait_until("the first poll of the counters", lambda: len(was_fed) >= 8)
            process.kill()
        self.assertEqual(was_fed[:8], [True] * 8)


class BadInput(Case):
    def test_an_unexpected_response_leaves_the_servers_to_haproxy(self):
        self.start_shop(2)
        self.start_haproxy(backend(self.origins, CHECK))
        self.set_health(0, False)
        path, garbles = self.pop.home / "relay.sock", threading.Event()

        def garble(data):
            return data.replace(b"servers state", b"nonsense") if garbles.is_set() else data

        self.enterContext(relay(path, self.haproxy.socket, lambda data: (garble(data), False)))
        with running(sync_command(path, self.pop.table_path, *FAST), self.pop.home / "sync.log"):
            self.expect("down disabled", "up disabled")
            garbles.set()
            self.expect("down enabled", "up enabled")
            garbles.clear()
            self.expect("down disabled", "up disabled")
        [warning] = self.warnings()
        self.assertIn("unexpected response to `show servers state`", warning)

    def test_a_hung_socket_and_a_restart_are_logged_once(self):
        self.start_shop(2)
        self.haproxy = configure(self.pop.home, backend(self.origins))
        with self.haproxy.run():
            self.enterContext(sync(self.pop))
            self.expect_log("synchronizing 2 servers")
            worker = self.haproxy.pid()
            os.kill(worker, signal.SIGSTOP)
            try:
                self.set_health(0, False)
                self.expect_log("no response within 3s")
            finally:
                os.kill(worker, signal.SIGCONT)
            self.expect("down none", "up none")
            self.expect_log("HAProxy responds again")
            self.assertEqual(len(self.warnings()), 1, self.log())
        self.expect_log("nothing listens there")
        with self.haproxy.run():
            self.expect("down none", "up none")
            self.assertEqual(self.log().count("nothing listens there"), 1, self.log())

    def test_a_connection_that_ends_in_mid_command_is_repeated(self):
        self.start_shop()
        self.start_haproxy(backend(self.origins))
        self.set_health(0, False)
        self.set_health(1, False)
        path = self.pop.home / "relay.sock"
        was_cut = threading.Event()

        def cut_first_batch(data):
            if not data.startswith(b"set server") or was_cut.is_set():
                return data, False
            was_cut.set()
            return data.splitlines(keepends=True)[0], True

        self.enterContext(relay(path, self.haproxy.socket, cut_first_batch))
        command = sync_command(path, self.pop.table_path, "--reconcile-interval=1h")
        with running(command, self.pop.home / "sync.log"):
            self.expect("down none", "down none", "up none")
            self.expect_log("HAProxy responds again")
        [warning] = self.warnings()
        self.assertIn("closed before the response was complete", warning)

    def test_an_unusable_socket_is_logged_once_with_a_remedy(self):
        self.start_shop(2)
        self.start_haproxy(backend(self.origins))
        link = self.pop.home / "link.sock"
        # Without capabilities, root is subject to the socket's mode.
        unprivileged = ["setpriv", "--bounding-set=-all", "--inh-caps=-all"]
        self.haproxy.socket.chmod(0)
        self.set_health(0, False)
        with running(
            [*unprivileged, *sync_command(link, self.pop.table_path)], self.pop.home / "sync.log"
        ):
            self.expect_log("nothing listens there; start HAProxy")
            remedies = {
                "user": "add `level admin`",
                "master": "not its master socket",
                "admin": "permission denied",
            }
            for name, remedy in remedies.items():
                (self.pop.home / "link.new").symlink_to(f"{name}.sock")
                (self.pop.home / "link.new").replace(link)
                self.expect_log(remedy)
            self.haproxy.socket.chmod(0o600)
            self.expect("down none", "up none")
        self.assertEqual(len(self.warnings()), 4, self.log())

    def test_an_origin_name_never_becomes_a_command(self):
        self.start_shop(2)
        name = 'x; set server shop/s1 state maint "'
        self.origins[0].status = 503
        self.pop.write_origins(origins_file({name: self.origins[0].address}))
        self.pop.table.wait_for(name, DOWN)
        self.start_haproxy(backend(self.origins))
        with sync(
            self.pop,
            "--json",
            f"--origin=shop/s0={name}",
            "--origin=shop/s1\nshutdown frontend web=y",
        ):
            self.expect("down none", "up none")
            self.expect_log("HAProxy does not have")
        self.assertEqual([it.admin for it in self.haproxy.servers().values()], [0, 0])
        self.assertTrue(all(json.loads(line)["level"] for line in self.log().splitlines()))

    def test_invalid_options_are_errors(self):
        self.start_shop(1)
        other = self.pop.home / "origins.toml"
        before = other.read_text()
        for options, message in [
            (["--origin=web1"], "expected BACKEND/SERVER=NAME"),
            (["--origin=a/b=c", "--origin=a/b=d"], "twice"),
            (["--panic=shop=101%"], "expected BACKEND=COUNT"),
            (["--panic=a=1", "--panic=a=2"], "twice"),
            (["--reconcile-interval=0s"], "from 100ms to 1h"),
            (["--once"], "--dry-run"),
            (["--dry-run", "--once"], "nothing listens there"),
            ([f"--state-file={other}"], "another format"),
        ]:
            command = sync_command(self.pop.home / "none.sock", self.pop.table_path, *options)
            result = subprocess.run(
                command, capture_output=True, text=True, check=False, timeout=TIMEOUT_S
            )
            self.assertEqual(result.returncode, 2, options)
            self.assertIn(message, result.stderr)
        self.assertEqual(other.read_text(), before)


@contextlib.contextmanager
def relay(path, target, edit):
    """Relays `path` to `target`. `edit` returns the data to forward, and whether it is the last."""

    def copy(source, sink):
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                data, is_last = edit(data)
                sink.sendall(data)
                if is_last:
                    break
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_WR)

    def serve():
        with contextlib.suppress(OSError):
            while True:
                with listener.accept()[0] as client, socket.socket(socket.AF_UNIX) as server:
                    server.connect(str(target))
                    requests = threading.Thread(target=copy, args=(client, server))
                    requests.start()
                    copy(server, client)
                    requests.join()

    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(path))
        listener.listen()
        threading.Thread(target=serve, daemon=True).start()
        yield


class DryRun(Case):
    def test_lists_exactly_the_30_of_1000_servers_that_disagree(self):
        healthy, failing = (
            self.enterContext(contextlib.closing(Origin(f"127.0.1.{n}"))) for n in (1, 2)
        )
        failing.status = 503
        ids = [f"b{n // 10}/s{n % 10}" for n in range(1000)]
        only_haproxy, only_watchfire, both = set(ids[0:750:50]), set(ids[7:750:50]), set(ids[9::50])
        probed = {name: failing if name in only_watchfire | both else healthy for name in ids}
        self.pop = self.enterContext(
            Pop.run(origins_file({k: v.address for k, v in probed.items()}), 1)
        )
        for name, origin in probed.items():
            self.pop.table.wait_for(name, UP if origin is healthy else DOWN)
        proxies = "backend shop\n"
        for name in ids:
            pool, server = name.split("/")
            proxies += f"backend {pool}\n option httpchk GET /health\n" * (server == "s0")
            origin = failing if name in only_haproxy | both else healthy
            proxies += f" server {server} {probed[name].address} {RARE_CHECK} addr {origin.host}\n"
        self.start_haproxy(proxies, "max-spread-checks 2s")
        wait_until(
            "all checks", lambda: json.loads(self.dry_run("--json").stdout)["compared"] == 1000, 0.3
        )
        before = self.haproxy.servers()

        result = self.dry_run("--json", path="admin.sock")
        self.assertEqual(result.returncode, 1)
        listed = {it["server"]: it for it in json.loads(result.stdout)["disagreements"]}
        self.assertEqual((len(listed), set(listed)), (30, only_haproxy | only_watchfire))
        for name, it in listed.items():
            down, up = (
                ("haproxy", "watchfire") if name in only_haproxy else ("watchfire", "haproxy")
            )
            self.assertEqual((it[down], it[up]), ("down", "up"))
            self.assertIn("status", it[f"{down}_reason"])
            self.assertTrue(it[f"{up}_reason"])
        text = self.dry_run().stdout.splitlines()
        self.assertEqual({line.split()[0] for line in text[1:-1]}, set(listed))
        self.assertEqual(text[-1], "1000 servers, 1000 compared, 30 disagreements, 0 unmatched")
        self.assertEqual(self.haproxy.servers(), before)

    def test_prints_a_report_after_each_change(self):
        self.start_shop(2)
        self.start_haproxy(backend(self.origins, CHECK) + " server typo 127.0.0.1:1\n")
        with sync(self.pop, "--dry-run", *FAST):
            self.expect_log("shop/typo matches no origin\n3 servers, 2 compared, 0 disagreements")
            self.assertEqual(self.dry_run().returncode, 0)
            self.pop.command("origin", "drain", "shop/s0", "--yes")
            self.expect_log("2 compared, 1 disagreement,")
            self.expect("up enabled", "up enabled", "up none")


class Guide(Case):
    def test_the_configuration_starts_as_printed(self):
        subprocess.run(["ip", "address", "add", "192.0.2.10/32", "dev", "lo"], check=True)
        subprocess.run(["mount", "-t", "tmpfs", "none", "/run"], check=True)
        self.addCleanup(subprocess.run, ["umount", "/run"], check=True)
        os.mkdir("/run/haproxy")
        origins = [
            self.enterContext(contextlib.closing(Origin("192.0.2.10", 7001 + n))) for n in range(3)
        ]
        # Watchfire probes a closed port, so HAProxy's own check of web1 keeps passing.
        self.pop = self.enterContext(Pop.run(origins_file({origins[0].address: "127.0.0.1:1"}), 1))
        self.pop.table.wait_for(origins[0].address, DOWN)
        [configuration] = code_blocks("proxies/haproxy.md", "haproxy")
        (self.pop.home / "haproxy.cfg").write_text(configuration)
        path = Path("/run/haproxy/admin.sock")
        with Haproxy(self.pop.home, socket_name=path).run(), clients(8080) as load:
            expect_only(load, origins, "without the integration")
            with running(sync_command(path, self.pop.table_path), self.pop.home / "sync.log"):
                expect_only(load, origins[1:], "with the integration")
            expect_only(load, origins, "after its exit")
        self.assertEqual(load.failures, [])

    def test_the_unit_is_valid(self):
        analyze = need("systemd-analyze", "apt install systemd")
        source = REPOSITORY / "agent/proxies/haproxy/watchfire-sync-haproxy.service"
        unit = Path(self.enterContext(tempfile.TemporaryDirectory())) / source.name
        unit.write_text(source.read_text().replace("/usr/bin/watchfire", str(WATCHFIRE)))
        result = subprocess.run(
            [analyze, "verify", "--man=no", unit], capture_output=True, text=True, check=False
        )
        self.assertEqual((result.returncode, result.stderr), (0, ""))
