"""Varnish, which passes every request unless a pool's options say otherwise.

A pool's options are its `director`, the further arguments that are `added` to add_backend() and `selected` by backend(),
the `attributes` of all its backends, and VCL for its requests by the name of a subroutine. With the site's option
`wraps`, the VMOD wraps backends without probes in place of `attach()`.
"""

import json
import re
import shutil
from collections.abc import Callable, Sequence

from proxies.drivers.varnish import Varnish
from proxies.fixtures.builds import Build
from proxies.fixtures.network import ORIGIN_PORT
from proxies.harness.configs.base import CLIENT_SOCKET, Config
from proxies.harness.scenario import Json, Pool

WRAPPING = 'import watchfire;\nsub vcl_init { new health = watchfire.pool(at_least = 0, reports = "/run/watchfire/reports.sock"); }\n'
RETRY = "if (bereq.retries == 0) { return (retry); }"
# Without the last two, a replaced VCL would keep probing for ten minutes.
PARAMETERS = ("thread_pool_min=150", "debug=+vclrel", "vcl_cooldown=1")


class VarnishConfig(Config):
    file = "/etc/varnish/default.vcl"
    # The lines that the quick start has added.
    lines = ""
    driver: Varnish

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
        text += f"sub vcl_init {{\n{init}{'return (fail);' if self.is_invalid else ''}}}\n"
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

    def create_driver(self, common: Json) -> Varnish:
        arguments = ["-s", "malloc,16m", "-a", CLIENT_SOCKET]
        return Varnish(arguments=arguments, file=self.file, works_in_home=False, parameters=[*PARAMETERS], **common)

    def install_module(self, build: Build) -> None:
        shutil.copy(Varnish.build(of=build) / "libvmod_watchfire.so", self.server.path(self.driver.find_standard_vmods()))

    def integrate(self, steps: Sequence[Json], run: Callable[[str], None]) -> None:
        self.lines = "".join(re.findall(r".*# Watchfire\n", self.server.path(self.file).read_text()))
        super().integrate(steps, run)

    def name_origin(self, pool: Pool, index: int) -> str:
        return f"{pool.name}_s{index}"

    def match_pool(self, pool: Pool) -> str:
        return f"{pool.name}_s*"

    def is_taken_over(self) -> bool:
        integrations = json.loads(self.server.run("watchfire status --json || true") or "{}").get("integrations", [])
        is_seen = any(entry["name"].endswith(f"VCL {self.driver.active})") and not entry.get("standby") for entry in integrations)
        return is_seen and not any(re.search(r"_s\d+$", name) for name in self.driver.list_checked())
