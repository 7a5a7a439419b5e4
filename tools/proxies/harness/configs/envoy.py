"""Envoy, with its clusters in the bootstrap file or, with the site's option `uses_cds`, in a CDS file.

A pool's options are further fields of its `cluster`, its `http_check`, its `assignment` and its `route`. With the site's
option `is_partly_invalid`, Envoy rejects the pools' clusters and accepts another one.
"""

import json
import os
import re
import shutil
import textwrap
from collections.abc import Callable, Sequence

from proxies.drivers.envoy import Envoy
from proxies.fixtures.builds import Build
from proxies.fixtures.envoy_proxy import TYPES, socket_address
from proxies.fixtures.network import ORIGIN_PORT
from proxies.harness.configs.base import CLIENT_SOCKET, Config
from proxies.harness.scenario import Json, Member, Pool, Site
from proxies.harness.server import Server

BOOTSTRAP = "/etc/envoy/envoy.yaml"
# The time for which the old process serves its connections after a hot restart.
DRAIN_S = 12
# The predicate with which a retry selects another host.
OTHER_HOST = {
    "name": "previous_hosts",
    "typed_config": {"@type": "type.googleapis.com/envoy.extensions.retry.host.previous_hosts.v3.PreviousHostsPredicate"},
}


class EnvoyConfig(Config):
    def __init__(self, server: Server, site: Site, has_watchfire: bool) -> None:
        self.uses_cds = "uses_cds" in site.options
        self.file = "/etc/envoy/clusters.yaml" if self.uses_cds else BOOTSTRAP
        # The lines that `watchfire init` has asked for, by their target and its name.
        self.edits: dict[tuple[str, str], str] = {}
        self.writes = 0
        super().__init__(server, site, has_watchfire)
        program = Envoy.find_program()
        if program != "/usr/local/bin/envoy":
            server.run(f"ln -sf '{program}' /usr/local/bin/envoy")

    def render_fields(self, fields: Json, target: str = "", name: str = "") -> str:
        """Returns `fields` as YAML, with the edit for `target` in place of those that it sets."""
        lines = self.edits.get((target, name), "")
        replaced = re.findall(r"^(\w+):", lines, re.MULTILINE)
        return "".join(f"{json.dumps(key)}: {json.dumps(value)}\n" for key, value in fields.items() if key not in replaced) + lines

    def render_cluster(self, pool: Pool) -> str:
        check = pool.check
        timing = dict.fromkeys(["interval", "no_traffic_interval"], f"{check.interval_s}s")
        counts = {"timeout": f"{check.timeout_s or check.interval_s}s", "healthy_threshold": check.rise, "unhealthy_threshold": check.fall}
        request = {"http_health_check": {"path": check.path} | pool.options.get("http_check", {})}
        fields: Json = {"name": pool.name, "health_checks": [timing | counts | request]}
        if any(member.is_name for member in pool.members):
            fields |= {"type": "STRICT_DNS", "dns_lookup_family": "ALL", "dns_refresh_rate": "0.5s"}
        if pool.options.get("no_panic"):
            fields["common_lb_config"] = {"healthy_panic_threshold": {"value": 0}}
        if revision := self.site.options.get("revision"):
            # Envoy ignores an update that leaves a cluster unchanged.
            fields["metadata"] = {"filter_metadata": {"harness": {"revision": revision}}}
        if self.is_invalid:
            fields["per_connection_buffer_limit_bytes"] = "many"
        if self.site.options.get("is_partly_invalid"):
            fields["lb_policy"] = "CLUSTER_PROVIDED"

        def endpoint(member: Member) -> Json:
            address = socket_address(f"{member.host}:{ORIGIN_PORT}")
            port = {"health_check_config": {"port_value": check.port}} if check.port else {}
            return {"load_balancing_weight": member.weight, "endpoint": {"address": address} | port}

        levels = ([endpoint(member) for member in pool.members if member.is_backup == is_backup] for is_backup in (False, True))
        localities = [{"priority": level, "lb_endpoints": endpoints} for level, endpoints in enumerate(levels) if endpoints]
        assignment = {"cluster_name": pool.name, "endpoints": localities} | pool.options.get("assignment", {})
        text = self.render_fields(fields | pool.options.get("cluster", {}), "cluster", pool.name)
        return f"{text}load_assignment:\n" + textwrap.indent(self.render_fields(assignment, "load_assignment", pool.name), "  ")

    def render_clusters(self) -> str:
        clusters = [*map(self.render_cluster, self.pools)]
        for pool in self.pools:
            if pool.fallback:
                both = {"@type": TYPES + "envoy.extensions.clusters.aggregate.v3.ClusterConfig", "clusters": [pool.name, pool.fallback]}
                kind = {"name": "aggregate", "typed_config": both}
                clusters.append(self.render_fields({"name": f"{pool.name}_all", "lb_policy": "CLUSTER_PROVIDED", "cluster_type": kind}))
        if self.site.options.get("is_partly_invalid"):
            first = self.pools[0].name
            idle = self.render_fields({"name": first, "connect_timeout": f"{self.writes}s"}, "cluster", first)
            clusters.append(idle.replace(json.dumps(first), "idle"))
        head = f'- "@type": {TYPES}envoy.config.cluster.v3.Cluster\n' if self.uses_cds else "-\n"
        return "".join(head + textwrap.indent(cluster, "  ") for cluster in clusters)

    def render_bootstrap(self) -> str:
        routes = [
            {
                "match": {"prefix": f"/{pool.name}/"},
                "route": {"cluster": pool.replaced_by or pool.name + "_all" * bool(pool.fallback)} | pool.options.get("route", {}),
            }
            for pool in self.pools
        ]
        text = f"""node: {{id: edge, cluster: edge}}
static_resources:
  listeners:
  - address: {{pipe: {{path: {CLIENT_SOCKET}}}}}
    filter_chains:
    - filters:
      - name: http
        typed_config:
          "@type": {TYPES}envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: web
          route_config: {json.dumps({"validate_clusters": False, "virtual_hosts": [{"name": "all", "domains": ["*"], "routes": routes}]})}
          http_filters:
          - name: router
            typed_config:
"""
        text += textwrap.indent(self.render_fields({"@type": TYPES + "envoy.extensions.filters.http.router.v3.Router"}, "router"), " " * 14)
        if self.uses_cds:
            return text + f"dynamic_resources: {{cds_config: {{path_config_source: {{path: {self.file}}}}}}}\n"
        return f"{text}  clusters:\n{textwrap.indent(self.render_clusters(), '  ')}"

    def render(self) -> str:
        return f"resources:\n{self.render_clusters()}" if self.uses_cds else self.render_bootstrap()

    def write(self) -> None:
        self.writes += 1
        self.server.path(BOOTSTRAP).write_text(self.render_bootstrap())
        # Envoy loads a CDS file when it is renamed into place, so an edit is written in place.
        file = self.server.path(self.file)
        file.write_text(self.render())
        file.chmod(self.site.options.get("mode", 0o644))
        os.chown(file, self.site.options.get("owner", 0), self.site.options.get("owner", 0))

    def create_driver(self, common: Json) -> Envoy:
        arguments = ["--base-id", str(self.server.number), "--parent-shutdown-time-s", str(DRAIN_S), "-c", BOOTSTRAP]
        cds_file = self.server.path(self.file) if self.uses_cds else None
        return Envoy(arguments=arguments, program="envoy", workers=self.site.workers, cds_file=cds_file, **common)

    def install_module(self, build: Build) -> None:
        shutil.copy(Envoy.build(of=build), self.server.path("/usr/lib/envoy"))

    def integrate(self, steps: Sequence[Json], run: Callable[[str], None]) -> None:
        for step in steps:
            if step["edits"]:
                self.edits |= {(edit["target"], edit["name"]): edit["lines"] for edit in step["edits"]}
                self.write()
            for line in step["commands"] if step["phase"] == "steering" else ():
                run(line)
        if self.uses_cds:
            self.start()

    def name_origin(self, pool: Pool, index: int) -> str:
        return pool.name if pool.members[index].is_name else f"{pool.name}/{pool.hosts[index]}:{ORIGIN_PORT}"
