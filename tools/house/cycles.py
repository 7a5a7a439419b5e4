#!/usr/bin/env python3
"""Finds import cycles between the folders of a crate.

Files within one folder may import each other freely. A folder must not be part of a cycle with
its siblings, because then no order of reading them works.

    cycles.py            reports the cycles of every crate
"""

import collections
import os
import re
import subprocess
import sys

USE = re.compile(r"\buse ([^;]+);")
PATH = re.compile(r"\b(?:crate|super)(?:::\w+)+")
ROOT = re.compile(r"\bsrc/(lib|main)\.rs$")
TESTS = re.compile(r"#\[cfg\([^\]]*\btest\b[^\]]*\)\]\s*(?:pub )?mod \w+ \{")

# Cycles that are tolerated. They may shrink, and must not grow.
KNOWN = {
    "tools/sim/src/": "cpu options oracle world",
}


def crates(names):
    """The sources of each crate: module path to text."""
    roots = [name[: name.rindex("/") + 1] for name in names if ROOT.search(name)]
    for root in sorted(set(roots)):
        yield root, {
            module(name[len(root) :]): name
            for name in names
            if name.startswith(root) and "tests" not in name[len(root) :]
        }


def module(name):
    parts = name[: -len(".rs")].split("/")
    if parts[-1] == "mod":
        parts.pop()
    return () if parts in (["lib"], ["main"]) else tuple(parts)


def code(text):
    """A file without comments and without its tests."""
    text = re.sub(r"//[^\n]*", "", text)
    tests = TESTS.search(text)
    return text[: tests.start()] if tests else text


def paths_of(tree, before=()):
    """All paths of a `use` tree."""
    head, brace, inner = tree.partition("{")
    parts = [part.strip() for part in re.sub(r"\s+as\s+\w+", "", head).split("::")]
    path = before + tuple(part for part in parts if part)
    if not brace:
        yield path
        return
    depth, from_ = 0, 0
    inner = inner.rpartition("}")[0] + ","
    for at, char in enumerate(inner):
        depth += (char == "{") - (char == "}")
        if char == "," and depth == 0:
            if inner[from_:at].strip():
                yield from paths_of(inner[from_:at], path)
            from_ = at + 1


def used_by(me, text, modules):
    """The files that a file uses."""
    text = code(text)
    paths = [path for tree in USE.findall(text) for path in paths_of(tree)]
    paths += [tuple(path.split("::")) for path in PATH.findall(USE.sub("", text))]
    found = set()
    for path in paths:
        base = me
        if path[:1] == ("crate",):
            base, path = (), path[1:]
        elif path[:1] == ("self",):
            path = path[1:]
        elif path[:1] == ("super",):
            while path[:1] == ("super",):
                base, path = base[:-1], path[1:]
        elif me + path[:1] not in modules:
            continue
        full = base + path
        there = next((full[:n] for n in range(len(full), -1, -1) if full[:n] in modules), me)
        if there != me:
            found.add(there)
    return found


def circles(uses):
    """The groups in which everybody reaches everybody (Tarjan)."""
    index, low, stack, groups = {}, {}, [], []

    def visit(node):
        index[node] = low[node] = len(index)
        stack.append(node)
        for other in uses[node]:
            if other not in index:
                visit(other)
            if other in stack:
                low[node] = min(low[node], low[other])
        if low[node] == index[node]:
            group = stack[stack.index(node) :]
            del stack[stack.index(node) :]
            if len(group) > 1:
                groups.append(sorted(group))

    for node in sorted(uses):
        if node not in index:
            visit(node)
    return groups


def uses_of(texts):
    """Who uses whom, of a crate's files by module path."""
    return collections.defaultdict(
        set, {me: used_by(me, text, texts) for me, text in texts.items()}
    )


def folder_cycles(uses, folders):
    """The cycles among sibling modules that include one of these folders."""
    siblings = collections.defaultdict(set)
    for user, all_ in uses.items():
        for used in all_:
            depth = len(os.path.commonprefix([user, used])) + 1
            if depth <= min(len(user), len(used)):
                siblings[user[:depth]].add(used[:depth])
    return [group for group in circles(siblings) if folders & set(group)]


def main():
    sys.setrecursionlimit(10_000)
    root = os.path.normpath(os.path.join(os.path.dirname(__file__), "../.."))
    names = subprocess.run(
        ["git", "ls-files", "*.rs"], cwd=root, capture_output=True, text=True, check=True
    ).stdout.split()
    failed = False
    for crate, modules in crates(names):
        texts = {}
        for me, name in modules.items():
            with open(os.path.join(root, name), encoding="utf-8") as file:
                texts[me] = file.read()
        folders = {me[:depth] for me in modules for depth in range(1, len(me))}
        for group in folder_cycles(uses_of(texts), folders):
            paths = ["/".join(me) for me in group]
            if set(paths) <= set(KNOWN.get(crate, "").split()):
                continue
            failed = True
            members = ", ".join(paths)
            print(f"{crate}: these import each other in a cycle: {members}", file=sys.stderr)
    return failed


if __name__ == "__main__":
    sys.exit(main())
