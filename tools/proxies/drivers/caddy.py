"""Caddy, which has no module and requests `watchfire serve`."""

import urllib.request
from pathlib import Path

from proxies.drivers.base import Driver
from proxies.fixtures.sandbox import need


class Caddy(Driver):
    """Caddy loads `home`/Caddyfile, and keeps its data in `home`."""

    def command(self) -> list[str | Path]:
        homes = (f"{name}={self.home}" for name in ("HOME", "XDG_CONFIG_HOME", "XDG_DATA_HOME"))
        program = self.program or need("caddy", "conda-forge: caddy")
        return ["env", *homes, program, "run", "--adapter", "caddyfile", "--config", self.home / "Caddyfile"]

    def reload(self, is_invalid: bool = False) -> None:
        headers = {"Content-Type": "text/caddyfile", "Cache-Control": "must-revalidate"}
        request = urllib.request.Request("http://127.0.0.1:2019/load", (self.home / "Caddyfile").read_bytes(), headers)
        urllib.request.urlopen(request).close()
