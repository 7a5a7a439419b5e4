"""The proxies of the failover benchmark, each with Watchfire and as a control with its own checks.

Both sides of a pair have the same configuration, apart from the changes that the manual asks for.
A proxy's own checks request /health?PROXY-SIDE, so that the origins can attribute each probe.
"""

import contextlib
import dataclasses
import json
from collections.abc import Callable, Sequence
from pathlib import Path

import envoy_proxy
import haproxy_proxy
import nginx_proxy
import varnish_proxy
from envoy_proxy import TYPES, Json
from pop import Pop
from sandbox import is_listening, wait_until
from unit import SyncUnit

# The host name of the first server of the pool, if it has one.
HOST_NAME = "first.test"


@dataclasses.dataclass
class Setup:
    """The servers of all proxies, as ADDRESS:PORT, and the features that a fault needs."""

    pool: Sequence[str]
    spare: Sequence[str] = ()
    # Stale content is served while no backend is healthy.
    grace: bool = False
    # Panic mode is off on both sides.
    no_panic: bool = False
    # The proxy ejects a server whose requests fail.
    passive: bool = False
    # The proxy has the settings that the manual gives for the time without an agent.
    hardened: bool = False
    # Envoy has no retry policy.
    no_retries: bool = False

    def origins(self) -> dict[str, str]:
        """Returns the address of each origin, under the names that the converters write."""
        names = {}
        for pool, addresses in (("shop", self.pool), ("spare", self.spare)):
            for index, address in enumerate(addresses):
                names[f"{pool}/s{index}"] = names[f"{pool}{index}"] = address
                names[address] = address
                if address.startswith(HOST_NAME):
                    names["shop"] = names[f"shop/{address}"] = names.pop(address)
        return names


@dataclasses.dataclass
class Side:
    """One running proxy."""

    proxy: str
    has_watchfire: bool
    port: int
    home: Path
    reload: Callable[[], None] = lambda: None
    sync: SyncUnit | None = None

    @property
    def probe_path(self) -> str:
        return f"/health?{self.proxy}-{'watchfire' if self.has_watchfire else 'control'}".lower()


def start_haproxy(stack: contextlib.ExitStack, side: Side, setup: Setup, pop: Pop) -> None:
    keywords = "check inter 1s"
    if setup.passive:
        keywords += " observe layer7 error-limit 3 on-error mark-down rise 30"
    text = "    use_backend spare if { nbsrv(shop) eq 0 }\n" if setup.spare else ""
    for pool, addresses in (("shop", setup.pool), ("spare", setup.spare)):
        text += f"backend {pool}\n    balance roundrobin\n    option httpchk GET {side.probe_path}\n"
        text += "".join(f"    server s{n} {it} {keywords}\n" for n, it in enumerate(addresses))
    haproxy_proxy.Instance.configure(side.home, text, "    nbthread 1", side.port)
    side.reload = stack.enter_context(haproxy_proxy.Instance.run(side.home)).reload
    if side.has_watchfire:
        options = f"--table {pop.table_path}" + (" --at-least 0" if setup.no_panic else "")
        side.sync = stack.enter_context(SyncUnit(side.home, options).run())


def start_nginx(stack: contextlib.ExitStack, side: Side, setup: Setup, pop: Pop) -> None:
    servers = "".join(f"server {it};" for it in setup.pool)
    servers += "".join(f"server {it} backup;" for it in setup.spare)
    if side.has_watchfire:
        servers += "watchfire at_least=0;" if setup.no_panic else "watchfire;"
    http = f"""
        upstream shop {{ {servers} }}
        proxy_connect_timeout 1s;
        proxy_read_timeout 1s;
        proxy_next_upstream error timeout {"http_503" if setup.passive else ""};
        server {{ listen 127.0.0.1:{side.port}; location / {{ proxy_pass http://shop; }} }}"""
    if side.has_watchfire:
        http += f"watchfire_reports {pop.reports_path}; watchfire_report_statuses 403 500 502-504;"
    table = pop.table_path if side.has_watchfire else None
    server = nginx_proxy.Server(side.home, table, http, main="", status_port=side.port + 100)
    stack.enter_context(server.run())
    side.reload = lambda: server.reload(workers=1)


def envoy_cluster(side: Side, setup: Setup, pop: Pop, name: str, hosts: Sequence[str]) -> Json:
    if side.has_watchfire:
        settings: Json = {"cluster": name, "table": str(pop.table_path), "reports": str(pop.reports_path)}
        no_panic = {"at_least": 0} if setup.spare or setup.no_panic else {}
        cluster = envoy_proxy.cluster(settings | envoy_proxy.HOLDING | no_panic)
    else:
        timing = dict.fromkeys(["timeout", "interval", "no_traffic_interval"], "1s")
        counts = {"healthy_threshold": 2, "unhealthy_threshold": 3}
        cluster = {"health_checks": [timing | counts | {"http_health_check": {"path": side.probe_path}}]}
        if setup.no_panic:
            cluster["common_lb_config"] = {"healthy_panic_threshold": {"value": 0}}
    outliers = cluster.pop("outlier_detection", {})
    cluster |= {"name": name, "load_assignment": envoy_proxy.assignment(hosts, name)}
    if setup.passive or setup.hardened:
        cluster["outlier_detection"] = outliers | {"max_ejection_percent": 50}
    if setup.hardened:
        cluster["load_assignment"]["policy"] = {"overprovisioning_factor": 10_000}
    if any(it.startswith(HOST_NAME) for it in hosts):
        cluster |= {"type": "STRICT_DNS", "dns_refresh_rate": "1s", "dns_lookup_family": "V4_ONLY"}
    return cluster


