"""A private network and working directory, with the program and the servers that it talks to."""

import contextlib
import http.server
import json
import os
import socket
import ssl
import struct
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, ClassVar

HOME = Path("/dev/shm/watchfire")
INSIDE = "WATCHFIRE_COMPAT_SANDBOX"
TIMEOUT_S = 60

HTTP_PORT, HTTPS_PORT, DNS_PORT = 8080, 8443, 5353


class ScenarioError(Exception):
    """The program did not reach a state that the scenario needs."""


def enter() -> None:
    """Runs this script again in new namespaces. Its child processes end when it does."""
    if INSIDE not in os.environ:
        namespaces = ["--map-root-user", "--net", "--mount", "--pid", "--fork", "--kill-child"]
        command = ["unshare", *namespaces, "--mount-proc", sys.executable, "-B", *sys.argv]
        # Proxy variables would redirect the agent's requests to the servers below.
        kept = {name: value for name, value in os.environ.items() if "proxy" not in name.lower()}
        os.execvpe("unshare", command, {**kept, INSIDE: "1"})
    subprocess.run(["mount", "-t", "tmpfs", "none", HOME.parent], check=True)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    HOME.mkdir()
    os.chdir(HOME)


def write(name: str, text: str) -> None:
    """Writes a file that only its owner can read, as files with secrets must be."""
    path = HOME / name
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text, encoding="utf-8")
    path.chmod(0o600)


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline:
            raise ScenarioError(f"timed out after {TIMEOUT_S} s waiting for {what}")
        time.sleep(0.1)


class Program:
    """The `watchfire` binary under test."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def run(self, line: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [str(self.path), *line.split()],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )

    def require(self, line: str) -> str:
        """Runs a subcommand that must succeed, and returns its output."""
        result = self.run(line)
        if result.returncode != 0:
            raise ScenarioError(f"`watchfire {line}` failed: {result.stderr.strip()}")
        return result.stdout

    def query(self, line: str) -> Any:
        """Returns the last line of a subcommand's JSON output, or {} if it printed nothing."""
        lines = self.run(f"{line} --json").stdout.splitlines()
        return json.loads(lines[-1]) if lines else {}

    @contextlib.contextmanager
    def start(self, line: str, log: str = os.devnull) -> Iterator[subprocess.Popen[str]]:
        """Runs a subcommand in the background, and terminates it on exit."""
        with open(log, "a", encoding="utf-8") as stderr:
            command = [str(self.path), *line.split()]
            pipe = subprocess.PIPE
            process = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=stderr, text=True)
        with process:
            try:
                yield process
            finally:
                process.terminate()

    @contextlib.contextmanager
    def agent(self, config: str) -> Iterator[subprocess.Popen[str]]:
        """Runs an agent, and waits until its admin socket answers."""
        log = HOME / f"{config}.log"
        with self.start(f"run --config {HOME / config}", str(log)) as process:

            def answers() -> bool:
                if process.poll() is not None:
                    raise ScenarioError(f"the agent of {config} exited: {log.read_text()}")
                return self.run(f"status --config {config}").returncode == 0

            wait_until(f"the agent of {config}", answers)
            yield process


class Handler(http.server.BaseHTTPRequestHandler):
    """Acts as origin, control plane and webhook receiver."""

    # The status of each path that does not return 200.
    statuses: ClassVar[dict[str, int]] = {}
    # The names of the agents whose requests get the status 403.
    rejected_nodes: ClassVar[set[str]] = set()
    events: ClassVar[list[Any]] = []

    def do_GET(self) -> None:
        remote = [{"targets": [f"127.0.0.1:{HTTP_PORT}"], "labels": {"name": "remote"}}]
        self.reply(json.dumps(remote).encode() if self.path == "/origins" else b"ok")

    def do_POST(self) -> None:
        self.events.extend(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
        self.reply(b"")

    def reply(self, body: bytes) -> None:
        user_agent = self.headers.get("User-Agent", "")
        is_rejected = any(name in user_agent for name in tuple(self.rejected_nodes))
        self.send_response(403 if is_rejected else self.statuses.get(self.path, 200))
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: Any) -> None:
        pass


class Server(http.server.ThreadingHTTPServer):
    request_queue_size = 128

    def server_bind(self) -> None:
        # The base class also resolves the host's name, which is slow without a resolver.
        self.socket.bind(self.server_address)

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Ignores connection errors, because probes end with a reset."""


def answer_dns(server: socket.socket) -> None:
    """Resolves every name to 127.0.0.1 and 127.0.0.2. Other record types have no data."""
    while True:
        query, client = server.recvfrom(1500)
        end = query.index(b"\0", 12) + 5
        hosts = [1, 2] if query[end - 4 : end - 2] == b"\0\1" else []
        header = query[:2] + struct.pack("!5H", 0x8180, 1, len(hosts), 0, 0)
        records = [struct.pack("!3HIH4B", 0xC00C, 1, 1, 60, 4, 127, 0, 0, host) for host in hosts]
        server.sendto(header + query[12:end] + b"".join(records), client)


def start_servers() -> None:
    """Starts HTTP, HTTPS and DNS servers, and writes `cert.pem` and `key.pem`."""
    request = (
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 "
        "-subj /CN=shop.test -addext subjectAltName=DNS:shop.test -keyout key.pem -out cert.pem"
    )
    subprocess.run(request.split(), capture_output=True, check=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain("cert.pem", "key.pem")
    context.set_alpn_protocols(["http/1.1"])
    plain, secure = Server(("", HTTP_PORT), Handler), Server(("", HTTPS_PORT), Handler)
    secure.socket = context.wrap_socket(
        secure.socket, server_side=True, do_handshake_on_connect=False
    )
    dns = socket.socket(type=socket.SOCK_DGRAM)
    dns.bind(("127.0.0.1", DNS_PORT))
    for serve in (plain.serve_forever, secure.serve_forever, lambda: answer_dns(dns)):
        threading.Thread(target=serve, daemon=True).start()
