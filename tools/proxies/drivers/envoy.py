"""Envoy and its health checker module."""

import functools
import re
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from proxies.drivers.base import Driver, fetch
from proxies.fixtures.builds import THIS, Build
from proxies.fixtures.sandbox import need

# The methods that query Envoy need a configuration with an admin interface on this port.
ADMIN_PORT = 9901


@dataclass(kw_only=True)
class Envoy(Driver):
    ready_line: str = "starting workers"
    workers: int = 1
    # The CDS file that `reload` renames into place. Without one, a reload is a hot restart.
    cds_file: Path | None = None

    @staticmethod
    def find_program() -> str:
        return need("envoy", "see .ci/install")

    @staticmethod
    @functools.cache
    def build(target: str = "libwatchfire.so", of: Build = THIS) -> Path:
        """Builds a target of the module's Makefile, and returns its path."""
        need("/usr/include/jansson.h", "Debian: libjansson-dev")

        def make(out: Path) -> None:
            flags = [f"WATCHFIRE_CFLAGS=-I{of.include_dir}", f"WATCHFIRE_LIBS={of.library} -Wl,-rpath,{out}"]
            source = of.source_dir / "agent/proxies/envoy"
            subprocess.run(["make", "-sB", "-C", str(source), f"OUT={out}", *flags, out / target], check=True)

        return of.build_module("envoy", target, make) / target

    @staticmethod
    def module_env() -> dict[str, str]:
        """Returns the variable with which Envoy finds the module of `build`."""
        return {"ENVOY_DYNAMIC_MODULES_SEARCH_PATH": str(Envoy.build().parent)}

    def command(self) -> list[str | Path]:
        options = ["--restart-epoch", str(len(self.processes)), "--concurrency", str(self.workers)]
        return [self.program or self.find_program(), *options, *self.arguments]

    def reload(self, is_invalid: bool = False) -> None:
        if not self.cds_file:
            return self.hot_restart()
        draft = self.cds_file.with_suffix(".new")
        subprocess.run(["cp", "-p", self.cds_file, draft], check=True)
        draft.replace(self.cds_file)
        time.sleep(0.2)

    def wait_for_update(self, cause: Callable[[], object]) -> None:
        """Calls `cause`, and waits until Envoy has replaced a cluster through CDS."""
        before = self.stat("cluster_manager.cluster_modified")
        cause()
        self.wait_for("the update", lambda: self.stat("cluster_manager.cluster_modified") > before)
        self.wait_for("the new cluster", lambda: self.stat("cluster_manager.warming_clusters") == 0)

    def wait_for_drain(self) -> None:
        """Waits until the process that the last hot restart replaced has exited."""
        for process in self.processes[:-1]:
            process.wait()

    def hot_restart(self, is_invalid: bool = False) -> None:
        self.wait_for_drain()
        self.add_process()

    def stop_and_verify(self) -> None:
        self.stop()
        for process in self.processes:
            assert process.returncode == 0, f"Envoy exited with status {process.returncode}"

    @staticmethod
    def admin(path: str) -> str:
        """Returns a page of the admin interface, or an empty string if it is unavailable."""
        try:
            return fetch(ADMIN_PORT, path)
        except OSError:
            return ""

    @staticmethod
    def stat(name: str) -> int:
        return int(Envoy.admin(f"/stats?filter=^{name}$").partition(": ")[2] or 0)

    @staticmethod
    def health(cluster: str = "shop") -> dict[str, str]:
        """Returns the health flags of each host of `cluster`, by address."""
        return dict(re.findall(rf"^{cluster}::(.*)::health_flags::(.*)$", Envoy.admin("/clusters"), re.MULTILINE))
