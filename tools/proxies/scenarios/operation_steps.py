"""Draws the steps of an operator's day."""

import random
from collections.abc import Sequence

from proxies.fixtures.edge import TENANT_USER
from proxies.fixtures.zone import HOSTS

INTERVAL_S = 0.5
SETTLE = "wait"
PATHS = "abc"
# One in this many sequences ends with a burst of reloads.
BURST_SEEDS = 25
HEALTHY_MODES = ["fixed", "rotating", "partial", "per_server", "both_families"]


def generate(seed: int, length: int) -> list[str]:
    """Returns steps, each of which names a method of `Script` and its arguments."""
    draw = random.Random(seed)
    steps: list[str] = []
    for _ in range(length):
        path = f"path {draw.choice(PATHS)}"
        edit = draw.choice([path, path, path, f"hosts {' '.join(draw.sample(HOSTS, draw.randint(1, 3)))}"])
        process = draw.choice(["agent", "sync"])
        timing = f"timing {draw.choice([1, 2, 3, 5])} {draw.randint(1, 3)} {draw.choice([0.2, INTERVAL_S, 1.5])}"
        steps += draw.choice(
            [
                [edit, "reload"],
                [edit, "reload", draw.choice([path, "rewrite"])],
                [edit],
                [edit, "watchfire_reload"],
                [edit, "rejected_reload"],
                ["rollback", "reload"],
                [f"mode {draw.choice(['640', '640', '644'])}", *draw.choice([[], [edit, "reload"]])],
                [f"owner {draw.choice([0, TENANT_USER])}", *draw.choice([[], [edit, "reload"]])],
                [f"toggle {draw.choice(['uses_variable', 'exceeds_quota'])}", edit, "reload"],
                ["tenant_file"],
                ["restart_proxies"],
                [f"stop {process}", f"start {process}"],
                [f"stop {process}", edit, "reload", "wait 1.5", "rewrite", f"start {process}"],
                [f"origin {draw.choice(HOSTS)} {draw.choice([200, 503])}"],
                [timing, "reload"],
                [*draw.choice([[], [timing, "reload"]]), f"deploy {draw.choice(['maintenance', 'restart'])}"],
            ]
        )
        retirement = ["retire_unused", SETTLE, "restore_paths"]
        steps += draw.choice([retirement, retirement, [f"retire {draw.choice(PATHS)}", SETTLE], ["wait 0.5"], []])
    return keep_old_versions(seed, steps)


def keep_old_versions(seed: int, steps: Sequence[str]) -> list[str]:
    """Replaces some of the loads in `steps` with ones after which a proxy runs several versions."""
    draw = random.Random(f"versions {seed}")
    varied = []
    is_agent_stopped = False
    for step in steps:
        is_agent_stopped = step == "stop agent" or is_agent_stopped and step != "start agent"
        # Without an agent, nothing checks the hosts of Envoy, so the bound cannot apply.
        if step == "reload" and draw.random() < 0.25 and not is_agent_stopped:
            variant = "hot_restart"
        elif step == "rejected_reload" and draw.random() < 0.7:
            variant = "partly_rejected_reload"
        else:
            varied.append(step)
            continue
        # The new version lacks some hosts, of which one may be failing.
        varied += [f"origin {draw.choice(HOSTS)} 503", f"hosts {' '.join(draw.sample(HOSTS, 2))}", variant, SETTLE]
    return [*varied, "reload_many_times"] if seed % BURST_SEEDS == 0 else varied


def generate_with_dns(seed: int, length: int) -> list[str]:
    """Returns an ordinary day with changes of DNS, which ends with a healthy answer."""
    draw = random.Random(f"dns {seed}")

    def change(modes: Sequence[str]) -> str:
        return f"dns {draw.choice(modes)} {draw.choice([1, 2, 3, 5, 10])} {draw.randrange(1000)}"

    steps = []
    for step in generate(seed, length):
        if step.startswith(("hosts", "retire")):
            steps.append(change([*HEALTHY_MODES, "empty", "unroutable"]))
            steps += draw.choice([[], [f"origin {draw.choice(HOSTS)} {draw.choice([200, 503])}"]])
        # A deployment needs a fixed list of servers.
        if not step.startswith("deploy"):
            steps.append(step)
    return [*steps, SETTLE, change(HEALTHY_MODES)]
