"""Plays small situations side by side, and compares their results with tools/proxies/routing/RECORD.md."""

import json
from collections.abc import Sequence

from proxies.fixtures.builds import RELEASE, RELEASE_COMMIT
from proxies.harness.campaign import Campaign, Outcome, create_parser, report
from proxies.harness.scenario import ALONE, OURS, PROXIES
from proxies.routing import named, one_server, pairs, tries
from proxies.routing.record import (
    ALONE_COLUMN,
    FILE,
    THIS_COLUMN,
    Record,
    Result,
    classify,
)
from proxies.routing.row import (
    EXAMPLE_COLUMNS,
    Definition,
    Row,
    arrange,
    create_scenario,
)

# The column of each side.
SIDES = {ALONE: ALONE_COLUMN, OURS: THIS_COLUMN, RELEASE_COMMIT: RELEASE} | {name: name for name in EXAMPLE_COLUMNS}


def list_definitions() -> list[Definition]:
    return named.DEFINITIONS + [definition for proxy in PROXIES for definition in pairs.list_definitions(proxy)]


def list_rows() -> list[Row]:
    """Returns all rows in the order of the record."""
    definitions = list_definitions()
    rows = [row for rows in arrange(definitions).values() for row in rows]
    return sorted(rows, key=lambda row: (PROXIES.index(row.proxy), definitions.index(row.definition)))


def is_in_gate(definition: Definition) -> bool:
    """An upgrade would need the build of a release, and a large POP would need the whole machine.

    All plays of the gate run at once, so it has only one of those that lose routes, and none of `tries.py`
    or `one_server.py`.
    """
    omitted = [named.LARGE_POP, *tries.PLAYS, *one_server.PLAYS, *(play for play in named.LOST_ROUTE if play.proxy != "haproxy")]
    return definition.is_named and not definition.play.is_upgrade and definition.play not in omitted


def read_results(rows: Sequence[Row], outcome: Outcome, columns: dict[str, str]) -> list[tuple[Row, str, Result, float | None]]:
    """Returns the result and the bounded figure of each row in each column that `outcome` has."""
    values = outcome.values
    sides = {side: {name: figures[side] for name, figures in values.items()} for side in columns if side in outcome.result.readings[0].values}
    return [
        (row, columns[side], classify(row, figures), figures[row.bound.name] if row.bound else None)
        for row in rows
        for side, figures in sides.items()
        if side not in EXAMPLE_COLUMNS or side in row.examples
    ]


def main() -> int:
    # Three of the large plays overload two cores.
    parser = create_parser(__doc__, jobs=2)
    parser.add_argument("--gate", action="store_true", help="play the named rows of CI, and judge only their bounds")
    parser.add_argument("--named", action="store_true", help="play only the named rows")
    parser.add_argument("--only", default="", metavar="TEXT", help="play only the plays whose name contains this, such as nginx-reload")
    parser.add_argument("--with-release", action="store_true", help=f"also play release {RELEASE}")
    parser.add_argument("--record", action="store_true", help="replace each result that differs in the record")
    parser.add_argument("--record-both", action="store_true", help="add each result that differs, because it depends on the phases")
    parser.set_defaults(no_shorten=True)
    args = parser.parse_args()
    records = args.record or args.record_both
    if records and (args.build or args.gate or args.named):
        parser.error("the record holds complete plays of this build; omit --build, --gate and --named")
    if args.with_release:
        args.release.append(RELEASE_COMMIT)

    selected = [entry for entry in list_definitions() if (is_in_gate(entry) if args.gate else entry.is_named or not args.named)]
    plays = {play: rows for play, rows in arrange(selected).items() if args.only in play.name}
    if not plays:
        parser.error(f"no play has '{args.only}' in its name; use a part of one of {', '.join(play.name for play in arrange(selected))}")
    campaign = Campaign(args)
    outcomes: dict[str, Outcome] = {}
    with_examples = not args.gate and not args.build
    for is_large in (False, True):
        scenarios = [create_scenario(play, rows, with_examples) for play, rows in plays.items() if (play == named.LARGE_POP) == is_large]
        outcomes |= {outcome.scenario.name: outcome for outcome in campaign.run(scenarios)}
    # The build of a release is compared with its own column.
    columns = SIDES | {OURS: SIDES.get(args.build, THIS_COLUMN)}
    played = [(rows, outcomes[play.name]) for play, rows in plays.items() if play.name in outcomes]
    results = [result for rows, outcome in played for result in read_results(rows, outcome, columns)]

    record = Record()
    lines, differences = [], 0
    for row, column, result, figure in results:
        recorded = record.find(row).cells[column]
        proxy, name = record.key_of(row)
        lines.append({"proxy": proxy, "row": name, "column": column, "result": str(result), "figure": figure, "recorded": [*map(str, recorded)]})
        if result not in recorded:
            differences += 1
            report(f"{proxy}, {name}: {column} has '{result}', and the record has '{' / '.join(map(str, recorded))}'")
            recorded[:] = [*recorded, result] if args.record_both else [result]
        if figure is not None and column == columns[OURS] and not args.json:
            print(f"{figure:8.3g}  {proxy}, {name}: {row.bound_text}")
    if args.json:
        print(json.dumps(lines))
    report(f"{differences} of {len(results)} results differ from {FILE.name}")
    problems = []
    if records:
        rows = list_rows()
        FILE.write_text(record.render(rows))
        problems = record.list_problems(row for row in rows if row.definition.play in plays)
    elif differences and not args.gate:
        problems = ["if the change of routing is intended, repeat the command with --record, and review the diff"]
    started = {outcome.scenario.name for outcome in campaign.outcomes}
    problems += [f"{play.name} was not played within --minutes; allow more time or more --jobs" for play in plays if play.name not in started]
    for problem in problems:
        report(problem)
    return campaign.finish() or int(bool(problems))
