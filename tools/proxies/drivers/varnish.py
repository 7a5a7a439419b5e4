"""Varnish and its VMOD."""

import atexit
import contextlib
import functools
import json
import re
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Self

from proxies.drivers.base import Driver, fetch, find_sanitizer_runtime
from proxies.fixtures.builds import THIS, Build
from proxies.fixtures.sandbox import REPOSITORY, need, wait_until

# Compiles VCL without optimization, which is faster, and without a preloaded sanitizer.
CC_COMMAND = "exec env -u LD_PRELOAD cc -pthread -fpic -shared -o %o %s"


@dataclass(kw_only=True)
class Varnish(Driver):
    """varnishd with the VCL in `file`. The `arguments` must include an address, unless there is a `port`."""

    ready_line: str = "Child starts"
    file: str | Path = ""
    jail: str = "none"
    # Whether the working directory is in `home`, in place of Varnish's default.
    works_in_home: bool = True
    # A directory in which Varnish looks for VMODs before its standard one.
    vmod_dir: Path | None = None
    parameters: list[str] = field(default_factory=list)
    # The name of the active VCL, and whether it serves through a label.
    active: str = field(default="boot", init=False)
    uses_label: bool = field(default=False, init=False)
    loads: int = field(default=0, init=False)

    @staticmethod
    def find_program() -> str:
        return need("varnishd", "Debian: varnish")

    @staticmethod
    @functools.cache
    def build(cflags: str = "-O2 -g", of: Build = THIS) -> Path:
        """Builds and installs the VMOD in a temporary directory, and returns that directory."""
        need("/usr/include/varnish/vrt.h", "Debian: libvarnishapi-dev")
        home = Path(tempfile.mkdtemp(dir="/dev/shm"))
        atexit.register(shutil.rmtree, home)
        # The jail's users must be able to enter the directory.
        home.chmod(0o755)
        make = ["make", "-s", "-C", f"{of.source_dir}/agent/proxies/varnish", f"CFLAGS={cflags}"]
        make += [f"WATCHFIRE_CFLAGS=-I{of.include_dir}", f"WATCHFIRE_LIBS=-L{of.library_dir} -lwatchfire_table"]
        built = of.build_module("varnish", cflags, lambda out: subprocess.run([*make, f"BUILD_DIR={out}"], check=True))
        subprocess.run([*make, f"BUILD_DIR={built}", f"VMOD_DIR={home}", "install"], check=True)
        return home

    def sanitize(self, reports: Path) -> None:
        """Enables the sanitizers, which write to the directory `reports`."""
        self.vmod_dir = self.build("-O1 -g -fsanitize=address,undefined -fno-sanitize-recover=all")
        # Varnish has no frame pointers, and the exit code would report Varnish's own leaks.
        # Its threads share one signal stack, which the sanitizer would unmap whenever a worker exits.
        options = f"log_path={reports}/report:fast_unwind_on_malloc=0:exitcode=0:use_sigaltstack=0"
        self.env = {"LD_PRELOAD": find_sanitizer_runtime(), "ASAN_OPTIONS": options}

    @staticmethod
    def read_findings(reports: Path) -> list[str]:
        """Returns the errors in the sanitizers' `reports`, and the leaks of the VMOD."""
        parts = [part for report in reports.iterdir() for part in report.read_text().split("\n\n")]
        pattern = "ERROR: AddressSanitizer|watchfire|/proxies/varnish/| in (wf_|vmod_(attach|pool|status|handle_event))"
        # Other versions of varnishd are unpacked in the repository, whose own path can contain "watchfire".
        return [part for part in parts if re.search(pattern, part.replace(f"{REPOSITORY}/", ""))]

    def find_standard_vmods(self) -> str:
        command = [*self.enter, "pkg-config", "--variable=vmoddir", "varnishapi"]
        return subprocess.check_output(command, env=self.server_env, text=True).strip()

    @property
    def instance_options(self) -> list[str]:
        return ["-n", f"{self.home}/work"] if self.works_in_home else []

    def command(self) -> list[str | Path]:
        command: list[str | Path] = [self.program or self.find_program(), "-j", self.jail, "-F", *self.instance_options, "-f", self.file]
        parameters = [f"cc_command={CC_COMMAND}", "vsl_space=4m", *self.parameters]
        if self.port:
            command += ["-a", f"127.0.0.1:{self.port}"]
        if self.vmod_dir:
            parameters.append(f"vmod_path={self.vmod_dir}:{self.find_standard_vmods()}")
        return [*command, *self.arguments, *(f"-p{parameter}" for parameter in parameters)]

    def start(self) -> None:
        self.active = "boot"
        self.uses_label = False
        super().start()

    @contextlib.contextmanager
    def run_vcl(self, vcl: str) -> Iterator[Self]:
        """Runs the text `vcl` in a temporary `home` until the block ends."""
        with tempfile.TemporaryDirectory(dir="/dev/shm") as home:
            self.home = Path(home)
            self.home.chmod(0o755)
            self.file = self.write("boot", vcl)
            with self.run():
                yield self

    def stop_and_verify(self) -> None:
        assert "running" in self.admin("status"), "the child crashed"
        assert self.try_admin("panic.show").returncode != 0, "the child panicked"
        self.stop()

    def write(self, name: str, vcl: str) -> str:
        path = self.home / f"{name}.vcl"
        path.write_text(vcl, errors="surrogateescape")
        path.chmod(0o644)
        return str(path)

    def try_admin(self, *words: str) -> subprocess.CompletedProcess[str]:
        command = [*self.enter, "varnishadm", *self.instance_options, "-t", "120", "--", *words]
        return subprocess.run(command, env=self.server_env, stdin=subprocess.DEVNULL, capture_output=True, errors="replace", check=False)

    def admin(self, *words: str) -> str:
        result = self.try_admin(*words)
        assert result.returncode == 0, f"varnishadm {' '.join(words)}\n{result.stdout}{result.stderr}"
        return result.stdout

    def use(self, vcl: str = "", probed: str = "") -> None:
        """Activates the text `vcl`, or else `file`. Without a label, it also discards the previous VCL.

        Varnish considers a new backend with a probe sick until that probe has passed. The activation
        therefore waits for the backends that match the pattern `probed`, like `varnishreload -w`.
        """
        self.loads += 1
        previous, self.active = self.active, f"reload{self.loads}"
        file = self.write(self.active, vcl) if vcl else str(self.file)
        self.admin("vcl.load", self.active, file, "warm" if self.uses_label else "auto")
        if probed:
            wait_until("the first probes", lambda: "sick" not in self.admin("backend.list", f"{self.active}.{probed}"))
        if self.uses_label:
            self.admin("vcl.label", "live", self.active)
            self.admin("vcl.use", "live")
        else:
            self.admin("vcl.use", self.active)
            self.admin("vcl.discard", previous)

    def reload(self, is_invalid: bool = False) -> None:
        if is_invalid:
            assert self.try_admin("vcl.load", "invalid", str(self.file)).returncode != 0
        else:
            self.use()

    def hot_restart(self, is_invalid: bool = False) -> None:
        """Serves the file through a label until the next start, and leaves the replaced VCLs warm."""
        self.uses_label = True
        self.reload(is_invalid)

    def discard_all(self) -> None:
        """Leaves one VCL, which keeps the VMOD loaded, so that a leak report can name its functions."""
        self.use("vcl 4.1;\nimport watchfire;\nbackend nothing none;\n")
        wait_until("the discarded VCLs", lambda: len(self.admin("vcl.list").strip().splitlines()) == 1, 0.2)

    def child_pid(self) -> int:
        return int(json.loads(self.admin("pid", "-j"))[3]["worker"])

    def list_checked(self) -> list[str]:
        """Returns the backends that Varnish probes, and the directors."""
        return re.findall(r"([^\s.]+) +\w+ +(?:\d|resuming)", self.admin("backend.list"))

    def set_maintenance(self, server: str, begins: bool) -> None:
        self.admin("backend.set_health", server, "sick" if begins else "auto")

    def get(self, path: str) -> str:
        return fetch(self.port, path)

    def status(self) -> Any:
        """Returns the status of the first pool, which the VCL must serve at /status."""
        return json.loads(self.get("/status"))["pools"][0]
