"""`watchfire outages` lists the incidents of a POP with HAProxy, after all its agents have restarted."""

import contextlib
import json
import signal
import time
import unittest

from proxies.fixtures import haproxy_proxy, network, traffic
from proxies.fixtures.pop import DOWN, DRAINING, UP, Pop, Table, origins_file
from proxies.fixtures.sandbox import need, wait_until
from proxies.fixtures.sync_unit import SyncUnit

DEFAULTS = '[defaults]\npath = "/health"\ninterval = "500ms"\nfast_interval = "200ms"\ntimeout = "3s"\n'
CONFIG = '[reports]\nsocket = "reports-{index}.sock"\n'
SERVERS = ["edge-0", "edge-1", "edge-2"]
TOLERANCE_S = 2


class Outages(unittest.TestCase):
    def start_pop(self):
        need("nft", "apt install nftables")
        hosts = network.create(3)
        self.origins = {f"shop/s{n}": network.start_origin(f"10.20.{n + 1}.1") for n in range(12)}
        definitions = origins_file({name: it.address for name, it in self.origins.items()}, "avoid = true")
        self.pop = Pop(self.enterContext(contextlib.ExitStack()), DEFAULTS + definitions, hosts, CONFIG)
        self.tables = [Table(self.pop.home / f"table-{n}") for n in range(3)]
        self.wait_until_up()
        wait_until("checks on every agent", lambda: len(set(self.pop.owners().values())) == 3, 0.2)

    def wait_until_up(self):
        for table in self.tables:
            for name in self.origins:
                table.wait_for(name, UP)

    def list_outages(self, index):
        return json.loads(self.pop.command("outages", "--json", index=index).stdout)

    def play_incidents(self, failing, hanging, rejecting, drained):
        """Returns the start and the duration of each origin's incident, in seconds."""
        truth = {}

        @contextlib.contextmanager
        def incident(name, seconds):
            start = time.time()
            yield
            time.sleep(max(0, start + seconds - time.time()))
            truth[name] = (start, time.time() - start)

        with incident(failing, 15):
            self.origins[failing].status = 503
            self.tables[0].wait_for(failing, DOWN)
            with incident(hanging, 2):
                self.origins[hanging].hangs = True
            self.origins[hanging].hangs = False
            with incident(rejecting, 5):
                self.origins[rejecting].denied.add(network.uplink_address(0))
                self.tables[0].wait_for(rejecting, DOWN)
            self.origins[rejecting].denied.clear()
            with incident(drained, 3):
                self.pop.command("origin", "drain", drained, index=1)
                self.tables[0].wait_for(drained, DRAINING)
            self.pop.command("origin", "auto", drained, index=1)
        self.origins[failing].status = 200
        self.wait_until_up()
        return truth

    def restart_agents(self):
        for process in self.pop.processes.values():
            process.terminate()
        for process in self.pop.processes.values():
            process.wait()
        for index in range(3):
            self.pop.start(index)
        for index in range(3):
            wait_until("the members", lambda index=index: self.list_outages(index)["servers"] == SERVERS, 0.2)

    def test_any_server_lists_four_incidents_after_a_restart(self):
        self.start_pop()
        owners = self.pop.owners()
        rejecting = next(name for name in self.origins if owners[name] != 0)
        failing, hanging, drained = [name for name in self.origins if name != rejecting][:3]
        home = self.pop.home / "haproxy"
        home.mkdir()
        backend = haproxy_proxy.backend(list(self.origins.values()), "check inter 1s")
        with (
            haproxy_proxy.configure(home, backend).run(),
            SyncUnit(home, f"--table {self.pop.table_path}").run(),
            traffic.clients(8000, rate=120) as clients,
        ):
            clients.sample(24)
            truth = self.play_incidents(failing, hanging, rejecting, drained)
        self.restart_agents()

        text = self.pop.command("outages", index=2).stdout
        kinds = {failing: "down", hanging: "avoided", rejecting: "local_down", drained: "drained"}
        for index in range(3):
            report = self.list_outages(index)
            # On a busy machine, a late probe can make the POP avoid any origin for a moment.
            long = [it for it in report["outages"] if it["kind"] != "avoided" or it["origin"] == hanging]
            outages = {it["origin"]: it for it in sorted(long, key=lambda it: it["duration_ms"])}
            self.assertEqual({name: it["kind"] for name, it in outages.items()}, kinds, text)
            for name, (start, duration) in truth.items():
                self.assertAlmostEqual(outages[name]["start_ms"] / 1000, start, delta=TOLERANCE_S, msg=text)
                self.assertAlmostEqual(outages[name]["duration_ms"] / 1000, duration, delta=TOLERANCE_S, msg=text)
            self.assertIn("503", outages[failing]["detail"])
            self.assertLess(outages[failing]["detection_ms"], TOLERANCE_S * 1000)
            self.assertTrue(outages[failing]["all_servers"])
            self.assertEqual(outages[rejecting]["servers"], ["edge-0"])
            self.assertEqual(report["origins"][0]["name"], failing)
            self.assertEqual([(it["name"], it["downtime_ms"]) for it in report["pools"]], [("shop", 0)])
            self.assertEqual(report["unanswered"], [])

        self.pop.processes[0].send_signal(signal.SIGSTOP)
        self.addCleanup(self.pop.processes[0].send_signal, signal.SIGCONT)
        text = self.pop.command("outages", index=1).stdout
        self.assertIn("No answer from edge-0", text)
        self.assertRegex(text, rf"{failing} +down +all")
        self.assertNotIn("down locally", text)
