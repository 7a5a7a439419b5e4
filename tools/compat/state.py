"""The files that a build writes to its state directory, which the last release reads after a rollback."""

import contextlib
import json
import os
import re
import sqlite3
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path
from typing import Any

from sandbox import INSIDE, Program, ScenarioError
from surface import JSON_TYPES, Surface, add

RECORDER = Path(__file__).resolve().with_name("record_state.py")


def add_value(surface: Surface, entry: str, value: Any) -> None:
    """Adds the types in `value`, and each string that is one word, such as the name of a variant."""
    add(surface, entry, JSON_TYPES[type(value)])
    if isinstance(value, dict):
        for name, field in value.items():
            add_value(surface, f"{entry}.{name}", field)
    elif isinstance(value, list):
        # A list of anything but objects may be a tuple, whose positions have a meaning.
        for index, item in enumerate(value):
            add_value(surface, f"{entry}[{'' if isinstance(item, dict) else index}]", item)
    elif isinstance(value, str) and re.fullmatch("[A-Za-z_]+", value):
        surface[f"{entry} = {value}"] = "present"


def add_file(surface: Surface, entry: str, file: Path) -> None:
    surface[entry] = "present"
    if file.suffix == ".db":
        with contextlib.closing(sqlite3.connect(file)) as database:
            for (statement,) in database.execute("SELECT sql FROM sqlite_schema WHERE sql IS NOT NULL"):
                surface[f"{entry} {' '.join(statement.split())}"] = "present"
        return
    text = file.read_text(encoding="utf-8")
    lines = text.splitlines()
    if file.suffix == ".toml":
        add_value(surface, f"{entry} $", tomllib.loads(text))
        # The agent reads only these comments.
        lines = [line for line in lines if line.startswith(("#@ ", "# last good content"))]
    for line in lines:
        if line.startswith(("{", "#@ ")):
            add_value(surface, f"{entry} $", json.loads(line.removeprefix("#@ ")))
        else:
            masked = re.sub(r"\b\d{13}\b", "TIME", line)
            surface[f"{entry} line {masked!r}"] = "present"


def describe(state: Path) -> Surface:
    surface: Surface = {}
    for file in state.rglob("*"):
        if file.is_file() and file.suffix not in (".db-wal", ".db-shm"):
            add_file(surface, f"state {file.relative_to(state)}", file)
    return surface


def collect(program: Program) -> Surface:
    # The recorder uses the same ports and paths as the other parts, so it needs its own sandbox.
    env = {name: value for name, value in os.environ.items() if name != INSIDE}
    with tempfile.TemporaryDirectory() as directory:
        command = [sys.executable, "-B", str(RECORDER), str(program.path), directory]
        result = subprocess.run(command, env=env, capture_output=True, text=True, check=False)
        if result.returncode != 0:
            raise ScenarioError(f"failed to record a state directory:\n{result.stderr}")
        return describe(Path(directory, "state"))
