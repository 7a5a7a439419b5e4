"""Every exit status that a released subcommand documents has an entry in the record."""

import re
import unittest
from pathlib import Path

from surface import parse

HERE = Path(__file__).resolve().parent

# These depend on the host, its load or a terminal, so the gate cannot reproduce them.
NOT_REPRODUCIBLE = {
    ("demo", "0"),
    ("demo", "1"),
    ("doctor", "0"),
    ("doctor", "1"),
    *((f"origin {verb}", "1") for verb in ("auto", "down", "drain", "up")),
}


def documented_statuses():
    reference = (HERE / "../../docs/reference/cli.md").read_text(encoding="utf-8")
    for section in re.split(r"^#+ watchfire ", reference, flags=re.MULTILINE)[1:]:
        for status in re.findall(r"^- (\d): ", section, re.MULTILINE):
            yield section.partition("\n")[0], status


class DocumentedStatuses(unittest.TestCase):
    def test_each_is_recorded(self):
        record = parse("".join(file.read_text() for file in (HERE / "released").glob("*.txt")))
        documented = {it for it in documented_statuses() if f"subcommand {it[0]}" in record}
        self.assertIn(("config convert", "2"), documented)
        missing = [
            (subcommand, status)
            for subcommand, status in sorted(documented - NOT_REPRODUCIBLE)
            if not any(
                f"{entry} ".startswith(f"exit {subcommand} ") and value == status
                for entry, value in record.items()
            )
        ]
        self.assertEqual(missing, [])
