"""Plays scenarios in sandboxes of their own, reports their violations, and shortens those that fail."""

import argparse
import dataclasses
import json
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from proxies.fixtures import builds, sandbox
from proxies.harness.judge import Reading, Violation, add_up, judge
from proxies.harness.runner import Result, validate
from proxies.harness.scenario import Measure, Scenario

EPILOG = "Exit status: 0 if all bounds hold, 1 if one is missed, and 3 if the machine was too busy for a result."
# The number of plays after which a scenario stays void. A play that has a result is never repeated.
VOID_PLAYS = 3
# The number of plays that may be spent on shortening one scenario.
SHORTENING_PLAYS = 12


def create_parser(description: str | None, jobs: int = 1) -> argparse.ArgumentParser:
    """Returns a parser with the options that all presets have."""
    parser = argparse.ArgumentParser(description=description, epilog=EPILOG)
    parser.add_argument("--release", action="append", default=[], metavar="COMMIT", help="add a side with this commit's build")
    parser.add_argument("--build", metavar="COMMIT", help="judge this commit's build in place of the current one")
    parser.add_argument("--jobs", type=int, default=jobs, help="the number of simultaneous scenarios")
    parser.add_argument("--minutes", type=float, default=float("inf"), help="start no play after this time")
    parser.add_argument("--no-shorten", action="store_true", help="leave failing scenarios as they are")
    parser.add_argument("--out", type=Path, default=sandbox.REPOSITORY / "target/scenarios", help="the directory for scenarios and logs")
    parser.add_argument("--json", action="store_true", help="print the result as JSON")
    return parser


def report(text: str) -> None:
    print(f"{text}\n", end="", file=sys.stderr, flush=True)


@dataclasses.dataclass
class Outcome:
    scenario: Scenario
    result: Result
    file: Path

    @property
    def violations(self) -> list[Violation]:
        if self.result.error:
            return [Violation(self.result.error.splitlines()[-1], self.result.error)]
        return judge(reading for reading in self.result.readings if not reading.measure.spans_run)

    @property
    def values(self) -> dict[str, dict[str, float]]:
        """The figure of each side, by the name of its measure."""
        return {name: reading.values for name, reading in add_up(self.result.readings).items()}


class Campaign:
    def __init__(self, args: argparse.Namespace | None = None) -> None:
        self.args = args or create_parser("").parse_args(["--no-shorten"])
        self.outcomes: list[Outcome] = []
        for commit in filter(None, [self.args.build, *self.args.release]):
            builds.of_commit(commit)
        self.deadline = time.monotonic() + 60 * self.args.minutes

    def play(self, scenario: Scenario, suffix: str = "") -> Outcome:
        validate(scenario)
        home = self.args.out.resolve() / f"{scenario.name.replace('/', '-').strip('.') or 'unnamed'}{suffix}"
        shutil.rmtree(home, ignore_errors=True)
        home.mkdir(parents=True)
        file = home / "scenario.json"
        file.write_text(scenario.to_json())
        sides = [f"--release={commit}" for commit in self.args.release] + [f"--build={self.args.build}"] * bool(self.args.build)
        command = [sys.executable, str(sandbox.ENTRY_POINT), "replay", "--play", str(file), *sides]
        for _ in range(VOID_PLAYS):
            child = subprocess.run(command, env=sandbox.outside(), capture_output=True, text=True, check=False)
            if child.returncode:
                return Outcome(scenario, Result(error=child.stderr or f"exit status {child.returncode}"), file)
            data = json.loads((home / "result.json").read_text())
            result = Result(**data | {"readings": [Reading(Measure(**entry["measure"]), entry["values"]) for entry in data["readings"]]})
            if not result.void:
                break
            report(f"{scenario.name}: void, because {result.void}")
            if time.monotonic() > self.deadline:
                break
        return Outcome(scenario, result, file)

    def run(self, scenarios: Sequence[Scenario], most_jobs: int = sys.maxsize) -> list[Outcome]:
        """Plays `scenarios`, at most `most_jobs` at a time, and returns those that have readings."""

        def play_and_report(number: int, scenario: Scenario) -> Outcome | None:
            if time.monotonic() > self.deadline:
                return None
            report(f"{scenario.name}: playing {number + 1} of {len(scenarios)}, for {scenario.warm_up_s + scenario.length_s:.0f} s")
            outcome = self.play(scenario)
            if violations := outcome.violations:
                report("\n  ".join([f"{scenario.name}: FAILED", *(violation.text for violation in violations)]))
            elif not outcome.result.void:
                report(f"{scenario.name}: passed")
            return outcome

        # A sandbox has no network from which to fetch the crates.
        for commit in {scenario.site.upgrades_from for scenario in scenarios} - {""}:
            builds.of_commit(commit)
        with ThreadPoolExecutor(min(self.args.jobs, most_jobs)) as pool:
            outcomes = [outcome for outcome in pool.map(play_and_report, range(len(scenarios)), scenarios) if outcome]
        self.outcomes += outcomes
        return [outcome for outcome in outcomes if outcome.result.readings]

    @property
    def readings(self) -> list[Reading]:
        return [reading for outcome in self.outcomes for reading in outcome.result.readings]

    def print_outcomes(self) -> None:
        """Prints every figure, for a preset that has no table of its own."""
        if self.args.json:
            print(json.dumps([
                {"scenario": outcome.scenario.name, "file": str(outcome.file), "void": outcome.result.void, "figures": outcome.values}
                | {"violations": [violation.text for violation in outcome.violations]}
                for outcome in self.outcomes
            ]))
            return
        for outcome in self.outcomes:
            print_table(outcome.scenario.name, outcome.values)

    def finish(self) -> int:
        """Judges the sums, names the shortest form of each failure, and returns the exit status."""
        violations = judge(reading for reading in self.readings if reading.measure.spans_run)
        for violation in violations:
            report(f"FAILED in the sum of all scenarios: {violation.text}")
        failures = [outcome for outcome in self.outcomes if outcome.violations]
        void = sum(bool(outcome.result.void) for outcome in self.outcomes)
        report(f"{len(self.outcomes) - len(failures) - void} scenarios passed, {len(failures)} failed, and {void} are void")
        sys.stdout.flush()
        for outcome in failures:
            file = outcome.file if self.args.no_shorten else self.save_shortest(outcome)
            report(f"To replay {outcome.scenario.name}, run: tools/proxies/run.py replay {file}")
        return 1 if failures or violations else 3 if void else 0

    def save_shortest(self, outcome: Outcome) -> Path:
        name = outcome.violations[0].name

        def fails(candidate: Scenario) -> bool:
            report(f"{candidate.name}: trying {len(candidate.events)} events and {len(candidate.site.pools)} pools")
            return name in dict(self.play(candidate, "-attempt").violations)

        file = outcome.file.with_name("shortest.json")
        file.write_text(shorten(outcome.scenario, name, fails).to_json())
        return file


