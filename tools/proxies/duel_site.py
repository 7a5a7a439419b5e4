"""The contenders of the duel. Each server runs an agent, a proxy with Watchfire, and the proxy alone."""

import contextlib
import json
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import envoy_proxy
import haproxy_proxy
import network
import nginx_proxy
from duel_faults import Pool
from pop import Host, Pop
from sandbox import need, running, wait_until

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
# The agent's settings for the contender with avoidance. Envoy's own check has the same timing.
SETTINGS = {
    "haproxy": "",
    "nginx": 'path = "/health/watchfire-avoid"',
    "envoy": 'path = "/health/watchfire-avoid"\ninterval = "2s"\ntimeout = "2s"\nrise = 2\nfall = 3',
}


def has_watchfire(contender: str) -> bool:
    return contender.startswith("watchfire")


class Site:
    def __init__(self, proxy: str, contenders: Sequence[str], pools: Sequence[Pool], redispatch: bool) -> None:
        self.proxy = proxy
        self.file = "envoy.json" if proxy == "envoy" else "proxy.conf"
        self.contenders = contenders
        self.pools = pools
        self.redispatch = redispatch
        self.root = Path(tempfile.mkdtemp(dir="/dev/shm"))
        self.root.chmod(0o755)

    def home(self, server: int, is_ours: bool) -> Path:
        return self.root / f"{server}-{'ours' if is_ours else 'alone'}"

    def start(self, stack: contextlib.ExitStack, servers: Sequence[Host]) -> None:
        """Starts the proxies, and agents that follow their files."""
        self.servers = servers
        sides = [(index, is_ours) for index in range(len(servers)) for is_ours in (True, False)]
        for index, is_ours in sides:
            self.home(index, is_ours).mkdir()
            (self.home(index, is_ours) / self.file).write_text(getattr(self, self.proxy)(index, is_ours))
        config = (
            '[reports]\nsocket = "reports-{index}.sock"\n'
            f'[[origins.follow]]\nkind = "{self.proxy}"\nfiles = ["{self.root}/{{index}}-ours/{self.file}"]\n'
            f'[[origins.follow.pool]]\nmatch = "watchfire-avoid_*"\navoid = true\n{SETTINGS[self.proxy]}\n'
        )
        self.pop = Pop(stack, "", servers, config)
        (self.root / "pop").symlink_to(self.pop.home)
        self.processes = {}
        for index, is_ours in sides:
            home = self.home(index, is_ours)
            command, env = self.command(home)
            process = running([*servers[index].enter, *command], home / "proxy.log", env)
            self.processes[index, is_ours] = stack.enter_context(process)
            wait_until(self.proxy, (home / "clients.sock").exists)
            if is_ours and self.proxy == "haproxy":
                table, reports = self.agent_paths(index)
                command = haproxy_proxy.sync_command(home / "admin.sock", Path(table), "--reports", reports)
                stack.enter_context(running(command, home / "sync.log"))

    def command(self, home: Path) -> tuple[list[str], dict[str, str]]:
        program = need(self.proxy, "see .ci/install")
        file = str(home / self.file)
        if self.proxy == "haproxy":
            return [program, "-db", "-f", file], {}
        if self.proxy == "nginx":
            return [program, "-p", str(home), "-c", file, "-e", "stderr"], {"LD_LIBRARY_PATH": str(nginx_proxy.build())}
        modules = {"ENVOY_DYNAMIC_MODULES_SEARCH_PATH": str(envoy_proxy.build().parent)}
        return [program, "--disable-hot-restart", "--concurrency", "1", "-c", file], modules

    def agent_paths(self, server: int) -> tuple[str, str]:
        return f"{self.root}/pop/table-{server}", f"{self.root}/pop/reports-{server}.sock"

    def backends(self, is_ours: bool) -> Iterator[tuple[str, str, list[str]]]:
        """Yields the contender, the name and the addresses of each backend of one side."""
        for contender in self.contenders:
            for pool in self.pools if has_watchfire(contender) == is_ours else ():
                yield contender, f"{contender}_{pool.number}", [f"{host}:{network.ORIGIN_PORT}" for host in pool.hosts]

    def avoided_servers(self, server: int) -> list[str]:
        """Returns the servers that HAProxy avoids, as BACKEND/SERVER."""
        states = haproxy_proxy.Instance(self.home(server, True), self.processes[server, True]).servers()
        return [name for name, state in states.items() if state.health == "stopping"]

    def haproxy(self, server: int, is_ours: bool) -> str:
        home = self.home(server, is_ours)
        text = f"global\n nbthread 1\n maxconn 1000\n no strict-limits\n stats socket {home}/admin.sock level admin\n"
        text += haproxy_proxy.DEFAULTS + " timeout connect 1s\n option redispatch 1\n" * self.redispatch
        text += f"frontend web\n bind {home}/clients.sock\n use_backend %[path,field(2,/)]\n"
        for contender, name, addresses in self.backends(is_ours):
            keywords = KEYWORDS[contender].format(interval=2 * len(self.servers))
            text += f"backend {name}\n balance roundrobin\n option httpchk GET /health/{contender}\n"
            text += "".join(f" server s{index} {address} check {keywords}\n" for index, address in enumerate(addresses))
        return text

    def nginx(self, server: int, is_ours: bool) -> str:
        table, reports = self.agent_paths(server)
        text = f"load_module {nginx_proxy.build()}/ngx_http_watchfire_module.so;\n" * is_ours
        text += "user root; daemon off; pid nginx.pid; error_log stderr; events {}\nhttp { access_log off;\n"
        text += "".join(f"{name}_temp_path temp;" for name in nginx_proxy.TEMP_PATHS)
        text += f"watchfire; watchfire_table {table}; watchfire_reports {reports};\n" * is_ours
        text += "proxy_connect_timeout 1s; proxy_read_timeout 1s; proxy_next_upstream error timeout http_503;\n"
        locations = ""
        for _, name, addresses in self.backends(is_ours):
            lines = "".join(f"server {address} max_fails=1 fail_timeout=10s;" for address in addresses)
            text += f"upstream {name} {{ {lines} }}\n"
            locations += f"location = /{name} {{ proxy_pass http://{name}; }}\n"
        return text + f"server {{ listen unix:{self.home(server, is_ours)}/clients.sock;\n{locations} }} }}\n"

    def envoy(self, server: int, is_ours: bool) -> str:
        table, reports = self.agent_paths(server)
        timing = dict.fromkeys(["timeout", "interval", "no_traffic_interval"], "2s")
        check = timing | {"healthy_threshold": 2, "unhealthy_threshold": 3, "http_health_check": {"path": "/health/alone"}}
        clusters, routes = [], []
        for _, name, addresses in self.backends(is_ours):
            settings = {"cluster": name, "table": table, "reports": reports} | envoy_proxy.HOLDING
            cluster: dict[str, Any] = envoy_proxy.cluster(settings) if is_ours else {"health_checks": [check]}
            cluster |= {"name": name, "connect_timeout": "1s", "load_assignment": envoy_proxy.assignment(addresses, name)}
            cluster["load_assignment"]["policy"] = {"overprovisioning_factor": 200}
            cluster["outlier_detection"] = {
                "consecutive_5xx": 2,
                "interval": "1s",
                "base_ejection_time": "10s",
                "max_ejection_percent": 50,
                **cluster.get("outlier_detection", {}),
            }
            clusters.append(cluster)
            action = {"cluster": name, "timeout": "1.5s", "retry_policy": {"retry_on": "connect-failure"}}
            routes.append({"match": {"path": f"/{name}"}, "route": action})
        listener = envoy_proxy.listener(reports=is_ours)
        listener["address"] = {"pipe": {"path": f"{self.home(server, is_ours)}/clients.sock"}}
        listener["filter_chains"][0]["filters"][0]["typed_config"]["route_config"]["virtual_hosts"][0]["routes"] = routes
        return json.dumps({"static_resources": {"listeners": [listener], "clusters": clusters}})
