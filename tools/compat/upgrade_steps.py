"""The markers with which an upgrade step in the changelog accepts the change of a released entry.

A marker names one entry and its new type, as in `<!-- compat: flag check --timeout -> switch -->`,
or has the type `removed`.
"""

import re
from collections.abc import Iterator

from surface import SEPARATOR, Surface, breaks

HEADING = "### Upgrade steps\n"
MARKER = re.compile(r"<!--\s*compat:(.*?)-->", re.DOTALL)
REMOVED = "removed"

# What users have stored must remain readable, so no step can accept a change of these entries.
PERMANENT = "state "


def parse(changelog: str) -> Surface:
    """Returns the new type of each entry that a step in the top section of `changelog` names.

    Raises ValueError for a marker in that section that is malformed or is not part of a step.
    """
    _, _, sections = changelog.partition("\n## ")
    before, _, rest = sections.partition("\n## ")[0].partition(HEADING)
    steps, _, after = rest.partition("\n### ")
    if misplaced := MARKER.search(before + after):
        raise ValueError(f"the marker {misplaced[0]} is not under {HEADING.strip()!r}")
    accepted = {}
    # A step is a paragraph or a list item, with its indented paragraphs.
    for step in re.split(r"\n\n(?=\S)|\n(?=- |\d+\. )", steps):
        for marker in MARKER.finditer(step):
            entry, separator, kind = " ".join(marker[1].split()).partition(SEPARATOR)
            if not separator:
                raise ValueError(f"the marker {marker[0]} lacks the form 'ENTRY{SEPARATOR}TYPE'")
            if not re.search("[A-Za-z]", MARKER.sub("", step)):
                raise ValueError(f"the marker {marker[0]} must follow the text of its step")
            if entry.startswith(PERMANENT):
                raise ValueError(f"the marker {marker[0]} names stored data, which cannot change")
            accepted[entry] = kind
    return accepted


def amend(released: Surface, accepted: Surface) -> Surface:
    """Returns the entries that a build must have, given the `accepted` changes."""
    amended = {entry: accepted.get(entry, kind) for entry, kind in released.items()}
    return {entry: kind for entry, kind in amended.items() if kind != REMOVED}


def list_unfulfilled(accepted: Surface, current: Surface) -> Iterator[str]:
    """Describes each announced removal that has not happened, which would end a protection."""
    for entry, kind in accepted.items():
        if kind == REMOVED and entry in current:
            yield f"not removed, although the changelog has its marker: {entry}"


def list_missing_markers(expected: Surface, current: Surface) -> Iterator[str]:
    """Yields the marker that would accept each breaking change."""
    for entry, kind in sorted(expected.items()):
        if not entry.startswith(PERMANENT) and any(breaks({entry: kind}, current)):
            yield f"<!-- compat: {entry}{SEPARATOR}{current.get(entry, REMOVED)} -->"
