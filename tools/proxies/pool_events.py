"""The harmless events and the real faults of a generated pool."""

import asyncio
import dataclasses
import random
import time

import network
from pool_shapes import Member, Shape
from pool_traffic import PORTS, Behaviour, Origins

HARMLESS = ("pause", "pause-at-probe", "pauses", "slow-health", "health-fails", "health-keeps-failing")
# These are the faults of the duel. The last two affect the whole pool.
DUEL_FAULTS = ("error", "refuse", "gone", "hang", "drain", "one-server", "slow", "blip")
FAULTS = (*DUEL_FAULTS, "error-500", "brown-out")
# The time from the start of an event to the next one, in which requests count for it.
HARMLESS_S = 30
FAULT_S = 50


@dataclasses.dataclass
class Event:
    kind: str
    member: Member
    length_s: float

    def __str__(self) -> str:
        return f"{self.kind} at {self.member.host} for {self.length_s:.1f} s"


def draw_events(shape: Shape, harmless: int, faults: int) -> list[Event]:
    rng = shape.rng
    events: list[Event] = []
    while len(events) < harmless:
        kind = rng.choice(HARMLESS)
        # An event is harmless only if it cannot fail `fall` probes in a row.
        if kind.startswith("pause"):
            longest_s = min(3, (shape.fall - 1) * (shape.interval_s + min(shape.timeout_s, shape.interval_s)))
        elif kind == "slow-health":
            longest_s = min(3, shape.timeout_s)
        else:
            longest_s = min(20, ((shape.fall_on_status or shape.fall) - 1) * shape.interval_s)
        if longest_s:
            events.append(Event(kind, rng.choice(shape.primaries), rng.uniform(0.3, 0.92) * longest_s))
    return events + [Event(rng.choice(FAULTS), rng.choice(shape.primaries), rng.uniform(8, 20)) for _ in range(faults)]


class Player:
    def __init__(self, origins: Origins, servers: int) -> None:
        self.copies = origins.copies
        self.servers = servers
        self.filters: dict[str, str] = {}
        self.lock = asyncio.Lock()

    def behave(self, members: list[Member], behaviour: Behaviour) -> None:
        for member in members:
            for copy in self.copies[member.host]:
                copy.behaviour = behaviour

    async def filter(self, member: Member, rule: str) -> None:
        """Replaces the packet filter of one origin."""
        if self.filters.get(member.host, "") != rule:
            self.filters[member.host] = rule
            async with self.lock:
                ports = ", ".join(map(str, PORTS))
                rules = (f"tcp dport {{ {ports} }} ip daddr {host} {rule};" for host, rule in self.filters.items() if rule)
                await asyncio.to_thread(network.replace_rules, network.ROUTER, "".join(rules))

    def pause(self, member: Member, length_s: float) -> None:
        for copy in self.copies[member.host]:
            copy.paused_until = time.monotonic() + length_s

    async def play(self, shape: Shape, event: Event, rng: random.Random) -> None:
        """Causes `event`, and returns when it has ended."""
        repeats_until = time.monotonic() + HARMLESS_S - 5 - event.length_s
        while True:
            await self.cause(shape, event, rng)
            self.behave(shape.members, Behaviour())
            await self.filter(event.member, "")
            # The gap lets every prober pass in between.
            gap_s = rng.uniform(2.2, 3) * shape.interval_s + shape.timeout_s
            if event.kind not in ("pauses", "health-keeps-failing") or time.monotonic() + gap_s > repeats_until:
                return
            await asyncio.sleep(gap_s)

    async def cause(self, shape: Shape, event: Event, rng: random.Random) -> None:
        member, length_s = event.member, event.length_s
        match event.kind:
            case "pause" | "pauses" | "hang":
                self.pause(member, length_s)
            case "pause-at-probe":
                for copy in self.copies[member.host]:
                    copy.next_pause_s = length_s
            case "slow-health":
                self.behave([member], Behaviour(probe_latency_s=length_s))
                length_s = 20
            case "health-fails" | "health-keeps-failing":
                self.behave([member], Behaviour(probe_status=503))
            case "error" | "error-500":
                status = 503 if event.kind == "error" else 500
                self.behave([member], Behaviour(status, status))
            case "brown-out":
                self.behave([member], Behaviour(503, 503, failing_share=0.5))
            case "refuse" | "drain":
                if event.kind == "drain":
                    self.behave([member], Behaviour(probe_status=503))
                    await asyncio.sleep(7)
                    length_s -= 7
                await self.filter(member, "reject with tcp reset")
            case "gone":
                await self.filter(member, "drop")
            case "one-server":
                await self.filter(member, f"{network.from_server(rng.randrange(self.servers))} drop")
            case "slow":
                self.behave(shape.members, Behaviour(probe_latency_s=0.7, client_latency_s=0.7))
            case "blip":
                self.behave(shape.members, Behaviour(probe_status=503))
                length_s = 3
        await asyncio.sleep(length_s)
