"""Uses every setting of the proxy integrations, and collects their JSON, for tools/compat/gate.py.

A proxy that rejects one of its settings fails the run. Add a setting here when you add it to an
integration, and never remove one.
"""

import contextlib
import json
import re
import subprocess
import urllib.error
import urllib.request
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from proxies.drivers.envoy import Envoy
from proxies.fixtures import (
    envoy_proxy,
    haproxy_proxy,
    nginx_proxy,
    serve_proxy,
    varnish_proxy,
)
from proxies.fixtures.pop import DOWN, UP, Pop, origins_file
from proxies.fixtures.sandbox import REPOSITORY, TIMEOUT_S, wait_until
from proxies.fixtures.traffic import Origin

# The accepted settings, and JSON documents, of one integration.
Interface = tuple[list[str], dict[str, Any]]

NGINX_BLOCK = ["watchfire", "watchfire_reports reports.sock", "watchfire_report_statuses 429 500-599"]
NGINX_UPSTREAM = [
    "watchfire",
    "watchfire at_least=2 share_percent=50 when_stale=static",
    "watchfire when_stale=open",
    "watchfire off",
    "watchfire; watchfire_origin 127.0.0.1:1 up",
    "watchfire; watchfire_reports off",
    "watchfire; watchfire_report_statuses none",
]
ENVOY_SETTINGS = {
    "cluster": "shop",
    "when_stale": "static",
    "at_least": 1,
    "share_percent": 50,
    "origin": "up",
    "origins": {"127.0.0.1:1": "down"},
    "hold_seconds": 0,
    "new_host_wait_seconds": 5,
    "keeps_removed_hosts": False,
    "has_envoy_panic": False,
    "backups": 0,
    "reports": "/run/watchfire/reports.sock",
}
VARNISH_ATTACH = "watchfire.attach(table = TABLE, dry_run = false)"
VARNISH_POOLS = [
    "watchfire.pool(TABLE)",
    "watchfire.pool(TABLE, 2, 50, open)",
    "watchfire.pool(TABLE, when_stale = last_resort)",
    'watchfire.pool(TABLE, reports = "/run/watchfire/reports.sock")',
    "watchfire.pool(table = TABLE, at_least = 0, share_percent = 0, when_stale = static)",
]
VARNISH_CALLS = ["pool0.wrap(up)", 'pool0.wrap(backend = other, origin = "down")', "pool0.wrap(typo)"]
SERVE_HEADERS = {
    "Watchfire-Pool": "shop",
    "Watchfire-Address": "127.0.0.1:1",
    "Watchfire-Server": "typo",
    "Watchfire-Try-Last": "true",
}


def nginx(pop: Pop, origins: Sequence[Origin]) -> Interface:
    settings, blocks = [], {}
    for block in ("http", "stream"):
        block_lines, upstream_lines = (
            [it for it in lines if block == "http" or "statuses" not in it]
            for lines in (NGINX_BLOCK, NGINX_UPSTREAM)
        )
        settings += [f"{block} {line}" for line in ["watchfire_table PATH", *block_lines]]
        settings += [f"{block} upstream {line}" for line in upstream_lines]
        blocks[block] = "".join(f"{line};" for line in block_lines) + "".join(
            f"upstream {block}{n} {{ {line}; server 127.0.0.1:1; }}"
            for n, line in enumerate(upstream_lines)
        )
    with nginx_proxy.configure(pop.home, pop.table_path, blocks["http"], blocks["stream"]).run() as it:
        return [*settings, "location watchfire_status"], {"watchfire_status": it.status()}


def envoy(pop: Pop, origins: Sequence[Origin]) -> Interface:
    proxy = envoy_proxy.Resources()
    proxy.settings.update(ENVOY_SETTINGS)
    with proxy.run_hosts(pop, ["127.0.0.1:1", origins[0].address]):
        assert len(Envoy.health()) == 2, f"Envoy rejected the cluster: {proxy.driver.log()[-1000:]}"
    return [*ENVOY_SETTINGS, "table"], {}


