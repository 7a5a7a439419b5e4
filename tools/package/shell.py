"""Paths and command execution for the release scripts."""

import os
import subprocess
import sys
import tomllib
from collections.abc import Mapping
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]
WORK = REPOSITORY / "target/dist"
VERSION: str = tomllib.loads((REPOSITORY / "agent/Cargo.toml").read_text())["package"]["version"]


class BuildError(Exception):
    """A failure whose message gives the cause and, if there is one, the remedy."""


def progress(message: str) -> None:
    print(message, file=sys.stderr, flush=True)


def run(*command: str | Path, env: Mapping[str, str] = {}, cwd: Path = REPOSITORY) -> str:
    """Runs `command` with the additional variables `env`, and returns its standard output."""
    done = subprocess.run(
        command, cwd=cwd, env={**os.environ, **env}, stdout=subprocess.PIPE, text=True, check=False
    )
    if done.returncode != 0:
        progress(done.stdout)
        raise BuildError(f"{command[0]} exited with status {done.returncode}; see its output above")
    return done.stdout
