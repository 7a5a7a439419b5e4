"""Servers that run a proxy in Debian's layout, and adopt Watchfire with the quick start's own commands.

Each server has a private /etc, /run, /var and /usr/lib. The sandbox has no systemd and no package
manager, so the modules are installed beforehand, and `systemctl` starts the units' command lines.
"""

import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import tempfile
import textwrap
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import envoy_proxy
import nginx_proxy
import varnish_proxy
from pop import Host
from sandbox import LIBRARY_DIR, SOURCE_DIR, WATCHFIRE, need, running, wait_until

FILES = {
    "haproxy": "/etc/haproxy/haproxy.cfg",
    "nginx": "/etc/nginx/nginx.conf",
    "envoy": "/etc/envoy/envoy.yaml",
    "varnish": "/etc/varnish/default.vcl",
}
# In each proxy's configuration, the clients connect to this Unix socket.
CLIENT_SOCKET = "/run/clients.sock"
HAPROXY_HEAD = "global\n nbthread 1\n maxconn 4000\n no strict-limits\n stats socket /run/haproxy/admin.sock mode 660 level admin\n"
NGINX_HEAD = (
    "user root; daemon off; pid /run/nginx.pid; error_log stderr;\ninclude /etc/nginx/modules-enabled/*.conf;\n"
    "events { worker_connections 8000; }\nhttp {\naccess_log off;\ninclude /etc/nginx/conf.d/*.conf;\n"
)
SET_UP = """
for directory in /etc /usr/lib; do
    mkdir -p "$1/upper$directory" "$1/work$directory"
    mount -t overlay -o "lowerdir=$directory,upperdir=$1/upper$directory,workdir=$1/work$directory" overlay $directory
done
mkdir -p "$1/run" /etc/haproxy /etc/nginx /etc/envoy /etc/varnish /usr/lib/envoy
mount --bind "$1/run" /run
for directory in /var/lib /var/log /etc/nginx; do mount -t tmpfs none $directory; done
mkdir -p /run/haproxy /run/watchfire-sync-haproxy /var/lib/nginx /var/lib/varnish /var/log/nginx /etc/nginx/conf.d /etc/nginx/modules-enabled
hostname "$2"
touch "$1/ready"
exec sleep infinity
"""
SHIMS = 'apt-get() { :; }; usermod() { :; }; systemctl() { echo "$*" >> /run/requests; }\n'


def read_commands(proxy: str) -> list[str]:
    """Returns the commands in the quick start's section for `proxy`."""
    page = (SOURCE_DIR / "docs/start/quickstart.md").read_text()
    section = next(part for part in page.split("\n## ") if part.lower().startswith(proxy))
    return "".join(re.findall(r"```sh\n(.*?)```", section, re.DOTALL)).splitlines()


