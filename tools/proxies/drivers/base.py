"""The operations that every proxy supports."""

import abc
import contextlib
import os
import subprocess
import urllib.request
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, field
from pathlib import Path
from typing import Self

from proxies.fixtures.sandbox import (
    TIMEOUT_S,
    is_listening,
    printing_on_failure,
    spawn,
    terminate,
    wait_until,
)


def fetch(port: int | None, path: str) -> str:
    with urllib.request.urlopen(f"http://127.0.0.1:{port}{path}", timeout=TIMEOUT_S) as response:
        return str(response.read().decode())


def find_sanitizer_runtime() -> str:
    return subprocess.check_output(["cc", "-print-file-name=libasan.so"], text=True).strip()


@dataclass
class Driver(abc.ABC):
    """One proxy, which runs in the directory `home`. Each start uses the current values of the fields."""

    home: Path = Path()
    # The end of the command line.
    arguments: Sequence[str | Path] = ()
    _: KW_ONLY
    # A program that replaces the installed one.
    program: str = ""
    # `start` waits for this port of 127.0.0.1, for this Unix socket, and for this line in the log.
    port: int | None = None
    client_socket: Path | None = None
    ready_line: str = ""
    log_name: str = "proxy.log"
    # The command that enters the proxy's server, and the environment of every command there.
    enter: Sequence[str] = ()
    server_env: Mapping[str, str] = field(default_factory=os.environ.copy)
    # A command that runs the proxy, such as valgrind, and further variables for the proxy alone.
    wrapper: Sequence[str] = ()
    env: dict[str, str] = field(default_factory=dict)
    # The processes since the last start. Only a hot restart of Envoy adds another.
    processes: list[subprocess.Popen[bytes]] = field(default_factory=list, init=False)

    @abc.abstractmethod
    def command(self) -> list[str | Path]:
        """Returns the command that starts the proxy in the foreground."""

    @abc.abstractmethod
    def reload(self, is_invalid: bool = False) -> None:
        """Makes the proxy load its files, and waits until it has accepted them or, with `is_invalid`, rejected them."""

    def hot_restart(self, is_invalid: bool = False) -> None:
        """Loads the files, and leaves the previous version running if the proxy can."""
        self.reload(is_invalid)

    def list_checked(self) -> list[str]:
        """Returns the servers that the proxy checks itself."""
        return []

    def set_maintenance(self, server: str, begins: bool) -> None:
        """Takes a server out of service or returns it, if the proxy has such a command."""

    def is_ready(self) -> bool:
        return (not self.port or is_listening(self.port)) and (not self.client_socket or self.client_socket.exists())

    def stop_and_verify(self) -> None:
        """Stops the proxy, and fails if it has crashed."""
        self.stop()

    @property
    def process(self) -> subprocess.Popen[bytes]:
        return self.processes[-1]

    def log(self) -> str:
        file = self.home / self.log_name
        return file.read_text(errors="replace") if file.exists() else ""

    def wait_for(self, what: str, condition: Callable[[], object]) -> None:
        """Waits for `condition`, and fails at once if the proxy exits."""
        wait_until(what, lambda: self.process.poll() is not None or condition())
        assert self.process.poll() is None, f"the proxy exited with status {self.process.returncode}:\n{self.log()[-4000:]}"

    def wait_for_log(self, text: str, cause: Callable[[], object], count: int = 1) -> None:
        """Calls `cause`, and waits until the proxy has logged `text` another `count` times."""
        target = self.log().count(text) + count
        cause()
        self.wait_for(f"the log line '{text}'", lambda: not text or self.log().count(text) >= target)

    def add_process(self) -> None:
        command = [*self.enter, *self.wrapper, *self.command()]
        env = {**self.server_env, **self.env}
        self.wait_for_log(self.ready_line, lambda: self.processes.append(spawn(command, self.home / self.log_name, env)))

    def start(self) -> None:
        """Starts the proxy, and waits until it is ready. If the proxy is running, this restarts it."""
        self.stop()
        self.processes = []
        if self.client_socket:
            self.client_socket.unlink(missing_ok=True)
        self.add_process()
        self.wait_for(type(self).__name__, self.is_ready)

    def stop(self) -> None:
        for process in reversed(self.processes):
            terminate(process)

    @contextlib.contextmanager
    def run(self) -> Iterator[Self]:
        """Runs the proxy until the block ends."""
        try:
            with printing_on_failure(self.home / self.log_name):
                self.start()
                yield self
                self.stop_and_verify()
        finally:
            self.stop()
