"""Installs a build on a server with the quick start's commands, and with the steps that `watchfire init` prints.

The sandbox has no systemd and no package manager, so the files are installed beforehand, and `systemctl`
starts the units' command lines.
"""

import json
import re
import signal
import subprocess
import time
from typing import Any

from proxies.fixtures.builds import Build
from proxies.fixtures.edge import AGENT_USER, replace_file
from proxies.fixtures.network import ORIGIN_PORT
from proxies.fixtures.sandbox import REPOSITORY, has_other_users, wait_until
from proxies.fixtures.sync_unit import SyncUnit
from proxies.harness.configs.base import Config
from proxies.harness.scenario import Json, Pool
from proxies.harness.server import AGENT_RESOLVER

SHIMS = 'apt-get() { :; }; usermod() { :; }; systemctl() { echo "$*" >> /run/requests; }\n'
HAND_WRITTEN = "/etc/watchfire/origins.d/own.toml"
JOIN_NAME = "watchfire.pop1.example.net"
# The keys that the quick start gives a check of nginx, whose path is a guess.
GUESSED_PATH = {"expect": "200-399", "degraded_status": "400-499"}
# The programs of the proxies whose files are edited by the commands that `watchfire init` prints.
EDITED_PROGRAMS = {"nginx": "/usr/sbin/nginx", "varnish": "/usr/sbin/varnishd"}
# The name of the module kit, which no server needs, because its module is installed beforehand.
KIT = "watchfire-modules-"
SYNC_UNIT = "watchfire-sync-haproxy"
REPORTS_SOCKET = "/run/watchfire/reports.sock"


def read_commands(proxy: str) -> list[str]:
    """Returns the commands in the quick start's section for `proxy`."""
    page = (REPOSITORY / "docs/start/quickstart.md").read_text()
    section = next(part for part in page.split("\n## ") if part.lower().startswith(proxy))
    return "".join(re.findall(r"```sh\n(.*?)```", section, re.DOTALL)).splitlines()


def render_keys(keys: Json) -> str:
    """Returns `keys` as TOML, in which a dictionary is an inline table."""
    return "".join(f"{key} = {json.dumps(value, separators=(', ', ' = '))}\n" for key, value in keys.items())


