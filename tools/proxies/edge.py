"""One server that is set up as in the quick start, with the default paths and an unprivileged agent."""

import contextlib
import json
import os
import shutil
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from sandbox import WATCHFIRE, running, wait_until

AGENT_USER = 4242
TENANT_USER = 4343
TABLE = Path("/run/watchfire/table")


def as_user(user: int) -> list[str]:
    return ["setpriv", f"--reuid={user}", f"--regid={user}", "--clear-groups"]


def replace_file(path: Path, text: str, mode: int = 0o644, owner: int = 0) -> None:
    """Writes `path` atomically, like a deployment tool."""
    draft = path.with_suffix(".new")
    draft.write_text(text)
    draft.chmod(mode)
    os.chown(draft, owner, owner)
    draft.replace(path)


class Service:
    """A process that can be stopped and started again."""

    def __init__(
        self, stack: contextlib.ExitStack, command: Sequence[str | Path], log: Path, env: dict[str, str] | None = None
    ) -> None:
        self.command = command
        self.log = log
        self.env = env
        self.stack = stack.enter_context(contextlib.ExitStack())
        self.is_running = False

    def start(self) -> None:
        if not self.is_running:
            self.process = self.stack.enter_context(running(self.command, self.log, self.env))
        self.is_running = True

    def stop(self) -> None:
        self.stack.close()
        self.is_running = False

    def restart(self) -> None:
        self.stop()
        self.start()


class Edge:
    """The server's files and its agent. The sandbox must run as root."""

    state_dir = Path("/var/lib/watchfire")

    def __init__(self, stack: contextlib.ExitStack) -> None:
        self.stack = stack
        self.home = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/dev/shm")))
        self.home.chmod(0o755)
        for directory in ("/run", "/var/lib"):
            subprocess.run(["mount", "-t", "tmpfs", "-o", "mode=755", "none", directory], check=True)
            stack.callback(subprocess.run, ["umount", "--lazy", directory])
            os.mkdir(f"{directory}/watchfire")
            os.chown(f"{directory}/watchfire", AGENT_USER, AGENT_USER)
        if not subprocess.check_output(["ip", "link", "show", "type", "bridge"]):
            lines = "link add lan up type bridge\naddress add 192.0.2.1/24 dev lan\nroute add local 10.20.0.0/16 dev lo"
            lines += "\naddress add fd01::1/64 dev lan nodad\nroute add local fd20::/64 dev lo"
            subprocess.run(["ip", "-batch", "-"], input=lines, text=True, check=True)
        # The agent's user may be unable to enter the build directory.
        self.program = Path(shutil.copy(WATCHFIRE, self.home))
        self.config = self.home / "etc/agent.toml"
        self.agent = self.service("agent", [*as_user(AGENT_USER), self.program, "run", "--config", self.config])

    def service(self, name: str, command: Sequence[str | Path], env: dict[str, str] | None = None) -> Service:
        return Service(self.stack, command, self.home / f"{name}.log", env)

    def init(self, *arguments: str | Path) -> Any:
        """Runs `watchfire init`, and returns its JSON. Each further call adds its followed section."""
        directory = Path(tempfile.mkdtemp(dir=self.home)) if self.config.exists() else self.config.parent
        command = [self.program, "init", "--json", "--dir", directory, *arguments]
        result = subprocess.run(command, capture_output=True, text=True, check=False)
        assert result.returncode < 2, result.stderr
        if directory != self.config.parent:
            self.configure("".join((directory / "agent.toml").read_text().partition("[[origins.follow]]")[1:]))
        else:
            # The sandbox has no group for the proxies' users.
            head, *section = self.config.read_text().partition("[[origins.follow]]")
            self.config.write_text(f'{head}\n[table]\nmode = "0644"\n{"".join(section)}')
        os.chown(self.config.with_name("pop.key"), AGENT_USER, AGENT_USER)
        return json.loads(result.stdout)

    def configure(self, text: str) -> None:
        """Appends `text` to agent.toml."""
        self.config.write_text(f"{self.config.read_text()}\n{text}\n")

    def start_agent(self) -> None:
        self.agent.start()
        wait_until("the agent", lambda: self.command("status", "--json").startswith("{"), 0.1)

    def command(self, *words: str) -> str:
        """Returns the output of a subcommand, whatever its exit status is."""
        line = [str(self.program), *words, "--config", str(self.config)]
        return subprocess.run(line, capture_output=True, text=True, check=False).stdout

    def status(self) -> Any:
        return json.loads(self.command("status", "--json"))
