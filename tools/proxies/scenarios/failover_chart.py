"""The table and the chart of the failover benchmark."""

from collections.abc import Sequence
from typing import Any

from proxies.harness.scenario import ALONE, OURS
from proxies.scenarios.svg import BOLD, bar, document, stripe, text

Cell = dict[str, Any]

SIDES = ("watchfire", "control")
TITLE_WIDTH, COLUMN_WIDTH, LABEL_WIDTH, BAR_WIDTH, ROW_HEIGHT, TOP = 290, 150, 62, 76, 30, 82
# The chart's rows include the fault in which Watchfire does worst with each proxy.
CHARTED = {
    "refuses": "An origin refuses connections",
    "hangs": "An origin hangs",
    "503": "An origin answers 503",
    "restart": "An origin restarts, with a long interval",
    "90-drop": "90 % of the origins drop packets",
    "server-dropped": "An origin drops one server's packets",
    "loss-one-origin": "30 % packet loss, with a single origin",
    "agents-start-unchecked": "The agents start with an outdated table",
    "partition-fails": "503 while the server has no peers",
    "agent-killed-fails": "503 while the agent is dead",
    "agent-hangs-recovers": "Origins swap states while the agent hangs",
    "sync-hangs-recovers": "The same while the sync process hangs",
}


def during_fault(cell: Cell, side: str, count: str = "failed") -> int:
    return int(cell[side]["detection"][count] + cell[side]["settled"][count])


def table(cells: Sequence[Cell]) -> str:
    """Returns a Markdown table. Each pair of figures is Watchfire's, then the control's."""
    rows = [
        ["Fault", "Proxy", "Sent", "Failed", "Slow", "Last failure (s)", "Failed once settled", "Failed in recovery"]
        + ["Slow in recovery", "Probes/s when healthy", "Probes in the fault", "Result"]
    ]
    for cell in cells:
        figures = [
            [during_fault(cell, side), during_fault(cell, side, "slow")]
            + [cell[side]["last_failure_s"], cell[side]["settled"]["failed"]]
            + [cell[side]["recovery"]["failed"], cell[side]["recovery"]["slow"]]
            + [cell[side]["healthy_probes_per_origin_s"], cell[side]["fault_probes"]]
            for side in SIDES
        ]
        pairs = [f"{ours} / {control}" for ours, control in zip(*figures, strict=True)]
        result = "ok" if cell["is_bounded"] else "no fallback"
        result = f"MISSED: {', '.join(cell['misses'])}" if cell["misses"] else result
        rows.append([cell["fault"], cell["proxy"], str(cell["sent"]), *pairs, result])
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    rows.insert(1, ["-" * width for width in widths])
    lines = (" | ".join(map(str.ljust, row, widths)) for row in rows)
    return "\n".join(f"| {line} |" for line in lines) + "\n\nEach pair is Watchfire / the proxy alone."


def chart(cells: Sequence[Cell]) -> str:
    """Returns an SVG image with one pair of bars for each cell of the `CHARTED` faults, or else of all faults."""
    measured = {cell["fault"] for cell in cells}
    faults = [fault for fault in CHARTED if fault in measured] or sorted(measured)
    proxies = list(dict.fromkeys(cell["proxy"] for cell in cells))
    width, height = TITLE_WIDTH + COLUMN_WIDTH * len(proxies), TOP + ROW_HEIGHT * len(faults) + 8

    parts = [
        text(8, 22, "Failed client requests during each fault, in percent", f'{BOLD} font-size="15"'),
        bar(8, 36, 18, 9, OURS) + text(32, 45, "with Watchfire (first number)"),
        bar(230, 36, 18, 9, ALONE) + text(254, 45, "the proxy alone (second number)"),
        *(text(TITLE_WIDTH + COLUMN_WIDTH * n + LABEL_WIDTH, TOP - 8, it, BOLD) for n, it in enumerate(proxies)),
    ]
    for row, fault in enumerate(faults):
        y = TOP + ROW_HEIGHT * row
        if row % 2 == 0:
            parts.append(stripe(y, ROW_HEIGHT))
        parts.append(text(8, y + 19, CHARTED.get(fault, fault)))
        for cell in (it for it in cells if it["fault"] == fault):
            x = TITLE_WIDTH + COLUMN_WIDTH * proxies.index(cell["proxy"]) + LABEL_WIDTH
            shares = {side: during_fault(cell, side) / cell["sent"] for side in SIDES}
            label = " / ".join(f"{share * 100:.0f}" for share in shares.values())
            parts.append(text(x - 6, y + 19, label, 'text-anchor="end"'))
            for index, (side, share) in enumerate(zip((OURS, ALONE), shares.values(), strict=True)):
                parts.append(bar(x, y + 5 + 11 * index, max(1, share * BAR_WIDTH), 9, side))
    return document(width, height, 12, parts)
