"""Serves the healthy origins of every check kind. This program runs in the guest.

The servers listen on all addresses. A connection to `REPORT_PORT` returns the event counts as JSON
and resets them.
"""

import json
import socket
import ssl
import struct
import threading
import time
from collections import Counter
from collections.abc import Callable

# The kinds on these ports plus `PROXY_V1` or `PROXY_V2` require a PROXY protocol header.
STREAM_PORTS = {
    "tls": 1001,
    "http": 1002,
    "https": 1003,
    "h2": 1004,
    "h2-tls": 1005,
    "grpc": 1006,
    "grpc-tls": 1007,
    "send-expect": 1008,
    "send-expect-tls": 1009,
}
PROXY_V1 = 100
PROXY_V2 = 200
DATAGRAM_PORTS = {"udp": 1010, "dns": 1011, "quic": 1012}
HALF_OPEN_PORT = 1013
FULL_OPEN_PORT = 1014
HUNG_PORT = 1015
CLOSED_PORT = 1016
REPORT_PORT = 1017
DNS_ANSWER = "203.0.113.7"
# The body of /large needs many TCP segments and several reads.
LARGE_BODY = b"x" * 50_000 + b"healthy"
CLOSE_DELAY_MAX_S = 0.1

events: Counter[str] = Counter()


def receive(connection: socket.socket, count: int) -> bytes:
    data = b""
    while len(data) < count:
        chunk = connection.recv(count - len(data))
        if not chunk:
            raise ConnectionError("the peer closed the connection")
        data += chunk
    return data


def receive_through(connection: socket.socket, end: bytes, chunk_bytes: int = 4096) -> bytes:
    data = b""
    while not data.endswith(end):
        chunk = connection.recv(chunk_bytes)
        if not chunk:
            raise ConnectionError("the peer closed the connection")
        data += chunk
    return data


def read_proxy_v1(connection: socket.socket) -> None:
    """Raises an error unless the header names the real addresses and ports of `connection`."""
    peer, local = connection.getpeername(), connection.getsockname()
    family = "TCP4" if "." in peer[0] else "TCP6"
    expected = f"PROXY {family} {peer[0]} {local[0]} {peer[1]} {local[1]}\r\n"
    if receive_through(connection, b"\n", 1) != expected.replace("::ffff:", "").encode():
        raise ConnectionError("wrong PROXY v1 header")


def read_proxy_v2(connection: socket.socket) -> None:
    if receive(connection, 16) != b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0":
        raise ConnectionError("wrong PROXY v2 header")


def serve_http(connection: socket.socket) -> None:
    request = receive_through(connection, b"\r\n\r\n")
    while request:
        path = request.split()[1].decode()
        body = LARGE_BODY if path == "/large" else b"healthy"
        connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))
        responded = time.monotonic()
        try:
            request = connection.recv(4096)
            events[f"{'reuse' if request else 'fin'} {path}"] += 1
        except ConnectionResetError:
            request = b""
            events[f"reset {path}"] += 1
        if not request and time.monotonic() - responded > CLOSE_DELAY_MAX_S:
            events[f"late close {path}"] += 1


