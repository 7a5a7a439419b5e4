"""The coarse result of a row, and the file that holds the results of all rows."""

import dataclasses
import re
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from proxies.fixtures.builds import RELEASE
from proxies.routing.row import END_S, EXAMPLE_COLUMNS, SETTLED_S, Row

FILE = Path(__file__).with_name("RECORD.md")
ALONE_COLUMN, THIS_COLUMN = "alone", "this build"
COLUMNS = (ALONE_COLUMN, RELEASE, THIS_COLUMN)
ALL_COLUMNS = (*COLUMNS, *EXAMPLE_COLUMNS)
# The classes of a result, from the best to the worst.
CLASSES = ("ok", "recovers", "never")
# A server is in use if it has requests in this share of the last seconds. nginx also tries a failed server every 10 s.
IN_USE_SHARE = 0.3
# A pool has recovered if at most this number of requests fails in the last seconds, for the same reason.
FINAL_FAILURES = 2


class Result(NamedTuple):
    kind: str
    # The letters of the servers that are in use in the end.
    servers: str
    misses_bound: bool = False

    def __str__(self) -> str:
        return f"{self.kind} {self.servers or '-'}{' ✗' * self.misses_bound}"

    @classmethod
    def parse(cls, text: str) -> "Result":
        match = re.fullmatch(rf"({'|'.join(CLASSES)}) (-|[a-zA-Z]+)( ✗)?", text)
        if not match:
            raise ValueError(f"invalid result '{text}' in {FILE}; the top of that file describes the format")
        return cls(match[1], match[2].strip("-"), bool(match[3]))


def classify(row: Row, figures: Mapping[str, float]) -> Result:
    """Returns the result of `row` on one side, which has these `figures` by the name of their measure."""
    if figures[f"{row.name}: failed in all"] <= max(row.pool.rate or 0, 1):
        kind = "ok"
    else:
        kind = "recovers" if figures[f"{row.name}: failed in the end"] <= FINAL_FAILURES else "never"
    # The origin records at most one request a second.
    threshold = IN_USE_SHARE * (END_S - SETTLED_S) * min((row.pool.rate or 0) / len(row.pool.members), 1)
    servers = "".join(letter for letter in row.letters.values() if figures[f"{row.name}: uses {letter}"] >= threshold)
    if not row.bound:
        return Result(kind, servers)
    value = figures[row.bound.name]
    return Result(kind, servers, value < row.bound.at_least or row.bound.factor is not None and value > row.bound.plus)


def rank(row: Row, result: Result) -> tuple[int, bool, int]:
    """Orders results by the class, then by the bound, and then by the servers that are wrongly in or out of use."""
    wrong = 0
    for host, letter in row.letters.items():
        if host in row.unwanted:
            wrong += letter in result.servers
        elif host not in row.faulty and letter.islower():
            wrong += letter not in result.servers
    return CLASSES.index(result.kind), result.misses_bound, wrong


@dataclasses.dataclass
class Entry:
    """One line of the record. A cell has several results if the phases of the probes decide between them."""

    cells: dict[str, list[Result]] = dataclasses.field(default_factory=lambda: {column: [] for column in ALL_COLUMNS})
    reason: str = ""

    def list_better_controls(self, row: Row) -> list[str]:
        """Returns the columns whose worst result is better than this build's."""
        worst = self.find_worst(row)
        return [column for column in worst if column in COLUMNS and THIS_COLUMN in worst and worst[column] < worst[THIS_COLUMN]]

    def list_worse_examples(self, row: Row) -> list[str]:
        """Returns the examples whose worst result is worse than that of this build's module."""
        worst = self.find_worst(row)
        return [column for column in worst if column in EXAMPLE_COLUMNS and worst[column] > worst[THIS_COLUMN]]

    def find_worst(self, row: Row) -> dict[str, tuple[int, bool, int]]:
        return {column: max(rank(row, result) for result in results) for column, results in self.cells.items() if results}


class Record:
    """The text before the first table is written by hand, and so are the reasons."""

    def __init__(self) -> None:
        self.introduction, _, tables = FILE.read_text().partition("\n## ")
        # The entries by their proxy and the name of their row.
        self.entries: dict[tuple[str, str], Entry] = {}
        for section in filter(None, tables.split("\n## ")):
            title, _, header, _, *lines = section.strip().splitlines()
            for line in lines:
                cells = dict(zip(*([cell.strip() for cell in text.split("|")[1:-1]] for text in (header, line)), strict=True))
                results = {column: [*map(Result.parse, filter(None, cells.get(column, "").split(" / ")))] for column in ALL_COLUMNS}
                self.entries[title.partition(":")[0], cells["situation"].partition(": ")[0]] = Entry(results, cells["reason"])

    @staticmethod
    def key_of(row: Row) -> tuple[str, str]:
        """Marks a named row of an upgrade, because another play can have the same row."""
        is_marked = row.definition.is_named and row.definition.play.is_upgrade
        return row.proxy, f"{row.name} (upgrade)" if is_marked else row.name

    def find(self, row: Row) -> Entry:
        return self.entries.setdefault(self.key_of(row), Entry())

    def render(self, rows: Sequence[Row]) -> str:
        """Returns the file with exactly these `rows`."""
        text = self.introduction
        for proxy in dict.fromkeys(row.proxy for row in rows):
            for is_named in (True, False):
                selected = [row for row in rows if row.proxy == proxy and row.definition.is_named == is_named]
                columns = ALL_COLUMNS if any(row.examples for row in selected) else COLUMNS
                text += f"\n## {proxy}: {'named' if is_named else 'generated'} rows\n\n{render_line(['situation', *columns, 'reason'])}"
                text += render_line(["---"] * (len(columns) + 2)) + "".join(self.render_row(row, columns) for row in selected)
        return text

    def render_row(self, row: Row, columns: Sequence[str]) -> str:
        entry = self.find(row)
        cells = (" / ".join(map(str, sorted(entry.cells[column], key=lambda result: (rank(row, result), result)))) for column in columns)
        return render_line([": ".join(filter(None, [self.key_of(row)[1], row.bound_text])), *cells, entry.reason])

    def list_problems(self, rows: Iterable[Row]) -> list[str]:
        problems = []
        for row in rows:
            entry = self.find(row)
            name = ", ".join(self.key_of(row))
            if missing := [column for column in (*COLUMNS, *row.examples) if not entry.cells[column]]:
                problems.append(f"{name}: no result for {' and '.join(missing)}; play it with --with-release --record")
            elif worse := entry.list_worse_examples(row):
                problems.append(f"{name}: {' and '.join(worse)} must be as good as the module; repair that")
            elif (better := entry.list_better_controls(row)) and not entry.reason:
                problems.append(f"{name}: worse than {' and '.join(better)}; repair that, or give a reason in {FILE.name}")
            elif entry.reason and not better:
                problems.append(f"{name}: no control is better; remove the reason from {FILE.name}")
        return problems


def render_line(cells: Sequence[str]) -> str:
    return f"| {' | '.join(cells)} |\n"
