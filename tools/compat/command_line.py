"""Subcommands, flags and arguments, read from `--help`."""

import re

from sandbox import Program
from surface import Surface

# `--help` does not list these, so they are tried by name.
HIDDEN_SUBCOMMANDS = ["generate"]
HIDDEN_FLAGS = ["flag run --end-with", "flag run --journal"]

ITEM = re.compile(r"^ {2,6}(?=[-<\[])(?!- )", re.MULTILINE)
FLAG = re.compile(r"(?:(-\w), )?(--[\w-]+)( \[?<)?")


def sections(help_text: str) -> dict[str, str]:
    parts = re.split(r"^(\w+):", help_text, flags=re.MULTILINE)
    return dict(zip(parts[1::2], parts[2::2], strict=True))


def add_values(surface: Surface, name: str, item: str) -> None:
    """Adds the default and the possible values of one flag or argument."""
    text = " ".join(item.split())
    if default := re.search(r"\[default: (.*?)\]", text):
        surface[f"default {name}"] = default[1]
    values = re.findall(r"^ +- ([\w-]+)(?::|$)", item, re.MULTILINE)
    if listed := re.search(r"\[possible values: (.*?)\]", text):
        values += listed[1].split(", ")
    surface.update({f"value {name} {value}": "accepted" for value in values})


def add_subcommand(surface: Surface, program: Program, path: str) -> None:
    result = program.run(f"{path} --help")
    if result.returncode != 0:
        return
    name = path or "watchfire"
    parts = sections(result.stdout)
    surface[f"subcommand {name}"] = "present"
    # The usage line names the required flags and arguments. A new one is a breaking change.
    usage = parts["Usage"].splitlines()[0]
    required = re.findall(r"--[\w-]+", usage)
    for position, item in enumerate(ITEM.split(parts.get("Arguments", ""))[1:], 1):
        repeats = item.split()[0].endswith("...")
        surface[f"argument {name} {position}"] = "value|values" if repeats else "value"
        add_values(surface, f"{name} {position}", item)
        required += [str(position)] if item.startswith("<") else []
    surface[f"required {name}"] = "|".join(sorted(required)) or "none"
    for item in ITEM.split(parts["Options"])[1:]:
        if flag := FLAG.match(item):
            for spelling in filter(None, flag.group(1, 2)):
                surface[f"flag {name} {spelling}"] = "value" if flag[3] else "switch"
            add_values(surface, f"{name} {flag[2]}", item)
    for child in re.findall(r"^  ([a-z][\w-]*)", parts.get("Commands", ""), re.MULTILINE):
        if child != "help":
            add_subcommand(surface, program, f"{path} {child}".strip())


def add_unlisted_flag(surface: Surface, program: Program, entry: str) -> None:
    """Adds a flag that is accepted although `--help` omits it, such as a deprecated alias."""
    words = entry.removeprefix("flag ").removeprefix("watchfire ")
    result = program.run(f"{words} --help")
    if result.returncode == 0:
        surface[entry] = "switch"
    elif "a value is required" in result.stderr:
        surface[entry] = "value"


def collect(program: Program, released: Surface) -> Surface:
    surface: Surface = {}
    add_subcommand(surface, program, "")
    for entry in [*(f"subcommand {name}" for name in HIDDEN_SUBCOMMANDS), *released]:
        if entry.startswith("subcommand ") and entry not in surface:
            add_subcommand(surface, program, entry.removeprefix("subcommand "))
    for entry in [*HIDDEN_FLAGS, *released]:
        if entry.startswith("flag ") and entry not in surface:
            add_unlisted_flag(surface, program, entry)
    return surface
