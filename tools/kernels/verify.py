"""Compares the observations of one run with the results that its scenario must have."""

from collections import defaultdict
from typing import Any

import plan
from plan import Origin, Scenario

Json = dict[str, Any]

NOT_MEASURED = "probes_not_measured_"


def find_failures(scenario: Scenario, backend: str, observed: Json) -> list[str]:
    """Returns a message for each unmet expectation. `backend` is the value of `probe.backend`."""
    if "error" in observed:
        return [observed["error"]]
    origins = plan.list_origins(scenario)
    return [
        *agent_failures(plan.BACKENDS[backend], origins, observed),
        *verdict_failures(origins, observed["origins"]),
        *connection_failures(origins, observed),
        *packet_failures(observed["packets"]),
    ]


def agent_failures(expected: str, origins: list[Origin], observed: Json) -> list[str]:
    failures = []
    if observed["backend"] != expected:
        failures.append(f"the backend is {observed['backend']} instead of {expected}")
    if (observed["rings"] > 0) != (observed["backend"] == "io_uring"):
        failures.append(
            f"the agent reports {observed['backend']} but has {observed['rings']} io_uring rings"
        )
    if observed["restarts"]:
        failures.append(f"systemd restarted the agent {observed['restarts']} times")
    if observed["unit_result"] != "success":
        failures.append(f"the unit stopped with the result {observed['unit_result']}")
    allowed = {NOT_MEASURED + origin.reason for origin in origins}
    for counter, count in observed["counters"].items():
        if counter.startswith(NOT_MEASURED) and counter not in allowed:
            failures.append(f"{count} probes were not measured: {counter[len(NOT_MEASURED) :]}")
    return failures


def verdict_failures(origins: list[Origin], table: Json) -> list[str]:
    """Returns one message for each distinct problem, with the origins that have it."""
    problems = defaultdict(list)
    for origin in origins:
        verdict, reason, probes = table.get(origin.name, ("missing", "not in the table", []))
        if verdict != origin.verdict:
            problem = f"{verdict} ({reason}) instead of {origin.verdict}"
        elif set(probes) != {origin.reason}:
            problem = f"probe results {sorted(set(probes))} instead of only {origin.reason}"
        else:
            continue
        problems[problem].append(origin.name)
    return describe(problems)


def connection_failures(origins: list[Origin], observed: Json) -> list[str]:
    """Verifies from the origins' side how the probes open, reuse and close their connections."""
    events = observed["events"]
    problems = defaultdict(list)
    for origin in origins:
        keys = origin.keys
        if origin.verdict != "up":
            continue
        if keys.get("half_open") is False and "accepted full-open" not in events:
            problems["the TCP handshake never completed"].append(origin.name)
        elif keys.get("connection") == "reuse":
            if f"reuse {keys['path']}" not in events:
                problems["the connection was never reused"].append(origin.name)
        elif keys["kind"] == "http":
            close = keys.get("close", "reset")
            if f"{close} {keys['path']}" not in events:
                problems[f"no connection ended with a {close}"].append(origin.name)
            if f"late close {keys['path']}" in events:
                problems["the connection stayed open after the probe"].append(origin.name)
    failures = describe(problems)
    if accepted := events.get("accepted half-open"):
        failures.append(f"the origin's application accepted {accepted} half-open probes")
    return failures


def packet_failures(packets: dict[str, int]) -> list[str]:
    if not packets:
        return ["the guest reported no packet counters"]
    problems = defaultdict(list)
    for counter, count in packets.items():
        flow, label = counter.split(":")
        if label == "sent" and count == 0:
            problems["no packets were sent"].append(flow)
        elif label != "sent" and count > 0:
            problems[f"packets with the wrong {label}"].append(f"{flow} ({count})")
    return describe(problems)


def describe(problems: dict[str, list[str]]) -> list[str]:
    return [f"{problem}: {', '.join(affected)}" for problem, affected in problems.items()]
