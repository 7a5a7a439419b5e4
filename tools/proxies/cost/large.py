"""Measures agents that follow an HAProxy configuration in which each server is a host name with two addresses.

The figures are the time until all tables are full, the memory and the DNS queries. This program announces
the addresses through the C library, in place of the proxies.

Set WATCHFIRE and WATCHFIRE_LIBRARY_DIR to a release build.
"""

import argparse
import contextlib
import ctypes
import json
import subprocess
import tempfile
import threading
import time
from pathlib import Path

from proxies.cost.haproxy import progress
from proxies.fixtures import traffic
from proxies.fixtures.edge import replace_file
from proxies.fixtures.haproxy_proxy import DEFAULTS, configure_origins
from proxies.fixtures.pop import UP, Table
from proxies.fixtures.sandbox import LIBRARY_DIR, WATCHFIRE, running

HEAD = DEFAULTS + " option httpchk GET /health\n timeout check 2s\n default-server check inter 30s\n"
FILL_TIMEOUT_S = 600


class Name(ctypes.Structure):
    _fields_ = (("bytes", ctypes.c_char_p), ("length", ctypes.c_size_t))


def to_name(text: str) -> Name:
    return Name(text.encode(), len(text))


def address(server: int, copy: int = 0) -> str:
    return f"127.{1 + copy * 100 + server // 250 % 100}.{server % 250}.{1 + server // 25000}:8080"


def memory_mb(pid: int, field: str) -> int:
    return int(Path(f"/proc/{pid}/status").read_text().partition(f"{field}:")[2].split()[0]) * 1024 // 10**6


def start_agent(stack: contextlib.ExitStack, home: Path, index: int, entries: int) -> int:
    config = home / f"agent-{index}.toml"
    config.write_text(
        f'[node]\nname = "edge-{index}"\nstate_dir = "state"\n'
        f'[gossip]\nbind = "127.0.0.1:{7946 + index}"\njoin = ["127.0.0.1:7946"]\nkey_file = "pop.key"\n'
        f'[table]\npath = "table-{index}"\ncapacity = {entries}\n[admin]\nsocket = "admin-{index}.sock"\n'
        '[probe]\nallow = ["127.0.0.0/8"]\nthreads = 1\n[resolver]\nnameservers = ["127.0.0.1"]\n'
        '[origins]\nfiles = []\n[[origins.follow]]\nkind = "haproxy"\nfiles = ["followed.cfg"]\n'
    )
    return stack.enter_context(running([WATCHFIRE, "run", "--config", config], config.with_suffix(".log"))).pid


class Announcer(contextlib.AbstractContextManager["Announcer"]):
    """Announces the addresses of host names to the agent of each table."""

    def __init__(self, tables: list[Path]) -> None:
        library = self.library = ctypes.CDLL(str(LIBRARY_DIR / "libwatchfire_table.so"))
        library.watchfire_lazy_new.restype = library.watchfire_link_new.restype = ctypes.c_void_p
        handles = [ctypes.c_void_p(library.watchfire_lazy_new(bytes(table), None, None)) for table in tables]
        self.links = [ctypes.c_void_p(library.watchfire_link_new(lazy, b"haproxy", b"benchmark", b"")) for lazy in handles]
        self.lock, self.stopped = threading.Lock(), threading.Event()
        threading.Thread(target=self.poll, daemon=True).start()

    def announce(self, server: int, addresses: list[str]) -> None:
        fields = [to_name(text) for it in addresses for text in ("", f"site-{server}.example", it, "")]
        with self.lock:
            for link in self.links:
                self.library.watchfire_link_announce(link, to_name(f"b{server}"), (Name * len(fields))(*fields), ctypes.c_size_t(len(addresses)))

    def poll(self) -> None:
        while not self.stopped.wait(0.02):
            with self.lock:
                for link in self.links:
                    self.library.watchfire_link_poll(link, ctypes.c_uint64(time.monotonic_ns()))

    def __exit__(self, *_: object) -> None:
        self.stopped.set()


def measure_names(stack: contextlib.ExitStack, home: Path, args: argparse.Namespace) -> dict[str, float]:
    backend = "backend b{0}\n option httpchk\n http-check send meth GET uri /health hdr Host site-{0}.example\n"
    backend += " server-template s 2 site-{0}.example:8080 resolvers dns\n"
    (home / "followed.cfg").write_text(HEAD + "".join(map(backend.format, range(args.servers))))
    stack.enter_context(configure_origins(home, "frontend origins\n bind :8080\n http-request return status 200\n", 8000).run())
    queries = []

    def count_query(label: str) -> tuple[int, list[str]]:
        queries.append(label)
        return 60, []

    stack.enter_context(traffic.zone_server(count_query))
    tables = [home / f"table-{index}" for index in range(args.agents)]
    announcer = stack.enter_context(Announcer(tables))
    for n in range(args.servers):
        announcer.announce(n, [address(n, 0), address(n, 1)])
    began = time.monotonic()
    pids = [start_agent(stack, home, index, 3 * args.servers) for index in range(args.agents)]
    entries = [f"b{n}/{address(n, copy)}" for n in range(args.servers) for copy in (0, 1)]
    for path in tables:
        while not path.exists() and time.monotonic() < began + FILL_TIMEOUT_S:
            time.sleep(1)
        table = Table(path)
        for entry in entries:
            while table.verdict(entry) != UP:
                assert time.monotonic() < began + FILL_TIMEOUT_S, f"{entry} is not Up in {path.name}"
                time.sleep(0.5)
        progress(f"{path.name} is full after {time.monotonic() - began:.0f} s")
    full_s = round(time.monotonic() - began)
    time.sleep(30)
    return {"full_s": full_s, "dns_queries": len(queries)} | {
        name: max(memory_mb(pid, field) for pid in pids)
        for name, field in (("resident_mb", "VmRSS"), ("shared_mb", "RssShmem"), ("heap_mb", "RssAnon"), ("peak_mb", "VmHWM"))
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--servers", type=int, default=50_000)
    parser.add_argument("--agents", type=int, default=16, help="the size of the POP")
    parser.add_argument("--json", action="store_true", help="print the result as JSON")
    args = parser.parse_args()
    with contextlib.ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/dev/shm")))
        replace_file(home / "pop.key", subprocess.check_output([WATCHFIRE, "key", "new"], text=True), 0o600)
        figures = measure_names(stack, home, args)
    print(json.dumps(figures) if args.json else "\n".join(f"{name}: {value}" for name, value in figures.items()))
