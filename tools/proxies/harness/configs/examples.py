"""The proxies of docs/proxies/own-proxy.md, and Pingora with its own checks.

They take their timeouts and retries from the `location` option of nginx, and have no limit on connections. The pools of
hyper and Lua get the options with which they route like nginx's module. A program serves one pool on a TCP port, so an
nginx without retries passes the clients' requests to it.
"""

import abc
import os
import re
import subprocess
from pathlib import Path

from proxies.fixtures.builds import THIS, Build, build_once
from proxies.fixtures.network import ORIGIN_PORT
from proxies.fixtures.sandbox import REPOSITORY, need, wait_until
from proxies.harness.configs.base import Config
from proxies.harness.configs.nginx import NginxConfig
from proxies.harness.scenario import Pool

FIRST_PORT = 9000
TABLE = "/run/watchfire/table"
MODULES = "".join(f"load_module /usr/lib/nginx/modules/{name}_module.so;\n" for name in ("ndk_http", "ngx_http_lua"))


def list_servers(pool: Pool) -> list[str]:
    return [f"{member.host}:{ORIGIN_PORT} weight={member.weight} {'backup' * member.is_backup}" for member in pool.members]


def count_tries(pool: Pool) -> str:
    return "1" if "proxy_next_upstream off" in pool.options.get("location", "") else str(len(pool.members))


def read_timeout_ms(pool: Pool) -> int:
    timeout = re.search(r"proxy_read_timeout (\d+)ms", pool.options.get("location", ""))
    return int(timeout[1]) if timeout else 60_000


def list_options(config: Config, pool: Pool) -> list[str]:
    """Returns the library's options for `pool`. As in nginx, only the quick start's check lets a Down server return."""
    is_guessed = config.site.proxy == "nginx" and not pool.is_hand_written and "path" not in pool.keys
    options = [f"try_timeout_ms={read_timeout_ms(pool)}", *["return_down=true"] * is_guessed, *["at_least=0"] * ("no_panic" in pool.options)]
    return options if config.has_watchfire else []


def find_pingora(name: str) -> str:
    directory = Path(os.environ.get("PINGORA_DIR", REPOSITORY / "agent/proxies/pingora/target/release"))
    return need(str(directory / name), "cargo build --release --manifest-path agent/proxies/pingora/Cargo.toml")


def find_hyper_example(build: Build) -> str:
    return need(str(build.program.parent / "examples/hyper_proxy"), "cargo build -p watchfire-table --example hyper_proxy")


def build_c_example() -> str:
    source = THIS.source_dir / "agent/table/c/examples/proxy.c"

    def compile_proxy(output: Path) -> None:
        subprocess.run(["cc", "-O2", "-pthread", "-I", THIS.include_dir, source, THIS.library, "-o", output / "proxy"], check=True)

    inputs = str([file.stat().st_mtime_ns for file in (source, THIS.library)])
    return str(build_once(REPOSITORY / "target/proxy-modules/c-example", compile_proxy, inputs) / "proxy")


class LuaConfig(NginxConfig):
    def install_module(self, build: Build) -> None:
        need("/usr/lib/nginx/modules/ngx_http_lua_module.so", "apt-get install libnginx-mod-http-lua")
        self.server.path("/etc/nginx/modules-enabled/lua.conf").write_text(MODULES)
        pools = "".join(map(self.render_pool, self.pools))
        self.server.path("/etc/nginx/conf.d/lua.conf").write_text(
            f'lua_package_path "{build.source_dir}/agent/proxies/nginx/?.lua;;";\n'
            f'init_by_lua_block {{\nwatchfire = require "watchfire_client"\nclient = watchfire.open("lua")\npools = {{}}\n{pools}}}\n'
            "init_worker_by_lua_block { client:start() }\nlog_by_lua_block { watchfire.record() }\n"
        )

    def render_pool(self, pool: Pool) -> str:
        servers, options = str(list_servers(pool))[1:-1], ", ".join(list_options(self, pool))
        options += ', check = { path = "/health", interval = "2s" }' * self.site.examples_declare
        return f'pools.{pool.name} = client:pool("{pool.name}", {{ {servers} }}, {{ {options} }})\n'

    def render_upstream(self, pool: Pool) -> str:
        return f"upstream {pool.name} {{ server 0.0.0.1; balancer_by_lua_block {{ pools.{pool.name}:balance() }} }}\n"


class ProgramConfig(NginxConfig):
    build = THIS

    @abc.abstractmethod
    def command(self, pool: Pool, port: int) -> list[str]:
        """Returns the command that serves `pool` on this port of 127.0.0.1."""

    def install_module(self, build: Build) -> None:
        self.build = build

    def render_location(self, pool: Pool) -> str:
        return f"location /{pool.name}/ {{ proxy_pass http://127.0.0.1:{FIRST_PORT + self.pools.index(pool)}; }}\n"

    def render_upstream(self, pool: Pool) -> str:
        return ""

    def start(self) -> None:
        if not self.driver.processes:
            ports = range(FIRST_PORT, FIRST_PORT + len(self.pools))
            for pool, port in zip(self.pools, ports, strict=True):
                self.server.spawn("example", self.command(pool, port))
            wait_until("the example", lambda: {*map(str, ports)} <= {*re.findall(r":(\d+) ", self.server.run("ss -ltn"))}, 0.1)
        super().start()


class HyperConfig(ProgramConfig):
    def command(self, pool: Pool, port: int) -> list[str]:
        program = find_hyper_example(self.build)
        retry_status = 503 * ("http_503" in pool.options.get("location", ""))
        options = list_options(self, pool) + ["check.path=/health", "check.interval=2s"] * self.site.examples_declare
        variables = [f"TIMEOUT_MS={read_timeout_ms(pool)}", f"RETRY_STATUS={retry_status}", f"POOL_OPTIONS={' '.join(options)}"]
        return ["env", *variables, program, str(port), count_tries(pool), pool.name, *list_servers(pool)]


class CConfig(ProgramConfig):
    def command(self, pool: Pool, port: int) -> list[str]:
        return [build_c_example(), str(port), count_tries(pool), pool.name, *list_servers(pool)]


class PingoraConfig(ProgramConfig):
    def command(self, pool: Pool, port: int) -> list[str]:
        program = find_pingora("watchfire-pingora-example")
        return ["env", f"POOL={pool.name}", f"TRIES={count_tries(pool)}", program, TABLE, f"127.0.0.1:{port}", *list_servers(pool)]


class PingoraFall3Config(ProgramConfig):
    fall = 3

    def command(self, pool: Pool, port: int) -> list[str]:
        servers = [f"{host}:{ORIGIN_PORT}" for host in pool.hosts]
        return [find_pingora("pingora-own-checks"), str(self.fall), f"127.0.0.1:{port}", *servers]


class PingoraFall1Config(PingoraFall3Config):
    fall = 1


# The sides that `Site.examples` can name, with and without Watchfire.
EXAMPLES: dict[str, type[Config]] = {"hyper": HyperConfig, "c": CConfig, "lua": LuaConfig, "pingora": PingoraConfig}
CONTROLS: dict[str, type[Config]] = {"pingora-3": PingoraFall3Config, "pingora-1": PingoraFall1Config}
