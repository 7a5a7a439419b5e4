"""An operator's day on which the servers are host names, whose DNS answers change."""

import itertools
import random
import re
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path

import day
import traffic
from day import HOSTS, SETTLE, Day
from fronts import INTERVAL_S, Version

# These addresses never fail.
FLEET = [f"10.20.1.{n}" for n in range(1, 25)]
IPV6_HOSTS = ["fd20::1", "fd20::2"]
UNROUTABLE_HOST = "fd21::1"
AGENT_RESOLVER = "127.0.0.2"
HEALTHY_MODES = ["fixed", "rotating", "partial", "per_server", "both_families"]
COUNT_S = 8
# The modes in which the answers stay the same, so that the displayed rate does too.
STEADY_MODES = ["fixed", "per_server", "both_families"]
RATE_TOLERANCE = 0.1


def generate(seed: int, length: int) -> list[str]:
    """Returns an ordinary day with changes of DNS, which ends with a healthy answer."""
    draw = random.Random(f"dns {seed}")

    def change(modes: Sequence[str]) -> str:
        return f"dns {draw.choice(modes)} {draw.choice([1, 2, 3, 5, 10])} {draw.randrange(1000)}"

    steps = []
    for step in day.generate(seed, length):
        if step.startswith(("hosts", "retire")):
            steps.append(change([*HEALTHY_MODES, "empty", "unroutable"]))
            steps += draw.choice([[], [f"origin {draw.choice(HOSTS)} {draw.choice([200, 503])}"]])
        # A deployment needs a fixed list of servers.
        if not step.startswith("deploy"):
            steps.append(step)
    return [*steps, SETTLE, change(HEALTHY_MODES)]


def count_scheduled(times: Sequence[float]) -> int:
    """Returns the number of probes that a proxy would have sent, in place of those at `times`, on an idle machine.

    The proxies count an interval from the end of a probe, so simultaneous sequences lower their rate.
    """
    gaps = [(later - earlier) / INTERVAL_S for earlier, later in itertools.pairwise(times)]
    return len(times) + round(sum(gap - 1 for gap in gaps if 1 < gap < 2))


class DnsDay(Day):
    """The two instances of a proxy share a caching resolver, and the agent has another one."""

    first_version = Version(uses_name=True)

    def prepare(self) -> None:
        Path("/proc/sys/net/ipv6/ip_nonlocal_bind").write_text("1")
        self.named_origins = {
            front: [self.start_origin(host, front.named_port) for host in HOSTS + FLEET + IPV6_HOSTS]
            for front in self.fronts
        }
        self.agent_queries = 0
        self.answer_with(HOSTS[:2])
        stack = self.edge.stack
        stack.enter_context(traffic.zone_server(self.resolve))
        stack.enter_context(traffic.zone_server(self.resolve_for_agent, AGENT_RESOLVER))
        self.edge.configure(f'[resolver]\nnameservers = ["{AGENT_RESOLVER}"]')
        settings = self.edge.home / "resolv.conf"
        settings.write_text("nameserver 127.0.0.1\n")
        subprocess.run(["mount", "--bind", settings, "/etc/resolv.conf"], check=True)
        stack.callback(subprocess.run, ["umount", "/etc/resolv.conf"])

    def answer_with(self, hosts: Sequence[str]) -> None:
        self.listed = hosts
        self.dns("listed", "1", "0")

    def dns(self, mode: str, ttl: str, seed: str) -> None:
        self.zone = mode, int(ttl), seed

    def answer(self, client: str, at: float) -> Sequence[str]:
        mode, ttl, seed = self.zone
        fixed = random.Random(seed).sample(HOSTS, 1 + int(seed) % 3)
        draw = random.Random(f"{seed} {at // ttl}")
        hosts = {
            "listed": self.listed,
            "fixed": fixed,
            "rotating": draw.sample(FLEET, 1),
            "partial": draw.sample(FLEET[:6], 3),
            "per_server": random.Random(f"{seed} {client}").sample(HOSTS, 2),
            "both_families": fixed + IPV6_HOSTS,
            "unroutable": [*fixed, UNROUTABLE_HOST],
            # nginx and Varnish refuse to start without an address.
            "empty": fixed if client in ("nginx", "varnish") else [],
        }[mode]
        # Varnish rejects a name that has several addresses of one family.
        return [*{":" in host: host for host in hosts}.values()] if client == "varnish" else hosts

    def resolve(self, client: str) -> tuple[int, Sequence[str]]:
        return self.zone[1], self.answer(client, time.monotonic())

    def resolve_for_agent(self, _label: str) -> tuple[int, Sequence[str]]:
        self.agent_queries += 1
        return self.resolve("agent")

    def origin(self, host: str, status: str) -> None:
        for origins in self.named_origins.values():
            origin = origins[HOSTS.index(host)]
            origin.status = origin.client_status = int(status)

    def count_probes(self) -> None:
        """Verifies that a healthy name costs at most one more probe per new address than with the proxy alone."""
        # Envoy retains the hosts of all answers since its start, so both instances must start with the same one.
        zone = self.zone
        self.answer_with(self.resolve("envoy")[1])
        self.repair()
        self.restart_proxies()
        self.wait("2")
        self.wait_for_takeover()
        self.zone = zone
        self.wait("3")
        began = time.monotonic()
        time.sleep(COUNT_S)
        times = {
            front: [[at for at in origin.probe_times if began <= at < began + COUNT_S] for origin in origins]
            for front, origins in self.named_origins.items()
        }
        for ours, alone in zip(self.fronts[::2], self.fronts[1::2], strict=True):
            # The proxies and the sync process each notice a change up to a second later.
            answers = [set(self.answer(ours.kind, began + second)) for second in range(-2, COUNT_S + 1)]
            additions = sum(len(new - old) for old, new in itertools.pairwise(answers))
            # The ends of the period cut each address's schedule at another phase on the two sides.
            limit = sum(map(count_scheduled, times[alone])) + additions + sum(map(bool, times[alone]))
            sent = sum(map(len, times[ours]))
            assert ours.kind == "nginx" or sent <= limit, f"{ours.name} caused {sent} probes, but the limit is {limit}"
        if zone[0] in STEADY_MODES:
            self.compare_displayed_rate([series for front in self.fronts[::2] for series in times[front]])

    def compare_displayed_rate(self, times: Sequence[Sequence[float]]) -> None:
        """Verifies that `status` shows the rate of the probes, whose `times` are given for each address."""
        real = sum((len(series) - 1) / (series[-1] - series[0]) for series in times if len(series) > 1)
        real += sum(front.other_probes_per_s for front in self.fronts[::2])
        shown = float(re.findall(r"The POP sends ([\d.]+) probes/s", self.edge.command("status"))[0])
        assert abs(shown - real) <= RATE_TOLERANCE * real, f"status shows {shown} probes/s, but the origins receive {real:.1f}"
