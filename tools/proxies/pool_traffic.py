"""The origins and the users of generated pools. Each side has its own copy of every origin, on its own port."""

import asyncio
import collections
import contextlib
import dataclasses
import heapq
import random
import re
import socket
import time
from collections.abc import Callable, Sequence
from pathlib import Path

import network
from pool_shapes import CLIENT_TIMEOUT_S, Member, Shape
from traffic import loop

# The origins' port for the side with Watchfire, and for the proxy alone.
PORTS = (network.ORIGIN_PORT, network.ORIGIN_PORT + 1)
SLOW_S = 0.9
RETURNING_USERS = 24


@dataclasses.dataclass
class Behaviour:
    """The state of an origin that both sides share."""

    probe_status: int = 200
    client_status: int = 200
    # The share of the probes and requests to which the statuses apply.
    failing_share: float = 1
    probe_latency_s: float = 0
    client_latency_s: float = 0


class Copy:
    """One side's copy of an origin, which has a limited number of workers."""

    def __init__(self, shape: Shape, member: Member) -> None:
        self.member = member
        self.backlog_s = shape.backlog_s
        self.free_at = [0.0] * member.workers
        self.paused_until = 0.0
        # The length of a pause that begins with the next probe.
        self.next_pause_s = 0.0
        # The copies that pause with this one, which include that of a proxy that sends no probes.
        self.pauses_with = [self]
        self.behaviour = Behaviour()
        self.probes = 0

    def answer(self, request: re.Match[bytes] | None) -> tuple[float, int]:
        """Returns the time and the status of the response to a client's `request`, or else to a probe."""
        now = time.monotonic()
        behaviour = self.behaviour
        # Both sides draw the same number for one request.
        luck = random.Random(request[1]).random() if request else random.random()
        if not request:
            self.probes += 1
            if self.next_pause_s:
                length_s = self.next_pause_s
                for copy in self.pauses_with:
                    copy.paused_until, copy.next_pause_s = now + length_s, 0
            status = behaviour.probe_status if luck < behaviour.failing_share else 200
            return max(now, self.paused_until) + behaviour.probe_latency_s, status
        resumes = max(now, self.paused_until)
        starts = max(resumes, self.free_at[0])
        if starts - resumes > self.backlog_s:
            return resumes, 503
        if behaviour.client_status != 200 and luck < behaviour.failing_share:
            return resumes, behaviour.client_status
        heapq.heapreplace(self.free_at, starts + self.member.cost_s)
        return starts + self.member.cost_s + behaviour.client_latency_s, 500 if luck < self.member.error_rate else 200


class Origins:
    def __init__(self, shapes: Sequence[Shape], has_own_checks: bool) -> None:
        self.copies = {
            member.host: [Copy(shape, member) for _ in PORTS] for shape in shapes for member in shape.members
        }
        for copies in () if has_own_checks else self.copies.values():
            copies[0].pauses_with = copies
        for side, port in enumerate(PORTS):
            with network.inside("router"):
                listener = socket.create_server(("", port), backlog=4096)
            # A connection is accepted only when its request has arrived.
            listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_DEFER_ACCEPT, 30)
            listener.setblocking(False)
            loop.call_soon_threadsafe(loop.add_reader, listener, self.accept_all, listener, side)

    def accept_all(self, listener: socket.socket, side: int) -> None:
        with contextlib.suppress(BlockingIOError):
            while True:
                connection = listener.accept()[0]
                try:
                    head = connection.recv(4096, socket.MSG_DONTWAIT)
                except OSError:
                    connection.close()
                    continue
                copy = self.copies[connection.getsockname()[0]][side]
                at, status = copy.answer(re.search(rb"(?i)x-request: (\S+)", head))
                loop.call_at(at, self.respond, connection, copy, status)

    def respond(self, connection: socket.socket, copy: Copy, status: int) -> None:
        if copy.paused_until > time.monotonic() + 0.01:
            loop.call_at(copy.paused_until, self.respond, connection, copy, status)
            return
        head = f"HTTP/1.1 {status} X\r\nX-Origin: {copy.member.host}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
        with connection, contextlib.suppress(OSError):
            connection.send(head.encode())


@dataclasses.dataclass
class Tally:
    """The requests of one side during one event."""

    sent: int = 0
    failed: int = 0
    slow: int = 0
    # The returning users who have reached another origin than their first.
    moved: set[int] = dataclasses.field(default_factory=set)


class Users:
    """The users of one pool on one side."""

    def __init__(self, shape: Shape, proxies: Sequence[Path]) -> None:
        self.shape = shape
        self.proxies = [str(proxy) for proxy in proxies]
        self.cookies: dict[int, str] = {}
        self.homes: dict[int, bytes] = {}
        # The tallies by event, and by whether the requests have a session.
        self.tallies: dict[tuple[int, bool], Tally] = collections.defaultdict(Tally)

    def send(self, number: int, user: int, path: int, event: int) -> None:
        has_session = self.shape.has_sessions and user < RETURNING_USERS
        tally = self.tallies[event, has_session]
        tally.sent += 1
        name = self.shape.name
        request = (
            f"GET /{name}/{path} HTTP/1.1\r\nHost: shop\r\nX-User: u{user}\r\nX-Request: {name}-{number}\r\n"
            f"{self.cookies.get(user, '')}Connection: close\r\n\r\n"
        )
        began = time.monotonic()

        def record(response: bytes) -> None:
            if response[9:12] != b"200":
                tally.failed += 1
                return
            tally.slow += time.monotonic() - began > SLOW_S
            if has_session:
                if cookie := re.search(rb"(?i)set-cookie: ([^;\r]*)", response):
                    self.cookies[user] = f"Cookie: {cookie[1].decode()}\r\n"
                origin = re.findall(rb"(?i)x-origin: (\S+)", response)[0]
                if self.homes.setdefault(user, origin) != origin:
                    tally.moved.add(user)

        exchange(self.proxies[user % len(self.proxies)], request.encode(), record)


def exchange(proxy: str, request: bytes, record: Callable[[bytes], None]) -> None:
    """Sends `request`, and calls `record` with the start of the response, which is empty after a timeout."""
    client = socket.socket(socket.AF_UNIX)
    client.connect(proxy)
    client.send(request)

    def finish() -> None:
        timer.cancel()
        loop.remove_reader(client.fileno())
        response = b""
        with client, contextlib.suppress(OSError):
            response = client.recv(4096, socket.MSG_DONTWAIT)
        record(response)

    timer: asyncio.TimerHandle = loop.call_later(CLIENT_TIMEOUT_S, finish)
    loop.add_reader(client.fileno(), finish)
