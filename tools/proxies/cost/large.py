"""Measures agents that follow a large HAProxy configuration.

names  the time until all tables are full, the memory and the DNS queries, if each server is a host name
       with two addresses; this program announces them through the C library, in place of the proxies
edit   the CPU time for applying one changed address, and the peak memory

Set WATCHFIRE and WATCHFIRE_LIBRARY_DIR to a release build.
"""

import argparse
import contextlib
import ctypes
import json
import statistics
import subprocess
import tempfile
import threading
import time
from pathlib import Path

from proxies.cost.haproxy import cpu_seconds, progress
from proxies.fixtures import traffic
from proxies.fixtures.edge import replace_file
from proxies.fixtures.haproxy_proxy import DEFAULTS, configure_origins
from proxies.fixtures.pop import UP, Table
from proxies.fixtures.sandbox import LIBRARY_DIR, WATCHFIRE, running, wait_until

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


def start_agent(stack: contextlib.ExitStack, home: Path, index: int, entries: int, probes: bool) -> int:
    config = home / f"agent-{index}.toml"
    config.write_text(
        f'[node]\nname = "edge-{index}"\nstate_dir = "state"\ncapacity = {100 * probes}\n'
        f'[gossip]\nbind = "127.0.0.1:{7946 + index}"\njoin = ["127.0.0.1:7946"]\nkey_file = "pop.key"\n'
        f'[table]\npath = "table-{index}"\ncapacity = {entries}\n[admin]\nsocket = "admin-{index}.sock"\n'
        '[probe]\nallow = ["127.0.0.0/8"]\nthreads = 1\n[resolver]\nnameservers = ["127.0.0.1"]\n'
        '[origins]\nfiles = []\n[[origins.follow]]\nkind = "haproxy"\nfiles = ["followed.cfg"]\n'
    )
    return stack.enter_context(running([WATCHFIRE, "run", "--config", config], config.with_suffix(".log"))).pid


def announce(tables: list[Path], servers: int) -> None:
    """Announces all addresses to the agent of each table, until this process ends."""
    library = ctypes.CDLL(str(LIBRARY_DIR / "libwatchfire_table.so"))
    library.watchfire_lazy_new.restype = library.watchfire_link_new.restype = ctypes.c_void_p
    handles = [ctypes.c_void_p(library.watchfire_lazy_new(bytes(table), None, None)) for table in tables]
    links = [ctypes.c_void_p(library.watchfire_link_new(lazy, b"haproxy", b"benchmark", b"")) for lazy in handles]
    for n in range(servers):
        fields = [to_name(text) for copy in (0, 1) for text in ("", f"site-{n}.example", address(n, copy), "")]
        arguments = to_name(f"b{n}"), (Name * len(fields))(*fields), ctypes.c_size_t(2)
        for link in links:
            library.watchfire_link_announce(link, *arguments)

    def poll() -> None:
        while True:
            for link in links:
                library.watchfire_link_poll(link, ctypes.c_uint64(time.monotonic_ns()))
            time.sleep(0.02)

    threading.Thread(target=poll, daemon=True).start()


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
    announce(tables, args.servers)
    began = time.monotonic()
    pids = [start_agent(stack, home, index, 3 * args.servers, True) for index in range(args.agents)]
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


def measure_edit(stack: contextlib.ExitStack, home: Path, args: argparse.Namespace) -> dict[str, float]:
    lines = [f"backend b{n}\n" * (n % 10 == 0) + f" server s{n} {address(n)}\n" for n in range(args.servers)]
    (home / "followed.cfg").write_text(HEAD + "".join(lines))
    pid = start_agent(stack, home, 0, args.servers, False)
    log = home / "agent-0.log"
    wait_until("the agent", lambda: "agent started" in log.read_text(), 0.2)
    time.sleep(3)
    times: list[float] = []
    for n in range(1, 6):
        before = cpu_seconds([pid])
        lines[n] = f" server s{n} {address(n, 1)}\n"
        replace_file(home / "followed.cfg", HEAD + "".join(lines))
        time.sleep(0.1)
        (home / "table-0.haproxy-loaded").touch()
        wait_until("the edit", lambda: log.read_text().count("1 added or changed") > len(times), 0.2)
        time.sleep(1.5)
        times.append(round(cpu_seconds([pid]) - before, 2))
        progress(f"edit {n}: {times[-1]} s")
    return {"cpu_s": statistics.median(times), "peak_mb": memory_mb(pid, "VmHWM")}


def main() -> None:
    measures = {"names": measure_names, "edit": measure_edit}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("measure", choices=measures)
    parser.add_argument("--servers", type=int, default=50_000)
    parser.add_argument("--agents", type=int, default=16, help="names: the size of the POP")
    parser.add_argument("--json", action="store_true", help="print the result as JSON")
    args = parser.parse_args()
    with contextlib.ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/dev/shm")))
        replace_file(home / "pop.key", subprocess.check_output([WATCHFIRE, "key", "new"], text=True), 0o600)
        figures = measures[args.measure](stack, home, args)
    print(json.dumps(figures) if args.json else "\n".join(f"{name}: {value}" for name, value in figures.items()))
