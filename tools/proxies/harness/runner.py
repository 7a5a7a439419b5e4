"""Plays one scenario in the current sandbox."""

import collections
import dataclasses
import heapq
import inspect
import resource
import shutil
import threading
import time
import traceback
from collections.abc import Mapping, Sequence
from pathlib import Path

from proxies.fixtures.builds import Build
from proxies.harness import faults, judge, operations
from proxies.harness.judge import Reading, Record
from proxies.harness.scenario import ALONE, Event, Scenario
from proxies.harness.testbed import RECORDS, Testbed

EVENTS = {
    name: function
    for module in (faults, operations)
    for name, function in inspect.getmembers(module, inspect.isfunction)
    if function.__module__ == module.__name__ and not name.startswith("_")
}
# A machine is overloaded if it delays a thread of normal priority by LATE_S in this share of the samples. An
# agent considers itself overloaded from that delay on.
LATE_S, LATE_SHARE = 0.05, 0.05
# It is also overloaded if the proxy alone leaves this many requests unanswered in the last seconds before any event.
EARLY_TIMEOUTS, EARLY_S = 100, 10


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
        if bed.traffic.poll() is not None and (void := find_overload(list_stalls(bed.read_records(), 0), [], scenario.stall_s)):
            return Result(void=void)
        return Result(error=traceback.format_exc(-3))
    finally:
        shutil.copy(RECORDS, logs)
        for side in bed.sides:
            for index, driver in enumerate(side.drivers):
                for log in driver.server.home.glob("*.log"):
                    shutil.copy(log, logs / f"{side.name.replace('/', '-')}-{index}-{log.name}")


def measure(bed: Testbed, logs: Path) -> Result:
    scenario = bed.scenario
    for event in scenario.events:
        if event.at_s < 0:
            next(EVENTS[event.kind](bed, **event.args) or iter([0]))
    bed.start()
    bed.start_clients()
    time.sleep(scenario.warm_up_s)
    delays: list[float] = []
    threading.Thread(target=sample_delays, args=[delays], daemon=True).start()
    began = time.monotonic()
    starts = play_events(bed, [event for event in scenario.events if event.at_s >= 0])
    time.sleep(scenario.traffic.timeout_s)
    offset = time.time() - time.monotonic()
    lines = (f"{at:.3f} {time.strftime('%T', time.gmtime(at + offset))} {event.kind} {event.args}\n" for event, at in starts)
    (logs / "events").write_text("".join(lines))

    for proxy in bed.proxies:
        assert proxy.process and proxy.process.poll() is None, f"a proxy has exited:\n{proxy.server.read_log('proxy')[-1000:]}"
    records = bed.read_records()
    if void := find_overload(list_stalls(records, began), delays, scenario.stall_s, count_early_timeouts(scenario, records, began)):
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


def sample_delays(delays: list[float]) -> None:
    while True:
        began = time.monotonic()
        time.sleep(0.1)
        # The scheduler favours a thread that only sleeps.
        busy_until = time.thread_time() + 0.001
        while time.thread_time() < busy_until:
            pass
        delays.append(time.monotonic() - began - 0.1)


def list_stalls(records: Sequence[Record], since: float) -> list[float]:
    return [float(record.detail) for record in records if record.figure == "stall" and record.at > since]


def count_early_timeouts(scenario: Scenario, records: Sequence[Record], began: float) -> int:
    """Returns 0 if an event has prepared the site, because that can be a fault."""
    if any(event.at_s < 0 for event in scenario.events):
        return 0
    end = began - scenario.traffic.timeout_s
    failed = (record for record in records if record.figure == "failed" and record.side == ALONE)
    return sum(end - EARLY_S < record.at < end and record.detail.endswith(":0") for record in failed)


def find_overload(stalls: Sequence[float], delays: Sequence[float], stall_s: float, early_timeouts: int = 0) -> str:
    """Returns the evidence that the machine was overloaded, if there is any."""
    if (longest := max(stalls, default=0)) > stall_s:
        return f"the machine stalled the origins for {longest:.2f} s"
    if early_timeouts >= EARLY_TIMEOUTS:
        return f"the proxy alone left {early_timeouts} requests unanswered before the first event"
    # A scenario that tolerates longer stalls also tolerates longer delays.
    late_s = LATE_S * stall_s / Scenario.stall_s
    if (share := sum(delay > late_s for delay in delays) / max(len(delays), 1)) > LATE_SHARE:
        return f"processes waited more than {late_s * 1000:.0f} ms for a core in {share:.0%} of the samples"
    return ""
