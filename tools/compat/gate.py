#!/usr/bin/env python3
"""Fails if a build has removed or changed a released entry without an upgrade step.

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
import state
import upgrade_steps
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
    "state",
]

HEADER = "# Written by tools/compat/gate.py --record. Never remove or edit a line.\n"

HELP = """\
help: restore the released interface. If users gain from the change, write its step under
      "### Upgrade steps" in the top section of CHANGELOG.md, and end that step with its markers.
      No step can accept a change of the state. See docs/reference/compatibility.md."""


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    for flag, default, meaning in [
        ("--watchfire", ROOT / "target/debug/watchfire", "the program"),
        ("--library", ROOT / "target/debug/examples/libwatchfire_table.so", "the C library"),
        ("--header", ROOT / "agent/table/include/watchfire.h", "the C header"),
        ("--snapshot", HERE / "released", "the directory of the released surface"),
        ("--changelog", ROOT / "CHANGELOG.md", "the file with the upgrade steps"),
    ]:
        parser.add_argument(flag, type=lambda it: Path(it).resolve(), default=default, help=meaning)
    parser.add_argument("--only", action="append", choices=PARTS, help="check only this part")
    parser.add_argument(
        "--record",
        action="store_true",
        help="write new entries and accepted changes to the snapshot, unless another one has changed",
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
        "state": lambda: state.collect(program),
    }
    with ThreadPoolExecutor(len(released)) as pool:
        futures = {part: pool.submit(collectors[part]) for part in released}
        return {part: future.result() for part, future in futures.items()}


def main() -> int:
    options = parse_arguments()
    files = {part: options.snapshot / f"{part}.txt" for part in options.only or PARTS}
    try:
        released = {part: parse(file.read_text(encoding="utf-8")) for part, file in files.items()}
        accepted = upgrade_steps.parse(options.changelog.read_text(encoding="utf-8"))
        sandbox.enter()
        sandbox.start_servers()
        current = collect(options, released)
    except (OSError, ValueError, sandbox.ScenarioError, subprocess.SubprocessError) as error:
        print(f"error: the compatibility gate could not run: {error}", file=sys.stderr)
        return 2
    expected = {part: upgrade_steps.amend(released[part], accepted) for part in files}
    found = [line for part in files for line in breaks(expected[part], current[part])]
    for part in files:
        found += upgrade_steps.list_unfulfilled(accepted, current[part])
    if found:
        print(*found, HELP, sep="\n")
        for part in files:
            for marker in upgrade_steps.list_missing_markers(expected[part], current[part]):
                print(marker)
        return 1
    for part, file in files.items():
        added = len(current[part].keys() - released[part].keys())
        intact = len(released[part].items() & expected[part].items())
        changed = len(released[part]) - intact
        print(f"{part}: {intact} entries are intact, {changed} have a step, {added} are new")
        if options.record:
            file.write_text(HEADER + render(current[part] | expected[part]), encoding="utf-8")
    return 0


if __name__ == "__main__":
    sys.exit(main())
