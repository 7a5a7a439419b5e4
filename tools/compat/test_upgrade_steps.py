"""A step in the changelog accepts exactly the change that its marker names."""

import unittest

import upgrade_steps
from surface import Surface, breaks

RELEASED = {"check-id a": "1", "check-id b": "2", "flag init --old": "switch"}
NEW_ID = "<!-- compat: check-id a -> 3 -->"
REMOVAL = "<!-- compat: flag init\n  --old -> removed -->"


def create_changelog(steps: str, fixed: str = "", earlier: str = "") -> str:
    return (
        f"# Changelog\n\n## 2 (unreleased)\n\n### Upgrade steps\n\n{steps}\n\n### Fixed\n\n{fixed}\n\n"
        f"## 1\n\n### Upgrade steps\n\n{earlier}\n"
    )


def list_problems(changelog: str, current: Surface) -> list[str]:
    accepted = upgrade_steps.parse(changelog)
    expected = upgrade_steps.amend(RELEASED, accepted)
    return [*breaks(expected, current), *upgrade_steps.list_unfulfilled(accepted, current)]


class UpgradeSteps(unittest.TestCase):
    def test_a_step_accepts_only_its_entry_with_its_new_type(self):
        changelog = create_changelog(f"- Set the timeout.\n  {NEW_ID}")
        for changes, expected in (
            ({"check-id a": "3"}, []),
            ({"check-id a": "4"}, ["changed: check-id a: was 3, is 4"]),
            ({"check-id a": "3", "check-id b": "3"}, ["changed: check-id b: was 2, is 3"]),
            ({}, ["changed: check-id a: was 3, is 1"]),
        ):
            self.assertEqual(list_problems(changelog, RELEASED | changes), expected)

    def test_an_announced_removal_must_happen(self):
        changelog = create_changelog(f"1. Omit `--old`.\n\n   {REMOVAL}")
        self.assertEqual(list_problems(changelog, {"check-id a": "1", "check-id b": "2"}), [])
        (problem,) = list_problems(changelog, RELEASED)
        self.assertIn("not removed", problem)

    def test_the_step_of_an_earlier_release_accepts_nothing(self):
        self.assertEqual(upgrade_steps.parse(create_changelog("", earlier=f"- Text {NEW_ID}")), {})

    def test_an_invalid_marker_is_an_error(self):
        for changelog, message in (
            (create_changelog("", fixed=f"- Text {NEW_ID}"), "is not under"),
            (create_changelog(f"- Text\n- {NEW_ID}"), "must follow the text"),
            (create_changelog(f"Text\n\n{NEW_ID}"), "must follow the text"),
            (create_changelog("- Text <!-- compat: check-id a -->"), "lacks the form"),
            (create_changelog("- Text <!-- compat: state peers -> removed -->"), "stored data"),
        ):
            with self.assertRaisesRegex(ValueError, message):
                upgrade_steps.parse(changelog)

    def test_the_suggested_markers_accept_the_changes(self):
        current = {"check-id a": "3", "check-id b": "2"}
        markers = [*upgrade_steps.list_missing_markers(RELEASED, current)]
        self.assertEqual(len(markers), 2)
        self.assertEqual(list_problems(create_changelog(" ".join(["Text", *markers])), current), [])
