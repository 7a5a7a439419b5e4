"""Open-source nginx.

A pool's options are further directives for its `upstream` and its `location`, and the `parameters` of all its servers.
With `no_reports`, the module does not report the pool's failures.
"""

import dataclasses

from proxies.drivers.nginx import Nginx
from proxies.fixtures.builds import Build
from proxies.fixtures.network import ORIGIN_PORT
from proxies.harness.configs.base import CLIENT_SOCKET, Config
from proxies.harness.scenario import Json, Pool


class NginxConfig(Config):
    file = "/etc/nginx/nginx.conf"

    def render(self) -> str:
        locations = "".join(map(self.render_location, self.pools))
        return (
            f"user root; daemon off; pid /run/nginx.pid; error_log stderr notice; worker_processes {self.site.workers};\n"
            "include /etc/nginx/modules-enabled/*.conf;\nevents { worker_connections 8000; }\n"
            "http {\naccess_log off;\ninclude /etc/nginx/conf.d/*.conf;\n"
            + "".join(map(self.render_upstream, self.pools))
            + f"server {{ listen unix:{CLIENT_SOCKET} backlog=4096;\n{locations}}}\n"
            # Only the master notices that it cannot bind this address.
            + ("server { listen 192.0.2.99:80; }\n" if self.is_invalid else "")
            + "}\n"
        )

    def render_location(self, pool: Pool) -> str:
        return f"location /{pool.name}/ {{ proxy_pass http://{pool.replaced_by or pool.name}; {pool.options.get('location', '')} }}\n"

    def render_upstream(self, pool: Pool) -> str:
        spares = [member for other in self.pools if other.name == pool.fallback for member in other.members]
        text = f"upstream {pool.name} {{ {pool.options.get('upstream', '')}\n"
        for member in pool.members + [dataclasses.replace(spare, is_backup=True) for spare in spares]:
            parameters = f"{'backup' * member.is_backup} {pool.options.get('parameters', '')} {member.options}"
            text += f" server {member.host}:{ORIGIN_PORT} weight={member.weight} {parameters};\n"
        if self.is_integrated and pool.options.get("no_panic"):
            text += " watchfire at_least=0;\n"
        if self.is_integrated and pool.options.get("no_reports"):
            text += " watchfire_reports off;\n"
        return text + "}\n"

    def create_driver(self, common: Json) -> Nginx:
        return Nginx(arguments=["-e", "stderr", "-c", self.file], ready_line="start worker processes", **common)

    def install_module(self, build: Build) -> None:
        line = f"load_module {Nginx.build(build)}/ngx_http_watchfire_module.so;\n"
        self.server.path("/etc/nginx/modules-enabled/watchfire.conf").write_text(line)

    def name_origin(self, pool: Pool, index: int) -> str:
        return f"{pool.name}/{pool.hosts[index]}:{ORIGIN_PORT}"
