"""The parts of a site's configuration that all proxies share."""

import abc
import re
from collections.abc import Callable, Sequence

from proxies.drivers.base import Driver
from proxies.fixtures.builds import Build
from proxies.fixtures.edge import replace_file
from proxies.harness.scenario import ALONE, OURS, Json, Pool, Site
from proxies.harness.server import Server

# The clients connect to this Unix socket.
CLIENT_SOCKET = "/run/clients.sock"


class Config(abc.ABC):
    """The proxy's files on one server, and the `driver` that runs it there.

    All proxies understand the site's options `mode` and `owner` of the followed file, and `is_invalid`, with
    which the proxy rejects a file whose checks can be converted. A pool's `no_panic` disables panic mode.
    """

    file: str

    def __init__(self, server: Server, site: Site, has_watchfire: bool) -> None:
        self.server = server
        self.site = site
        self.has_watchfire = has_watchfire
        self.is_integrated = False
        self.socket = server.home / CLIENT_SOCKET.lstrip("/")
        self.driver = self.create_driver({"home": server.home, "enter": server.enter, "server_env": server.env, "client_socket": self.socket})

    @property
    def pools(self) -> list[Pool]:
        return [pool for pool in self.site.pools if pool.only != (ALONE if self.has_watchfire else OURS)]

    @abc.abstractmethod
    def render(self) -> str:
        """Returns the text of `file`."""

    @abc.abstractmethod
    def create_driver(self, common: Json) -> Driver:
        """Returns the driver, given the fields that are `common` to all proxies."""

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
        """Starts or restarts the proxy with the environment of its unit's drop-ins."""
        for drop_in in self.server.path(f"/etc/systemd/system/{self.site.proxy}.service.d").glob("*.conf"):
            self.server.env.update(re.findall(r"^Environment=(\w+)=(.*)", drop_in.read_text(), re.MULTILINE))
        self.driver.start()

    @property
    def is_invalid(self) -> bool:
        return bool(self.site.options.get("is_invalid"))

    def install_module(self, build: Build) -> None:
        """Installs the files of the integration's package."""

    def integrate(self, steps: Sequence[Json], run: Callable[[str], None]) -> None:
        """Completes the quick start's commands, given the `steps` that `watchfire init` has printed."""
        before = self.render()
        self.is_integrated = True
        if self.render() != before:
            self.write()
            self.driver.reload(self.is_invalid)

    def set_maintenance(self, pool: Pool, index: int, begins: bool) -> None:
        self.driver.set_maintenance(self.name_origin(pool, index), begins)

    def is_taken_over(self) -> bool:
        """Returns whether the proxy checks none of the pools' servers itself."""
        return True