def build_old_library(directory: Path) -> Path:
    """Builds a library with the released SONAME and symbols, each of which aborts the process."""
    record = (REPOSITORY / "tools/compat/released/c-library.txt").read_text()
    symbols = re.findall(r"^c-symbol (\w+)", record, re.MULTILINE)
    source = "".join(f"void {symbol}(void) {{ __builtin_trap(); }}\n" for symbol in symbols)
    library = directory / "libwatchfire_table.so.0"
    command = ["cc", "-shared", "-fPIC", f"-Wl,-soname,{library.name}", "-xc", "-", f"-o{library}"]
    subprocess.run(command, input=source, text=True, check=True)
    return library


def varnish(pop: Pop, origins: Sequence[Origin]) -> Interface:
    backends = "".join(varnish_proxy.backend(name, origins[0]) for name in ("up", "other", "typo"))
    init = "".join(f"new pool{n} = {pool};\n" for n, pool in enumerate(VARNISH_POOLS))
    init += f"{VARNISH_ATTACH};\n"
    init = init.replace("TABLE", f'"{pop.table_path}"') + "new shop = directors.round_robin();\n"
    init += "".join(f"shop.add_backend({call});\n" for call in VARNISH_CALLS)
    route = 'if (req.url == "/pool") { return (synth(200)); }\n'
    vcl = varnish_proxy.program(backends, init, routes=route)
    vcl += "sub vcl_synth { set resp.body = pool0.status(); return (deliver); }\n"
    proxy = varnish_proxy.configure()
    # Varnish loads a new module into a process that has the library of an earlier release. nginx
    # and Envoy keep their old module instead.
    proxy.env["LD_PRELOAD"] = str(build_old_library(pop.home))
    with proxy.run_vcl(vcl):
        documents = {
            "watchfire.status()": json.loads(proxy.get("/status")),
            "pool.status()": json.loads(proxy.get("/pool")),
            "backend.list -j -p": json.loads(proxy.admin("backend.list", "-j", "-p"))[3][
                "boot.pool0:other"
            ]["probe_message"],
        }
    return [VARNISH_ATTACH, *VARNISH_POOLS, *VARNISH_CALLS, "beside an old library"], documents


def serve(pop: Pop, origins: Sequence[Origin]) -> Interface:
    settings, documents = [], {}
    requests = [
        ("/v1/up/up", {}),
        ("/v1/up", {"Watchfire-Origin": "down"}),
        ("/v1/up", SERVE_HEADERS),
        ("/v1/up", {}),
        ("/v1/status", {}),
    ]
    with serve_proxy.serve(pop.table_path):
        for path, headers in requests:
            url = f"http://127.0.0.1:{serve_proxy.SERVE_PORT}{path}"
            try:
                response = urllib.request.urlopen(urllib.request.Request(url, headers=headers))
            except urllib.error.HTTPError as error:
                response = error
            label = " ".join(["GET", path, *headers])
            settings.append(f"{label} returns {response.status}")
            documents[label] = json.load(response)
    return settings, documents


def haproxy(pop: Pop, origins: Sequence[Origin]) -> Interface:
    servers = f"backend shop\n server s0 {origins[1].address} check inter 100ms\n"
    instance = haproxy_proxy.configure(pop.home, servers + " server typo 127.0.0.1:1\n")
    options = ["--origin=shop/s0=down", "--dry-run", "--once", "--json"]
    with instance.run():
        wait_until("HAProxy's check", lambda: ",L4OK," in instance.admin("show stat"))
        command = haproxy_proxy.sync_command(instance.socket, pop.table_path, *options)
        result = subprocess.run(command, capture_output=True, timeout=TIMEOUT_S, check=False)
    exit_status = f"--dry-run --once exits with {result.returncode} for a disagreement"
    return [exit_status], {"--dry-run": json.loads(result.stdout)}


def collect() -> dict[str, Interface]:
    """Returns the interface of each integration."""
    with contextlib.ExitStack() as stack:
        origins = [stack.enter_context(contextlib.closing(Origin(f"127.0.1.{n}"))) for n in (1, 2)]
        origins[1].status = 503
        definitions = origins_file({"up": origins[0].address, "down": origins[1].address})
        pop = stack.enter_context(Pop.run(definitions, 1))
        pop.table.wait_for("up", UP)
        pop.table.wait_for("down", DOWN)
        return {it.__name__: it(pop, origins) for it in (nginx, envoy, varnish, serve, haproxy)}


def main() -> None:
    print(json.dumps(collect()))
