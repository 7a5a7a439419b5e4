"""Varnish, which passes every request unless a pool's options say otherwise.

A pool's options are its `director`, the further arguments that are `added` to add_backend() and `selected` by backend(),
the `attributes` of all its backends, and VCL for its requests by the name of a subroutine. With the site's option
`wraps`, the VMOD wraps backends without probes in place of `attach()`.
"""

import json
import re
import shutil
from collections.abc import Callable, Sequence

from proxies.drivers.base import CLIENT_SOCKET, Driver
from proxies.fixtures import varnish_proxy
from proxies.fixtures.builds import Build
from proxies.fixtures.network import ORIGIN_PORT
from proxies.fixtures.sandbox import need, wait_until
from proxies.harness.scenario import Json, Pool

WRAPPING = 'import watchfire;\nsub vcl_init { new health = watchfire.pool(at_least = 0, reports = "/run/watchfire/reports.sock"); }\n'
RETRY = "if (bereq.retries == 0) { return (retry); }"
# Without the last two, a replaced VCL would keep probing for ten minutes.
PARAMETERS = ("thread_pool_min=150", "vsl_space=4m", f"cc_command={varnish_proxy.CC_COMMAND}", "debug=+vclrel", "vcl_cooldown=1")


class Varnish(Driver):
    file = "/etc/varnish/default.vcl"
    # The lines that the quick start has added.
    lines = ""
    loads = 0
    active = "boot"
    uses_label = False

    def render(self) -> str:
        text = "vcl 4.1;\n" + (WRAPPING if self.wraps else self.lines) + "import directors;\n"
        if any("std." in pool.options.get("vcl_recv", "") for pool in self.pools):
            text += "import std;\n"
        hints = {pool.name: f"{pool.name}.backend({pool.options.get('selected', '')})" for pool in self.pools}
        init = ""
        for pool in self.pools:
            init += f"new {pool.name} = directors.{pool.options.get('director', 'round_robin')}();\n"
            for index, member in enumerate(pool.members):
                text += self.render_backend(pool, index)
                if not member.is_backup:
                    added = pool.options.get("added", "").replace("WEIGHT", str(member.weight))
                    init += f"{pool.name}.add_backend({self.refer_to(pool, index)}{added});\n"
        # Varnish 7.1 crashes when it discards a VCL that declares an outer director first.
        for pool in self.pools:
            spares = [self.refer_to(pool, index) for index, member in enumerate(pool.members) if member.is_backup]
            spares += [hints[pool.fallback]] if pool.fallback else []
            if spares:
                init += f"new {pool.name}_all = directors.fallback();\n"
                init += "".join(f"{pool.name}_all.add_backend({backend});\n" for backend in (hints[pool.name], *spares))
                hints[pool.name] = f"{pool.name}_all.backend()"
        text += f"sub vcl_init {{\n{init}{'return (fail);' if self.site.options.get('is_invalid') else ''}}}\n"
        for pool in self.pools:
            routing = f"set req.backend_hint = {hints[pool.replaced_by or pool.name]}; {pool.options.get('vcl_recv', 'return (pass);')}"
            text += f'sub vcl_recv {{ if (req.url ~ "^/{pool.name}/") {{ {routing} }} }}\n'
            for name in ("vcl_backend_response", "vcl_backend_error"):
                if name in pool.options:
                    text += f'sub {name} {{ if (bereq.url ~ "^/{pool.name}/") {{ {pool.options[name]} }} }}\n'
        return text

    @property
    def wraps(self) -> bool:
        return self.is_integrated and "wraps" in self.site.options

    def refer_to(self, pool: Pool, index: int) -> str:
        name = self.name_origin(pool, index)
        return f"health.wrap({name})" if self.wraps else name

    def render_backend(self, pool: Pool, index: int) -> str:
        check = pool.check
        member = pool.members[index]
        text = f'.host = "{member.host}:{ORIGIN_PORT}"; {pool.options.get("attributes", "")} {member.options}'
        if not self.wraps:
            text += f' .probe = {{ .url = "{check.path}"; .interval = {check.interval_s}s; .timeout = {check.timeout_s or check.interval_s}s;'
            text += f" .window = {check.rise + check.fall - 1}; .threshold = {check.rise}; }}"
        return f"backend {self.name_origin(pool, index)} {{ {text} }}\n"

    def command(self) -> list[str]:
        command = [need("varnishd", "Debian: varnish"), "-F", "-j", "none", "-s", "malloc,16m", "-a", CLIENT_SOCKET, "-f", self.file]
        return command + [f"-p{parameter}" for parameter in PARAMETERS]

    def install_module(self, build: Build) -> None:
        directory = self.server.run("pkg-config --variable=vmoddir varnishapi").strip()
        shutil.copy(varnish_proxy.build(of=build) / "libvmod_watchfire.so", self.server.path(directory))

    def integrate(self, steps: Sequence[Json], run: Callable[[str], None]) -> None:
        self.lines = "".join(re.findall(r".*# Watchfire\n", self.server.path(self.file).read_text()))
        super().integrate(steps, run)

    def admin(self, words: str) -> str:
        return self.server.run(f"varnishadm -t 120 {words}")

    def start(self) -> None:
        self.active = "boot"
        self.uses_label = False
        super().start()
        wait_until("Varnish's child", lambda: "running" in self.admin("status || true"), 0.1)

    def reload(self) -> None:
        if self.site.options.get("is_invalid"):
            self.server.run(f"! varnishadm -t 120 vcl.load invalid {self.file}")
            return
        self.loads += 1
        replaced = self.active
        self.active = f"reload{self.loads}"
        self.admin(f"vcl.load {self.active} {self.file} {'warm' if self.uses_label else 'auto'}")
        if self.uses_label:
            self.admin(f"vcl.label live {self.active} && varnishadm vcl.use live")
        else:
            self.admin(f"vcl.use {self.active} && varnishadm vcl.discard {replaced}")

    def hot_restart(self) -> None:
        """Serves the file through a label until the next start, and leaves the replaced VCLs warm."""
        self.uses_label = True
        self.reload()

    def name_origin(self, pool: Pool, index: int) -> str:
        return f"{pool.name}_s{index}"

    def match_pool(self, pool: Pool) -> str:
        return f"{pool.name}_s*"

    def set_maintenance(self, pool: Pool, index: int, begins: bool) -> None:
        self.admin(f"backend.set_health {self.name_origin(pool, index)} {'sick' if begins else 'auto'}")

    def is_taken_over(self) -> bool:
        integrations = json.loads(self.server.run("watchfire status --json || true") or "{}").get("integrations", [])
        is_seen = any(entry["name"].endswith(f"VCL {self.active})") and not entry.get("standby") for entry in integrations)
        return is_seen and not re.search(r"_s\d+ +\w+ +(\d|resuming)", self.admin("backend.list"))
