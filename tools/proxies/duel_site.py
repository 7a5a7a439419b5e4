"""The contenders of the duel. Each server runs a proxy that has followed the quick start, and the same proxy alone."""

import contextlib
from collections.abc import Iterator, Sequence

import envoy_proxy
import haproxy_proxy
import network
import quickstart
from duel_faults import Pool
from pop import Host

FAST = "fastinter 200ms downinter 500ms"
OBSERVE = "observe layer7 error-limit 1 on-error fail-check"
# The keywords of each contender's servers in HAProxy.
KEYWORDS = {
    "alone": "",
    "fastinter": FAST,
    "observe": f"{FAST} {OBSERVE}",
    "equal-probes": f"inter {{interval}}s {FAST} {OBSERVE}",
    "fall-1": "fall 1 downinter 500ms",
    "watchfire": "",
    "watchfire-fast": FAST,
    "watchfire-avoid": "",
}
PAIR = ("alone", "watchfire-avoid")
PROXIES = ("haproxy", "nginx", "envoy", "varnish")
# Two of HAProxy's contenders use Watchfire without early avoidance.
WITHOUT_AVOIDANCE = '[[origins.follow.pool]]\nmatch = ["watchfire_*", "watchfire-fast_*"]\navoid = false\n'


def has_watchfire(contender: str) -> bool:
    return contender.startswith("watchfire")


class Site:
    def __init__(self, proxy: str, contenders: Sequence[str], pools: Sequence[Pool], redispatch: bool) -> None:
        self.proxy = proxy
        self.contenders = contenders
        self.pools = pools
        self.redispatch = redispatch

    def start(self, stack: contextlib.ExitStack, hosts: Sequence[Host]) -> None:
        self.count = len(hosts)
        self.servers = {
            is_ours: [quickstart.Server(stack, host, self.proxy, getattr(self, self.proxy)(is_ours)) for host in hosts]
            for is_ours in (True, False)
        }
        for server in self.servers[True] + self.servers[False]:
            server.start_proxy()
        quickstart.adopt(self.servers[True], hosts, WITHOUT_AVOIDANCE * ("watchfire" in self.contenders))

    def backends(self, is_ours: bool) -> Iterator[tuple[str, str, list[str]]]:
        """Yields the contender, the name and the addresses of each backend of one side."""
        for contender in self.contenders:
            for pool in self.pools if has_watchfire(contender) == is_ours else ():
                yield contender, f"{contender}_{pool.number}", [f"{host}:{network.ORIGIN_PORT}" for host in pool.hosts]

    def avoided_servers(self, index: int) -> list[str]:
        """Returns the servers that HAProxy avoids, as BACKEND/SERVER."""
        server = self.servers[True][index]
        states = haproxy_proxy.Instance(server.home / "run/haproxy", server.process).servers()
        return [name for name, state in states.items() if state.health == "stopping"]

    def haproxy(self, is_ours: bool) -> str:
        text = quickstart.HAPROXY_HEAD + haproxy_proxy.DEFAULTS + " timeout connect 1s\n option redispatch 1\n" * self.redispatch
        text += f"frontend web\n bind {quickstart.CLIENT_SOCKET}\n use_backend %[path,field(2,/)]\n"
        for contender, name, addresses in self.backends(is_ours):
            keywords = KEYWORDS[contender].format(interval=2 * self.count)
            text += f"backend {name}\n balance roundrobin\n option httpchk GET /health/{contender}\n"
            text += "".join(f" server s{index} {address} check {keywords}\n" for index, address in enumerate(addresses))
        return text

    def nginx(self, is_ours: bool) -> str:
        text = quickstart.NGINX_HEAD
        text += "proxy_connect_timeout 1s; proxy_read_timeout 1s; proxy_next_upstream error timeout http_503;\n"
        locations = ""
        for _, name, addresses in self.backends(is_ours):
            lines = "".join(f"server {address} max_fails=1 fail_timeout=10s;" for address in addresses)
            text += f"upstream {name} {{ {lines} }}\n"
            locations += f"location = /{name} {{ proxy_pass http://{name}; }}\n"
        return text + f"server {{ listen unix:{quickstart.CLIENT_SOCKET};\n{locations} }} }}\n"

    def envoy(self, is_ours: bool) -> str:
        timing = dict.fromkeys(["timeout", "interval", "no_traffic_interval"], "2s")
        outliers = {"consecutive_5xx": 2, "interval": "1s", "base_ejection_time": "10s", "max_ejection_percent": 50}
        clusters, routes = [], []
        for contender, name, addresses in self.backends(is_ours):
            check = timing | {"healthy_threshold": 2, "unhealthy_threshold": 3, "http_health_check": {"path": f"/health/{contender}"}}
            cluster = {"name": name, "connect_timeout": "1s", "health_checks": [check], "outlier_detection": outliers}
            clusters.append(cluster | {"load_assignment": envoy_proxy.assignment(addresses, name)})
            action = {"cluster": name, "timeout": "1.5s", "retry_policy": {"retry_on": "connect-failure"}}
            routes.append({"match": {"path": f"/{name}"}, "route": action})
        return quickstart.render_envoy(clusters, routes)

    def varnish(self, is_ours: bool) -> str:
        backends = init = routes = ""
        for contender, name, addresses in self.backends(is_ours):
            probe = f'.probe = {{ .url = "/health/{contender}"; .interval = 2s; .timeout = 2s; .window = 4; .threshold = 2; }}'
            pool = name.replace("-", "_")
            init += f"new {pool} = directors.round_robin();\n"
            for index, address in enumerate(addresses):
                backends += f'backend {pool}_s{index} {{ .host = "{address}"; .connect_timeout = 1s; {probe} }}\n'
                init += f"{pool}.add_backend({pool}_s{index});\n"
            routes += f'if (req.url == "/{name}") {{ set req.backend_hint = {pool}.backend(); return (pass); }}\n'
        return f"vcl 4.1;\nimport directors;\n{backends}sub vcl_init {{\n{init}}}\nsub vcl_recv {{\n{routes}}}\n"
