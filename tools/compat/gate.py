#!/usr/bin/env python3
"""Fails if a build lacks an entry of the released surface, or has changed its type.

Exit status: 0 if the build is compatible, 1 if it has a breaking change, 2 if the gate could not
run. See docs/reference/compatibility.md.
"""

import argparse
import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import c_library
import command_line
import configuration
import exit_statuses
import integrations
import running_agent
import sandbox
from surface import Surface, breaks, parse, render

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent

# The parts of the surface. Each has a file with its name in the snapshot directory.
PARTS = [
    "command-line",
    "exit-statuses",
    "configuration",
    "agent",
    "reports",
    "c-library",
    "integrations",
]

HEADER = "# Written by tools/compat/gate.py --record. Never remove or edit a line.\n"

HELP = """\
help: a released interface cannot be removed or changed. Restore it, and add the new form beside
      it. See docs/reference/compatibility.md."""


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    for flag, default, meaning in [
        ("--watchfire", ROOT / "target/debug/watchfire", "the program"),
        ("--library", ROOT / "target/debug/examples/libwatchfire_table.so", "the C library"),
        ("--header", ROOT / "agent/table/include/watchfire.h", "the C header"),
        ("--snapshot", HERE / "released", "the directory of the released surface"),
    ]:
        parser.add_argument(flag, type=lambda it: Path(it).resolve(), default=default, help=meaning)
    parser.add_argument("--only", action="append", choices=PARTS, help="check only this part")
    parser.add_argument(
        "--record",
        action="store_true",
        help="add new entries to the snapshot, unless there is a breaking change",
    )
    return parser.parse_args()


def collect(options: argparse.Namespace, released: dict[str, Surface]) -> dict[str, Surface]:
    """Collects the parts that `released` names from the build, concurrently."""
    program = sandbox.Program(options.watchfire)
    collectors: dict[str, Callable[[], Surface]] = {
        "command-line": lambda: command_line.collect(program, released["command-line"]),
        "exit-statuses": lambda: exit_statuses.collect(program),
        "configuration": lambda: configuration.collect(program),
        "agent": lambda: running_agent.collect(program),
        "reports": lambda: running_agent.collect_reports(program),
        "c-library": lambda: c_library.collect(options.library, options.header),
        "integrations": lambda: integrations.collect(program, options.library),
    }
    with ThreadPoolExecutor(len(released)) as pool:
        futures = {part: pool.submit(collectors[part]) for part in released}
        return {part: future.result() for part, future in futures.items()}


def main() -> int:
    options = parse_arguments()
    files = {part: options.snapshot / f"{part}.txt" for part in options.only or PARTS}
    try:
        released = {part: parse(file.read_text(encoding="utf-8")) for part, file in files.items()}
        sandbox.enter()
        sandbox.start_servers()
        current = collect(options, released)
    except (OSError, ValueError, sandbox.ScenarioError, subprocess.SubprocessError) as error:
        print(f"error: the compatibility gate could not run: {error}", file=sys.stderr)
        return 2
    found = [line for part in files for line in breaks(released[part], current[part])]
    if found:
        print(*found, HELP, sep="\n")
        return 1
    for part, file in files.items():
        added = len(current[part].keys() - released[part].keys())
        print(f"{part}: {len(released[part])} released entries are intact, {added} are new")
        if options.record:
            file.write_text(HEADER + render(current[part] | released[part]), encoding="utf-8")
    return 0


if __name__ == "__main__":
    sys.exit(main())