class Server:
    """One server, whose proxy has the configuration `text`."""

    def __init__(self, stack: contextlib.ExitStack, host: Host, proxy: str, text: str) -> None:
        self.stack = stack
        self.proxy = proxy
        self.home = Path(tempfile.mkdtemp(dir="/dev/shm"))
        self.socket = self.home / CLIENT_SOCKET.lstrip("/")
        name = "edge-" + host.gossip.split(":")[0].rpartition(".")[2]
        command: list[str | Path] = [*host.enter, "unshare", "--mount", "--uts", "sh", "-ec", SET_UP, "sh", self.home, name]
        holder = stack.enter_context(running(command, self.home / "set-up.log"))
        wait_until("the server's directories", (self.home / "ready").exists)
        self.enter = ["nsenter", f"--target={holder.pid}", "--mount", "--net", "--uts"]
        self.root = Path(f"/proc/{holder.pid}/root")
        self.file = self.path(FILES[proxy])
        self.file.write_text(text)
        self.env = {"PATH": f"{self.home}:{os.environ['PATH']}:/usr/sbin"}
        (self.home / "watchfire").symlink_to(WATCHFIRE.resolve())
        if proxy == "envoy":
            (self.home / "envoy").symlink_to(need("envoy", "see .ci/install"))
        self.process_stack = stack.enter_context(contextlib.ExitStack())

    def path(self, absolute: str) -> Path:
        return self.root / absolute.lstrip("/")

    def start_proxy(self) -> None:
        file = FILES[self.proxy]
        varnish = ["-F", "-j", "none", "-s", "malloc,16m", "-p", "thread_pool_min=300", "-p", "debug=+vclrel"]
        # The VCL of the trial would otherwise keep probing for ten minutes.
        varnish += ["-p", "vcl_cooldown=1"]
        arguments = {
            "haproxy": ["-db", "-f", file],
            "nginx": ["-e", "stderr"],
            "envoy": ["--disable-hot-restart", "--concurrency", "1", "-l", "warn", "-c", file],
            "varnish": [*varnish, "-a", CLIENT_SOCKET, "-f", file],
        }
        program = need("varnishd" if self.proxy == "varnish" else self.proxy, "see .ci/install")
        self.process_stack.close()
        self.socket.unlink(missing_ok=True)
        command = [*self.enter, program, *arguments[self.proxy]]
        self.process = self.process_stack.enter_context(running(command, self.home / "proxy.log", self.env))
        wait_until(self.proxy, self.socket.exists)
        if self.proxy == "varnish":
            wait_until("Varnish's child", lambda: "running" in self.run("varnishadm status || true"), 0.1)

    def install_modules(self) -> None:
        self.path("/usr/lib/libwatchfire_table.so.0").symlink_to((LIBRARY_DIR / "libwatchfire_table.so").resolve())
        if self.proxy == "nginx":
            line = f"load_module {nginx_proxy.build()}/ngx_http_watchfire_module.so;\n"
            self.path("/etc/nginx/modules-enabled/watchfire.conf").write_text(line)
        elif self.proxy == "envoy":
            shutil.copy(envoy_proxy.build(), self.path("/usr/lib/envoy"))
        elif self.proxy == "varnish":
            directory = subprocess.check_output(["pkg-config", "--variable=vmoddir", "varnishapi"], text=True).strip()
            shutil.copy(varnish_proxy.build() / "libvmod_watchfire.so", self.path(directory))

    def run(self, line: str) -> str:
        """Runs a shell command on this server, and returns its output."""
        result = subprocess.run(
            [*self.enter, "bash", "-c", SHIMS + line], env=self.env, capture_output=True, text=True, check=False
        )
        assert result.returncode == 0 or result.returncode == 1 and "watchfire init" in line, f"{line}\n{result.stderr}"
        requests = self.home / "run/requests"
        if requests.exists():
            lines = requests.read_text().splitlines()
            requests.unlink()
            for request in lines:
                self.systemctl(*request.split())
        return result.stdout

    def systemctl(self, verb: str, *words: str) -> None:
        if verb == "enable":
            self.start_unit(words[-1])
        elif verb == "restart":
            for drop_in in self.path(f"/etc/systemd/system/{self.proxy}.service.d").glob("*.conf"):
                self.env.update(re.findall(r"^Environment=(\w+)=(.*)", drop_in.read_text(), re.MULTILINE))
            self.start_proxy()
        elif verb == "reload" and self.proxy == "varnish":
            self.run(f"varnishadm -t 120 vcl.load reloaded {FILES['varnish']} && varnishadm vcl.use reloaded")
        elif verb == "reload":
            self.process.send_signal(signal.SIGHUP)

    def start_unit(self, name: str) -> None:
        if name == "watchfire-sync-haproxy":
            # The units conflict.
            self.unit.terminate()
        unit = next((SOURCE_DIR / "agent").rglob(f"{name}.service")).read_text()
        env = self.env | dict(re.findall(r"^Environment=(\w+)=(.*)", unit, re.MULTILINE))
        line = re.findall(r"^ExecStart=/usr/bin/(.*)", unit, re.MULTILINE)[0]
        command = [*self.enter, "sh", "-c", f"exec {line}"]
        self.unit: subprocess.Popen[bytes] = self.stack.enter_context(running(command, self.home / f"{name}.log", env))
        wait_until("the agent", self.status, 0.1)

    def status(self) -> Any:
        return json.loads(self.run("watchfire status --json 2> /dev/null || echo null"))

    def apply_edit(self, edit: dict[str, str]) -> None:
        """Makes one of the changes that `watchfire init` lists, in a file from `render_envoy`."""
        text = self.file.read_text()
        marker = re.findall(rf"^ *# {edit['target']} {re.escape(edit['name'])}$", text, re.MULTILINE)[0]
        head, _, tail = text.rpartition(marker + "\n")
        indent = marker.partition("#")[0]
        # The fields after the marker each have one line.
        fields = re.match(rf"({indent}\S.*\n)*", tail)
        assert fields
        replaced = re.findall(r"^\w+:", edit["lines"], re.MULTILINE)
        kept = [line for line in fields[0].splitlines(keepends=True) if line.split()[0] not in replaced]
        self.file.write_text(head + textwrap.indent(edit["lines"], indent) + "".join(kept) + tail[fields.end() :])


