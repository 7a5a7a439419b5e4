"""The operations that every proxy supports."""

import abc
import re
import subprocess
from collections.abc import Callable, Sequence

from proxies.fixtures.builds import Build
from proxies.fixtures.edge import replace_file
from proxies.fixtures.sandbox import wait_until
from proxies.harness.scenario import ALONE, OURS, Json, Pool, Site
from proxies.harness.server import Server

# The clients connect to this Unix socket.
CLIENT_SOCKET = "/run/clients.sock"


class Driver(abc.ABC):
    """All drivers understand the site's options `mode` and `owner` of the followed file, and `is_invalid`, with
    which the proxy rejects a file whose checks can be converted. A pool's `no_panic` disables panic mode.
    """

    file: str

    def __init__(self, server: Server, site: Site, has_watchfire: bool) -> None:
        self.server = server
        self.site = site
        self.has_watchfire = has_watchfire
        self.is_integrated = False
        self.socket = server.home / CLIENT_SOCKET.lstrip("/")
        self.process: subprocess.Popen[bytes] | None = None

    @property
    def pools(self) -> list[Pool]:
        return [pool for pool in self.site.pools if pool.only != (ALONE if self.has_watchfire else OURS)]

    @abc.abstractmethod
    def render(self) -> str:
        """Returns the text of `file`."""

    @abc.abstractmethod
    def command(self) -> list[str]:
        """Returns the command that starts the proxy in the foreground."""

    @abc.abstractmethod
    def reload(self) -> None:
        """Makes the proxy load its files, and waits until it has accepted or rejected them."""

    @abc.abstractmethod
    def name_origin(self, pool: Pool, index: int) -> str:
        """Returns the name under which the integration looks up a server."""

    def match_pool(self, pool: Pool) -> str:
        """Returns the pattern with which the settings in agent.toml select `pool`."""
        return pool.name

    def followed_files(self) -> list[str]:
        return [self.file]

    def write(self) -> None:
        options = self.site.options
        replace_file(self.server.path(self.file), self.render(), options.get("mode", 0o644), options.get("owner", 0))

    def start(self) -> None:
        for drop_in in self.server.path(f"/etc/systemd/system/{self.site.proxy}.service.d").glob("*.conf"):
            self.server.env.update(re.findall(r"^Environment=(\w+)=(.*)", drop_in.read_text(), re.MULTILINE))
        self.socket.unlink(missing_ok=True)
        process = self.process = self.server.spawn("proxy", self.command())
        wait_until(self.site.proxy, lambda: self.socket.exists() or process.poll() is not None)
        assert process.poll() is None, self.server.read_log("proxy")

    def restart(self) -> None:
        assert self.process
        self.process.terminate()
        self.process.wait()
        self.start()

    def wait_for_log(self, text: str, cause: Callable[[], object]) -> None:
        """Calls `cause`, and waits until the proxy logs `text` once more."""
        before = self.server.read_log("proxy").count(text)
        cause()
        wait_until(f"the log line '{text}'", lambda: self.server.read_log("proxy").count(text) > before)

    def install_module(self, build: Build) -> None:
        """Installs the files of the integration's package."""

    def integrate(self, steps: Sequence[Json], run: Callable[[str], None]) -> None:
        """Completes the quick start's commands, given the `steps` that `watchfire init` has printed."""
        before = self.render()
        self.is_integrated = True
        if self.render() != before:
            self.write()
            self.reload()

    def hot_restart(self) -> None:
        """Loads the files, and leaves the previous version running if the proxy can."""
        self.reload()

    def set_maintenance(self, pool: Pool, index: int, begins: bool) -> None:
        """Takes a server out of service or returns it, if the proxy has such a command."""

    def is_taken_over(self) -> bool:
        """Returns whether the proxy checks none of the pools' servers itself."""
        return True
