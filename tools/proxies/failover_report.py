"""The bounds, the table and the chart of the failover benchmark."""

from collections.abc import Sequence
from html import escape
from typing import Any

Cell = dict[str, Any]

SIDES = ("watchfire", "control")
COLOURS = {"watchfire": "#d9480f", "control": "#868e96"}
TITLE_WIDTH, COLUMN_WIDTH, BAR_WIDTH, ROW_HEIGHT, TOP = 450, 130, 90, 26, 74


def during_fault(cell: Cell, side: str, count: str = "failed") -> int:
    return int(cell[side]["detection"][count] + cell[side]["settled"][count])


def misses(cell: Cell) -> list[str]:
    """Returns the bounds that Watchfire misses in `cell`."""
    ours, control = cell["watchfire"], cell["control"]
    limit = during_fault(cell, "control") + cell["allowance"]
    is_missed = {
        "healthy": ours["healthy"]["failed"] > control["healthy"]["failed"],
        "settled": ours["settled"]["failed"] > control["settled"]["failed"],
        "fault": during_fault(cell, "watchfire") > limit,
        "recovery": ours["recovery"]["failed"] > control["recovery"]["failed"] + cell["allowance"],
    }
    if cell["lag_limit_s"] is not None:
        is_missed["lag"] = ours["last_failure_s"] > control["last_failure_s"] + cell["lag_limit_s"]
    if cell["is_random"]:
        failed, alone = (during_fault(cell, side) for side in SIDES)
        # The difference of two equal Poisson counts rarely exceeds three standard deviations.
        limit = alone - 1 if cell["must_improve"] else alone + 3 * (failed + alone) ** 0.5
        is_missed = {"fault": failed > limit}
    return [bound for bound, missed in is_missed.items() if missed and cell["is_bounded"]]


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
        result = f"MISSED: {', '.join(misses(cell))}" if misses(cell) else result
        rows.append([cell["fault"], cell["proxy"], str(cell["sent"]), *pairs, result])
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    rows.insert(1, ["-" * width for width in widths])
    lines = (" | ".join(map(str.ljust, row, widths)) for row in rows)
    return "\n".join(f"| {line} |" for line in lines) + "\n\nEach pair is Watchfire / the proxy alone."


def chart(cells: Sequence[Cell]) -> str:
    """Returns an SVG image with one pair of bars for each cell."""
    titles = list(dict.fromkeys(cell["title"] for cell in cells))
    proxies = list(dict.fromkeys(cell["proxy"] for cell in cells))
    width, height = TITLE_WIDTH + COLUMN_WIDTH * len(proxies), TOP + ROW_HEIGHT * len(titles) + 8

    def text(x: float, y: float, content: str, style: str = "") -> str:
        return f'<text x="{x:.0f}" y="{y:.0f}" {style}>{escape(content)}</text>'

    def bar(x: float, y: float, length: float, side: str) -> str:
        return f'<rect x="{x}" y="{y}" width="{length:.1f}" height="9" fill="{COLOURS[side]}"/>'

    bold = 'font-weight="bold"'
    parts = [
        f'<rect width="{width}" height="{height}" fill="white"/>',
        text(8, 22, "Share of client requests that fail during a fault", f'{bold} font-size="15"'),
        bar(8, 34, 18, "watchfire") + text(32, 43, "with Watchfire"),
        bar(140, 34, 18, "control") + text(164, 43, "the proxy alone"),
        *(text(TITLE_WIDTH + COLUMN_WIDTH * n, TOP - 8, it, bold) for n, it in enumerate(proxies)),
    ]
    for row, title in enumerate(titles):
        y = TOP + ROW_HEIGHT * row
        if row % 2 == 0:
            parts.append(f'<rect y="{y}" width="{width}" height="{ROW_HEIGHT}" fill="#f1f3f5"/>')
        parts.append(text(8, y + 17, title))
    for cell in cells:
        x = TITLE_WIDTH + COLUMN_WIDTH * proxies.index(cell["proxy"])
        for index, side in enumerate(SIDES):
            y = TOP + ROW_HEIGHT * titles.index(cell["title"]) + 3 + 11 * index
            share = during_fault(cell, side) / cell["sent"]
            label = text(x + share * BAR_WIDTH + 4, y + 8, f"{share:.0%}", 'font-size="10"')
            parts.append(bar(x, y, max(1, share * BAR_WIDTH), side) + label)
    head = f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}"'
    return "\n".join([f'{head} font-family="sans-serif" font-size="12">', *parts, "</svg>\n"])
