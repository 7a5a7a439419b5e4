"""Counts nginx's instructions per request with its own round robin, with the module, and with the Lua client.

Set WATCHFIRE_LIBRARY_DIR to a release build. `cargo bench --bench select` in agent/proxies/pingora times the other bindings.
"""

import argparse
import json
import tempfile
from pathlib import Path

from proxies.cost.nginx import ORIGIN_PORT, count_instructions
from proxies.fixtures import bindings, nginx_proxy
from proxies.fixtures.pop import FakeAgent


def measure(size: int) -> dict[str, int]:
    with tempfile.TemporaryDirectory(dir="/dev/shm") as directory:
        home = Path(directory)
        agent, servers = FakeAgent(home), [f"127.1.{n // 250}.{n % 250 + 1}:{ORIGIN_PORT}" for n in range(size)]
        for server in servers:
            agent.set(f"shop/{server}", "up")
        site = bindings.Site(home, agent.table_path, home / "reports.sock", servers)
        (home / "origin").mkdir()
        http = f"server {{ listen {ORIGIN_PORT}; return 204; }}"
        with nginx_proxy.configure(home / "origin", None, http, main=bindings.ONE_PROCESS, status_port=ORIGIN_PORT + 1).run():
            [alone] = count_instructions(bindings.configure_module(site, has_watchfire=False), 3, [lambda: None])
            [module] = count_instructions(bindings.configure_module(site), 3, [lambda: None])
            [lua] = count_instructions(bindings.configure_lua(site), 3, [lambda: None])
    return {"servers": size, "round_robin": round(alone), "module": round(module), "lua": round(lua)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--json", action="store_true", help="print each result as JSON")
    args = parser.parse_args()
    text = "{servers} servers: {round_robin} instructions per request with round robin, {module} with the module, {lua} with Lua"
    for result in map(measure, (3, 1000)):
        print(json.dumps(result) if args.json else text.format(**result))
