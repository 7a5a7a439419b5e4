"""Decides whether the machine was too busy for a play to say anything about Watchfire."""

import collections
import contextlib
import dataclasses
import math
import threading
import time
from collections.abc import Sequence
from pathlib import Path

from proxies.harness.judge import Record
from proxies.harness.scenario import Event, Scenario

# A machine is overloaded if it delays a thread of normal priority by LATE_S in this share of the samples. An
# agent considers itself overloaded from that delay on.
LATE_S, LATE_SHARE = 0.05, 0.05
# The scheduler favours such a thread over a busy proxy. A machine is therefore also overloaded if this many
# requests are never answered, from the periods in which a proxy has waited for a core for this share of the time.
WAIT_SHARE, WAIT_PERIOD_S, TIMEOUTS = 0.5, 3, 100
PROXY_NAMES = ("haproxy", "nginx", "envoy", "cache-main")


@dataclasses.dataclass
class Wait:
    """A period, and the longest times for which one proxy's threads together and one of its threads have waited for a core."""

    began: float
    ended: float
    proxy_s: float
    thread_s: float

    def is_starved(self, tolerance: float) -> bool:
        # A single thread cannot wait for longer than the period, so the tolerance applies only to the sum.
        return max(self.proxy_s / tolerance, self.thread_s) > (self.ended - self.began) * WAIT_SHARE


@dataclasses.dataclass
class Samples:
    delays_s: list[float] = dataclasses.field(default_factory=list)
    waits: list[Wait] = dataclasses.field(default_factory=list)


def sample_delays(delays_s: list[float]) -> None:
    while True:
        began = time.monotonic()
        time.sleep(0.1)
        # The scheduler favours a thread that only sleeps.
        busy_until = time.thread_time() + 0.001
        while time.thread_time() < busy_until:
            pass
        delays_s.append(time.monotonic() - began - 0.1)


def read_waits_s() -> dict[tuple[str, str], float]:
    """Returns the time that each thread of a proxy has waited for a core, by its process ID and thread ID."""
    waits = {}
    for process in Path("/proc").glob("[0-9]*"):
        # A process or a thread can end at any time.
        with contextlib.suppress(OSError):
            if (process / "comm").read_text().strip() in PROXY_NAMES:
                for thread in process.glob("task/*"):
                    waits[process.name, thread.name] = int((thread / "schedstat").read_text().split()[1]) / 1e9
    return waits


def sample_waits(waits: list[Wait]) -> None:
    before = read_waits_s()
    while True:
        began = time.monotonic()
        time.sleep(WAIT_PERIOD_S)
        after = read_waits_s()
        by_proxy = collections.defaultdict(list)
        for key in after.keys() & before.keys():
            by_proxy[key[0]].append(after[key] - before[key])
        proxies = by_proxy.values()
        waits.append(Wait(began, time.monotonic(), max(map(sum, proxies), default=0), max(map(max, proxies), default=0)))
        before = after


def start_sampling() -> Samples:
    samples = Samples()
    threading.Thread(target=sample_delays, args=[samples.delays_s], daemon=True).start()
    threading.Thread(target=sample_waits, args=[samples.waits], daemon=True).start()
    return samples


def omit_injected_timeouts(records: Sequence[Record], scenario: Scenario, starts: Sequence[tuple[Event, float]]) -> list[Record]:
    """Returns `records` without those of a pool while one of its origins hangs or drops packets, or after a fault that overloads it.

    Such a fault causes timeouts by itself, and at its end, all of Varnish's blocked threads wait for a core at once.
    An overload would also show in the other pools, so a scenario with only one pool keeps all records.
    """
    pools = scenario.site.pools if len(scenario.site.pools) > 1 else []
    periods = collections.defaultdict(list)
    for event, at in starts:
        for pool in (pool for pool in pools if {*pool.hosts} & {*event.args.get("hosts", [])}):
            if scenario.excuses_queues:
                periods[pool.name].append((at, math.inf))
            elif event.kind == "pause" or event.args.get("how") == "drop":
                periods[pool.name].append((at, at + event.args.get("seconds", 0)))
    return [record for record in records if not any(began <= record.at < ended for began, ended in periods.get(record.subject, []))]


def find_evidence(records: Sequence[Record], samples: Samples, stall_s: float) -> str:
    """Returns the evidence that the machine was overloaded, if there is any."""
    if math.isinf(stall_s):
        return ""
    stalls_s = (float(record.detail) for record in records if record.figure == "stall")
    if (longest_s := max(stalls_s, default=0)) > stall_s:
        return f"the machine stalled the origins for {longest_s:.2f} s"
    # A scenario that tolerates longer stalls also tolerates longer delays.
    tolerance = stall_s / Scenario.stall_s
    starved = [(wait.began, wait.ended) for wait in samples.waits if wait.is_starved(tolerance)]
    unanswered = (record.at for record in records if record.figure == "failed" and record.detail.endswith(":0"))
    if (timeouts := sum(any(began <= at < ended for began, ended in starved) for at in unanswered)) >= TIMEOUTS:
        return f"{timeouts} requests were not answered while a proxy was waiting for a core"
    late_s = LATE_S * tolerance
    if (share := sum(delay > late_s for delay in samples.delays_s) / max(len(samples.delays_s), 1)) > LATE_SHARE:
        return f"processes waited more than {late_s * 1000:.0f} ms for a core in {share:.0%} of the samples"
    return ""
