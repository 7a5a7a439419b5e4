#!/usr/bin/env python3
"""How large the tree's types and functions have grown: a type that one can no longer
hold in one's head is several types, and a function of two screens is several functions.

    sizes.py             the largest types and the longest functions
    sizes.py --check     complains of what is past the limits below

Reads the text, not the syntax tree: tests and what macros make do not count.
"""

import collections
import re
import subprocess
import sys

# Lines of one function, and methods of one type, at most.
LONGEST_FUNCTION = 80
MOST_METHODS = 64

IMPL = re.compile(r"^(?:unsafe )?impl(?:<[^{]*?>)? (?:[\w:<>', ]+ for )?(?:crate::|super::|\w+::)*(\w+)")
TRAIT = re.compile(r"^(?:unsafe )?impl.* for ")
FUNCTION = re.compile(r"^( *)(?:pub(?:\([\w: ]+\))? )?(?:const )?(?:async )?(?:unsafe )?(?:extern \"C\" )?fn (\w+)")
STRUCT = re.compile(r"^(?:pub(?:\([\w: ]+\))? )?struct (\w+)[^;(]*\{$")
FIELD = re.compile(r"^    (?:pub(?:\([\w: ]+\))? )?\w+: ")
TESTS = re.compile(r"^#\[cfg\(.*\btest\b")


def code(text):
    """The lines of a file up to its tests."""
    lines = text.split("\n")
    for at, line in enumerate(lines):
        if TESTS.match(line) and any(it.startswith("mod ") and it.endswith("{") for it in lines[at : at + 3]):
            return lines[:at]
    return lines


def end(lines, at, indent):
    """Where the block that begins there ends."""
    closing = indent + "}"
    for last in range(at, len(lines)):
        if lines[last].startswith(closing) or lines[last].startswith(indent) and lines[last].endswith((";", "{}")) and last == at:
            return last
    return at


def measure(files):
    """Fields, methods and files of each type, and the length of each function."""
    types = collections.defaultdict(lambda: {"fields": 0, "methods": 0, "files": set()})
    functions = []
    for name, text in files:
        crate = name.split("/src/")[0]
        lines = code(text)
        owner = None
        for at, line in enumerate(lines):
            if found := STRUCT.match(line):
                last = end(lines, at, "")
                # A small private one of the same name does not hide a large one.
                known = types[crate, found[1]]
                known["fields"] = max(known["fields"], sum(bool(FIELD.match(it)) for it in lines[at:last]))
            elif line.startswith(("impl", "unsafe impl")):
                header = " ".join(lines[at : at + 4])
                found = IMPL.match(header)
                owner = None if TRAIT.match(header.split("{")[0]) or not found else found[1]
            elif line == "}":
                owner = None
            elif found := FUNCTION.match(line):
                last = end(lines, at, found[1])
                functions.append((last - at + 1, found[2], name))
                if owner and found[1]:
                    types[crate, owner]["methods"] += 1
                    types[crate, owner]["files"].add(name)
    return types, functions


def is_code(name):
    parts = name.split("/")
    return "src" in parts and "tests" not in parts and not name.endswith("tests.rs")


def main():
    names = subprocess.run(["git", "ls-files", "*.rs"], capture_output=True, text=True, check=True).stdout.split()
    files = []
    for name in filter(is_code, names):
        with open(name, encoding="utf-8") as file:
            files.append((name, file.read()))
    types, functions = measure(files)
    functions.sort(reverse=True)
    if "--check" in sys.argv:
        long = [f"{name}: {function} has {lines} lines" for lines, function, name in functions if lines > LONGEST_FUNCTION]
        wide = [f"{crate}: {name} has {it['methods']} methods" for (crate, name), it in types.items() if it["methods"] > MOST_METHODS]
        for complaint in long + wide:
            print(f"{complaint}; is it two ideas?", file=sys.stderr)
        sys.exit(1 if long or wide else 0)
    largest = sorted(types.items(), key=lambda it: (-it[1]["methods"], it[0]))[:25]
    print(f"{'type':<40} {'methods':>7} {'fields':>6} {'files':>5}")
    for (crate, name), it in largest:
        print(f"{crate + ' ' + name:<40} {it['methods']:>7} {it['fields']:>6} {len(it['files']):>5}")
    print(f"\n{'lines':>5} function")
    for lines, function, name in functions[:25]:
        print(f"{lines:>5} {function} in {name}")


if __name__ == "__main__":
    main()