def start_envoy(stack: contextlib.ExitStack, side: Side, setup: Setup, pop: Pop) -> None:
    clusters = [envoy_cluster(side, setup, pop, "shop", setup.pool)]
    if setup.spare:
        kind = TYPES + "envoy.extensions.clusters.aggregate.v3.ClusterConfig"
        both = {"name": "aggregate", "typed_config": {"@type": kind, "clusters": ["shop", "spare"]}}
        clusters += [envoy_cluster(side, setup, pop, "spare", setup.spare)]
        clusters += [{"name": "both", "lb_policy": "CLUSTER_PROVIDED", "cluster_type": both}]
    retries = None if setup.no_retries else {"retry_on": "connect-failure"}
    if setup.hardened:
        retries = {"retry_on": "5xx", "per_try_timeout": "1s"}
    envoy = envoy_proxy.Envoy()
    envoy.home = side.home

    def write_clusters() -> None:
        # Envoy ignores an update that leaves a cluster unchanged.
        envoy.revision += 1
        clusters[0]["metadata"] = {"filter_metadata": {"test": {"revision": envoy.revision}}}
        envoy.write_resources("cds", "envoy.config.cluster.v3.Cluster", clusters)

    write_clusters()
    listener = envoy_proxy.listener(
        side.port, reports=side.has_watchfire, cluster=clusters[-1]["name"], retry_policy=retries
    )
    bootstrap = {
        "node": {"id": "edge", "cluster": "edge"},
        "dynamic_resources": {"cds_config": {"path_config_source": {"path": f"{side.home}/cds.json"}}},
        "static_resources": {"listeners": [listener]},
    }
    (side.home / "envoy.json").write_text(json.dumps(bootstrap))
    stack.enter_context(envoy.start(side.home / "envoy.json", "--disable-hot-restart"))
    wait_until("Envoy", lambda: envoy.is_running() and is_listening(side.port))
    side.reload = write_clusters


VCL_GRACE = """
sub vcl_recv { set req.url = "/"; if (std.healthy(req.backend_hint)) { set req.grace = 0s; } }
sub vcl_backend_response { set beresp.ttl = 0.1s; set beresp.grace = 1h; }
sub vcl_backend_error { if (bereq.is_bgfetch) { return (abandon); } }
"""
VCL_RETRY = """
sub vcl_backend_error { if (bereq.retries == 0) { return (retry); } }
sub vcl_backend_response { if (beresp.status >= 500 && bereq.retries == 0) { return (retry); } }
"""


def start_varnish(stack: contextlib.ExitStack, side: Side, setup: Setup, pop: Pop) -> None:
    probe = f'.url = "{side.probe_path}"; .interval = 1s; .timeout = 1s;'
    probe = f".probe = {{ {probe} .window = 4; .threshold = 2; }}"
    declarations, init = "", ""
    # Only a pool of backends without probes needs the settings for the time without an agent.
    wraps = side.has_watchfire and setup.hardened
    if side.has_watchfire and not wraps:
        init += f'watchfire.attach("{pop.table_path}", "{pop.reports_path}");\n'
    if wraps:
        init += f'new health = watchfire.pool("{pop.table_path}", at_least = 0, reports = "{pop.reports_path}");\n'
    for pool, addresses in (("shop", setup.pool), ("spare", setup.spare)):
        init += f"new {pool} = directors.round_robin();\n"
        for index, address in enumerate(addresses):
            name, has_probe = f"{pool}{index}", not wraps or HOST_NAME in address
            declarations += f'backend {name} {{ .host = "{address}"; {probe * has_probe} }}\n'
            init += f"{pool}.add_backend({f'health.wrap({name})' if wraps else name});\n"
    # Varnish 7.1 crashes when it discards a VCL that declares the outer director first.
    init += "new all = directors.fallback();\n"
    init += "all.add_backend(shop.backend()); all.add_backend(spare.backend());"
    vcl = f"vcl 4.1; import std; import directors; import watchfire;\n{declarations}"
    vcl += f"sub vcl_init {{ {init} }}\nsub vcl_recv {{ set req.backend_hint = all.backend(); }}\n"
    vcl += VCL_GRACE if setup.grace else "sub vcl_recv { return (pass); }\n"
    varnish = varnish_proxy.Varnish()
    varnish.port = side.port
    stack.enter_context(varnish.run_vcl(vcl + VCL_RETRY * setup.hardened))
    side.reload = varnish.reload


STARTERS = {
    "HAProxy": start_haproxy,
    "nginx": start_nginx,
    "Envoy": start_envoy,
    "Varnish": start_varnish,
}


def start(stack: contextlib.ExitStack, proxies: Sequence[str], setup: Setup, pop: Pop) -> list[Side]:
    """Starts both sides of each of `proxies`."""
    sides: list[Side] = []
    for proxy in proxies:
        for has_watchfire in (True, False):
            side = Side(proxy, has_watchfire, 8000 + len(sides), pop.home / f"proxy-{len(sides)}")
            side.home.mkdir()
            STARTERS[proxy](stack, side, setup, pop)
            sides.append(side)
    return sides
