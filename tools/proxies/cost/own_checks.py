"""Counts the probes that a followed HAProxy still sends after Watchfire has replaced its checks.

reloads  probes per reload, with a reload every 10 s
outage   probes per origin while all origins fail

Set WATCHFIRE to another build for the other half of a pair. The benchmark needs root.
"""

import argparse
import contextlib
import json
import sys
import time

from proxies.drivers.haproxy import Haproxy
from proxies.fixtures import sandbox
from proxies.fixtures.edge import Edge
from proxies.fixtures.followed_proxies import FollowedProxy, Version
from proxies.fixtures.haproxy_proxy import configure_origins
from proxies.fixtures.network import ORIGIN_PORT

SERVERS_PER_BACKEND = 10
PERIOD_S = 10


def start_origins(edge: Edge) -> Haproxy:
    """Starts an HAProxy that answers for all origins, and counts the other HAProxy's probes."""
    answer = " http-request return status 503 if !{ srv_is_up(agent/switch) }\n http-request return status 200\n"
    proxies = (
        f"frontend origins\n bind :{ORIGIN_PORT}\n default_backend own\n"
        " use_backend agent if { req.hdr(user-agent) -m found }\n"
        f"backend own\n{answer}backend agent\n server switch 127.0.0.1:1\n{answer}"
    )
    return edge.stack.enter_context(configure_origins(edge.home / "origins", proxies).run())


def count_own_probes(origins: Haproxy) -> int:
    return next(int(row["stot"]) for row in origins.read_stats("") if row["# pxname"] == "own")


def start_proxy(edge: Edge, servers: int, interval: str) -> Haproxy:
    proxy = FollowedProxy(edge, "haproxy", 8000, True)
    haproxy = proxy.driver
    assert isinstance(haproxy, Haproxy)
    lines = [proxy.render(Version(hosts=()))]
    for n in range(servers):
        if n % SERVERS_PER_BACKEND == 0:
            lines.append(f"backend b{n}\n option httpchk GET /health")
        lines.append(f" server s{n} 10.20.{n % 250}.{n // 250 + 1}:{ORIGIN_PORT} check inter {interval}")
    proxy.file.write_text("\n".join(lines) + "\n")
    proxy.tenant_file.touch()
    proxy.adopt(Version())
    haproxy.start()
    edge.start_agent()
    sandbox.wait_until(
        "the agreement", lambda: all(server.check == "disabled" for server in haproxy.servers().values()), 1
    )
    return haproxy


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("measure", choices=["reloads", "outage"])
    parser.add_argument("--servers", type=int, default=SERVERS_PER_BACKEND)
    parser.add_argument("--interval", default="2s", help="the value of `inter`")
    parser.add_argument("--seconds", type=int, default=600)
    parser.add_argument("--json", action="store_true", help="print the result as JSON")
    args = parser.parse_args()
    with contextlib.ExitStack() as stack:
        edge = Edge(stack)
        origins = start_origins(edge)
        proxy = start_proxy(edge, args.servers, args.interval)
        time.sleep(2)
        before = count_own_probes(origins)
        if args.measure == "outage":
            origins.admin("set server agent/switch state maint")
        periods = max(1, args.seconds // PERIOD_S)
        for period in range(1, periods + 1):
            due = time.monotonic() + PERIOD_S
            if args.measure == "reloads":
                proxy.reload()
            time.sleep(max(0, due - time.monotonic()))
            probes = count_own_probes(origins) - before
            print(f"{period * PERIOD_S} s: {probes} probes", file=sys.stderr, flush=True)
    name, count = ("probes_per_reload", periods) if args.measure == "reloads" else ("probes_per_origin", args.servers)
    print(json.dumps({name: probes / count}) if args.json else f"{name}: {probes / count:.1f}")
