"""The parts of the harness that need no proxy: the judge, the file format and the shortening."""

import collections
import itertools
import re
import unittest
from pathlib import Path
from unittest import mock
from xml.etree import ElementTree

from proxies.fixtures.zone import HeldAnswer
from proxies.harness import faults, overload, runner
from proxies.harness.campaign import Outcome, shorten
from proxies.harness.judge import Reading, Record, judge, read
from proxies.harness.scenario import ALONE, OURS, PROXIES, Measure, Scenario
from proxies.scenarios import (
    capacity,
    deployments,
    failover,
    gain,
    gate,
    mixed,
    operations,
    origin_faults,
    pools,
)
from proxies.scenarios.operation_steps import generate_with_dns


def violates(values, **bound):
    return [violation.text for violation in judge([Reading(Measure("x", 0, 1, **bound), values)])]


class Harness(unittest.TestCase):
    def test_a_bound_applies_against_the_proxy_alone_and_against_a_release(self):
        self.assertFalse(violates({OURS: 43, ALONE: 100}, factor=0.4, plus=3))
        self.assertTrue(violates({OURS: 44, ALONE: 100}, factor=0.4, plus=3))
        self.assertIn("regression", *violates({OURS: 30, "release": 10, ALONE: 100}, factor=0.4))
        self.assertTrue(violates({OURS: 9, ALONE: 0}, factor=1, needs_lossless_control=True))
        self.assertFalse(violates({OURS: 9, ALONE: 1}, factor=1, needs_lossless_control=True))
        self.assertTrue(violates({OURS: 3, ALONE: 0}, at_least=4))

    def test_a_measure_covers_its_period_and_leaves_out_the_background(self):
        records = [Record("failed", at, OURS, "shop", "single:503") for at in (99, 101, 105, 111)]
        records += [Record("failed", 101.5, ALONE, "shop", "single:503"), Record("background", 107, OURS, "shop", "single:500")]
        for reduction, expected in (("count", 2), ("last", 5), ("unshared", 1), ("distinct", 1)):
            self.assertEqual(read(Measure("x", 0, 10, reduction=reduction), 100, records, [OURS]).values, {OURS: expected})

    def test_an_overloaded_machine_gives_no_result(self):
        def is_void(stall_s=0.1, late=1, wait_s=0.1, timeouts=0, timeouts_at=4, threads=1, tolerated_s=0.3):
            records = [Record("stall", 0, "", "", str(stall_s)), *[Record("failed", timeouts_at, ALONE, "shop", "single:0")] * timeouts]
            waits = [overload.Wait(0, 3, 0.1, 0.1), overload.Wait(3, 6, wait_s, wait_s / threads)]
            samples = overload.Samples([0.002] * (100 - late) + [0.06] * late, waits)
            return bool(overload.find_evidence(records, samples, tolerated_s))

        self.assertFalse(is_void())
        self.assertTrue(is_void(stall_s=0.4))
        self.assertTrue(is_void(late=10))
        self.assertTrue(is_void(wait_s=2, timeouts=500))
        self.assertFalse(is_void(wait_s=2, timeouts=500, timeouts_at=1))
        self.assertFalse(is_void(wait_s=2))
        self.assertFalse(is_void(timeouts=500))
        self.assertTrue(is_void(wait_s=2, timeouts=500, threads=50))
        self.assertFalse(is_void(wait_s=2, timeouts=500, threads=50, tolerated_s=1))
        self.assertTrue(is_void(wait_s=2, timeouts=500, tolerated_s=1))

    def test_the_timeouts_of_an_injected_fault_are_no_evidence_of_an_overload(self):
        scenario = gain.create("varnish", 4, 1)
        hang = next(event for event in scenario.events if event.kind == "pause")
        during, later, elsewhere = (Record("failed", at, ALONE, pool, "single:0") for at, pool in ((101, "p0"), (130, "p0"), (101, "p1")))
        records = [during, later, elsewhere]
        self.assertEqual(overload.omit_injected_timeouts(records, scenario, [(hang, 100)]), [later, elsewhere])
        scenario.excuses_queues = True
        self.assertEqual(overload.omit_injected_timeouts(records, scenario, [(hang, 100)]), [elsewhere])
        del scenario.site.pools[1:]
        self.assertEqual(overload.omit_injected_timeouts(records, scenario, [(hang, 100)]), records)

    def test_the_chart_has_every_fault_in_every_pool_and_the_measured_figures(self):
        measured = collections.Counter(entry.name for event in gain.create("haproxy", 4, 1).events for entry in event.measures)
        self.assertEqual({measured[f"failed {kind}"] for kind in (*origin_faults.COMMON, "brown-out", "error-500", "forbidden")}, {3})
        chart = gain.draw_chart({"nginx": {"probes": {OURS: 1, ALONE: 0}, "failed": {OURS: 300, ALONE: 1200}}}, 4)
        labels = [element.text for element in ElementTree.fromstring(chart) if element.text]
        self.assertLessEqual({"0.00", "1.00", "1,200", "300 (\N{MINUS SIGN}75 %)"}, {*labels})

    def test_a_brief_dns_answer_reaches_both_sides_or_neither(self):
        # Each side asks every 500 ms, and the second answer lasts for 30 ms.
        outcomes = set()
        for phases_ms in itertools.product(range(0, 500, 10), repeat=2):
            held, received = HeldAnswer(), [set(), set()]
            queries = sorted((at_ms, side) for side in (0, 1) for at_ms in range(phases_ms[side], 5000, 500))
            for at_ms, side in queries:
                current = "first" if at_ms < 2000 else "brief" if at_ms < 2030 else "last"
                received[side].update(held.select([current], at_ms / 1000))
            self.assertEqual(*received, phases_ms)
            outcomes.add(" ".join(sorted(received[0])))
        self.assertEqual(outcomes, {"first last", "brief first last"})

    def test_every_preset_is_valid_and_survives_its_file(self):
        scenarios = failover.select([fault.name for fault in failover.FAULTS]) + [mixed.create(seed, [*PROXIES]) for seed in range(30)]
        scenarios += [gain.create(name, 4, 1) for name in gain.SETUPS]
        scenarios += [capacity.create(name, 1, range(60)) for name in (*PROXIES, "hyper")]
        for seed, proxy in enumerate(PROXIES):
            scenarios += [*pools.create(proxy, [1], 20, 1, 1), deployments.create(proxy, seed, 5)]
            scenarios.append(operations.create("x", proxy, generate_with_dns(seed, 40)))
        for scenario in scenarios:
            runner.validate(scenario)
            self.assertEqual(Scenario.from_json(scenario.to_json()).to_json(), scenario.to_json())

    def test_tight_pools_count_only_if_the_proxy_alone_serves_them_before_the_fault(self):
        scenario = capacity.create("nginx", 1, range(3))
        measures = [entry for event in scenario.events for entry in event.measures]
        # Each pool has its failures before and after the fault. The first is harmed, and the last fails without a fault.
        figures = [(0, 0, 0), (130, 100, 90), (1, 0, 0), (114, 100, 110), (0, 0, 9), (500, 0, 0)]
        sides = (OURS, ALONE, capacity.SECOND_CONTROL)
        readings = [Reading(entry, dict(zip(sides, values, strict=True))) for entry, values in zip(measures, figures, strict=True)]
        summary = capacity.summarize([Outcome(scenario, runner.Result(readings), Path())])
        self.assertEqual(summary["omitted"], ["p2"])
        self.assertEqual(summary["sides"][OURS], {"failed": 245, "ratio": 1.225, "harmed": 1})
        self.assertEqual(summary["sides"][capacity.SECOND_CONTROL], {"failed": 200, "ratio": 1, "harmed": 0})

    def test_shortening_keeps_only_the_cause_and_the_measure(self):
        def fails(scenario):
            return cause.args in [event.args for event in scenario.events]

        scenario = gate.create_gain(0.01)
        cause = scenario.events[2]
        shortest = shorten(scenario, "missing answers", fails)
        self.assertEqual([pool.name for pool in shortest.site.pools], ["p2", "p4", "p5"])
        self.assertEqual((len(shortest.events), shortest.events[0].at_s, shortest.traffic.background), (3, 0, 0))

    def test_a_restarted_origin_answers_normally_from_its_first_connection(self):
        def record_behaviour(_, changes):
            steps.append("fails" if any(changes.values()) else "works")
            return dict.fromkeys(changes)

        steps = []
        bed = mock.Mock(filters=[], set_behaviour=record_behaviour)
        for fault, expected in (
            (faults.crash(bed, ["10.20.0.1"], 5), ["fails", "refuses", 5, "works", "listens"]),
            (faults.drain(bed, ["10.20.0.1"], 2, 5), ["fails", 2, "refuses", 3, "works", "listens"]),
        ):
            steps.clear()
            with mock.patch.object(faults.network, "set_filter", lambda rules: steps.append("refuses" if rules else "listens")):
                steps.extend(fault)
            self.assertEqual(steps, expected)

    def test_no_test_imports_another(self):
        for file in Path(__file__).parent.glob("*.py"):
            self.assertFalse(re.findall(r"^(?:from|import) .*\btest_.*", file.read_text(), re.MULTILINE), file)
