"""HAProxy with Debian's defaults.

A pool's options are `balance`, further `lines`, the `keywords` of all its servers, and `slots` for a
`server-template` of each host name. The site's are `uses_variable`, which takes the health path from HAProxy's
environment, and `tenant_interval`, which adds a tenant's file.
"""

from proxies.drivers.haproxy import Haproxy
from proxies.fixtures.haproxy_proxy import DEFAULTS, VARIABLE_PATH, write_tenant_file
from proxies.fixtures.network import ORIGIN_PORT
from proxies.harness.configs.base import CLIENT_SOCKET, Config
from proxies.harness.scenario import Json, Pool

TENANT_FILE = "/etc/haproxy/tenant.cfg"


class HaproxyConfig(Config):
    file = "/etc/haproxy/haproxy.cfg"

    def render(self) -> str:
        text = f"global\n nbthread {self.site.workers}\n maxconn 4000\n no strict-limits\n"
        text += " stats socket /run/haproxy/admin.sock mode 660 level admin\n"
        if any("slots" in pool.options for pool in self.pools):
            text += "resolvers dns\n parse-resolv-conf\n"
        text += f"{DEFAULTS}frontend web\n bind {CLIENT_SOCKET}\n"
        for pool in self.pools:
            if pool.replaced_by:
                text += f" use_backend {pool.replaced_by} if {{ path_beg /{pool.name}/ }}\n"
            elif pool.fallback:
                text += f" use_backend {pool.fallback} if {{ path_beg /{pool.name}/ }} {{ nbsrv({pool.name}) eq 0 }}\n"
        text += " use_backend missing\n" if self.is_invalid else " use_backend %[path,field(2,/)]\n"
        return text + "".join(map(self.render_backend, self.pools))

    def render_backend(self, pool: Pool) -> str:
        check = pool.check
        path = f'"${{HEALTH-{check.path}}}"' if self.site.options.get("uses_variable") else check.path
        keywords = f"check inter {check.interval_s * 1000:.0f} rise {check.rise} fall {check.fall}"
        if check.down_interval_s:
            keywords += f" downinter {check.down_interval_s * 1000:.0f}"
        if check.port:
            keywords += f" port {check.port}"
        lines = [f"balance {pool.options.get('balance', 'roundrobin')}", f"option httpchk GET {path}"]
        if check.timeout_s:
            lines.append(f"timeout check {check.timeout_s * 1000:.0f}")
        lines += [*pool.options.get("lines", []), f"default-server {keywords} {pool.options.get('keywords', '')}"]
        for index, member in enumerate(pool.members):
            rest = f"{member.host}:{ORIGIN_PORT} weight {member.weight} {'backup' * member.is_backup} {member.options}"
            if member.is_name and "slots" in pool.options:
                lines.append(f"server-template s{index} {pool.options['slots']} {rest} resolvers dns init-addr none")
            else:
                lines.append(f"server s{index} {rest}")
        return f"backend {pool.name}\n" + "".join(f" {line}\n" for line in lines)

    def followed_files(self) -> list[str]:
        return [self.file, TENANT_FILE] if "tenant_interval" in self.site.options else [self.file]

    def write(self) -> None:
        if interval := self.site.options.get("tenant_interval"):
            write_tenant_file(self.server.path(TENANT_FILE), interval)
        self.driver.arguments = ["--", *self.followed_files()]
        super().write()

    def create_driver(self, common: Json) -> Haproxy:
        return Haproxy(socket_name="run/haproxy/admin.sock", env={"HEALTH": VARIABLE_PATH}, **common)

    def name_origin(self, pool: Pool, index: int) -> str:
        return pool.name if "slots" in pool.options else f"{pool.name}/s{index}"

    def is_taken_over(self) -> bool:
        return all(name.startswith("tenant/") for name in self.driver.list_checked())
