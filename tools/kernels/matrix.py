#!/usr/bin/env python3
"""Boots Debian's kernels under QEMU and tests the agent on each of them.

Each guest runs every check kind on both backends, under the packaged systemd unit. The exit status
is 0 if all kernels pass, 1 if a kernel fails, and 2 if the host cannot run the tests. See
docs/development/kernels.md.
"""

import argparse
import json
import os
import re
import subprocess
import sys
import tempfile
import textwrap
import threading
import time
from collections.abc import Generator
from contextlib import closing
from itertools import groupby
from pathlib import Path
from typing import Any

import image
import plan
import verify
from commands import REPOSITORY, SetupError, progress, require, run
from debian import Archive, Kernel

Json = dict[str, Any]
Runs = list[tuple[plan.Scenario, str]]

CACHE = REPOSITORY / "target/kernels"
KERNEL_ARGUMENTS = "console=ttyS0 loglevel=5 panic=-1 mitigations=off cryptomgr.notests"
KERNEL_BUG = re.compile(r"\] (BUG:|WARNING: CPU|Oops|Kernel panic|general protection fault).*")
FALLBACK = re.compile(r"([a-z-]+) is unavailable \(")
FAILURE_COLUMNS_MAX = 300


def boot(
    kernel: Path, initramfs: Path, console: Path, timeout_s: int
) -> Generator[Json, None, None]:
    """Boots a guest and yields its observations until it stops or `timeout_s` has passed."""
    command = [
        *("nice", str(require("qemu-system-x86_64", "qemu-system-x86"))),
        *("-accel", "tcg", "-cpu", "qemu64,+rdrand", "-m", "768", "-nodefaults", "-no-reboot"),
        # The guest's clock advances by one nanosecond per instruction and skips idle time.
        # Load on the host therefore cannot cause a probe timeout.
        *("-icount", "shift=0,sleep=off", "-rtc", "clock=vm"),
        *("-nic", "none", "-display", "none", "-serial", f"file:{console}", "-serial", "stdio"),
        *("-kernel", str(kernel), "-initrd", str(initramfs), "-append", KERNEL_ARGUMENTS),
    ]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as qemu:
        timer = threading.Timer(timeout_s, qemu.kill)
        timer.start()
        try:
            for line in qemu.stdout or ():
                if line.endswith(b"\n"):
                    yield json.loads(line)
        finally:
            timer.cancel()
            qemu.kill()


def evaluate(scenario: plan.Scenario, backend: str, observed: Json) -> Json:
    failures = verify.find_failures(scenario, backend, observed)
    result = {
        "scenario": scenario.name,
        "configured_backend": backend,
        "backend": observed.get("backend"),
        "origins": len(observed.get("origins", ())),
        "probes": observed.get("counters", {}).get("probes_started", 0),
        "fallbacks": [it.group(1) for it in map(FALLBACK.search, observed["log"]) if it],
        "failures": failures,
        "log": observed["log"],
    }
    progress(
        f"  {'FAILED' if failures else 'ok':6} {scenario.name:13} backend {backend:5}"
        f" -> {result['backend'] or 'none':8} {result['origins']:3} origins"
        f" {result['probes']:4} probes"
    )
    for line in failures + [f"log: {it}" for it in observed["log"] if "error" in observed]:
        progress("           " + textwrap.shorten(line, FAILURE_COLUMNS_MAX))
    return result


def test_kernel(kernel: Kernel, files: Path, base: bytes, runs: Runs, timeout_s: int) -> Json:
    started = time.monotonic()
    console = CACHE / f"console-{kernel.version}-{os.getpid()}.log"
    with tempfile.NamedTemporaryFile(dir=CACHE) as initramfs:
        initramfs.write(base + image.archive(files, "modules"))
        initramfs.flush()
        with closing(boot(files / "vmlinuz", Path(initramfs.name), console, timeout_s)) as guest:
            results = [evaluate(*step, observed) for step, observed in zip(runs, guest)]
    seconds = round(time.monotonic() - started)
    if not console.exists():
        raise SetupError("failed to start QEMU; see its message above")
    failures = [
        f"the kernel logged a bug: {match.group()[1:].strip()}; see {console}"
        for match in KERNEL_BUG.finditer(console.read_text(errors="replace"))
    ]
    if len(results) < len(runs):
        cause = "reached --timeout" if seconds >= timeout_s else "stopped"
        failures.append(
            f"the guest {cause} after {len(results)} of {len(runs)} runs; see {console}"
        )
    for failure in failures:
        progress(f"  FAILED {failure}")
    if not failures:
        console.unlink()
    return {
        "version": kernel.version,
        "release": kernel.release,
        "passed": not failures and not any(result["failures"] for result in results),
        "seconds": seconds,
        "failures": failures,
        "runs": results,
    }


