"""The routing record is complete, and explains every row that is worse than a control."""

import unittest

from proxies.harness import runner
from proxies.harness.scenario import PROXIES, Scenario
from proxies.routing import command, named, pairs
from proxies.routing.record import FILE, THIS_COLUMN, Entry, Record, Result, classify
from proxies.routing.row import Definition, Row, arrange, create_scenario


class RoutingRecord(unittest.TestCase):
    def test_the_rows_cover_every_pair_that_applies(self):
        for proxy in PROXIES:
            covered = set().union(*(situation.list_pairs() for situation in pairs.cover(proxy)))
            self.assertEqual(covered, set().union(*(situation.list_pairs() for situation in pairs.list_applicable(proxy))), proxy)

    def test_every_play_is_valid_and_survives_its_file(self):
        for play, rows in arrange(command.list_definitions()).items():
            scenario = create_scenario(play, rows)
            runner.validate(scenario)
            self.assertEqual(Scenario.from_json(scenario.to_json()).to_json(), scenario.to_json())
            hosts = [host for row in rows for host in row.letters]
            self.assertEqual(len(hosts), len(set(hosts)), play.name)

    def test_a_play_begins_at_the_same_phase_of_every_check(self):
        for play, rows in arrange(command.list_definitions()).items():
            scenario = create_scenario(play, rows)
            for wall_s in (1000, 1000.25, 1007.5):
                delay_s = scenario.delay_after(wall_s)
                self.assertTrue(0 <= delay_s < 10, delay_s)
                self.assertEqual({(wall_s + delay_s) % pool.check.interval_s for pool in scenario.site.pools}, {0}, play.name)

    def test_the_file_has_exactly_the_rows_and_their_reasons(self):
        record, rows = Record(), command.list_rows()
        self.assertEqual(record.list_problems(rows), [])
        self.assertEqual(record.render(rows), FILE.read_text())
        ours = [record.find(row).cells[THIS_COLUMN] for row in rows]
        self.assertFalse([result for results in ours for result in results if result.misses_bound])
        self.assertLess(sum(any(len(results) > 1 for results in record.find(row).cells.values()) for row in rows), len(rows) / 10)

    def test_a_result_has_its_class_its_servers_and_its_bound(self):
        row = Row(Definition("x", named.NGINX, named.answer_one_error), 0)
        for total, final, used, expected in ((3, 0, 12, "ok b"), (8, 0, 1, "ok - ✗"), (9, 2, 4, "recovers b ✗"), (90, 3, 4, "never b ✗")):
            figures = {"x: failed": total, "x: failed in all": total, "x: failed in the end": final, "x: uses a": 1, "x: uses b": used}
            self.assertEqual(classify(row, figures), Result.parse(expected))

    def test_a_row_is_worse_if_it_fails_more_or_leaves_a_healthy_server_out(self):
        situation = pairs.Situation("refuses", "two", "backup", "no past", "nothing", "converted", "none")
        row = Row(Definition("x", named.HAPROXY, lambda row: pairs.arrange(situation, row)), 0)
        for ours, alone, is_worse in (
            ("recovers bc", "ok bc", True),
            ("ok bc / recovers bc", "ok bc", True),
            ("ok b", "ok bc", True),
            ("ok b", "recovers bc", False),
            ("ok bc", "ok abcD", False),
        ):
            entry = Entry({"alone": [Result.parse(alone)], THIS_COLUMN: [*map(Result.parse, ours.split(" / "))]})
            self.assertEqual(entry.list_better_controls(row), ["alone"] * is_worse, ours)