class Installation:
    def __init__(self, build: Build, proxy: Config) -> None:
        self.proxy = proxy
        self.server = proxy.server
        self.site = proxy.site
        # The socket to which the sync process sends its reports.
        self.reports_socket = REPORTS_SOCKET
        # The output of `watchfire init` for the proxy's files. An example has none.
        self.report: Any = {}
        self.sync: InstalledSync | None = None
        self.trial: subprocess.Popen[bytes] | None = None
        self.agent: subprocess.Popen[bytes] | None = None
        self.server.run("mkdir -p /etc/watchfire /run/watchfire /run/watchfire-sync-haproxy /var/lib/watchfire && touch /usr/local/bin/watchfire")
        self.install(build)
        if has_other_users():
            self.server.run(
                f"sed -i /^watchfire/d /etc/passwd /etc/group; echo watchfire:x:{AGENT_USER}:{AGENT_USER}::/:/bin/false >> /etc/passwd;"
                f" printf 'watchfire:x:{AGENT_USER}:\nwatchfire-readers:x:{AGENT_USER + 1}:watchfire\n' >> /etc/group;"
                " chown watchfire: /run/watchfire /var/lib/watchfire; chgrp watchfire /etc/watchfire; chmod 2750 /etc/watchfire"
            )
        proxy.install_module(build)

    def install(self, build: Build) -> None:
        """Installs the program, its units and the library."""
        self.units = {file.stem: file for file in (build.source_dir / "agent").rglob("*.service")}
        self.server.run(f"mount --bind '{build.program}' /usr/local/bin/watchfire && ln -sf '{build.library}' /usr/lib/libwatchfire_table.so.0")

    def upgrade(self, build: Build) -> None:
        """Installs `build`, and restarts the services like agent/examples/restart-services. The proxy keeps its module."""
        assert self.agent
        self.install(build)
        self.agent.terminate()
        self.agent.wait()
        self.start_agent()
        if self.sync:
            self.server.path(f"/run/{SYNC_UNIT}/servers.handover").touch()
            self.sync.restart(signal.SIGKILL)

    def adopt(self, peers: "list[Installation]") -> None:
        """Follows the quick start. The first of `peers` has already done so, unless it is this server."""
        install, init, *commands = read_commands(self.site.proxy)
        assert install.startswith("apt-get") and init.startswith("watchfire init")
        self.prepare_joining(peers)
        self.report = self.init(init)
        self.configure()
        # A module's first load must be later than the files' last change.
        time.sleep(0.05)
        if not self.proxy.driver.processes:
            return self.start_agent()
        for line in commands + self.list_edit_commands():
            self.run(line)
        self.proxy.integrate(self.report["steps"], self.run)

    def list_edit_commands(self) -> list[str]:
        """Returns the commands that the quick start leaves to `watchfire init`, except for Envoy's."""
        if self.site.proxy not in EDITED_PROGRAMS:
            return []
        # The first command starts the agent, which the quick start's own commands do.
        _, *commands = (line for step in self.report["steps"] for line in step["commands"] if KIT not in line)
        assert commands, f"`watchfire init` has printed no command that edits the configuration: {self.report['steps']}"
        return commands

    def prepare_joining(self, peers: "list[Installation]") -> None:
        seeds = "".join(f"{peer.server.host.gossip.split(':')[0]} {JOIN_NAME}\n" for peer in peers[:3])
        self.server.path("/etc/hosts").write_text(f"127.0.0.1 localhost\n{seeds}")
        if self is not peers[0]:
            self.server.run(f"cp -p {peers[0].server.path('/etc/watchfire/pop.key')} /etc/watchfire")

    def init(self, line: str) -> Any:
        # Releases before 0.8.0 follow only on request, and write a snapshot without an option.
        source = "--follow" if self.site.source == "followed" else "--snapshot"
        line = line.replace(" --follow", "").replace(" --from", f" {source} --from")
        unwanted = ["--avoid"] * (not self.site.avoids)
        # The last release lacks the options that were added since.
        usage = self.server.run("watchfire init --help")
        unwanted += [option for option in re.findall(r"--[\w-]+", line) if option not in usage]
        # The servers have two networks, so the gossip needs the option that the manual gives for that case.
        line = f"{line.partition('--from')[0]}--interface gossip --json --from {' '.join(self.proxy.followed_files())}"
        for option in unwanted:
            line = re.sub(rf" {option}( /\S+)*", "", line)
        # No systemd has started the proxy, so `init` cannot find the unit for its steps.
        setup = f" --proxy-unit {self.site.proxy}" * (self.site.proxy != "haproxy")
        if program := EDITED_PROGRAMS.get(self.site.proxy):
            setup += f" --proxy-program {program}"
        report = json.loads(self.server.run(line + setup, (0, 1)))
        assert report.get("follows") or "--follow" not in line, report["warnings"]
        return report

    def configure(self) -> None:
        file = self.server.path("/etc/watchfire/agent.toml")
        head, _, tail = file.read_text().partition("\n[defaults]\n")
        resolver = f'[resolver]\nnameservers = ["{AGENT_RESOLVER}"]\n' + 'ttl_min = "1s"\n' * (self.site.source == "hand-written")
        # The first table that matches a pool applies, and `init` has written some for Envoy.
        adjusted = (pool for pool in self.site.pools if pool.keys and pool not in self.list_hand_written())
        table = "[[origins.follow.pool]]\n"
        tables = "".join(table + render_keys({"match": self.proxy.match_pool(pool)} | pool.keys) for pool in adjusted)
        text = f"{head}\n[defaults]\n{render_keys(self.site.defaults)}{tail}\n"
        before, first, after = text.partition(f"\n{table}")
        file.write_text(f"{before}\n{tables}{first}{after}{self.site.settings}\n{resolver}")
        if self.site.source == "hand-written":
            self.server.run("rm /etc/watchfire/origins.d/*.toml")
        if self.list_hand_written():
            self.server.path(HAND_WRITTEN).parent.mkdir(exist_ok=True)
            self.write_origins({})

    def list_hand_written(self) -> list[Pool]:
        return [pool for pool in self.proxy.pools if pool.is_hand_written or self.site.source == "hand-written"]

    def write_origins(self, moved: dict[str, str]) -> None:
        """Writes origins like the proxy's checks, unless `[defaults]` differ. `moved` replaces their hosts."""
        pools = [pool for pool in self.list_hand_written() if "skip" not in pool.keys]
        origins = [(self.proxy.name_origin(pool, index), host, pool) for pool in pools for index, host in enumerate(pool.hosts)]
        text = ""
        for name, host, pool in origins + [(host, host, pools[0]) for host in self.site.unused_hosts]:
            check = pool.check
            keys = {"name": name, "address": f"{moved.get(host, host)}:{check.port or ORIGIN_PORT}", "path": check.path}
            keys |= {"interval": f"{check.interval_s * 1000:.0f}ms", "timeout": f"{(check.timeout_s or check.interval_s) * 1000:.0f}ms"}
            keys |= {"addresses": "each"} if host.endswith(".test") else {}
            avoid = {"avoid": True} if self.site.avoids else {}
            text += "[[origin]]\n" + render_keys(keys | {"rise": check.rise, "fall": check.fall} | avoid | self.site.defaults | self.keys_of(pool))
        replace_file(self.server.path(HAND_WRITTEN), text)

    def keys_of(self, pool: Pool) -> Json:
        return pool.keys

    def run(self, line: str) -> None:
        """Runs a command of the manual, and then the requests that it has made to systemd."""
        requests = self.server.path("/run/requests")
        requests.write_text("")
        self.server.run(SHIMS + line)
        for request in requests.read_text().splitlines():
            match request.split():
                case ["enable", *_, "watchfire"]:
                    self.start_agent()
                case ["enable", *_, "watchfire-trial-haproxy" as unit] if unit in self.units:
                    self.trial = self.spawn(unit)
                case ["enable", *_, "watchfire-sync-haproxy"]:
                    # The units conflict.
                    if self.trial:
                        self.trial.terminate()
                    self.sync = InstalledSync(self)
                case ["restart", *_]:
                    self.proxy.start()
                case ["reload", *_]:
                    self.proxy.driver.reload(self.proxy.is_invalid)

    def spawn(self, unit: str, key: str = "ExecStart", **variables: str) -> subprocess.Popen[bytes]:
        text = self.units[unit].read_text()
        env = dict(re.findall(r"^Environment=(\w+)=(.*)", text, re.MULTILINE)) | variables
        line = re.findall(rf"^{key}=/usr/bin/(.*)", text, re.MULTILINE)[0]
        user = "setpriv --reuid=watchfire --regid=watchfire --init-groups" if unit == "watchfire" and has_other_users() else ""
        return self.server.spawn(unit, ["sh", "-c", f"exec {user} {line}"], env)

    def start_agent(self, waits: bool = True) -> None:
        if not self.agent or self.agent.poll() is not None:
            self.agent = self.spawn("watchfire")
        if waits:
            wait_until("the agent", self.status, 0.1)

    def command(self, words: str) -> str:
        """Returns the output of a subcommand, whatever its exit status is."""
        return self.server.run(f"watchfire {words}", range(4))

    def status(self) -> Any:
        status = json.loads(self.command("status --json") or "{}")
        return status if "origins" in status else None

    def is_ready(self) -> bool:
        """Returns whether the agent knows its peers and all verdicts, and its integration steers."""
        status = self.status()
        followed = status.get("local", {}).get("followed", []) if self.proxy.driver.processes else []
        steers = all(proxy["state"] == "steering" for proxy in followed)
        if not (steers and len(status["members"]) == self.site.servers and status["up"] + status["down"] >= status["origins"]):
            return False
        # An initial Down precedes the first probe, and is not a verdict yet.
        return not status["down"] or all(entry["reason"] != "not_yet" for entry in json.loads(self.command("table dump --json"))["origins"])


