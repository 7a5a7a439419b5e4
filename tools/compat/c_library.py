"""Exported symbols of the shared library, and the declarations in its header."""

import re
import subprocess
from pathlib import Path

from surface import Surface


def type_of(declaration: str) -> str:
    """Returns a C declaration without the declared name."""
    kind = declaration if declaration.strip() == "void" else re.sub(r"\w+\s*$", "", declaration)
    return " ".join(kind.replace("*", " * ").split())


def declarations(header: str) -> Surface:
    code = re.sub(r"/\*.*?\*/", "", header, flags=re.DOTALL)
    surface = {
        f"c-constant {name}": value.strip()
        for name, value in re.findall(r"^#define (\w+) +(\S.*)$", code, re.MULTILINE)
    }
    # Callers allocate these structs, so even a field added at the end is a breaking change.
    for name, body in re.findall(r"typedef struct (\w+) \{(.*?)\}", code, re.DOTALL):
        surface[f"c-struct {name}"] = " ".join(body.split())
    prototype = r"^(\w[\w *]*?(watchfire_\w+))\((.*?)\);"
    for head, name, parameters in re.findall(prototype, code, re.MULTILINE | re.DOTALL):
        types = ", ".join(map(type_of, parameters.split(",")))
        surface[f"c-function {name}"] = f"{type_of(head)} ({types})"
    return surface


def collect(library: Path, header: Path) -> Surface:
    surface = declarations(header.read_text(encoding="utf-8"))
    elf = subprocess.check_output(["readelf", "-W", "--dynamic", "--dyn-syms", library], text=True)
    for kind, name in re.findall(r"(\w+) +GLOBAL +DEFAULT +\d+ (watchfire_\w+)", elf):
        surface[f"c-symbol {name}"] = kind
    if soname := re.search(r"\(SONAME\).*\[(.*)\]", elf):
        surface["c-soname"] = soname[1]
    return surface
