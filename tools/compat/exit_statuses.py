"""The exit status for each kind of input that a subcommand's help documents, without an agent."""

from sandbox import Program, write
from surface import Surface

ENVOY = (
    "static_resources:\n  clusters:\n  - name: shop\n%s"
    "    load_assignment: {endpoints: [{lb_endpoints: [{endpoint: {address: {socket_address: "
    "{address: 192.0.2.1, port_value: 80}}}}]}]}\n"
)
ENVOY_CHECK = (
    "    health_checks: [{timeout: 1s, interval: 2s, healthy_threshold: 1, "
    "unhealthy_threshold: 2, %s}]\n"
)
HAPROXY = "backend shop\n  server one 192.0.2.1:80%s\n"
NGINX = "upstream shop { server 192.0.2.1:80%s; }\n"
VARNISH = 'vcl 4.1;\nbackend one { .host = "192.0.2.1"; %s }\n'

# For each proxy, a configuration of each kind.
PROXY_INPUTS = {
    "envoy": {
        "complete": ENVOY % (ENVOY_CHECK % "tcp_health_check: {}"),
        "inexact": ENVOY % (ENVOY_CHECK % "custom_health_check: {name: other}"),
        "without-checks": ENVOY % "",
        "without-servers": "static_resources: {clusters: []}\n",
        "invalid": "static_resources: [\n",
    },
    "haproxy": {
        "complete": HAPROXY % " check",
        "inexact": HAPROXY % " check\n  option external-check",
        "partly-checked": HAPROXY % " check\n  server two 192.0.2.2:80",
        "without-checks": HAPROXY % "",
        "without-servers": "backend shop\n",
        "invalid": 'backend "shop\n',
    },
    "nginx": {
        "complete": NGINX % "",
        "inexact": NGINX % " unknown=1",
        "without-checks": "server { location / { proxy_pass http://192.0.2.1; } }\n",
        "without-servers": "events {}\n",
        "invalid": "upstream shop {\n",
    },
    "varnish": {
        "complete": VARNISH % '.probe = { .url = "/"; }',
        "inexact": VARNISH % '.probe = { .url = "/"; } .unknown = 1;',
        "without-checks": VARNISH % "",
        "without-servers": "vcl 4.1;\n",
        "invalid": "backend one {\n",
    },
}

# `init` keeps this file, so that its warnings do not depend on the host.
AGENT = """
node = { name = "edge-1", state_dir = "state" }
gossip = { bind = "127.0.0.1:7946", key_file = "pop.key" }
probe = { allow = ["192.0.2.0/24"] }
table = { path = "table" }
admin = { socket = "admin.sock" }
origins = { files = ["origins.d/*.toml"] }
"""

ORIGINS_FILES = {
    "complete": 'origin = [{ name = "shop", address = "192.0.2.1:80" }]\n',
    "unknown-key": 'origin = [{ name = "shop", address = "192.0.2.1:80", typo = 1 }]\n',
    "invalid": "not TOML\n",
}

TARGET_LISTS = {
    "complete": '[{"targets": ["192.0.2.1:80"]}]\n',
    "other-shape": '[{"ServiceAddress": "192.0.2.1"}]\n',
    "invalid": "[{\n",
}

# Nothing listens on port 9, and `bench origins` stops at once because its standard input is closed.
BENCHMARKS = [
    "bench origins --count 1",
    "bench origins --listen 127.0.0.1 --count 2",
    "bench probe http://127.0.0.1:9/",
    "bench probe http://127.0.0.1:9/ --sweep",
    "bench probe http://127.0.0.1:9/ --rate 10 --duration 100ms",
]

# These subcommands get the path of a socket on which no agent listens.
NEED_AN_AGENT = [
    "config diff",
    "drain",
    "member evict edge-9",
    "member forget edge-9",
    "origin add shop 192.0.2.1:80",
    "origin auto shop",
    "origin down shop",
    "origin drain shop",
    "origin remove shop",
    "origin up shop",
    "outages",
    "reload",
    "why shop",
]


def collect(program: Program) -> Surface:
    lines = [f"{line} --socket absent.sock" for line in NEED_AN_AGENT]
    lines += ["origin report shop --config inputs/absent", "demo --nodes 0", "doctor --no-such-flag"]
    for proxy, inputs in PROXY_INPUTS.items():
        for kind, text in (inputs | {"empty": ""}).items():
            path = f"inputs/{proxy}-{kind}"
            write(path, text)
            write(f"{path}.d/agent.toml", AGENT)
            init = f"init --dir {path}.d"
            lines += [f"config convert {proxy} {path}", f"{init} --proxy {proxy} --from {path}"]
        lines.append(f"config convert {proxy} inputs/absent")
    for kind, text in TARGET_LISTS.items():
        write(f"inputs/targets-{kind}.json", text)
        lines.append(f"config convert prometheus inputs/targets-{kind}.json")
    for kind, text in ORIGINS_FILES.items():
        write(f"inputs/{kind}.toml", text)
        lines.append(f"config check inputs/{kind}.toml")
    return {f"exit {line}": str(program.run(line).returncode) for line in lines + BENCHMARKS}
