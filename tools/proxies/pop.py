"""A POP of real agents, and read access to the table of the first."""

import contextlib
import ctypes
import json
import os
import subprocess
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple, Self

from sandbox import LIBRARY_DIR, WATCHFIRE, running, wait_until

UNKNOWN, UP, DOWN, DRAINING, NOT_IN_TABLE = range(5)

# Release 2b82168 rejects a timeout that exceeds the interval. To test beside that agent, set both
# to the same value, such as WATCHFIRE_INTERVAL=500ms WATCHFIRE_TIMEOUT=500ms.
DEFAULTS = f"""[defaults]
kind = "http"
path = "/health"
interval = "{os.environ.get("WATCHFIRE_INTERVAL", "100ms")}"
timeout = "{os.environ.get("WATCHFIRE_TIMEOUT", "5s")}"
rise = 1
fall = 1
"""


class Table:
    """A table, read through the C library."""

    def __init__(self, path: Path) -> None:
        self.library = ctypes.CDLL(str(LIBRARY_DIR / "libwatchfire_table.so"))
        self.handle = ctypes.c_void_p()
        opened = (bytes(path), ctypes.byref(self.handle), None, ctypes.c_size_t(0))
        wait_until(f"the table {path}", lambda: self.library.watchfire_open(*opened) == 0)

    def verdict(self, name: str) -> int:
        key, now = name.encode(), ctypes.c_uint64(time.monotonic_ns())
        return int(self.library.watchfire_lookup(self.handle, key, ctypes.c_size_t(len(key)), now, None))

    def is_fresh(self) -> bool:
        now = ctypes.c_uint64(time.monotonic_ns())
        return bool(self.library.watchfire_fresh(self.handle, now, None))

    def wait_for(self, name: str, verdict: int) -> None:
        wait_until(f"verdict {verdict} of {name}", lambda: self.verdict(name) == verdict)


def origins_file(origins: Mapping[str, str], keys: str = "") -> str:
    """Returns definitions that map each name to an address. `keys` is added to each origin."""
    quoted = ((json.dumps(name), address) for name, address in origins.items())
    return "".join(f'[[origin]]\nname = {name}\naddress = "{to}"\n{keys}\n' for name, to in quoted)


class Host(NamedTuple):
    """The place of an agent: its gossip address, and the command that enters its namespace."""

    gossip: str
    enter: Sequence[str] = ()


class Pop:
    """Agents that share one origins file. Proxies read the table of agent 0 at `table_path`."""

    def __init__(
        self, stack: contextlib.ExitStack, origins: str, hosts: Sequence[Host], config: str
    ) -> None:
        self.hosts = hosts
        self.stack = stack
        self.home = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/dev/shm")))
        # Proxies run their workers as other users.
        self.home.chmod(0o755)
        self.table_path = self.home / "table-0"
        self.reports_path = self.home / "reports-0.sock"
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.write_origins(origins)
        seeds = json.dumps([host.gossip for host in hosts[:2]])
        (self.home / "pop.key").write_bytes(subprocess.check_output([WATCHFIRE, "key", "new"]))
        (self.home / "pop.key").chmod(0o600)
        for index, host in enumerate(hosts):
            (self.home / f"agent-{index}.toml").write_text(
                f'[node]\nname = "edge-{index}"\nstate_dir = "state"\n'
                f'[gossip]\nbind = "{host.gossip}"\njoin = {seeds}\nkey_file = "pop.key"\n'
                f'[table]\npath = "table-{index}"\nmode = "0644"\ncapacity = 64\n'
                f'[admin]\nsocket = "admin-{index}.sock"\n[origins]\nfiles = ["origins.toml"]\n'
                f'removals_max_percent = 100\n[probe]\nallow = ["127.0.0.0/8", "::1/128"]\n'
                + config.replace("{index}", str(index))
            )
            self.start(index)
        self.table = Table(self.table_path)

    @classmethod
    @contextlib.contextmanager
    def run(cls, origins: str, agents: int = 2, config: str = "") -> Iterator[Self]:
        """Runs the POP. `config` is appended to each agent.toml, in the section [probe]."""
        with contextlib.ExitStack() as stack:
            yield cls(stack, origins, [Host(f"127.0.0.1:{7946 + n}") for n in range(agents)], config)

    def start(self, index: int = 0) -> None:
        config = self.home / f"agent-{index}.toml"
        command = [*self.hosts[index].enter, str(WATCHFIRE), "run", "--config", str(config)]
        log = self.home / f"agent-{index}.log"
        process = self.processes[index] = self.stack.enter_context(running(command, log))

        def answers() -> bool:
            assert process.poll() is None, f"agent {index} exited"
            return self.command("status", index=index, check=False).returncode == 0

        wait_until(f"agent {index}", answers)

    def kill(self, index: int = 0) -> None:
        self.processes[index].kill()
        self.processes[index].wait()

    def command(
        self, *args: str, index: int = 0, check: bool = True
    ) -> subprocess.CompletedProcess[str]:
        """Runs a subcommand against an agent."""
        line = [str(WATCHFIRE), *args, "--config", str(self.home / f"agent-{index}.toml")]
        result = subprocess.run(line, capture_output=True, text=True, check=False)
        assert result.returncode == 0 or not check, result.stderr
        return result

    def owners(self) -> dict[str, int]:
        """Returns, for each origin, the index of the agent that wrote its verdict."""
        dump = subprocess.check_output([WATCHFIRE, "table", "dump", "--json", "--table", self.table_path])
        return {it["name"]: int(it["owner"].removeprefix("edge-")) for it in json.loads(dump)["origins"]}

    def write_origins(self, origins: str) -> None:
        """Replaces the origins. Running agents notice the change within two seconds."""
        defaults = "" if origins.startswith("[defaults]") else DEFAULTS
        (self.home / "origins.new").write_text(defaults + origins)
        (self.home / "origins.new").replace(self.home / "origins.toml")
