"""Open-source nginx and its two modules.

The default is Debian's nginx. To use another one, set NGINX_BINARY to a program that was built with
`--with-compat --with-stream`, and NGINX_SOURCE to its source directory. NGINX_SANITIZE runs
the modules under AddressSanitizer and UndefinedBehaviorSanitizer.
"""

import functools
import json
import os
import re
import signal
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from proxies.drivers.base import Driver, fetch, find_sanitizer_runtime
from proxies.fixtures.builds import THIS, Build
from proxies.fixtures.sandbox import need

MODULE_DIR = THIS.source_dir / "agent/proxies/nginx/module"
SOURCE = os.environ.get("NGINX_SOURCE")
SANITIZES = "NGINX_SANITIZE" in os.environ
SANITIZER_FLAGS = "-O1 -g -fsanitize=address,undefined -fno-sanitize-recover=all"


@dataclass(kw_only=True)
class Nginx(Driver):
    """Without `arguments`, nginx loads `home`/nginx.conf. `reload` needs the log level `notice`."""

    # Whether `reload` runs `nginx -s reload`, which also parses the files, in place of sending the signal itself.
    reloads_by_command: bool = False
    # The number of old workers whose exit `reload` waits for. With 0, it waits until one begins to shut down.
    awaited_exits: int = 0

    @staticmethod
    def find_program() -> str:
        return os.environ["NGINX_BINARY"] if SOURCE else need("nginx", "apt-get install nginx")

    @staticmethod
    @functools.cache
    def build(of: Build = THIS) -> Path:
        """Returns a directory that contains both modules and a link to the library."""
        Nginx.find_program()
        if not SOURCE:
            need("/usr/share/nginx/src/conf_flags", "apt-get install nginx-dev")
        env = os.environ | {"WATCHFIRE_LIBRARY_DIR": str(of.library_dir)}
        if SANITIZES:
            env |= dict.fromkeys(["CFLAGS", "LDFLAGS"], SANITIZER_FLAGS)
            env["ASAN_OPTIONS"] = "detect_leaks=0"

        def compile_modules(output: Path) -> None:
            command: list[str | Path] = [of.source_dir / "agent/proxies/nginx/module/build.sh", output, *([SOURCE] if SOURCE else [])]
            subprocess.run(command, env=env, stdout=subprocess.DEVNULL, check=True)

        return of.build_module("nginx", str(SANITIZES), compile_modules)

    @staticmethod
    def module_env() -> dict[str, str]:
        """Returns the variables with which nginx can load the modules from the directory of `build`."""
        env = {"LD_LIBRARY_PATH": str(Nginx.build())}
        if SANITIZES:
            # nginx does not free its pools at exit, and each module defines `ngx_modules`.
            options = "abort_on_error=1:detect_leaks=0:detect_odr_violation=0"
            env |= {"LD_PRELOAD": find_sanitizer_runtime(), "ASAN_OPTIONS": options, "UBSAN_OPTIONS": options}
        return env

    def command(self) -> list[str | Path]:
        return [self.program or self.find_program(), *(self.arguments or ("-p", self.home, "-c", self.home / "nginx.conf", "-e", "stderr"))]

    def control(self, *options: str) -> subprocess.CompletedProcess[str]:
        """Runs nginx's command with further `options`, such as -t."""
        command = [*self.enter, *self.command(), *options]
        return subprocess.run(command, env={**self.server_env, **self.env}, capture_output=True, text=True, check=False)

    def reload(self, is_invalid: bool = False) -> None:
        def send_signal() -> None:
            if self.reloads_by_command:
                self.control("-s", "reload").check_returncode()
            else:
                self.process.send_signal(signal.SIGHUP)

        if is_invalid:
            self.wait_for_log("[emerg]", send_signal)
        elif self.awaited_exits:
            self.wait_for_log("exited with code 0", send_signal, self.awaited_exits)
        else:
            self.wait_for_log("gracefully shutting down", send_signal)

    def stop_and_verify(self) -> None:
        self.stop()
        # Only a test sends SIGKILL.
        assert not re.search("exited on signal (?!9)|Sanitizer|runtime error", self.log()), self.log()

    def status(self) -> Any:
        """Returns the document of `watchfire_status`, which the configuration must serve on `port`."""
        return json.loads(fetch(self.port, "/"))
