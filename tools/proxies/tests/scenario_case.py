"""Plays a scenario of the harness as a test."""

import dataclasses
import math
import os

from proxies.harness.campaign import Campaign
from proxies.harness.scenario import OURS, Scenario


def assert_passes(scenario: Scenario) -> dict[str, float]:
    """Returns this build's figures. Tests share the machine, so their bounds must hold on a busy one."""
    suffix = "-debian-13" if "DEBIAN_ROOT" in os.environ else ""
    outcome = Campaign().play(dataclasses.replace(scenario, stall_s=math.inf), suffix)
    assert not outcome.violations, "\n".join([*(violation.text for violation in outcome.violations), str(outcome.file)])
    return {name: values[OURS] for name, values in outcome.values.items()}