def print_table(title: str, rows: dict[str, dict[str, float]]) -> None:
    if rows:
        columns = list(dict.fromkeys(column for row in rows.values() for column in row))
        width = max(map(len, [title, *rows])) + 1
        print(f"\n{title:{width}}" + "".join(f"{column:>11}" for column in columns))
        for name, row in rows.items():
            print(f"{name:{width}}" + "".join(f"{round(row.get(column, 0), 3):11g}" for column in columns))


def shorten(scenario: Scenario, name: str, fails: Callable[[Scenario], bool]) -> Scenario:
    """Returns the smallest scenario found that still `fails` the measure `name`."""
    tried = {scenario.to_json()}
    for _ in range(SHORTENING_PLAYS):
        candidate = next((candidate for candidate in list_reductions(scenario, name) if candidate.to_json() not in tried), None)
        if not candidate:
            break
        tried.add(candidate.to_json())
        if fails(candidate):
            scenario = candidate
    return scenario


def list_reductions(scenario: Scenario, name: str) -> Iterator[Scenario]:
    """Yields `scenario` without ever smaller parts of its events, and then without its background."""
    events = [dataclasses.replace(event, measures=[entry for entry in event.measures if entry.name == name]) for event in scenario.events]
    # The events after the measure cannot have caused the violation.
    end_s = dataclasses.replace(scenario, events=events).length_s or float("inf")
    events = [event for event in events if event.at_s <= end_s]
    optional = [index for index, event in enumerate(events) if not event.measures and event.at_s >= 0]
    size = len(optional) or 1
    while size:
        for start in range(0, len(optional) or 1, size):
            kept = [event for index, event in enumerate(events) if index not in optional[start : start + size]]
            idle_s = min((event.at_s for event in kept if event.at_s >= 0), default=0)
            kept = [dataclasses.replace(event, at_s=event.at_s - idle_s) if event.at_s >= 0 else event for event in kept]
            text = repr([kept, [pool.fallback for pool in scenario.site.pools]])
            pools = [pool for pool in scenario.site.pools if any(repr(word) in text for word in (pool.name, *pool.hosts))]
            yield dataclasses.replace(scenario, events=kept, site=dataclasses.replace(scenario.site, pools=pools or scenario.site.pools))
        size //= 2
    yield dataclasses.replace(scenario, traffic=dataclasses.replace(scenario.traffic, background=0))
