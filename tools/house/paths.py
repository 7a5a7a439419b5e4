#!/usr/bin/env python3
"""Finds files that a document names and that are not there: after a move nobody finds them."""

import re
import subprocess
import sys

# A file by its ending, or a folder by its last character, within backquotes.
NAMED = re.compile(r"`([\w.-][\w./-]*(?:\.(?:rs|py|toml|lua|h)|/))`")


def known(files):
    """What a document may call a file or a folder: its path, from any folder on."""
    names = set()
    for file in files:
        parts = file.split("/")
        for first in range(len(parts)):
            names.add("/".join(parts[first:]))
            names.update("/".join(parts[first:last]) + "/" for last in range(first + 1, len(parts)))
    return names


def missing(text, names):
    """What a text names that is not there. NAME stands for any name."""
    return [name for name in NAMED.findall(text) if "NAME" not in name and name not in names]


def main():
    listed = subprocess.run(["git", "ls-files"], capture_output=True, text=True, check=True)
    files = listed.stdout.split()
    names = known(files) | {"target/", "dist/"}
    failed = False
    for document in files:
        if not document.endswith(".md") or document == "CHANGELOG.md":
            continue
        with open(document, encoding="utf-8") as file:
            for number, line in enumerate(file, 1):
                for name in missing(line, names):
                    failed = True
                    print(f"{document}:{number}: there is no {name}", file=sys.stderr)
    return failed


if __name__ == "__main__":
    sys.exit(main())
