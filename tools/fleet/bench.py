#!/usr/bin/env python3
"""Measures the central rules in a real Prometheus, with synthetic series of many POPs.

Every POP reports the same origins as Down, which gives the most series. The exit status is 1 if an
evaluation takes more than a quarter of the rules' interval.
"""

import argparse
import http.server
import json
import re
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
import urllib.parse
import urllib.request
from pathlib import Path
from typing import Any

RULES = Path(__file__).resolve().parents[2] / "docs/monitoring/fleet/central-rules.yml"
BOUND_S = 60 / 4
INTERVAL_S = 30
EVALUATIONS = 3
TIMEOUT_S = 600


def serve_pop(origins: int, down: int) -> http.server.ThreadingHTTPServer:
    """Serves the series that one POP records, without the labels `fleet` and `pop`."""
    lines = [
        f'pop:watchfire_origin_not_up{{origin="origin-{n}.example.net",tenant="tenant-{n // 10}",'
        'verdict="down",reason="connect_timeout"} 1'
        for n in range(down)
    ]
    lines += [f'pop:watchfire_origins{{verdict="{k}"}} {n}' for k, n in (("up", origins - down), ("down", down))]
    lines += ["pop:watchfire_agents 16", "pop:watchfire_held 0", "pop:watchfire_origins_left_out 0", ""]
    body = "\n".join(lines).encode()

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200)
            self.send_header("Content-Type", "text/plain; version=0.0.4")
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, format: str, *args: Any) -> None:
            pass

    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server


def get(address: str, path: str) -> Any:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://{address}/api/v1/{path}") as response:
        return json.load(response)["data"]


def time_evaluations(address: str, pops: int, down: int) -> list[float]:
    """Returns the durations of the first evaluations that see every POP."""
    query = "query?query=" + urllib.parse.quote(f"count(fleet_origin:watchfire_down_pops == {pops})")
    durations: dict[str, float] = {}
    deadline = time.monotonic() + TIMEOUT_S
    while len(durations) < EVALUATIONS:
        if time.monotonic() > deadline:
            sys.exit(f"the rules did not see all {pops} POPs within {TIMEOUT_S} s")
        time.sleep(INTERVAL_S / 3)
        group = get(address, "rules?type=record")["groups"][0]
        if errors := [rule["lastError"] for rule in group["rules"] if rule["health"] == "err"]:
            sys.exit(f"a rule failed: {errors}")
        result = get(address, f"{query}&time={urllib.parse.quote(group['lastEvaluation'])}")["result"]
        if [it["value"][1] for it in result] == [str(down)]:
            durations[group["lastEvaluation"]] = group["evaluationTime"]
        print(f"{down} Down: {len(durations)} of {EVALUATIONS} evaluations", file=sys.stderr)
    return list(durations.values())


def measure(pops: int, origins: int, percent: int) -> dict[str, float]:
    down = origins * percent // 100
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = f"127.0.0.1:{free.getsockname()[1]}"
    with serve_pop(origins, down) as server, tempfile.TemporaryDirectory() as home:
        source = [f"127.0.0.1:{server.server_port}"]
        targets = [{"targets": source, "labels": {"fleet": "f", "pop": f"pop{n}"}} for n in range(pops)]
        config = {
            "global": {"scrape_interval": f"{INTERVAL_S}s", "evaluation_interval": f"{INTERVAL_S}s"},
            "rule_files": [str(RULES)],
            "scrape_configs": [{"job_name": "pops", "static_configs": targets}],
        }
        Path(home, "prometheus.yml").write_text(json.dumps(config))
        options = ["--config.file=prometheus.yml", "--storage.tsdb.path=data", "--log.level=error"]
        with subprocess.Popen(["prometheus", *options, f"--web.listen-address={address}"], cwd=home) as process:
            try:
                durations = time_evaluations(address, pops, down)
                series = get(address, "status/tsdb")["headStats"]["numSeries"]
                peak_kib = re.findall(r"VmHWM:\s+(\d+)", Path(f"/proc/{process.pid}/status").read_text())
            finally:
                process.kill()
                server.shutdown()
    return {
        "down_percent": percent,
        "series": series,
        "median_s": round(statistics.median(durations), 2),
        "max_s": round(max(durations), 2),
        "peak_mib": int(peak_kib[0]) // 1024,
    }


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--pops", type=int, default=50)
    parser.add_argument("--origins", type=int, default=50_000)
    parser.add_argument("--down-percent", type=int, nargs="+", default=[1, 10])
    parser.add_argument("--json", action="store_true", help="print the result as JSON")
    args = parser.parse_args()
    results = [measure(args.pops, args.origins, percent) for percent in args.down_percent]
    rows = (", ".join(f"{name} {value}" for name, value in it.items()) for it in results)
    print(json.dumps(results) if args.json else "\n".join(rows))
    return int(any(it["max_s"] > BOUND_S for it in results))


if __name__ == "__main__":
    sys.exit(main())
