#!/usr/bin/env python3
"""Cross-builds the tests of the wire and table crates for aarch64 and runs them under qemu-user.

The exit status is 0 if all tests pass, 1 if a test fails, and 2 if the tests cannot be built or
started. The environment variable CARGO selects another `cargo`. See docs/development/kernels.md.
"""

import argparse
import json
import os
import re
import signal
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from commands import REPOSITORY, SetupError, progress, require, run

TARGET = "aarch64-unknown-linux-gnu"
CRATES = ("watchfire-wire", "watchfire-table")
LIBRARIES = "/usr/aarch64-linux-gnu"
BINFMT = Path("/proc/sys/fs/binfmt_misc")
# Matches the header of a little-endian, 64-bit ELF executable for machine 0xb7, which is aarch64.
ELF_MAGIC = r"\x7fELF\x02\x01" + r"\x00" * 10 + r"\x02\x00\xb7\x00"
ELF_MASK = r"\xff" * 6 + r"\x00" * 10 + r"\xfe\xff\xff\xff"
# Waits for the parent to map the user ids, registers the handler in $1, and runs the test.
REGISTER_HANDLER = f"""
echo && read -r _
mount -t binfmt_misc none {BINFMT} && printf %s "$1" > {BINFMT}/register || exit
shift && exec "$@"
"""
TEST_RESULT = re.compile(r"^test result: \w+\. (\d+) passed; (\d+) failed", re.MULTILINE)


@dataclass(frozen=True)
class TestProgram:
    name: str
    path: str
    directory: Path


def build(sysroot: Path | None) -> list[TestProgram]:
    rustc = str(sysroot.resolve() / "bin/rustc") if sysroot else "rustc"
    if not Path(run(rustc, "--print=target-libdir", "--target", TARGET).strip()).is_dir():
        raise SetupError(
            f"{rustc} has no standard library for {TARGET}; "
            f"run `rustup target add {TARGET}`, or pass a --sysroot that has it"
        )
    compiler = str(require("aarch64-linux-gnu-gcc", "gcc-aarch64-linux-gnu"))
    variables = {
        "RUSTC": rustc,
        "CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER": compiler,
        "CC_aarch64_unknown_linux_gnu": compiler,
    }
    command = [os.environ.get("CARGO", "cargo"), "test", "--no-run", "--tests", "--target", TARGET]
    command += ["--message-format=json-render-diagnostics", *(f"--package={it}" for it in CRATES)]
    done = subprocess.run(
        command, cwd=REPOSITORY, env=os.environ | variables, stdout=subprocess.PIPE, check=False
    )
    if done.returncode != 0:
        raise SetupError("failed to build the tests; see the compiler's messages above")
    programs = []
    for message in map(json.loads, done.stdout.splitlines()):
        if message.get("executable") and message["profile"]["test"]:
            directory = Path(message["manifest_path"]).parent
            name = str(Path(message["target"]["src_path"]).relative_to(REPOSITORY))
            programs.append(TestProgram(name, message["executable"], directory))
    if not programs:
        raise SetupError("the build produced no test programs")
    return sorted(programs, key=lambda program: program.name)


def start(program: TestProgram) -> subprocess.Popen[str]:
    """Starts `program` with a binfmt_misc handler, which tests need to execute themselves again.

    If the host has no handler, this registers one in a new user namespace, which requires root.
    """
    command = [program.path]
    private = not (BINFMT / "qemu-aarch64").exists()
    if private:
        if os.geteuid() != 0:
            raise SetupError("the host cannot execute aarch64 programs; install qemu-user-binfmt")
        handler = f":qemu-aarch64:M::{ELF_MAGIC}:{ELF_MASK}:{require('qemu-aarch64', 'qemu-user')}:"
        command = ["unshare", "--user", "--mount", "sh", "-c", REGISTER_HANDLER, "sh", handler]
        command.append(program.path)
    process = subprocess.Popen(
        ["nice", *command],
        cwd=program.directory,
        env=os.environ | {"QEMU_LD_PREFIX": LIBRARIES},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        start_new_session=True,
    )
    if private and process.stdout:
        if (line := process.stdout.readline()) != "\n":
            raise SetupError(f"failed to create a user namespace: {line.strip()}")
        for name in ("uid_map", "gid_map"):
            Path(f"/proc/{process.pid}/{name}").write_text(f"0 0 {2**32 - 1}")
    return process


def run_tests(program: TestProgram, timeout_s: int) -> dict[str, Any]:
    started = time.monotonic()
    with start(program) as process:
        try:
            output = process.communicate("\n", timeout_s)[0]
        except subprocess.TimeoutExpired:
            os.killpg(process.pid, signal.SIGKILL)
            output = f"{process.communicate()[0]}\nthe tests reached --timeout"
        except KeyboardInterrupt:
            os.killpg(process.pid, signal.SIGKILL)
            raise
    # A test that executes itself again prints a result of its own before the final one.
    counts = TEST_RESULT.findall(output)
    passed = process.returncode == 0 and bool(counts)
    tests_passed, tests_failed = map(int, counts[-1]) if counts else (0, 0)
    seconds = round(time.monotonic() - started)
    if not passed:
        progress(output)
    progress(f"  {'ok' if passed else 'FAILED'}: {tests_passed} tests passed in {seconds} s")
    return {
        "program": program.name,
        "passed": passed,
        "tests_passed": tests_passed,
        "tests_failed": tests_failed,
        "seconds": seconds,
    }


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--sysroot",
        type=Path,
        metavar="DIR",
        help=f"a Rust toolchain with bin/rustc and lib/rustlib/{TARGET} (default: rustup's)",
    )
    parser.add_argument(
        "--timeout",
        type=int,
        default=900,
        metavar="SECONDS",
        help="the time limit of each test program (default: %(default)s)",
    )
    parser.add_argument("--json", action="store_true", help="print the result as JSON")
    args = parser.parse_args()
    progress(f"building the tests for {TARGET}")
    programs = build(args.sysroot)
    results = []
    for number, program in enumerate(programs, start=1):
        progress(f"[{number}/{len(programs)}] {program.name}")
        results.append(run_tests(program, args.timeout))
    failed = [result["program"] for result in results if not result["passed"]]
    if args.json:
        print(json.dumps({"passed": not failed, "programs": results}))
    else:
        print(f"{sum(result['tests_passed'] for result in results)} tests passed on {TARGET}")
        if failed:
            print(f"FAILED: {', '.join(failed)}")
    return 1 if failed else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (SetupError, OSError) as error:
        progress(f"error: {error}")
        sys.exit(2)
    except KeyboardInterrupt:
        sys.exit(130)
