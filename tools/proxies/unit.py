"""Runs the packaged unit of `watchfire sync haproxy` as systemd would, without systemd."""

import contextlib
import os
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from sandbox import SOURCE_DIR, WATCHFIRE

FILE = SOURCE_DIR / "agent/proxies/haproxy/watchfire-sync-haproxy.service"
POLL_S = 0.02


class SyncUnit:
    """Emulates the unit's `ExecStart`, `ExecStopPost`, `Restart` and `WatchdogSec`."""

    def __init__(self, home: Path, options: str) -> None:
        """`home` contains HAProxy's admin.sock. `options` is the unit's variable OPTIONS."""
        self.home, self.options = home, options
        lines = (line.partition("=") for line in FILE.read_text().splitlines())
        self.settings = {key: value for key, _, value in lines}
        self.process: subprocess.Popen[bytes] | None = None
        self._restarts_at_once = False
        self._is_stopping = False

    def send_signal(self, number: signal.Signals) -> None:
        assert self.process
        self.process.send_signal(number)

    def restart(self) -> None:
        """Acts like `systemctl restart`."""
        self._restarts_at_once = True
        self.send_signal(signal.SIGTERM)

    @contextlib.contextmanager
    def run(self) -> Iterator["SyncUnit"]:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notifications:
            notifications.bind(str(self.home / "notify.sock"))
            notifications.settimeout(POLL_S)
            supervisor = threading.Thread(target=self._supervise, args=(notifications,))
            supervisor.start()
            try:
                yield self
            finally:
                self._is_stopping = True
                supervisor.join()

    def _spawn(self, key: str) -> subprocess.Popen[bytes]:
        line = self.settings[key]
        for old, new in {
            "/usr/bin/watchfire": WATCHFIRE,
            "${SOCKET}": self.home / "admin.sock",
            "/run/watchfire-sync-haproxy": self.home,
            "${REPORTS}": self.home.parent / "reports-0.sock",
            "$OPTIONS": self.options,
        }.items():
            line = line.replace(old, str(new))
        environment = os.environ | {"NOTIFY_SOCKET": str(self.home / "notify.sock")}
        with (self.home / "sync.log").open("ab") as log:
            return subprocess.Popen(line.split(), env=environment, stdout=log, stderr=log)

    def _supervise(self, notifications: socket.socket) -> None:
        watchdog_s = float(self.settings.get("WatchdogSec", "inf"))
        while not self._is_stopping:
            self.process, fed = self._spawn("ExecStart"), time.monotonic()
            while self.process.poll() is None:
                with contextlib.suppress(TimeoutError):
                    if notifications.recv(100) == b"WATCHDOG=1":
                        fed = time.monotonic()
                if self._is_stopping or time.monotonic() - fed > watchdog_s:
                    self.process.kill()
            if "ExecStopPost" in self.settings:
                self._spawn("ExecStopPost").wait()
            if not self._restarts_at_once and not self._is_stopping:
                time.sleep(float(self.settings["RestartSec"]))
            self._restarts_at_once = False
