"""Generates large configurations of the four proxies, with pools of four servers."""

from collections.abc import Callable

POOL_SIZE = 4


def ip(server: int) -> str:
    return f"127.{16 + (server >> 16)}.{server >> 8 & 255}.{server & 255}"


def join_pools(servers: int, pool: Callable[[int, range], str]) -> str:
    """Joins the results of `pool`, which receives the number of a pool and those of its servers."""
    return "".join(pool(first // POOL_SIZE, range(first, first + POOL_SIZE)) for first in range(0, servers, POOL_SIZE))


def haproxy(servers: int, interval: str = "5s") -> str:
    def pool(n: int, members: range) -> str:
        head = f"backend p{n}\n option httpchk GET /health{n}\n http-check send hdr Host c{n}.example\n"
        return head + "".join(f" server s{it} {ip(it)}:8080 check inter {interval} rise 1\n" for it in members)

    defaults = "defaults\n mode http\n timeout connect 1s\n timeout client 5s\n timeout server 5s\n timeout check 5s\n"
    return defaults + "frontend web\n bind 127.0.0.1:8000\n" + join_pools(servers, pool)


def nginx(servers: int) -> str:
    def pool(n: int, members: range) -> str:
        upstream = f"upstream p{n} {{\n" + "".join(f" server {ip(it)}:8080 max_fails=2;\n" for it in members) + "}\n"
        return upstream + f"server {{ listen 127.0.0.1:8000; server_name c{n}.example; location / {{ proxy_pass http://p{n}; }} }}\n"

    return "events {}\nhttp {\nserver_names_hash_max_size 262144;\n" + join_pools(servers, pool) + "}\n"


def varnish(servers: int) -> str:
    def pool(n: int, members: range) -> str:
        backends = (f'backend s{it} {{ .host = "{ip(it)}"; .port = "8080"; .probe = h{n}; }}\n' for it in members)
        return f'probe h{n} {{ .url = "/health{n}"; .interval = 5s; }}\n' + "".join(backends)

    def director(n: int, members: range) -> str:
        return f" new p{n} = directors.round_robin();\n" + "".join(f" p{n}.add_backend(s{it});\n" for it in members)

    return "vcl 4.1;\nimport directors;\n" + join_pools(servers, pool) + "sub vcl_init {\n" + join_pools(servers, director) + "}\n"


def envoy(servers: int) -> str:
    def pool(n: int, members: range) -> str:
        endpoint = "        - endpoint:\n            address:\n              socket_address: {{address: {}, port_value: 8080}}\n"
        return (
            f"  - name: p{n}\n    connect_timeout: 1s\n    health_checks:\n    - timeout: 1s\n      interval: 5s\n"
            f"      healthy_threshold: 1\n      unhealthy_threshold: 2\n      http_health_check: {{path: /health{n}}}\n"
            f"    load_assignment:\n      cluster_name: p{n}\n      endpoints:\n      - lb_endpoints:\n"
        ) + "".join(endpoint.format(ip(it)) for it in members)

    return "static_resources:\n  clusters:\n" + join_pools(servers, pool)


# The file name and the generator for each proxy.
PROXIES: dict[str, tuple[str, Callable[[int], str]]] = {
    "haproxy": ("haproxy.cfg", haproxy),
    "nginx": ("nginx.conf", nginx),
    "varnish": ("default.vcl", varnish),
    "envoy": ("envoy.yaml", envoy),
}
