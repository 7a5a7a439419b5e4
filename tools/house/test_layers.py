"""That what goes against the layers can be found."""

import unittest

from layers import of_manifests, of_modules


def crate(name, needs, **how):
    return list(of_manifests([{"package": {"name": name}, "dependencies": {needs: how}}]))


class Layers(unittest.TestCase):
    def test_an_import_goes_down_and_neither_up_nor_sideways(self):
        layers = ["low beside", "high"]
        for user, used, wrong in [("high", "low", 0), ("low", "high", 1), ("low", "beside", 1), ("new", "low", 1)]:
            texts = {(): "", (used,): "", (user,): "", (user, "file"): f"use crate::{used}::It;"}
            self.assertEqual(len(list(of_modules(layers, texts))), wrong, (user, used))

    def test_a_core_needs_no_shell(self):
        self.assertTrue(crate("watchfire-core", "watchfire-host"))
        self.assertFalse(crate("watchfire-host", "watchfire-core"))

    def test_the_program_needs_no_tool(self):
        self.assertTrue(crate("watchfire", "watchfire-testkit"))

    def test_nobody_turns_seeded_bugs_on(self):
        self.assertTrue(crate("watchfire-sim", "watchfire-core", features=["mutations"]))