def adopt(servers: Sequence[Server], hosts: Sequence[Host], settings: str = "") -> Any:
    """Follows the quick start on each server, and returns the report of `watchfire init`.

    `settings` are appended to agent.toml.
    """
    install, init, *commands = read_commands(servers[0].proxy)
    assert install.startswith("apt-get") and init.startswith("watchfire init")
    for server in servers:
        server.install_modules()
        names = "".join(f"{host.gossip.split(':')[0]} watchfire.pop1.example.net\n" for host in hosts[:3])
        server.run(f"umount /etc/hosts 2> /dev/null; printf '127.0.0.1 localhost\n{names}' > /etc/hosts")
        if server is not servers[0]:
            server.path("/etc/watchfire").mkdir(exist_ok=True)
            shutil.copy(servers[0].path("/etc/watchfire/pop.key"), server.path("/etc/watchfire"))
        # The servers have two networks, so the gossip needs the option that the manual gives for that case.
        report = json.loads(server.run(f"{init} --interface gossip --json"))
        assert report["follows"], report["warnings"]
        with server.path("/etc/watchfire/agent.toml").open("a") as file:
            file.write(settings)
        # A module's first load must be later than the files' last change.
        time.sleep(0.05)
        for line in commands:
            server.run(line)
        for step in report["steps"] if server.proxy == "envoy" else ():
            for edit in step["edits"]:
                server.apply_edit(edit)
            for line in step["commands"] if step["phase"] == "steering" else ():
                server.run(line)

    def steers(server: Server) -> bool:
        status = server.status()
        return bool(status["local"]["followed"][0]["state"] == "steering" and status["up"] == status["origins"])

    wait_until("the adoption", lambda: all(map(steers, servers)), 0.5)
    return report


def render_envoy(clusters: Sequence[dict[str, Any]], routes: Sequence[dict[str, Any]]) -> str:
    """Returns a bootstrap file, with a comment at each place that `watchfire init` may want edited."""

    def fields(indent: int, marker: str, values: dict[str, Any]) -> str:
        lines = [f"# {marker}", *(f"{json.dumps(key) if '@' in key else key}: {json.dumps(value)}" for key, value in values.items())]
        return "".join(f"{' ' * indent}{line}\n" for line in lines)

    types = "type.googleapis.com/envoy.extensions.filters"
    text = f"""static_resources:
  listeners:
  - address: {{pipe: {{path: {CLIENT_SOCKET}}}}}
    filter_chains:
    - filters:
      - name: http
        typed_config:
          "@type": {types}.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: web
          route_config: {json.dumps({"virtual_hosts": [{"name": "all", "domains": ["*"], "routes": routes}]})}
          http_filters:
          - name: router
            typed_config:
"""
    text += fields(14, "router ", {"@type": f"{types}.http.router.v3.Router"}) + "  clusters:\n"
    for cluster in clusters:
        others = {key: value for key, value in cluster.items() if key not in ("name", "load_assignment")}
        text += f"  - name: {cluster['name']}\n    load_assignment:\n"
        text += fields(6, f"load_assignment {cluster['name']}", cluster["load_assignment"])
        text += fields(4, f"cluster {cluster['name']}", others)
    return text
