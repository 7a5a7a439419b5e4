"""Runs or lists the tests. `agent/tests/proxies.rs` presents each of them to Cargo under its own name."""

import argparse
import os
import unittest
from collections.abc import Iterator
from pathlib import Path

PREFIX = "proxies.tests."


def list_names(suite: unittest.TestSuite) -> Iterator[str]:
    for test in suite:
        yield from list_names(test) if isinstance(test, unittest.TestSuite) else [test.id().removeprefix(PREFIX)]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", help="a module, class or test, such as test_nginx; the default is all")
    parser.add_argument("--list", action="store_true", help="print the names of the tests")
    args = parser.parse_args()
    names = args.names or sorted(file.stem for file in Path(__file__).parent.glob("test_*.py"))
    loader = unittest.TestLoader()
    tests = loader.loadTestsFromNames([PREFIX + name for name in names])
    if loader.errors:
        raise SystemExit("\n".join(map(str, loader.errors)))
    if args.list:
        print(*list_names(tests), sep="\n")
        return 0
    result = unittest.TextTestRunner(verbosity=2, warnings="ignore").run(tests)
    if result.skipped and os.environ.get("CI") == "true":
        return 1
    return int(not result.wasSuccessful() or not result.testsRun + len(result.skipped))
