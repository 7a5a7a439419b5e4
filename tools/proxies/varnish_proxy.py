"""Builds the VMOD and runs it in a real varnishd."""

import atexit
import contextlib
import functools
import json
import re
import shutil
import subprocess
import tempfile
import urllib.request
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import scenarios
from pop import Pop
from sandbox import (
    INCLUDE_DIR,
    LIBRARY_DIR,
    SOURCE_DIR,
    is_listening,
    need,
    running,
    wait_until,
)
from scenarios import PORT
from traffic import Origin

MODULE_DIR = SOURCE_DIR / "agent/proxies/varnish"
# For each standard director: the extra arguments of add_backend(), and those of backend().
DIRECTORS = {
    "round_robin": ("", ""),
    "fallback": ("", ""),
    "random": (", 1", ""),
    "hash": (", 1", "req.url"),
    "shard": (", ident = {name}", "by = URL"),
}
STATUS = """
sub vcl_recv { if (req.url == "/status") { return (synth(200)); } }
sub vcl_synth { if (req.url == "/status") { set resp.body = watchfire.status(); return (deliver); } }
"""
# Compiles VCL without optimization, which is faster, and without a preloaded sanitizer.
CC_COMMAND = "exec env -u LD_PRELOAD cc -pthread -fpic -shared -o %o %s"


@functools.cache
def build(cflags: str = "-O2 -g") -> Path:
    """Builds and installs the VMOD in a temporary directory, and returns that directory."""
    need("/usr/include/varnish/vrt.h", "Debian: libvarnishapi-dev")
    home = Path(tempfile.mkdtemp(dir="/dev/shm"))
    atexit.register(shutil.rmtree, home)
    # The jail's users must be able to enter the directory.
    home.chmod(0o755)
    variables = [
        f"BUILD_DIR={home}/build",
        f"VMOD_DIR={home}",
        f"CFLAGS={cflags}",
        f"WATCHFIRE_CFLAGS=-I{INCLUDE_DIR}",
        f"WATCHFIRE_LIBS=-L{LIBRARY_DIR} -lwatchfire_table",
    ]
    for target in ("all", "install"):
        subprocess.run(["make", "-s", "-C", MODULE_DIR, *variables, target], check=True)
    return home


def read_findings(reports: Path) -> list[str]:
    """Returns the errors in the sanitizers' `reports`, and the leaks of the VMOD."""
    parts = [part for report in reports.iterdir() for part in report.read_text().split("\n\n")]
    pattern = "ERROR: AddressSanitizer|watchfire| in (wf_|vmod_(attach|pool|status|handle_event))"
    return [part for part in parts if re.search(pattern, part)]


def backend(name: str, origin: Origin, attributes: str = "") -> str:
    return f'backend {name} {{ .host = "{origin.host}"; .port = "{origin.port}"; {attributes} }}\n'


def program(declarations: str, init: str, hint: str = "shop.backend()", routes: str = "") -> str:
    """Returns a VCL that serves /status and passes requests to `hint`, unless `routes` returns."""
    return (
        f"vcl 4.1;\nimport directors;\nimport watchfire;\n{declarations}\n"
        f"sub vcl_init {{\n{init}\n}}\n{STATUS}"
        f"sub vcl_recv {{\n{routes}set req.backend_hint = {hint}; return (pass); }}\n"
    )


