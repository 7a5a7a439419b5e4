"""HAProxy with `watchfire sync haproxy`."""

import contextlib
import signal
import socket
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple, Self

from pop import Pop
from sandbox import TIMEOUT_S, WATCHFIRE, need, running, wait_until
from scenarios import PORT, Proxy
from traffic import Origin

# The settings of Debian's haproxy.cfg that affect routing. It has no `option redispatch`.
DEFAULTS = """defaults
    mode http
    timeout connect 5s
    timeout client 50s
    timeout server 50s
"""

# The bits of srv_check_state: 2 is configured, 4 is enabled and 8 is paused.
CHECK_STATES = {2: "disabled", 6: "enabled", 10: "disabled and paused", 14: "paused"}


class ServerState(NamedTuple):
    """A row of `show servers state`."""

    health: str
    check: str
    admin: int
    weight: int


class Instance:
    """A running HAProxy in master-worker mode. Its files are in `home`."""

    def __init__(self, home: Path, master: subprocess.Popen[bytes]) -> None:
        self.home, self.master = home, master
        self.socket = home / "admin.sock"

    @staticmethod
    def configure(home: Path, proxies: str, global_lines: str = "", port: int = PORT) -> None:
        """Writes `home`/haproxy.cfg, in which `proxies` continues the frontend on `port`."""
        (home / "haproxy.cfg").write_text(
            f"global\n    no strict-limits\n    maxconn 500\n{global_lines}\n"
            f"    stats socket {home}/admin.sock mode 600 level admin\n"
            f"    stats socket {home}/user.sock mode 666 level user\n"
            f"{DEFAULTS}frontend web\n    bind 127.0.0.1:{port}\n    default_backend shop\n{proxies}"
        )

    @classmethod
    @contextlib.contextmanager
    def run(cls, home: Path, path: Path | None = None) -> Iterator[Self]:
        """Runs `home`/haproxy.cfg. `path` is its runtime socket, unless `configure` wrote it."""
        program = need("haproxy", "apt install haproxy")
        command = [program, "-W", "-db", "-S", f"{home}/master.sock", "-f", f"{home}/haproxy.cfg"]
        with running(command, home / "haproxy.log") as master:
            instance = cls(home, master)
            instance.socket = path or instance.socket
            wait_until("HAProxy", lambda: instance.pid() or master.poll() is not None)
            assert master.poll() is None, "HAProxy exited"
            yield instance

    def command(self, line: str, path: Path | None = None) -> str:
        with socket.socket(socket.AF_UNIX) as client:
            client.settimeout(TIMEOUT_S)
            client.connect(str(path or self.socket))
            client.sendall(f"{line}\n".encode())
            client.shutdown(socket.SHUT_WR)
            return b"".join(iter(lambda: client.recv(1 << 20), b"")).decode()

    def pid(self) -> int:
        """Returns the process ID of the current worker, or 0 if none responds."""
        try:
            return int(self.command("show info").split("\nPid: ")[1].split()[0])
        except (OSError, IndexError):
            return 0

    def servers(self, backend: str = "") -> dict[str, ServerState]:
        rows = (
            line.split() for line in self.command(f"show servers state {backend}").splitlines()[2:]
        )
        return {
            f"{row[1]}/{row[3]}": ServerState(
                ["down", "up", "up", "stopping"][int(row[5])],
                CHECK_STATES.get(int(row[13]) & 14, "none"),
                int(row[6]),
                int(row[7]),
            )
            for row in rows
            if row
        }

    def reload(self) -> None:
        """Reloads the configuration, and waits until the new worker responds."""

        def is_master_ready() -> bool:
            with contextlib.suppress(OSError):
                return "master" in self.command("show proc", self.home / "master.sock")
            return False

        # The master ignores the signal while it starts.
        wait_until("the master", is_master_ready)
        old = self.pid()
        self.master.send_signal(signal.SIGUSR2)
        wait_until("a new worker", lambda: self.pid() not in (0, old), 0.002)


def sync_command(path: Path, table: Path, *options: str) -> list[str]:
    return [str(WATCHFIRE), "sync", "haproxy", str(path), "--table", str(table), *options]


def sync(pop: Pop, *options: str) -> contextlib.AbstractContextManager[subprocess.Popen[bytes]]:
    """Runs the integration on the socket in `pop.home`. Its log is `pop.home`/sync.log."""
    command = sync_command(pop.home / "admin.sock", pop.table_path, *options)
    return running(command, pop.home / "sync.log")


def backend(origins: Sequence[Origin], keywords: str = "") -> str:
    servers = (f"    server s{n} {it.address} {keywords}\n" for n, it in enumerate(origins))
    return "backend shop\n    option httpchk GET /health\n" + "".join(servers)


class Haproxy(Proxy):
    bound_ms = 100
    forgets_on_reload = True

    def __init__(self, keywords: str = "", options: Sequence[str] = ()) -> None:
        self.keywords, self.options = keywords, options

    def origin_name(self, index: int, origin: Origin) -> str:
        return f"shop/s{index}"

    @contextlib.contextmanager
    def run(self, pop: Pop, origins: Sequence[Origin]) -> Iterator[None]:
        Instance.configure(pop.home, backend(origins, self.keywords))
        with Instance.run(pop.home) as self.instance, sync(pop, *self.options):
            yield

    def reload(self) -> None:
        self.instance.reload()


def create() -> Haproxy:
    return Haproxy()
