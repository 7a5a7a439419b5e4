"""Runs the host's programs and reports progress."""

import shutil
import subprocess
import sys
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]


class SetupError(Exception):
    """The host cannot run the tests. This is not a test failure."""


def progress(message: str) -> None:
    print(message, file=sys.stderr, flush=True)


def require(program: str, package: str) -> Path:
    """Returns the path of `program`, which Debian's `package` provides."""
    path = shutil.which(program) or shutil.which(program, path="/usr/sbin:/sbin")
    if path is None:
        raise SetupError(f"failed to find {program}; install the Debian package {package}")
    return Path(path)


def run(*command: str | Path, cwd: Path | None = None) -> str:
    """Runs `command` and returns its standard output."""
    done = subprocess.run(command, cwd=cwd, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        line = " ".join(map(str, command))
        raise SetupError(f"`{line}` failed with status {done.returncode}: {done.stderr.strip()}")
    return done.stdout
