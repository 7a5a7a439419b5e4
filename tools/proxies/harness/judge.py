"""Turns the records of a run into readings, and decides whether they keep their bounds."""

import collections
import dataclasses
import itertools
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from proxies.harness.scenario import ALONE, OURS, Measure

# The proxy alone shares a failure if one of its own requests fails within this time.
SHARED_WITHIN_S = 1
# A build may exceed a release by this factor, in addition to the bound's constant, because their phases differ.
RELEASE_FACTOR = 1.25


class Record(NamedTuple):
    figure: str
    at: float
    side: str
    subject: str
    detail: str


@dataclasses.dataclass
class Reading:
    measure: Measure
    # The figure of each side.
    values: dict[str, float]


class Violation(NamedTuple):
    name: str
    text: str


def read(measure: Measure, began: float, records: Iterable[Record], sides: Sequence[str]) -> Reading:
    """Evaluates `measure` for an event that `began` at that time."""
    figures = measure.figures.split()
    by_side = collections.defaultdict(list)
    for record in records:
        if record.figure in figures and measure.detail in record.detail:
            by_side[record.side].append(record._replace(at=record.at - began))
    return Reading(measure, {side: reduce(measure, side, by_side[side], by_side[ALONE]) for side in sides})


def reduce(measure: Measure, side: str, records: Sequence[Record], control: Sequence[Record]) -> float:
    inside = [record for record in records if measure.start_s <= record.at < measure.end_s]
    value: float = len(inside)
    match measure.reduction:
        case "distinct":
            value = len({record.detail for record in inside})
        case "sum":
            value = sum(float(record.detail) for record in inside)
        case "last":
            value = max((record.at for record in inside), default=0)
        case "unshared":
            value = sum(all(abs(record.at - other.at) > SHARED_WITHIN_S for other in control) for record in inside)
        case "scheduled" if side == ALONE:
            value += count_delayed_probes(inside)
    return value / measure.divisor


def count_delayed_probes(probes: Sequence[Record]) -> float:
    """Returns the further probes that a proxy could have sent, because it counts an interval from the end of a probe."""
    further = 0.0
    for host in {probe.subject for probe in probes}:
        times = sorted(probe.at for probe in probes if probe.subject == host)
        gaps = sorted(later - earlier for earlier, later in itertools.pairwise(times))
        # The ends of the period also cut each schedule at another phase on the two sides.
        further += 1 + sum(gap / gaps[len(gaps) // 4] - 1 for gap in gaps if gaps[len(gaps) // 4] < gap < 2 * gaps[len(gaps) // 4])
    return further


def add_up(readings: Iterable[Reading]) -> dict[str, Reading]:
    """Returns the sum of the readings of each name. The constants of their bounds add up too."""
    sums: dict[str, Reading] = {}
    for reading in readings:
        total = sums.setdefault(reading.measure.name, Reading(dataclasses.replace(reading.measure, plus=0), {}))
        total.measure.plus += reading.measure.plus
        for side, value in reading.values.items():
            total.values[side] = total.values.get(side, 0) + value
    return sums


def judge(readings: Iterable[Reading]) -> list[Violation]:
    """Returns each bound that this build misses against the proxy alone or against a release."""
    violations = []
    for name, reading in add_up(readings).items():
        bound = reading.measure
        ours = reading.values[OURS]
        if ours < bound.at_least:
            violations.append(Violation(name, f"{name}: {ours:.4g} is less than {bound.at_least:.4g}"))
        if bound.factor is None or bound.needs_lossless_control and reading.values[ALONE]:
            continue
        for side, theirs in reading.values.items():
            factor = bound.factor if side == ALONE else max(bound.factor, RELEASE_FACTOR)
            plus = bound.plus if side == ALONE else max(bound.plus, 0)
            # The difference of two equal Poisson counts has the variance of their sum.
            limit = factor * theirs + plus + bound.sigmas * abs(ours + theirs) ** 0.5
            if side != OURS and ours > limit:
                control = "the proxy alone" if side == ALONE else f"{side}, so this is a regression"
                violations.append(Violation(name, f"{name}: {ours:.4g} exceeds {limit:.4g}, against {theirs:.4g} with {control}"))
    return violations