class Varnish(scenarios.Proxy):
    """A varnishd whose pool "health" wraps the backends shop0, shop1 and so on."""

    bound_ms = 20

    def __init__(self, director: str = "round_robin", settings: str = "", probe: str = "") -> None:
        self.director, self.settings, self.probe = director, settings, probe
        self.jail = "none"
        self.port = PORT
        self.env: dict[str, str] = {}
        self.wrapper: list[str] = []
        self.parameters: list[str] = []
        self.vmod_dir = build()
        self.home = Path()
        self.vcl = ""
        self.active = "boot"
        self.loads = 0

    def origin_name(self, index: int, origin: Origin) -> str:
        return f"shop{index}"

    def shop_vcl(self, pop: Pop, origins: Sequence[Origin]) -> str:
        added, selected = DIRECTORS[self.director]
        declarations = ""
        init = f'new health = watchfire.pool("{pop.table_path}"{self.settings});\n'
        init += f"new shop = directors.{self.director}();\n"
        for index, origin in enumerate(origins):
            name = f"shop{index}"
            declarations += backend(name, origin, self.probe)
            init += f"shop.add_backend(health.wrap({name}){added.format(name=name)});\n"
        return program(declarations, init, f"shop.backend({selected})")

    def run(self, pop: Pop, origins: Sequence[Origin]) -> contextlib.AbstractContextManager[object]:
        return self.run_vcl(self.shop_vcl(pop, origins))

    def command(self, file: str) -> list[str]:
        standard = subprocess.check_output(["pkg-config", "--variable=vmoddir", "varnishapi"], text=True)
        parameters = [
            f"vmod_path={self.vmod_dir}:{standard.strip()}",
            f"cc_command={CC_COMMAND}",
            "thread_pool_min=10",
            "thread_pool_stack=512k",
            "vsl_space=4m",
            "cli_limit=1m",
            "syslog_cli_traffic=off",
            # A crash must fail the test.
            "auto_restart=off",
        ]
        command = [*self.wrapper, need("varnishd", "Debian: varnish"), "-j", self.jail, "-F", "-n", f"{self.home}/work"]
        command += ["-s", "malloc,8m", "-a", f"127.0.0.1:{self.port}", "-T", "127.0.0.1:0", "-f", file]
        return command + [f"-p{parameter}" for parameter in parameters + self.parameters]

    def sanitize(self, reports: Path) -> None:
        """Enables the sanitizers, which write to the directory `reports`."""
        self.vmod_dir = build("-O1 -g -fsanitize=address,undefined -fno-sanitize-recover=all")
        runtime = subprocess.check_output(["cc", "-print-file-name=libasan.so"], text=True).strip()
        # Varnish has no frame pointers, and the exit code would report Varnish's own leaks.
        # Its threads share one signal stack, which the sanitizer would unmap whenever a worker exits.
        options = f"log_path={reports}/report:fast_unwind_on_malloc=0:exitcode=0:use_sigaltstack=0"
        self.env = {"LD_PRELOAD": runtime, "ASAN_OPTIONS": options}

    def discard_all(self) -> None:
        """Leaves one VCL, which keeps the VMOD loaded, so that a leak report can name its functions."""
        self.use("vcl 4.1;\nimport watchfire;\nbackend nothing none;\n")
        wait_until("the discarded VCLs", lambda: len(self.admin("vcl.list").strip().splitlines()) == 1, 0.2)

    def child_pid(self) -> int:
        return int(json.loads(self.admin("pid", "-j"))[3]["worker"])

    @contextlib.contextmanager
    def run_vcl(self, vcl: str) -> Iterator[None]:
        with tempfile.TemporaryDirectory(dir="/dev/shm") as home:
            self.home, self.vcl, self.active = Path(home), vcl, "boot"
            self.home.chmod(0o755)
            command = self.command(self.write("boot", vcl))
            with running(command, self.home / "varnishd.log", self.env) as process:

                def is_ready() -> bool:
                    assert process.poll() is None, "varnishd exited"
                    return "Child starts" in self.log() and is_listening(self.port)

                wait_until("varnishd", is_ready)
                yield
                assert "running" in self.admin("status"), "the child crashed"
                assert self.try_admin("panic.show").returncode != 0, "the child panicked"

    def write(self, name: str, vcl: str) -> str:
        path = self.home / f"{name}.vcl"
        path.write_text(vcl, errors="surrogateescape")
        path.chmod(0o644)
        return str(path)

    def try_admin(self, *words: str) -> subprocess.CompletedProcess[str]:
        command = ["varnishadm", "-n", str(self.home / "work"), "-t", "60", "--", *words]
        return subprocess.run(command, capture_output=True, errors="replace", check=False)

    def admin(self, *words: str) -> str:
        result = self.try_admin(*words)
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout

    def use(self, vcl: str | Path, probed: str = "") -> None:
        """Activates `vcl`, which is a text or a file, and discards the previous VCL.

        Varnish considers a new backend with a probe sick until that probe has passed. The activation
        therefore waits for the backends that match the pattern `probed`, like `varnishreload -w`.
        """
        self.loads += 1
        previous, self.active = self.active, f"reload{self.loads}"
        self.admin("vcl.load", self.active, str(vcl) if isinstance(vcl, Path) else self.write(self.active, vcl))
        if probed:
            pattern = f"{self.active}.{probed}"
            wait_until("the first probes", lambda: "sick" not in self.admin("backend.list", pattern))
        self.admin("vcl.use", self.active)
        self.admin("vcl.discard", previous)

    def reload(self) -> None:
        self.use(self.vcl)

    def log(self) -> str:
        return (self.home / "varnishd.log").read_text(errors="replace")

    def get(self, path: str) -> str:
        with urllib.request.urlopen(f"http://127.0.0.1:{self.port}{path}", timeout=60) as response:
            return str(response.read().decode())

    def status(self) -> Any:
        """Returns the status of the first pool."""
        return json.loads(self.get("/status"))["pools"][0]


def create() -> Varnish:
    return Varnish()
