"""HTTP origins and clients that record what a proxy does with each request."""

import asyncio
import collections
import contextlib
import ipaddress
import socket
import socketserver
import struct
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

REQUEST_TIMEOUT_S = 10
CLIENT_TIMEOUT_S = 5
ERRORS = (OSError, EOFError, ValueError, asyncio.LimitOverrunError)

loop = asyncio.new_event_loop()
threading.Thread(target=loop.run_forever, daemon=True).start()


class Origin:
    """An HTTP server that answers clients with its address, and probes of /health with `status`.

    An unhealthy origin still serves clients, so that a request that reaches it can be timed.
    """

    def __init__(self, host: str, port: int = 8080, listener: socket.socket | None = None) -> None:
        """`listener` is a socket that is already bound to the address, in any network namespace."""
        self.host, self.port = host, port
        self.address = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        self.status = 200
        self.client_status = 200
        self.hangs = False
        # Returns the status for a probe's lowercase request head, or None to use `status`.
        self.answer_probe: Callable[[bytes], int | None] = lambda head: None
        # The source addresses whose probes and requests receive the status 403.
        self.denied: set[str] = set()
        # The number of probes for each path, including its query.
        self.probes: collections.Counter[str] = collections.Counter()
        self.probe_times: list[float] = []
        self.requests = 0
        self.last_request_ns = 0
        if listener:
            start = asyncio.start_server(self._serve, sock=listener, backlog=1024)
        else:
            start = asyncio.start_server(self._serve, host, port, backlog=1024)
        self._server = asyncio.run_coroutine_threadsafe(start, loop).result()

    def close(self) -> None:
        """Refuses new connections."""

        async def close() -> None:
            self._server.close()

        asyncio.run_coroutine_threadsafe(close(), loop).result()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(*ERRORS):
            while True:
                head = (await reader.readuntil(b"\r\n\r\n")).lower()
                path = head.split()[1].decode()
                is_probe = path.partition("?")[0] == "/health"
                if is_probe:
                    self.probes[path] += 1
                    self.probe_times.append(time.monotonic())
                else:
                    self.requests += 1
                    self.last_request_ns = time.monotonic_ns()
                while self.hangs:
                    await asyncio.sleep(0.05)
                status = (self.answer_probe(head) or self.status) if is_probe else self.client_status
                if self.denied and writer.get_extra_info("peername")[0] in self.denied:
                    status = 403
                length = len(self.address)
                response = f"HTTP/1.1 {status} X\r\nContent-Length: {length}\r\n\r\n{self.address}"
                writer.write(response.encode())
                if b"connection: close" in head or b" http/1.0\r\n" in head:
                    return


class Response(NamedTuple):
    """The outcome of a request. `origin` is empty unless the status was 200."""

    origin: str
    seconds: float
    status: str = ""


async def request(port: int, number: int) -> Response:
    began, origin, status = time.monotonic(), "", ""
    with contextlib.suppress(*ERRORS, TimeoutError):
        async with asyncio.timeout(CLIENT_TIMEOUT_S):
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            with contextlib.closing(writer):
                writer.write(f"GET /{number} HTTP/1.1\r\nHost: shop\r\nConnection: close\r\n\r\n".encode())
                head, _, body = (await reader.read()).decode().partition("\r\n\r\n")
                status = head[9:12]
                origin = body if status == "200" else ""
    return Response(origin, time.monotonic() - began, status)


class Clients:
    """Clients that send requests to a port of 127.0.0.1, each with a different path."""

    def __init__(self, port: int, keep_alive: bool) -> None:
        self.port, self.keep_alive = port, keep_alive
        self.sent = 0
        self.served: collections.Counter[str] = collections.Counter()
        self.failures: list[str] = []
        self.stopped = False

    async def run(self, connections: int, rate: float) -> None:
        await asyncio.gather(*(self._client(connections / rate) for _ in range(connections)))

    async def _client(self, period_s: float) -> None:
        while not self.stopped:
            try:
                await self._connection(period_s)
            except (*ERRORS, TimeoutError) as error:
                self.failures.append(repr(error))
                await asyncio.sleep(period_s)

    async def _connection(self, period_s: float) -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", self.port)
        with contextlib.closing(writer):
            while not self.stopped:
                due = loop.time() + period_s
                async with asyncio.timeout(REQUEST_TIMEOUT_S):
                    is_open = await self._request(reader, writer)
                await asyncio.sleep(due - loop.time())
                if not is_open:
                    return

    async def _request(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> bool:
        self.sent += 1
        close = "" if self.keep_alive else "Connection: close\r\n"
        writer.write(f"GET /{self.sent} HTTP/1.1\r\nHost: shop\r\n{close}\r\n".encode())
        lines = (await reader.readuntil(b"\r\n\r\n")).decode().lower().split("\r\n")
        headers = dict(line.split(": ", 1) for line in lines[1:] if ": " in line)
        body = await reader.readexactly(int(headers.get("content-length", 0)))
        if lines[0].split()[1] == "200":
            self.served[body.decode()] += 1
        else:
            self.failures.append(lines[0])
        return self.keep_alive and headers.get("connection") != "close"

    def sample(self, count: int = 60) -> set[str]:
        """Returns the addresses of the origins that serve the next `count` requests."""
        # Requests in flight were routed before this call, so they do not count.
        self._wait_for(8)
        before = dict(self.served)
        self._wait_for(count)
        return {key for key, total in dict(self.served).items() if total > before.get(key, 0)}

    def _wait_for(self, count: int) -> None:
        target = self.sent + count
        failures = len(self.failures)
        while self.sent < target and len(self.failures) < failures + 1000:
            time.sleep(0.002)


@contextlib.contextmanager
def clients(port: int, rate: float = 300, keep_alive: bool = False) -> Iterator[Clients]:
    """Sends `rate` requests per second over four connections until the block ends."""
    state = Clients(port, keep_alive)
    done = asyncio.run_coroutine_threadsafe(state.run(4, rate), loop)
    try:
        yield state
    finally:
        state.stopped = True
        done.result()


def addresses(origins: Sequence[Origin]) -> set[str]:
    return {origin.address for origin in origins}


def name_server(
    hosts: Callable[[], Sequence[str]], address: str = "127.0.0.1"
) -> contextlib.AbstractContextManager[None]:
    """Answers every query with the current `hosts`, and a TTL of one second."""
    return zone_server(lambda label: (1, hosts()), address)


@contextlib.contextmanager
def zone_server(resolve: Callable[[str], tuple[int, Sequence[str]]], address: str = "127.0.0.1") -> Iterator[None]:
    """Answers with the TTL and the addresses that `resolve` returns for the first label of a name."""

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            query, server = self.request
            question = query[12 : query.index(0, 12) + 5]
            kind = question[-3]
            ttl, hosts = resolve(question[1 : 1 + question[0]].decode().lower())
            answers = [ipaddress.ip_address(host).packed for host in hosts if kind == (28 if ":" in host else 1)]
            header = query[:2] + struct.pack("!5H", 0x8580, 1, len(answers), 0, 0)
            records = b"".join(struct.pack("!3HIH", 0xC00C, kind, 1, ttl, len(ip)) + ip for ip in answers)
            server.sendto(header + question + records, self.client_address)

    with socketserver.UDPServer((address, 53), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()
