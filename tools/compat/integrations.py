"""Settings and JSON of the proxy integrations, from real proxies (tools/proxies/tests/interfaces.py)."""

import json
import os
import subprocess
import sys
from pathlib import Path

from sandbox import Program, ScenarioError
from surface import Surface, add_fields

RUN = Path(__file__).resolve().parents[1] / "proxies/run.py"


def collect(program: Program, library: Path) -> Surface:
    build = {"WATCHFIRE": str(program.path), "WATCHFIRE_LIBRARY_DIR": str(library.parent)}
    command = [sys.executable, "-B", str(RUN), "interfaces"]
    result = subprocess.run(
        command, env=os.environ | build, capture_output=True, text=True, check=False
    )
    if result.returncode != 0:
        raise ScenarioError(f"a proxy is missing or rejected a released setting:\n{result.stderr}")
    surface: Surface = {}
    for name, (settings, documents) in json.loads(result.stdout).items():
        surface.update({f"setting {name} {setting}": "accepted" for setting in settings})
        for label, document in documents.items():
            add_fields(surface, f"json {name} {label} $", document)
    return surface
