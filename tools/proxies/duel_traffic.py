"""The origins and the clients of the duel, on plain sockets because it needs thousands per second."""

import asyncio
import collections
import contextlib
import dataclasses
import socket
import time
from collections.abc import Callable
from pathlib import Path

import network
from traffic import loop

CLIENT_TIMEOUT_S = 2
SLOW_S = 0.9


@dataclasses.dataclass
class Behaviour:
    """The way in which one origin answers."""

    probe_status: int = 200
    client_status: int = 200
    # Returns the latency in seconds, for a contender's probe (True) or request (False).
    latency: Callable[[str, bool], float] = lambda contender, is_probe: 0


class Origins:
    """Serves /health/CONTENDER and /CONTENDER_POOL on every origin address."""

    def __init__(self) -> None:
        self.behaviours: dict[str, Behaviour] = collections.defaultdict(Behaviour)
        # The number of probes for each contender and host.
        self.probes: collections.Counter[tuple[str, str]] = collections.Counter()
        with network.inside("router"):
            self.listener = socket.create_server(("", network.ORIGIN_PORT), backlog=4096)
        # A connection is accepted only when its request has arrived.
        self.listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_DEFER_ACCEPT, 30)
        self.listener.setblocking(False)
        loop.call_soon_threadsafe(loop.add_reader, self.listener, self.accept_all)

    def accept_all(self) -> None:
        with contextlib.suppress(BlockingIOError):
            while True:
                self.serve(self.listener.accept()[0])

    def serve(self, connection: socket.socket) -> None:
        try:
            path = connection.recv(4096, socket.MSG_DONTWAIT).split(None, 2)[1].decode()
        except (OSError, IndexError):
            connection.close()
            return
        host = connection.getsockname()[0]
        # The quick start for nginx has a path that names no contender.
        path = "/health/watchfire-avoid" if path == "/health" else path
        is_probe = path.startswith("/health/")
        contender = path.rpartition("/")[2].partition("_")[0]
        self.probes[contender, host] += is_probe
        behaviour = self.behaviours[host]
        status = behaviour.probe_status if is_probe else behaviour.client_status
        if latency := behaviour.latency(contender, is_probe):
            loop.call_later(latency, respond, connection, status)
        else:
            respond(connection, status)


def respond(connection: socket.socket, status: int) -> None:
    with connection, contextlib.suppress(OSError):
        connection.send(b"HTTP/1.1 %d X\r\nContent-Length: 0\r\nConnection: close\r\n\r\n" % status)


def send_request(proxy: Path, backend: str, record: Callable[[str], None]) -> None:
    """Sends one request, and calls `record` with "failed" or "slow" unless it succeeds promptly."""
    client = socket.socket(socket.AF_UNIX)
    client.connect(str(proxy))
    client.send(f"GET /{backend} HTTP/1.1\r\nHost: shop\r\nConnection: close\r\n\r\n".encode())
    began = time.monotonic()

    def finish() -> None:
        timer.cancel()
        loop.remove_reader(client.fileno())
        status = b""
        with client, contextlib.suppress(OSError):
            status = client.recv(4096, socket.MSG_DONTWAIT)[9:12]
        if status != b"200":
            record("failed")
        elif time.monotonic() - began > SLOW_S:
            record("slow")

    timer: asyncio.TimerHandle = loop.call_later(CLIENT_TIMEOUT_S, finish)
    loop.add_reader(client.fileno(), finish)
