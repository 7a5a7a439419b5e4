"""The steps of an operator's day, their generator, and the bound that Watchfire must keep."""

import asyncio
import contextlib
import dataclasses
import os
import random
import time
from collections.abc import Sequence
from typing import Any

import traffic
from edge import TENANT_USER, Edge, Service, replace_file
from fronts import (
    FRONTS,
    INTERVAL_S,
    ORIGIN_PORT,
    Envoy,
    Front,
    Haproxy,
    Varnish,
    Version,
)
from sandbox import wait_until

# A request that the proxy alone serves may fail only until this long after its check could have changed twice.
MARGIN_S = 2
# The proxy alone counts as serving unless one of its requests fails within this time.
WINDOW_S = 1
SETTLE = "wait"
# An origin that has just restarted passes its probes, but answers its clients with this status.
WARMING_UP = 425
RATE = 8
HOSTS = [f"10.20.0.{n}" for n in range(1, 5)]
PATHS = "abc"
# One in this many sequences ends with a burst of reloads.
BURST_SEEDS = 25


def generate(seed: int, length: int) -> list[str]:
    """Returns steps, each of which names a method of `Day` and its arguments."""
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


class Day:
    """Each of the `proxies` with Watchfire and alone, under equal traffic."""

    first_version = Version()

    def __init__(self, stack: contextlib.ExitStack, proxies: Sequence[str]) -> None:
        self.edge = Edge(stack)
        self.retired: set[str] = set()
        self.origins = {host: self.start_origin(host, ORIGIN_PORT) for host in HOSTS}
        self.version = self.first_version
        self.loads = [self.version]
        self.fronts: list[Front] = []
        for proxy in proxies:
            for has_watchfire in (True, False):
                front = FRONTS[proxy](self.edge, 8000 + len(self.fronts), has_watchfire)
                self.fronts.append(front)
                front.write(self.version)
                if has_watchfire:
                    front.adopt(self.version)
        self.prepare()
        for front in self.fronts:
            front.start()
        self.edge.configure('[tenants.default]\ninterval_min = "400ms"')
        self.edge.start_agent()
        self.wait_for_takeover()
        self.failures: dict[Front, list[float]] = {front: [] for front in self.fronts}
        # The proxies that have sent a request to an origin that was warming up.
        self.hasty: set[Front] = set()

    def prepare(self) -> None:
        """Runs before the first process starts."""

    def start_origin(self, host: str, port: int) -> traffic.Origin:
        origin = traffic.Origin(host, port)
        origin.answer_probe = lambda head: 404 if head.split()[1].decode() in self.retired else None
        self.edge.stack.callback(origin.close)
        return origin

    def wait_for_takeover(self) -> None:
        wait_until("the takeover", lambda: not any(front.checked_servers() for front in self.fronts[::2]), 0.2)

    async def send_requests(self) -> None:
        async def send(front: Front) -> None:
            began = time.monotonic()
            response = await traffic.request(front.port, 0)
            if not response.origin or await asyncio.to_thread(front.fails_on_old_connection):
                self.failures[front].append(began)
            if response.status == str(WARMING_UP):
                self.hasty.add(front)

        async with asyncio.TaskGroup() as tasks:
            while True:
                for front in self.fronts:
                    tasks.create_task(send(front))
                await asyncio.sleep(1 / RATE)

    def play(self, steps: Sequence[str]) -> tuple[int, str] | None:
        """Returns the number of steps that lead to the first violation, and its description."""
        sending = asyncio.run_coroutine_threadsafe(self.send_requests(), traffic.loop)
        self.edge.stack.callback(sending.cancel)
        changed = time.monotonic()
        for count, step in enumerate([*steps, SETTLE], start=1):
            name, *arguments = step.split()
            violation = getattr(self, name)(*arguments)
            if name == "wait":
                violation = self.find_failure(changed + self.bound_s(), self.fronts[::2])
            else:
                changed = time.monotonic()
            if violation:
                return count, violation
        return None

    def bound_s(self) -> float:
        return max(version.change_s for version in self.loads[-2:]) + MARGIN_S

    def find_failure(self, since: float, fronts: Sequence[Front]) -> str | None:
        """Describes a request after `since` that failed in one of `fronts`, but not in the same proxy alone."""
        for ours in fronts:
            alone = self.fronts[self.fronts.index(ours) + 1]
            for failed in self.failures[ours]:
                is_shared = any(abs(failed - other) <= WINDOW_S for other in self.failures[alone])
                if since < failed < time.monotonic() - WINDOW_S and not is_shared:
                    return f"{ours.name} failed a request {failed - since:.1f} s after it should have settled"
        return None

    def deploy(self, method: str) -> str | None:
        """Restarts the loaded origins in turn, with or without a maintenance. Returns a violation."""
        self.restore_paths()
        for host in HOSTS:
            self.origin(host, "200")
        self.wait(str(self.bound_s()))
        loaded = self.loads[-1]
        began = time.monotonic()
        judged = [front for front in self.fronts[::2] if isinstance(front, Haproxy | Varnish)]
        for index, host in enumerate(loaded.hosts):
            if method == "maintenance":
                self.set_maintenance(index, True)
            self.origin(host, "503")
            time.sleep(loaded.change_s + 0.5)
            if method == "restart" and loaded.rise > 1:
                # No check can count `rise` passes in this time.
                self.origins[host].client_status = WARMING_UP
                self.origins[host].status = 200
                time.sleep((loaded.rise - 1.5) * INTERVAL_S)
            self.origin(host, "200")
            # HAProxy uses a server as soon as its maintenance ends.
            if method == "restart" or not all(isinstance(front, Haproxy) for front in judged):
                time.sleep(loaded.change_s + 0.5)
            if method == "maintenance":
                self.set_maintenance(index, False)
        time.sleep(2 * WINDOW_S)
        for front in self.hasty.intersection(judged):
            return f"{front.name} used an origin before its `rise`"
        return self.find_failure(began, judged) if method == "maintenance" else None

    def set_maintenance(self, index: int, begins: bool) -> None:
        for front in self.fronts:
            front.set_maintenance(index, begins)
        # The requests that are under way must end before the origin stops.
        time.sleep(0.2 * begins)

    def repair(self) -> None:
        """Ends every problem, after which Watchfire must replace the proxies' checks again."""
        self.restore_paths()
        for host in HOSTS:
            self.origin(host, "200")
        self.start("agent")
        self.start("sync")
        self.version = self.first_version
        self.rewrite()
        self.reload()
        self.wait("1")
        self.wait_for_takeover()
        for front in self.fronts[::2]:
            if isinstance(front, Varnish):
                wait_until("the active VCL", front.is_seen_as_active, 0.2)

    def edit(self, **changes: Any) -> None:
        self.version = dataclasses.replace(self.version, **changes)
        for front in self.fronts:
            front.write(self.version)

    def wait(self, seconds: str = "") -> None:
        time.sleep(float(seconds or self.bound_s() + 2 * WINDOW_S))

    def rewrite(self) -> None:
        self.edit()

    def path(self, letter: str) -> None:
        self.edit(path=f"/health?{letter}")

    def hosts(self, *hosts: str) -> None:
        self.edit(hosts=hosts)

    def timing(self, rise: str, fall: str, down_interval_s: str) -> None:
        self.edit(rise=int(rise), fall=int(fall), down_interval_s=float(down_interval_s))

    def toggle(self, field: str) -> None:
        self.edit(**{field: not getattr(self.version, field)})

    def rollback(self) -> None:
        self.version = self.loads[-2:][0]
        self.rewrite()

    def mode(self, mode: str) -> None:
        self.version = dataclasses.replace(self.version, mode=int(mode, 8))
        for front in self.fronts:
            front.file.chmod(self.version.mode)

    def owner(self, user: str) -> None:
        self.version = dataclasses.replace(self.version, owner=int(user))
        for front in self.fronts:
            os.chown(front.file, int(user), int(user))

    def reload(self) -> None:
        self.loads.append(self.version)
        for front in self.fronts:
            front.reload()

    def rejected_reload(self) -> None:
        self.edit(is_invalid=True)
        for front in self.fronts:
            front.reload(is_invalid=True)
        self.edge.command("reload", "--loaded-by", "nginx")
        self.edit(is_invalid=False)

    def partly_rejected_reload(self) -> None:
        self.version = dataclasses.replace(self.version, is_partly_invalid=True)
        for front in self.fronts:
            if isinstance(front, Envoy):
                front.write(self.version)
                front.reload()
        # The agent must read the file before the operator corrects it.
        self.wait("2")
        self.edit(is_partly_invalid=False)

    def hot_restart(self) -> None:
        self.loads.append(self.version)
        for front in self.fronts:
            front.hot_restart()

    def reload_many_times(self) -> None:
        self.loads.append(self.version)
        for front in self.fronts:
            front.reload_many_times()

    def restart_proxies(self) -> None:
        self.loads.append(self.version)
        for front in self.fronts:
            front.service.stop()
            front.start()

    def watchfire_reload(self) -> None:
        self.edge.command("reload")

    def services(self, process: str) -> list[Service]:
        syncs = [front.sync for front in self.fronts[::2] if isinstance(front, Haproxy)]
        return [self.edge.agent] if process == "agent" else syncs

    def stop(self, process: str) -> None:
        for service in self.services(process):
            service.stop()

    def start(self, process: str) -> None:
        for service in self.services(process):
            service.start()

    def tenant_file(self) -> None:
        """Lets a tenant define the loaded servers of the operator with a check that fails."""
        text = "".join(
            f'[[origin]]\nname = "{prefix}{n}"\naddress = "{host}:8080"\nexpect = "204"\ninterval = "500ms"\n'
            for n, host in enumerate(self.loads[-1].hosts)
            for prefix in ("shop/s", "web")
        )
        replace_file(self.edge.config.parent / "origins.d/tenant.toml", text, owner=TENANT_USER)

    def origin(self, host: str, status: str) -> None:
        self.origins[host].status = self.origins[host].client_status = int(status)

    def retire(self, letter: str) -> None:
        self.retired.add(f"/health?{letter}")

    def retire_unused(self) -> None:
        loaded = self.loads[-1]
        used = Haproxy.VARIABLE_PATH if loaded.uses_variable else loaded.path
        self.retired = {f"/health?{letter}" for letter in PATHS} - {used}

    def restore_paths(self) -> None:
        self.retired = set()