def serve_http2(connection: socket.socket, grpc: bool) -> None:
    data, headers, settings = 0, 1, 4
    end_stream, ack, end_headers = 1, 1, 4

    def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
        return len(payload).to_bytes(3, "big") + struct.pack("!BBI", kind, flags, stream) + payload

    receive(connection, len(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"))
    connection.sendall(frame(settings, 0, 0))
    while True:
        length, kind, flags, stream = struct.unpack("!3sBBI", receive(connection, 9))
        receive(connection, int.from_bytes(length, "big"))
        if kind == settings and not flags & ack:
            connection.sendall(frame(settings, ack, 0))
        elif kind in (data, headers) and flags & end_stream and grpc:
            # In HPACK, 0x88 is `:status: 200`. The message is `status: SERVING`.
            connection.sendall(
                frame(headers, end_headers, stream, b"\x88\x0f\x10\x10application/grpc")
                + frame(data, 0, stream, b"\0\0\0\0\x02\x08\x01")
                + frame(headers, end_headers | end_stream, stream, b"\0\x0bgrpc-status\x010")
            )
        elif kind in (data, headers) and flags & end_stream:
            connection.sendall(frame(headers, end_headers | end_stream, stream, b"\x88"))


def serve_lines(connection: socket.socket) -> None:
    connection.sendall(b"READY\r\n")
    while receive_through(connection, b"\n") == b"PING\r\n":
        connection.sendall(b"PONG\r\n")


def stream_handler(
    kind: str, read_header: Callable[[socket.socket], None] | None, tls: ssl.SSLContext
) -> Callable[[socket.socket], None]:
    def handle(connection: socket.socket) -> None:
        if read_header:
            read_header(connection)
        if kind.endswith(("tls", "https")):
            connection = tls.wrap_socket(connection, server_side=True)
        with connection:
            if kind.startswith("http"):
                serve_http(connection)
            elif kind.startswith(("h2", "grpc")):
                serve_http2(connection, grpc=kind.startswith("grpc"))
            elif kind.startswith("send-expect"):
                serve_lines(connection)
            else:
                connection.recv(1)

    return handle


def reply_to(kind: str, request: bytes) -> bytes:
    if kind == "dns":
        question = request[12 : request.index(0, 12) + 5]
        answer = struct.pack("!HHHIH", 0xC00C, 1, 1, 60, 4) + socket.inet_aton(DNS_ANSWER)
        return request[:2] + struct.pack("!5H", 0x8180, 1, 1, 0, 0) + question + answer
    if kind == "quic":
        # Version Negotiation swaps the two length-prefixed connection ids and offers version 1.
        middle = 6 + request[5]
        end = middle + 1 + request[middle]
        return b"\xc0\0\0\0\0" + request[middle:end] + request[5:middle] + b"\0\0\0\x01"
    return request.replace(b"PING", b"PONG")


def start_datagram_server(kind: str, port: int) -> None:
    server = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
    server.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
    server.bind(("::", port))

    def serve() -> None:
        while True:
            request, control, _, peer = server.recvmsg(2048, 256)
            # Reply from the address that received the request, through any interface.
            source = [(level, option, info[:16] + bytes(4)) for level, option, info in control]
            server.sendmsg([reply_to(kind, request)], source, 0, peer)

    threading.Thread(target=serve).start()


def start_stream_server(port: int, handle: Callable[[socket.socket], object]) -> None:
    server = socket.create_server(("::", port), family=socket.AF_INET6, dualstack_ipv6=True)
    server.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def serve(connection: socket.socket) -> None:
        with connection:
            try:
                handle(connection)
            except OSError:
                pass  # Most probes end with a reset.

    def accept() -> None:
        while True:
            threading.Thread(target=serve, args=(server.accept()[0],)).start()

    threading.Thread(target=accept).start()


def hang(connection: socket.socket) -> None:
    while connection.recv(4096):
        pass


def report(connection: socket.socket) -> None:
    connection.sendall(json.dumps(events).encode())
    events.clear()


def tls_context(protocol: str) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain("/matrix/origin.pem", "/matrix/origin.key")
    context.set_alpn_protocols([protocol])
    return context


def main() -> None:
    http1, http2 = tls_context("http/1.1"), tls_context("h2")
    for kind, port in STREAM_PORTS.items():
        tls = http2 if kind.startswith(("h2", "grpc")) else http1
        for offset, header in ((0, None), (PROXY_V1, read_proxy_v1), (PROXY_V2, read_proxy_v2)):
            start_stream_server(port + offset, stream_handler(kind, header, tls))
    for kind, port in DATAGRAM_PORTS.items():
        start_datagram_server(kind, port)
    start_stream_server(HALF_OPEN_PORT, lambda _: events.update(["accepted half-open"]))
    start_stream_server(FULL_OPEN_PORT, lambda _: events.update(["accepted full-open"]))
    start_stream_server(HUNG_PORT, hang)
    start_stream_server(REPORT_PORT, report)
    print("ready", flush=True)


if __name__ == "__main__":
    main()
