"""HAProxy in master-worker mode."""

import contextlib
import csv
import signal
import socket
import time
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from proxies.drivers.base import Driver
from proxies.fixtures.sandbox import TIMEOUT_S, need, wait_until

# The bits of srv_check_state: 1 is in progress, 2 is configured, 4 is enabled and 8 is paused.
CHECK_STATES = {2: "disabled", 6: "enabled", 10: "disabled and paused", 14: "paused"}


class ServerState(NamedTuple):
    """A row of `show servers state`."""

    health: str
    check: str
    admin: int
    weight: int


@dataclass(kw_only=True)
class Haproxy(Driver):
    """Without `arguments`, HAProxy loads `home`/haproxy.cfg."""

    # The runtime socket that the configuration defines, which is relative to `home` unless it is absolute.
    socket_name: str | Path = "admin.sock"

    @staticmethod
    def find_program() -> str:
        return need("haproxy", "apt install haproxy")

    @property
    def socket(self) -> Path:
        return self.home / self.socket_name

    def command(self) -> list[str | Path]:
        files = self.arguments or ("-f", self.home / "haproxy.cfg")
        return [self.program or self.find_program(), "-W", "-db", "-S", self.socket.with_name("master.sock"), *files]

    def is_ready(self) -> bool:
        return super().is_ready() and self.pid() != 0

    def reload(self, is_invalid: bool = False) -> None:
        def is_master_ready() -> bool:
            with contextlib.suppress(OSError):
                return "master" in self.admin("show proc", self.socket.with_name("master.sock"))
            return False

        if is_invalid:
            self.process.send_signal(signal.SIGUSR2)
            return time.sleep(0.5)
        # The master ignores the signal while it starts.
        wait_until("the master", is_master_ready)
        old = self.pid()
        self.process.send_signal(signal.SIGUSR2)
        wait_until("a new worker", lambda: self.pid() not in (0, old), 0.002)

    def admin(self, line: str, path: Path | None = None) -> str:
        with socket.socket(socket.AF_UNIX) as client:
            client.settimeout(TIMEOUT_S)
            client.connect(str(path or self.socket))
            client.sendall(f"{line}\n".encode())
            client.shutdown(socket.SHUT_WR)
            return b"".join(iter(lambda: client.recv(1 << 20), b"")).decode()

    def pid(self) -> int:
        """Returns the process ID of the current worker, or 0 if none responds."""
        try:
            return int(self.admin("show info").split("\nPid: ")[1].split()[0])
        except (OSError, IndexError):
            return 0

    def read_stats(self, selection: str = "-1 4 -1") -> list[dict[str, str]]:
        """Returns rows of `show stat`, by default those of all servers."""
        return list(csv.DictReader(self.admin(f"show stat {selection}").splitlines()))

    def read_states(self, backend: str) -> list[list[str]]:
        """Returns the fields of each row of `show servers state`."""
        return [line.split() for line in self.admin(f"show servers state {backend}").splitlines()[2:] if line]

    def servers(self, backend: str = "") -> dict[str, ServerState]:
        healths = ["down", "up", "up", "stopping"]
        return {
            f"{row[1]}/{row[3]}": ServerState(healths[int(row[5])], CHECK_STATES.get(int(row[13]) & 14, "none"), int(row[6]), int(row[7]))
            for row in self.read_states(backend)
        }

    def is_probing(self, backend: str, server: str) -> bool:
        return bool(next(int(row[13]) for row in self.read_states(backend) if row[3] == server) & 1)

    def list_checked(self) -> list[str]:
        return [f"{row['# pxname']}/{row['svname']}" for row in self.read_stats() if row["check_status"] and "MAINT" not in row["status"]]

    def set_maintenance(self, server: str, begins: bool) -> None:
        self.admin(f"{'disable' if begins else 'enable'} server {server}")
