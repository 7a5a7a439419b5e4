#!/usr/bin/env python3
"""A name means one thing: no two types that are seen outside their files bear the same."""

import collections
import re
import subprocess
import sys

from layers import read
from sizes import code, is_code

TYPE = re.compile(r"^\s*pub(?:\([\w: ]+\))? (?:struct|enum|trait) (\w+)")

# These mean the same wherever they stand.
SHARED = {
    "Ctx": "what one call of a machine works with",
    "Decision": "an operator's, as it is held and as it is sent",
    "Options": "what a verb or a tool is given",
    "Output": "what a machine wants done",
    "Report": "of a probe thread, in the engine and in the core, which do not know each other",
    "ReportKind": "see Report",
    "Spec": "the keys of one kind of check",
}


def homonyms(files):
    """The files of each name that several types bear."""
    homes = collections.defaultdict(list)
    for name, text in files:
        for found in filter(None, map(TYPE.match, code(text))):
            homes[found[1]].append(name)
    return {name: them for name, them in homes.items() if them[1:] and name not in SHARED}


def main():
    names = subprocess.check_output(["git", "ls-files", "*.rs"], text=True).split()
    found = homonyms((name, read(name)) for name in filter(is_code, names))
    for name, homes in sorted(found.items()):
        print(f"{name} is a type in {' and '.join(homes)}; say what each is", file=sys.stderr)
    return bool(found)


if __name__ == "__main__":
    sys.exit(main())
