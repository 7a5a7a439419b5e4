"""The random faults and the harmless conditions of the duel."""

import asyncio
import collections
import dataclasses
import functools
import random
import time
from collections.abc import Callable, Sequence

import network
from duel_traffic import Behaviour, Origins
from pop import Host

# The last two affect the whole pool, and are harmless: its latency rises, or only its health path fails.
FAULTS = ("error", "refuse", "gone", "hang", "drain", "one-server", "slow", "blip")
CONDITIONS = ("long-tail", "pauses", "distant", "loaded")
LOADED_RATE = 60


@dataclasses.dataclass
class Pool:
    """Three origins."""

    number: int
    # The current or the last fault, to which failed requests are attributed.
    label: str = "none"
    # The requests per second of each contender, over all servers.
    rate: int = 12

    @property
    def hosts(self) -> list[str]:
        return [f"10.20.{(3 * self.number + index) % 12}.{self.number + 1}" for index in range(3)]


class Faults:
    def __init__(self, origins: Origins, servers: Sequence[Host]) -> None:
        self.behaviours = origins.behaviours
        self.servers = servers
        self.counts: collections.Counter[str] = collections.Counter()
        self.rules: dict[int, str] = {}
        self.lock = asyncio.Lock()

    async def filter(self, pool: Pool, rule: str) -> None:
        """Replaces the pool's packet filter."""
        if self.rules.get(pool.number, "") != rule:
            self.rules[pool.number] = rule
            async with self.lock:
                await asyncio.to_thread(network.set_filter, [rule for rule in self.rules.values() if rule])

    async def play(self, pool: Pool, rng: random.Random, seconds: float) -> None:
        """Causes one fault after another in `pool`."""
        began = time.monotonic()
        at = rng.uniform(0, 20)
        while at < seconds - 25:
            await asyncio.sleep(began + at - time.monotonic())
            pool.label = rng.choice(FAULTS)
            self.counts[pool.label] += 1
            lasts = rng.uniform(8, 20)
            await self.cause(pool, rng.choice(pool.hosts), rng.randrange(len(self.servers)), lasts)
            self.behaviours.update(dict.fromkeys(pool.hosts, Behaviour()))
            await self.filter(pool, "")
            at += lasts + rng.uniform(12, 25)

    async def cause(self, pool: Pool, host: str, server: int, lasts: float) -> None:
        ends = time.monotonic() + (3 if pool.label == "blip" else lasts)
        match pool.label:
            case "error":
                self.behaviours[host] = Behaviour(503, 503)
            case "refuse" | "drain":
                self.behaviours[host] = Behaviour(probe_status=503)
                await asyncio.sleep(7 * (pool.label == "drain"))
                await self.filter(pool, f"ip daddr {host} reject with tcp reset")
            case "gone":
                await self.filter(pool, f"ip daddr {host} drop")
            case "one-server":
                await self.filter(pool, f"ip daddr {host} {network.from_server(server)} drop")
            case "hang":
                self.behaviours[host] = Behaviour(latency=lambda *_: ends - time.monotonic())
            case "slow":
                self.behaviours.update(dict.fromkeys(pool.hosts, Behaviour(latency=lambda *_: 0.7)))
            case "blip":
                self.behaviours.update(dict.fromkeys(pool.hosts, Behaviour(probe_status=503)))
        await asyncio.sleep(ends - time.monotonic())

    def set_conditions(self, pools: Sequence[Pool], rng: random.Random) -> None:
        """Gives each pool one of the harmless conditions."""
        for pool in pools:
            pool.label = CONDITIONS[pool.number % len(CONDITIONS)]
            pool.rate = LOADED_RATE if pool.label == "loaded" else pool.rate
            for host in pool.hosts:
                latencies: dict[str, Callable[[str, bool], float]] = {
                    # The median is 20 ms, and the p99 is 520 ms.
                    "long-tail": lambda *_: min(1.8, 0.02 * rng.lognormvariate(0, 1.4)),
                    "pauses": functools.partial(remaining_pause, 0.5, rng.uniform(4, 8)),
                    "distant": lambda *_: 0.2,
                    "loaded": Queue(rng, stalls=host == pool.hosts[0]),
                }
                self.behaviours[host] = Behaviour(latency=latencies[pool.label])
        distant = ", ".join(host for pool in pools if pool.label == "distant" for host in pool.hosts)
        loss = f"{{ {distant} }} numgen random mod 100 < 1 drop"
        network.set_filter([f"ip daddr {loss}"])
        for server in self.servers:
            network.replace_rules(server.enter, f"ip saddr {loss};")


def remaining_pause(length_s: float, period_s: float, *_: object) -> float:
    return max(0, length_s - time.monotonic() % period_s)


class Queue:
    """An origin with one worker per contender, which a third of the pool's requests keep 80% busy.

    If it `stalls`, it pauses for 800 ms every 20 s, so that avoidance moves its load to the others.
    """

    def __init__(self, rng: random.Random, stalls: bool) -> None:
        self.rng = rng
        self.stall_s = 0.8 * stalls
        self.busy_until: dict[str, float] = {}

    def __call__(self, contender: str, is_probe: bool) -> float:
        now = time.monotonic()
        starts = max(self.busy_until.get(contender, 0), now + remaining_pause(self.stall_s, 20))
        work_s = 0 if is_probe else 0.8 * 3 / LOADED_RATE * self.rng.uniform(0.5, 1.5)
        self.busy_until[contender] = starts + work_s
        return starts + work_s - now
