"""Plays one scenario in the current sandbox."""

import collections
import dataclasses
import heapq
import inspect
import resource
import shutil
import time
import traceback
from collections.abc import Mapping, Sequence
from pathlib import Path

from proxies.fixtures.builds import Build
from proxies.harness import faults, judge, operations, overload
from proxies.harness.judge import Reading, Record
from proxies.harness.scenario import Event, Scenario
from proxies.harness.testbed import RECORDS, Testbed

EVENTS = {
    name: function
    for module in (faults, operations)
    for name, function in inspect.getmembers(module, inspect.isfunction)
    if function.__module__ == module.__name__ and not name.startswith("_")
}


@dataclasses.dataclass
class Result:
    readings: list[Reading] = dataclasses.field(default_factory=list)
    # The pools for which `watchfire init` has enabled early avoidance.
    avoiding: list[str] = dataclasses.field(default_factory=list)
    # The reason why the run says nothing about Watchfire. It then has no readings.
    void: str = ""
    # The reason why the scenario could not be completed.
    error: str = ""


def validate(scenario: Scenario) -> None:
    for event in scenario.events:
        if event.kind not in EVENTS:
            raise ValueError(f"unknown event {event.kind}; use one of {', '.join(EVENTS)}")
        try:
            inspect.signature(EVENTS[event.kind]).bind(None, **event.args)
        except TypeError as error:
            raise ValueError(f"the event {event.kind} at {event.at_s} s: {error}") from error


def play(scenario: Scenario, builds: Mapping[str, Build], logs: Path) -> Result:
    """Plays `scenario`, and copies the records and every server's logs to the directory `logs`."""
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
    bed = Testbed(scenario, builds)
    try:
        return measure(bed, logs)
    except (AssertionError, OSError):
        # Under overload, the pending requests exhaust the file descriptors of the traffic generator.
        if bed.traffic.poll() is not None and (void := overload.find_evidence(bed.read_records(), overload.Samples(), scenario.stall_s)):
            return Result(void=void)
        return Result(error=traceback.format_exc(-3))
    finally:
        shutil.copy(RECORDS, logs)
        for side in bed.sides:
            for index, config in enumerate(side.configs):
                for log in config.server.home.glob("*.log"):
                    shutil.copy(log, logs / f"{side.name.replace('/', '-')}-{index}-{log.name}")


def measure(bed: Testbed, logs: Path) -> Result:
    scenario = bed.scenario
    for event in scenario.events:
        if event.at_s < 0:
            next(EVENTS[event.kind](bed, **event.args) or iter([0]))
    bed.start()
    time.sleep(scenario.delay_after(time.time()))
    bed.start_clients()
    time.sleep(scenario.warm_up_s)
    samples = overload.start_sampling()
    began = time.monotonic()
    starts = play_events(bed, [event for event in scenario.events if event.at_s >= 0])
    time.sleep(scenario.traffic.timeout_s)
    offset = time.time() - time.monotonic()
    lines = (f"{at:.3f} {time.strftime('%T', time.gmtime(at + offset))} {event.kind} {event.args}\n" for event, at in starts)
    (logs / "events").write_text("".join(lines))

    for proxy in bed.proxies:
        assert proxy.driver.process.poll() is None, f"a proxy has exited:\n{proxy.driver.log()[-1000:]}"
    records = bed.read_records()
    unexplained = overload.omit_injected_timeouts([record for record in records if record.at > began], scenario, starts)
    if void := overload.find_evidence(unexplained, samples, scenario.stall_s):
        return Result(void=void)
    by_subject: dict[str, list[Record]] = collections.defaultdict(list)
    for record in records:
        by_subject[record.subject].append(record)
    result = Result()
    for event, at in starts:
        for entry in event.measures:
            selected = (record for subject in entry.subjects or [*by_subject] for record in by_subject[subject])
            result.readings.append(judge.read(entry, at, selected, [side.name for side in bed.sides]))
    # Varnish has an entry for each backend.
    report = bed.installations()[0].report
    result.avoiding = sorted({pool["pool"].rsplit("_s")[0] for pool in report.get("avoidance", []) if pool["enabled"]})
    return result


def play_events(bed: Testbed, events: Sequence[Event]) -> list[tuple[Event, float]]:
    """Plays `events` until the last measure has ended, and returns the time at which each began."""
    zero = time.monotonic()
    end_s = max([bed.scenario.length_s, *(event.at_s for event in events)])
    queue = sorted((event.at_s, index) for index, event in enumerate(events))
    running: dict[int, faults.Steps] = {}
    starts = []
    while queue and queue[0][0] <= end_s:
        at_s, index = heapq.heappop(queue)
        time.sleep(max(0, zero + at_s - time.monotonic()))
        if index not in running:
            event = events[index]
            starts.append((event, time.monotonic()))
            if not (steps := EVENTS[event.kind](bed, **event.args)):
                zero += time.monotonic() - starts[-1][1]
                continue
            running[index] = steps
        if (wait_s := next(running[index], None)) is not None:
            heapq.heappush(queue, (at_s + wait_s, index))
    time.sleep(max(0, zero + end_s - time.monotonic()))
    return starts
