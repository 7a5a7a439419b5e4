"""Configuration keys and check ids, from the samples that the program accepts."""

import json
import re
import sys
import tomllib
from pathlib import Path
from typing import Any

from sandbox import Program, write
from surface import Surface, add_fields

SAMPLES = Path(__file__).resolve().with_name("samples.toml")


def inline(value: Any) -> str:
    if isinstance(value, dict):
        pairs = (f"{json.dumps(key)} = {inline(item)}" for key, item in value.items())
        return "{ " + ", ".join(pairs) + " }"
    if isinstance(value, list):
        return "[" + ", ".join(map(inline, value)) + "]"
    return json.dumps(value)


def to_toml(document: dict[str, Any]) -> str:
    return "".join(f"{key} = {inline(value)}\n" for key, value in document.items())


def merge(base: dict[str, Any], overlay: dict[str, Any]) -> dict[str, Any]:
    return {key: base.get(key, {}) | overlay.get(key, {}) for key in base | overlay}


def report_rejection(name: str, stderr: str) -> None:
    print(f"sample {name} was rejected: {stderr.strip()}", file=sys.stderr)


def add_agent_sample(surface: Surface, program: Program, name: str, config: dict[str, Any]) -> None:
    write("sample/agent.toml", to_toml(config))
    result = program.run("config check sample/agent.toml")
    if result.returncode != 0:
        report_rejection(name, result.stderr)
        return
    surface[f"sample {name}"] = "accepted"
    add_fields(surface, "config agent", config)


def add_origins_sample(surface: Surface, program: Program, name: str, file: dict[str, Any]) -> None:
    text = to_toml(file)
    write("sample/origins.toml", text)
    result = program.run("check sample --config sample/agent.toml --json")
    if not result.stdout:
        report_rejection(name, result.stderr)
        return
    surface[f"sample {name}"] = "accepted"
    add_fields(surface, "config origins", file)
    # A corrected recipe gets a new id, and the certificate is generated for each run.
    if not re.search(r'"recipe"|\.pem', text):
        answer = json.loads(result.stdout)
        ids = [check["check"] for check in answer.get("checks", [answer])]
        surface[f"check-id {name}"] = ",".join(ids)


def collect(program: Program) -> Surface:
    samples = tomllib.loads(SAMPLES.read_text(encoding="utf-8"))
    for name, text in samples["files"].items():
        write(f"sample/{name}", text)
    program.require("key new sample/pop.key")
    surface: Surface = {}
    for name, overlay in samples["agent"].items():
        add_agent_sample(surface, program, f"agent.{name}", merge(samples["base"], overlay))
    for group, defaults in (("built-in-timeout", {}), ("origin", samples["defaults"])):
        write("sample/agent.toml", to_toml(samples["base"] | {"defaults": defaults}))
        for name, keys in samples[group].items():
            origin = {"name": "sample", "address": "127.0.0.1:9"} | keys
            add_origins_sample(surface, program, f"{group}.{name}", {"origin": [origin]})
    for name, file in samples["origins"].items():
        add_origins_sample(surface, program, f"origins.{name}", file)
    return surface
