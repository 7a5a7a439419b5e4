"""Builds the nginx modules and runs a real nginx with them.

The default is Debian's nginx. To use another one, set NGINX_BINARY to a program that was built with
`--with-compat --with-stream`, and NGINX_SOURCE to its source directory. NGINX_BUILD_DIR replaces the
build directory that all suites share, and NGINX_MODULES_DIR names a finished build.
"""

import contextlib
import fcntl
import functools
import http.client
import json
import os
import signal
import subprocess
import zlib
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from pop import Pop
from sandbox import (
    LIBRARY_DIR,
    REPOSITORY,
    SOURCE_DIR,
    TIMEOUT_S,
    is_listening,
    need,
    running,
    wait_until,
)
from scenarios import PORT, Proxy
from traffic import Origin

MODULE_DIR = SOURCE_DIR / "agent/proxies/nginx/module"
SOURCE = os.environ.get("NGINX_SOURCE")
STATUS_PORT = 8001
TEMP_PATHS = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")


def binary() -> str:
    return os.environ["NGINX_BINARY"] if SOURCE else need("nginx", "apt-get install nginx")


def run_script(name: str, *args: str | Path) -> list[Path]:
    """Runs one of the module's build scripts, and returns the files that it built."""
    env = {**os.environ, "WATCHFIRE_LIBRARY_DIR": str(LIBRARY_DIR)}
    command = [MODULE_DIR / name, *args]
    output = subprocess.run(command, env=env, stdout=subprocess.PIPE, text=True, check=True).stdout
    return [Path(line) for line in output.splitlines()]


@functools.cache
def build() -> Path:
    """Returns a directory that contains both modules and a link to the library."""
    binary()
    if "NGINX_MODULES_DIR" in os.environ:
        return Path(os.environ["NGINX_MODULES_DIR"])
    if not SOURCE:
        need("/usr/share/nginx/src/conf_flags", "apt-get install nginx-dev")
    inputs = (SOURCE, SOURCE_DIR, LIBRARY_DIR, *map(os.environ.get, ("DEBIAN_ROOT", "CC", "CFLAGS")))
    shared = REPOSITORY / f"target/nginx-modules/{zlib.crc32(repr(inputs).encode()):08x}"
    output = Path(os.environ.get("NGINX_BUILD_DIR", shared)).resolve()
    output.mkdir(parents=True, exist_ok=True)
    with (output / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        run_script("build.sh", output, *([SOURCE] if SOURCE else []))
        (output / "link").symlink_to((LIBRARY_DIR / "libwatchfire_table.so").resolve())
        (output / "link").replace(output / "libwatchfire_table.so.0")
    return output


def get(port: int, path: str = "/", source: str = "127.0.0.1") -> tuple[int, str, str]:
    """Returns the status, the body and the header X-Tried of one request."""
    connection = http.client.HTTPConnection("127.0.0.1", port, TIMEOUT_S, (source, 0))
    with contextlib.closing(connection):
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read().decode(), response.getheader("X-Tried", "")


class Server:
    """An nginx in `home`. `http` and `stream` are the contents of those blocks."""

    def __init__(
        self,
        home: Path,
        table: Path | None,
        http: str,
        stream: str = "",
        main: str = "worker_processes 2;",
        status_port: int = STATUS_PORT,
        connections: int = 12000,
    ) -> None:
        """If `table` is None, the Watchfire modules are not loaded."""
        self.config, self.log_path = home / "nginx.conf", home / "nginx.log"
        self.status_port = status_port
        self.env = {"LD_LIBRARY_PATH": str(build())}
        self.command = [binary(), "-p", str(home), "-c", str(self.config), "-e", "stderr"]
        modules = [build() / "ngx_http_watchfire_module.so"] if table else []
        named_table = f'watchfire_table "{table}";' if table else ""
        if stream:
            if not SOURCE:
                debian = os.environ.get("DEBIAN_ROOT", "") + "/usr/lib/nginx/modules/ngx_stream_module.so"
                modules.append(Path(need(debian, "apt-get install libnginx-mod-stream")))
            modules.append(build() / "ngx_stream_watchfire_module.so")
            stream = f"stream {{ {named_table}\n{stream} }}\n"
        text = (
            "".join(f"load_module {module};\n" for module in modules)
            # A user namespace has no other user than root.
            + f"user root root; daemon off; pid nginx.pid; error_log stderr notice; {main}\n"
            + f"events {{ worker_connections {connections}; }}\n"
            + f"http {{ access_log off; {named_table}\n"
            + "".join(f"{name}_temp_path temp;" for name in TEMP_PATHS)
            + f"\n{http}\nserver {{ listen 127.0.0.1:{status_port};"
            + ("location / { watchfire_status; }" if table else "")
            + f"}} }}\n{stream}"
        )
        self.config.write_text(text, errors="surrogateescape")

    @contextlib.contextmanager
    def run(self, wrapper: Sequence[str] = ()) -> Iterator["Server"]:
        self.log_path.write_text("")
        with running([*wrapper, *self.command], self.log_path, self.env) as self.process:

            def is_ready() -> bool:
                assert self.process.poll() is None, "nginx exited"
                return is_listening(self.status_port)

            wait_until("nginx", is_ready)
            yield self
        assert "exited on signal" not in self.log(), self.log()

    def check(self) -> subprocess.CompletedProcess[str]:
        """Runs `nginx -t`."""
        command = [*self.command, "-t"]
        return subprocess.run(command, env=self.env, capture_output=True, text=True, check=False)

    def log(self) -> str:
        return self.log_path.read_text(errors="replace")

    def status(self) -> Any:
        return json.loads(get(self.status_port)[1])

    def reload(self, workers: int = 2) -> None:
        """Reloads the configuration, and waits until the old `workers` have exited."""
        exits = self.log().count("exited with code 0")
        self.process.send_signal(signal.SIGHUP)
        wait_until("the reload", lambda: self.log().count("exited with code 0") >= exits + workers)


def servers(origins: Sequence[Origin], parameters: str = "") -> str:
    return "".join(f"server {origin.address} {parameters};" for origin in origins)


class Nginx(Proxy):
    bound_ms = 20
    parameters = ""

    def origin_name(self, index: int, origin: Origin) -> str:
        return f"shop/{origin.address}"

    def run(self, pop: Pop, origins: Sequence[Origin]) -> contextlib.AbstractContextManager[object]:
        http = f"""
            upstream shop {{ watchfire {self.parameters}; zone shop 256k; {servers(origins)} keepalive 8; }}
            server {{
                listen 127.0.0.1:{PORT};
                location / {{
                    proxy_pass http://shop;
                    proxy_http_version 1.1;
                    proxy_set_header Connection "";
                }}
            }}"""
        self.server = Server(pop.home, pop.table_path, http)
        return self.server.run()

    def reload(self) -> None:
        self.server.reload()


def create(parameters: str = "") -> Proxy:
    build()
    proxy = Nginx()
    proxy.parameters = parameters
    return proxy
