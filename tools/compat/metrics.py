"""Metric families, their types and their labels, from a scrape."""

import re

from surface import Surface, add

# The values of these labels come from a fixed set that queries and alerts select by.
ENUMERATED = {"cause", "op", "outcome", "result", "state", "to", "use", "verdict", "of", "phase"}


def parse(page: str) -> Surface:
    surface: Surface = {}
    for name, kind in re.findall(r"^# TYPE (\S+) (\S+)$", page, re.MULTILINE):
        surface[f"metric {name}"] = kind
    for name, text in re.findall(r"^(\w+)(?:\{(.*)\})? \S+$", page, re.MULTILINE):
        labels = dict(re.findall(r'(\w+)="((?:[^"\\]|\\.)*)"', text))
        surface[f"series {name}"] = "present"
        for label, value in labels.items():
            surface[f"label {name} {label}"] = "present"
            if label in ENUMERATED:
                surface[f"label {name} {label}={value}"] = "present"
        if "outcome" in labels and "result" in labels:
            add(surface, f"reason {labels['outcome']}", labels["result"])
    return surface
