"""The public surface as named entries with types, and the rule for comparing two surfaces."""

from collections.abc import Iterator
from typing import Any

# Maps an entry, such as "flag check --timeout", to its type. The first word of an entry is its
# category. A type is a set of alternatives joined by "|".
Surface = dict[str, str]

SEPARATOR = " -> "

# Users supply these, so their types may gain alternatives. All other types may only lose some.
INPUTS = ("config ", "flag ", "argument ", "parameter ")

# The type of a JSON field that was only seen as null. The field must exist, with any type.
UNKNOWN = "null"

JSON_TYPES = {
    bool: "boolean",
    int: "integer",
    float: "number",
    str: "string",
    list: "array",
    dict: "object",
    type(None): "null",
}


def parse(text: str) -> Surface:
    """Reads a snapshot. Raises ValueError for a line that is neither an entry nor a comment."""
    surface = {}
    for number, line in enumerate(text.splitlines(), 1):
        if line and not line.startswith("#"):
            entry, separator, kind = line.partition(SEPARATOR)
            if not separator:
                raise ValueError(f"line {number}: expected 'ENTRY{SEPARATOR}TYPE', found {line!r}")
            surface[entry] = kind
    return surface


def render(surface: Surface) -> str:
    """Returns the lines of a snapshot, sorted."""
    return "".join(f"{entry}{SEPARATOR}{surface[entry]}\n" for entry in sorted(surface))


def alternatives(kind: str) -> set[str]:
    return set(kind.split("|")) - {"none"}


def add(surface: Surface, entry: str, kind: str) -> None:
    """Adds `kind` to the alternatives of `entry`."""
    known = alternatives(surface.get(entry, "none"))
    surface[entry] = "|".join(sorted(known | alternatives(kind))) or "none"


def is_compatible(entry: str, released: str, current: str) -> bool:
    if released == UNKNOWN:
        return True
    if entry.startswith(INPUTS):
        return alternatives(released) <= alternatives(current)
    return alternatives(current) <= alternatives(released)


def breaks(released: Surface, current: Surface) -> Iterator[str]:
    """Describes each released entry that is missing from `current` or has changed its type."""
    for entry, kind in sorted(released.items()):
        if entry not in current:
            yield f"removed: {entry}"
        elif not is_compatible(entry, kind, current[entry]):
            yield f"changed: {entry}: was {kind}, is {current[entry]}"


def add_fields(surface: Surface, entry: str, value: Any, depth: int = 16) -> None:
    """Adds the type of a JSON value and of its fields, down to `depth` levels."""
    add(surface, entry, JSON_TYPES[type(value)])
    if isinstance(value, list) and depth > 0:
        for item in value:
            add_fields(surface, f"{entry}[]", item, depth - 1)
    elif isinstance(value, dict) and depth > 0:
        for name, field in value.items():
            add_fields(surface, f"{entry}.{name}", field, depth - 1)