class ExampleInstallation(Installation):
    """The agent beside a proxy that uses the library. Its checks are those of the site's own proxy."""

    def adopt(self, peers: list[Installation]) -> None:
        self.prepare_joining(peers)
        options = "--proxy-user www-data" if self.site.examples_declare else "--avoid" * self.site.avoids
        self.server.run(f"watchfire init --join {JOIN_NAME} --interface gossip {options}")
        if not self.site.examples_declare:
            self.configure()
        self.start_agent()

    def is_ready(self) -> bool:
        return super().is_ready() and self.status()["origins"] > 0

    def list_hand_written(self) -> list[Pool]:
        return self.proxy.pools

    def keys_of(self, pool: Pool) -> Json:
        return GUESSED_PATH | pool.keys if self.site.proxy == "nginx" and not pool.is_hand_written else pool.keys


class InstalledSync(SyncUnit):
    def __init__(self, installation: Installation) -> None:
        super().__init__(installation.server.home, "", installation.units[SYNC_UNIT])
        self.installation = installation
        self.running = self.run()
        self.running.__enter__()

    def _spawn(self, key: str) -> subprocess.Popen[bytes]:
        variables = {"OPTIONS": self.options, "REPORTS": self.installation.reports_socket, "NOTIFY_SOCKET": str(self.home / "notify.sock")}
        return self.installation.spawn(SYNC_UNIT, key, **variables)
