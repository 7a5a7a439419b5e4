#!/usr/bin/env python3
"""Draws avoidable failures and probes, relative to HAProxy alone, as an SVG image on standard output."""

import argparse
import json
from pathlib import Path

PANELS = {
    "avoidable_s": "Avoidable failed requests",
    "steady_probes": "Probes in the steady state",
    "incident_probes": "Probes during incidents",
}
ROWS = {"HAProxy alone": "#868e96", "Watchfire, same settings": "#f08c00", "Watchfire, init --fast": "#d9480f"}
LABEL_WIDTH, PANEL_WIDTH, BAR_WIDTH, ROW_HEIGHT, TOP = 180, 220, 160, 28, 66


def read_ratios(path: Path) -> tuple[int, dict[str, float]]:
    """Returns the number of seeds in the simulator's result, and its ratio for each panel."""
    result = json.loads(path.read_text())
    pairs = {key: result["totals"][key] for key in PANELS}
    return result["seeds"], {key: pair["watchfire"] / pair["control"] for key, pair in pairs.items()}


def draw(seeds: int, rows: list[dict[str, float]]) -> str:
    width, height = LABEL_WIDTH + PANEL_WIDTH * len(PANELS), TOP + ROW_HEIGHT * len(ROWS) + 8
    title = f"Simulated: {seeds:,} generated incidents on 16 servers, relative to HAProxy with its default checks"
    font = 'font-family="sans-serif" font-size="13"'
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}" {font}>',
        f'<rect width="{width}" height="{height}" fill="white"/>',
        f'<text x="8" y="22" font-weight="bold">{title}</text>',
    ]
    for column, heading in enumerate(PANELS.values()):
        parts.append(f'<text x="{LABEL_WIDTH + column * PANEL_WIDTH}" y="{TOP - 10}">{heading}</text>')
    for row, ((label, colour), ratios) in enumerate(zip(ROWS.items(), rows, strict=True)):
        y = TOP + row * ROW_HEIGHT
        parts.append(f'<text x="8" y="{y + 15}">{label}</text>')
        for column, key in enumerate(PANELS):
            x, bar = LABEL_WIDTH + column * PANEL_WIDTH, round(BAR_WIDTH * ratios[key])
            parts.append(f'<rect x="{x}" y="{y}" width="{bar}" height="20" fill="{colour}"/>')
            parts.append(f'<text x="{x + bar + 6}" y="{y + 15}">{ratios[key]:.2g}</text>')
    return "\n".join([*parts, "</svg>"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for settings in ("defaults", "recommended"):
        parser.add_argument(settings, type=Path, help=f"the output of incidents --json --settings {settings}")
    args = parser.parse_args()
    (seeds, same), (other_seeds, fast) = read_ratios(args.defaults), read_ratios(args.recommended)
    if seeds != other_seeds:
        parser.error(f"the results have {seeds} and {other_seeds} seeds; run both with the same --seeds")
    print(draw(seeds, [dict.fromkeys(PANELS, 1.0), same, fast]))


if __name__ == "__main__":
    main()
