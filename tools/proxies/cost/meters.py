"""Measures the cost of a process, as CPU time or as instructions."""

import contextlib
import os
import re
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

from proxies.fixtures.sandbox import wait_until

SAMPLE_S = 0.25
# A process is idle after this number of consecutive samples with little CPU time.
IDLE_SAMPLES = 5


def cpu_seconds(pid: int) -> float:
    """Returns the CPU time of a process, including the threads that have ended, but not its probe threads."""
    probing_ns = 0
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            if (thread / "comm").read_text().startswith("probe-"):
                probing_ns += int((thread / "schedstat").read_text().split()[0])
    return time.clock_gettime(~pid << 3 | 2) - probing_ns / 1e9


class CpuTime:
    """Measures milliseconds of CPU time, in user space and in the kernel."""

    # The share of a core below which a process is idle.
    idle_share = 0.1

    def __init__(self, home: Path) -> None:
        self.home = home
        # The highest resident memory of the last command.
        self.peak_mb = 0.0

    def wrap(self, command: list[str | Path]) -> list[str | Path]:
        """Returns the command line that runs `command` so that it can be measured."""
        return command

    def read(self, pid: int) -> float:
        """Returns the cost of a running process so far."""
        return cpu_seconds(pid) * 1e3

    def run(self, command: list[str | Path], statuses: tuple[int, ...] = (0,)) -> float:
        """Runs `command` to its end, and returns its cost. It must exit with one of `statuses`."""
        log = self.home / "command.log"
        # A child's peak memory starts at that of this process, which is therefore reset.
        Path("/proc/self/clear_refs").write_text("5")
        with log.open("w") as errors:
            process = subprocess.Popen(self.wrap(command), cwd=self.home, stdout=subprocess.DEVNULL, stderr=errors)
        _, status, usage = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
        assert process.returncode in statuses, f"{command} exited with {process.returncode}: {log.read_text()[-2000:]}"
        self.peak_mb = usage.ru_maxrss / 1024
        return self.read_ended(process.pid, usage.ru_utime + usage.ru_stime)

    def read_ended(self, pid: int, cpu_s: float) -> float:
        return cpu_s * 1e3

    def wait_until_idle(self, pid: int) -> None:
        samples = [cpu_seconds(pid)]

        def is_idle() -> bool:
            samples.append(cpu_seconds(pid))
            recent = samples[-1 - IDLE_SAMPLES :]
            return len(recent) > IDLE_SAMPLES and recent[-1] - recent[0] < self.idle_share * SAMPLE_S * IDLE_SAMPLES

        wait_until("an idle process", is_idle, SAMPLE_S, timeout_s=300)

    def during(self, pid: int, action: Callable[[], float | None]) -> float:
        """Returns what `action` costs the process `pid` beyond its idle work, plus the cost that `action` returns."""
        before, began = self.read(pid), time.monotonic()
        own = action() or 0
        self.wait_until_idle(pid)
        after, ended = self.read(pid), time.monotonic()
        time.sleep(1)
        idle_per_s = (self.read(pid) - after) / (time.monotonic() - ended)
        return own + after - before - idle_per_s * (ended - began)


class Instructions(CpuTime):
    """Counts instructions in user space, with callgrind."""

    idle_share = 0.3

    def wrap(self, command: list[str | Path]) -> list[str | Path]:
        files = f"--callgrind-out-file={self.home}/callgrind.%p", f"--vgdb-prefix={self.home}/vgdb"
        return ["valgrind", "--quiet", "--tool=callgrind", "--fair-sched=yes", *files, *command]

    def read(self, pid: int) -> float:
        subprocess.run(["vgdb", f"--vgdb-prefix={self.home}/vgdb", f"--pid={pid}", "dump"], check=True, capture_output=True)
        return self.read_ended(pid, 0)

    def read_ended(self, pid: int, cpu_s: float) -> float:
        return sum(map(read_total, [*self.home.glob(f"callgrind.{pid}"), *self.home.glob(f"callgrind.{pid}.*")]))


def read_total(profile: Path) -> int:
    """Returns the instructions in a profile of callgrind, which is empty until its first dump."""
    return sum(map(int, re.findall(rb"^totals: (\d+)", profile.read_bytes(), re.MULTILINE)))
