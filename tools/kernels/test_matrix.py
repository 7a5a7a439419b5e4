"""Tests that the kernel matrix covers every check kind and detects each kind of failure."""

import re
import unittest
from typing import Any

import matrix
import plan
import verify
from commands import REPOSITORY, SetupError
from debian import Kernel

SCENARIO = plan.SCENARIOS[0]
HTTP = "plain.http.ipv4.healthy"


def correct_observations() -> dict[str, Any]:
    origins = plan.list_origins(SCENARIO)
    events = {"accepted full-open": 2}
    for keys in (origin.keys for origin in origins if "path" in origin.keys):
        events[f"{keys.get('connection') or keys.get('close', 'reset')} {keys['path']}"] = 2
    return {
        "origins": {it.name: [it.verdict, it.reason, [it.reason] * 3] for it in origins},
        "backend": "io_uring",
        "rings": 1,
        "restarts": 0,
        "unit_result": "success",
        "counters": {"probes_started": 800},
        "packets": {"plain.tcp.ipv4:sent": 9, "plain.tcp.ipv4:mark": 0},
        "events": events,
    }


class Verification(unittest.TestCase):
    def test_correct_observations_pass(self) -> None:
        self.assertEqual(verify.find_failures(SCENARIO, "auto", correct_observations()), [])

    def test_each_deviation_fails(self) -> None:
        # Each case has the observation, the key within it, its wrong value and the message.
        cases: list[tuple[str, str | None, Any, str]] = [
            ("error", None, "the unit failed", "the unit failed"),
            ("backend", None, "epoll", "epoll instead of io_uring"),
            ("rings", None, 0, "has 0 io_uring rings"),
            ("restarts", None, 1, "restarted"),
            ("unit_result", None, "timeout", "result timeout"),
            ("counters", "probes_not_measured_late", 1, "not measured: late"),
            ("origins", HTTP, ["unknown", "unsupported", []], "instead of up"),
            ("origins", HTTP, ["up", "passed", ["receive_reset", "passed"]], "only passed"),
            ("origins", "plain.udp.ipv6.closed", ["down", "no_answer", ["no_answer"]], "only port"),
            ("origins", None, {}, "not in the table"),
            ("events", "accepted half-open", 1, "accepted 1 half-open"),
            ("events", f"late close /{HTTP}", 1, "stayed open"),
            ("events", None, {}, "never reused"),
            ("events", None, {}, "never completed"),
            ("events", None, {}, "ended with a fin"),
            ("packets", "plain.tcp.ipv4:mark", 1, "wrong mark"),
            ("packets", "plain.tcp.ipv4:sent", 0, "no packets were sent"),
            ("packets", None, {}, "no packet counters"),
        ]
        for name, key, value, message in cases:
            with self.subTest(message):
                observed = correct_observations()
                (observed[name] if key else observed)[key or name] = value
                self.assertIn(message, "\n".join(verify.find_failures(SCENARIO, "auto", observed)))


class Selection(unittest.TestCase):
    def test_every_documented_kind_has_a_variant(self) -> None:
        reference = (REPOSITORY / "docs/reference/origin-keys.md").read_text()
        values = reference.split("### `kind`")[1].split("- Values:")[1].partition("\n- ")[0]
        tested = {variant.keys["kind"] for variant in plan.VARIANTS}
        self.assertEqual(tested, set(re.findall(r'"(.+?)"', values)))

    def test_kernels_are_selected_by_whole_components(self) -> None:
        offered = [Kernel("", it) for it in ("6.1.7-1", "6.1.70-1", "6.1.99-1", "6.12.7-1")]
        self.assertEqual(matrix.select_kernels(offered, ["6.1"], False), offered[:3])
        self.assertEqual(matrix.select_kernels(offered, ["6.1.7"], False), offered[:1])
        self.assertEqual(matrix.select_kernels(offered, [], True), [offered[0], *offered[2:]])
        with self.assertRaisesRegex(SetupError, "no kernel 6.8"):
            matrix.select_kernels(offered, ["6.8"], False)