def select_kernels(offered: list[Kernel], prefixes: list[str], quick: bool) -> list[Kernel]:
    for prefix in prefixes:
        if not any(kernel.matches(prefix) for kernel in offered):
            raise SetupError(f"the archive offers no kernel {prefix}; --list shows the versions")
    kernels = [it for it in offered if not prefixes or any(map(it.matches, prefixes))]
    if not quick:
        return kernels
    series = [list(group) for _, group in groupby(kernels, key=lambda it: it.numbers[:2])]
    return [it for it in kernels if any(it in (group[0], group[-1]) for group in series)]


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    agent = REPOSITORY / "target/release/watchfire"
    add("--agent", type=Path, default=agent, help="the binary to test (default: the release build)")
    add(
        "--kernel",
        action="append",
        default=[],
        metavar="VERSION",
        help="test only this version or series, such as 6.1 or 6.12.73; may be repeated",
    )
    add("--quick", action="store_true", help="test only the oldest and newest of each series")
    add(
        "--scenario",
        action="append",
        choices=[it.name for it in plan.SCENARIOS],
        help="run only this scenario; may be repeated",
    )
    add("--backend", choices=list(plan.BACKENDS), help="test only this value of probe.backend")
    add(
        "--disable-features",
        metavar="NAMES",
        help="the agent's WATCHFIRE_DISABLE_FEATURES, to test fallbacks that no kernel needs",
    )
    add("--list", action="store_true", help="list the selected kernels and exit")
    add("--suite", default="bookworm", help="the Debian release (default: %(default)s)")
    add(
        "--mirror",
        default="http://deb.debian.org",
        metavar="URL",
        help="the server of /debian and /debian-security (default: %(default)s)",
    )
    add(
        "--timeout",
        type=int,
        default=900,
        metavar="SECONDS",
        help="the time limit of each guest (default: %(default)s)",
    )
    add("--json", action="store_true", help="print the result as JSON")
    return parser.parse_args()


def test_kernels(args: argparse.Namespace, archive: Archive, kernels: list[Kernel]) -> list[Json]:
    runs = [
        (scenario, backend)
        for backend in plan.BACKENDS
        for scenario in plan.SCENARIOS
        if args.backend in (None, backend) and (not args.scenario or scenario.name in args.scenario)
    ]
    progress(f"building the initramfs for {run(args.agent.resolve(), '--version').strip()}")
    with tempfile.TemporaryDirectory(dir=CACHE) as work:
        base = image.build(
            Path(work), args.agent.resolve(), plan.guest_plan(runs, args.disable_features)
        )
    results = []
    for number, kernel in enumerate(kernels, start=1):
        progress(f"[{number}/{len(kernels)}] Linux {kernel.version}")
        results.append(test_kernel(kernel, archive.fetch(kernel), base, runs, args.timeout))
    return results


def print_summary(results: list[Json]) -> None:
    print(f"{'kernel':22} {'auto selects':13} {'runs passed':12} {'time':>6}  result  fallbacks")
    for result in results:
        runs = result["runs"]
        selected = {it["backend"] or "none" for it in runs if it["configured_backend"] == "auto"}
        passed = f"{sum(not it['failures'] for it in runs)} of {len(runs)}"
        fallbacks = sorted({name for it in runs for name in it["fallbacks"]})
        print(
            f"{result['version']:22} {', '.join(sorted(selected)) or '-':13} {passed:12}"
            f" {result['seconds']:4} s  {'ok' if result['passed'] else 'FAILED':7}"
            f" {', '.join(fallbacks) or '-'}"
        )


def main() -> int:
    args = parse_arguments()
    if not args.list and not args.agent.is_file():
        raise SetupError(
            f"failed to find the agent {args.agent}; run `cargo build --release` or pass --agent"
        )
    require("apt-get", "apt")
    progress("updating the list of kernels")
    archive = Archive(CACHE, args.mirror, args.suite)
    kernels = select_kernels(archive.list_kernels(), args.kernel, args.quick)
    if args.list:
        versions = [kernel.version for kernel in kernels]
        print(json.dumps(versions) if args.json else "\n".join(versions))
        return 0
    results = test_kernels(args, archive, kernels)
    passed = all(result["passed"] for result in results)
    if args.json:
        print(json.dumps({"passed": passed, "kernels": results}))
    else:
        print_summary(results)
    return 0 if passed else 1


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (SetupError, OSError) as error:
        progress(f"error: {error}")
        sys.exit(2)
    except KeyboardInterrupt:
        sys.exit(130)
