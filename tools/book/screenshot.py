#!/usr/bin/env python3
"""Takes the screenshot of the status page, in about two minutes.

Three servers in private namespaces follow the quick start for HAProxy. Then two origins fail, one fails
and recovers, and one is drained. All processes end with this script.

It needs HAProxy, socat and Chromium. The variable WATCHFIRE selects a program other than
target/debug/watchfire.
"""

import argparse
import base64
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from proxies.fixtures import network, sandbox
from proxies.fixtures.sandbox import REPOSITORY, WATCHFIRE, wait_until
from proxies.harness.installation import JOIN_NAME, read_commands
from proxies.harness.server import Server

SERVERS = 3
POOLS = {"api": 3, "images": 2, "search": 3, "shop": 4}
# The address of each origin. Each pool has its own network.
HOSTS = {
    f"{pool}/{pool}-{index}": f"10.20.{subnet}.{10 + index}"
    for subnet, (pool, size) in enumerate(POOLS.items(), 1)
    for index in range(1, size + 1)
}
HAPROXY_SOCKET = "/run/haproxy/admin.sock"
HAPROXY_SETTINGS = f"""\
global
    stats socket {HAPROXY_SOCKET} mode 660 level admin
defaults
    mode http
    timeout connect 2s
    timeout client 30s
    timeout server 30s
    retries 3
    option redispatch 1
    option httpchk GET /health
frontend www
    bind :80
    use_backend %[req.hdr(host),field(1,.)]
"""
PAGE_PORT = 9947
WIDTH, HEIGHT = 1280, 860
CHROMIUM_OPTIONS = (
    "--headless --disable-gpu --disable-quic --no-first-run --disable-background-networking"
    " --disable-component-update --disable-sync --hide-scrollbars --lang=en-US --remote-debugging-pipe"
)


class Browser:
    """A tab of headless Chromium, which is controlled through the DevTools protocol."""

    def __init__(self, program: str) -> None:
        profile = tempfile.mkdtemp(dir="/dev/shm")
        options = [*CHROMIUM_OPTIONS.split(), f"--user-data-dir={profile}"]
        if os.geteuid() == 0:
            options.append("--no-sandbox")
        # Chromium reads commands from descriptor 3, and writes responses to descriptor 4.
        self.process = subprocess.Popen(
            ["sh", "-c", 'exec "$@" 3<&0 4>&1 </dev/null >/dev/null 2>&1', "sh", program, *options],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env=os.environ | {"TZ": "UTC", "HOME": profile, "TMPDIR": profile},
        )
        self.session: dict[str, str] = {}
        target = self.call("Target.createTarget", url="about:blank")
        self.session = self.call("Target.attachToTarget", flatten=True, **target)

    def call(self, method: str, **params: object) -> Any:
        commands, responses = self.process.stdin, self.process.stdout
        assert commands and responses
        commands.write(json.dumps({"id": 1, "method": method, "params": params, **self.session}).encode() + b"\0")
        commands.flush()
        while True:
            text = bytearray()
            while (byte := responses.read(1)) != b"\0":
                if not byte:
                    sys.exit(f"Chromium exited during {method}")
                text += byte
            message = json.loads(text)
            if "error" in message:
                sys.exit(f"{method} failed: {message['error']}")
            if "id" in message:
                return message["result"]

    def is_true(self, expression: str) -> bool:
        return bool(self.call("Runtime.evaluate", expression=f"Boolean({expression})")["result"].get("value"))


def render_haproxy_config() -> str:
    text = HAPROXY_SETTINGS
    for pool in POOLS:
        text += f"backend {pool}\n"
        for name, host in HOSTS.items():
            if name.startswith(f"{pool}/"):
                text += f"    server {name.partition('/')[2]} {host}:{network.ORIGIN_PORT} check\n"
    return text


def install(server: Server, pop: list[Server]) -> None:
    """Starts HAProxy, runs the quick start's `init` command, and starts the processes of its services."""
    seeds = "".join(f"{peer.host.gossip.partition(':')[0]} {JOIN_NAME}\n" for peer in pop)
    server.path("/etc/hosts").write_text(f"127.0.0.1 localhost\n{seeds}")
    server.path("/etc/haproxy/haproxy.cfg").write_text(render_haproxy_config())
    server.run("rm -rf /etc/watchfire; mkdir -p /etc/watchfire /run/watchfire /var/lib/watchfire")
    shutil.copy(WATCHFIRE, server.path("/usr/local/bin/watchfire"))
    if server is not pop[0]:
        shutil.copy(pop[0].path("/etc/watchfire/pop.key"), server.path("/etc/watchfire"))
    server.spawn("haproxy", ["haproxy", "-W", "-f", "/etc/haproxy/haproxy.cfg"])
    wait_until("HAProxy", server.path(HAPROXY_SOCKET).exists)
    init = next(line for line in read_commands("haproxy") if line.startswith("watchfire init"))
    # The servers have two networks. The status is 1 after a warning.
    server.run(init.replace("init", "init --interface gossip", 1), (0, 1))
    server.spawn("agent", ["watchfire", "run"])
    sync = f"watchfire sync haproxy {HAPROXY_SOCKET} --state-file /run/servers --reports /run/watchfire/reports.sock"
    server.spawn("sync", sync.split())


def wait_for_verdicts(server: Server, down: int) -> None:
    def has_verdicts() -> bool:
        status = json.loads(server.run("watchfire status --json", range(4)) or "{}")
        return (len(status.get("members", [])), status.get("up"), status.get("down")) == (SERVERS, len(HOSTS) - down, down)

    with sandbox.printing_on_failure(server.home / "agent.log"):
        wait_until(f"{SERVERS} members, and {down} origins that are Down", has_verdicts, 0.5)


def start_pop() -> Server:
    """Starts the POP, causes the faults, and returns the server in this process's network namespace."""
    print(f"starting {len(HOSTS)} origins and {SERVERS} servers", flush=True)
    pop = [Server(host, 0, index) for index, host in enumerate(network.create(SERVERS))]
    origins = {name: network.start_origin(host) for name, host in HOSTS.items()}
    for server in pop:
        install(server, pop)
    wait_for_verdicts(pop[0], down=0)
    print("waiting a minute for the POP's steady state", flush=True)
    time.sleep(60)

    print("three origins fail, and one of them recovers", flush=True)
    origins["search/search-2"].status = origins["images/images-1"].status = 503
    wait_for_verdicts(pop[0], down=2)
    origins["shop/shop-4"].close()
    wait_for_verdicts(pop[0], down=3)
    origins["images/images-1"].status = 200
    wait_for_verdicts(pop[0], down=2)
    pop[0].run("watchfire origin drain api/api-3 --why 'kernel update'")
    time.sleep(15)
    return pop[0]


def capture_page(server: Server, chromium: str) -> bytes:
    print("opening the status page", flush=True)
    listener = f"TCP-LISTEN:{PAGE_PORT},bind=127.0.0.1,fork"
    server.spawn("socat", ["socat", listener, "UNIX-CONNECT:/run/watchfire/admin.sock"])
    wait_until("socat", lambda: sandbox.is_listening(PAGE_PORT))
    browser = Browser(chromium)
    browser.call("Emulation.setDeviceMetricsOverride", width=WIDTH, height=HEIGHT, deviceScaleFactor=1.5, mobile=False)
    browser.call("Page.navigate", url=f"http://127.0.0.1:{PAGE_PORT}/")
    is_drawn = "['#list .failed', '#pools .drained', '#events li'].every((it) => document.querySelector(it))"
    wait_until("the page", lambda: browser.is_true(is_drawn), 0.5)
    # The remaining panels may load later.
    time.sleep(5)
    return base64.b64decode(browser.call("Page.captureScreenshot", format="webp", quality=75)["data"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--out", type=Path, default=REPOSITORY / "docs/images/status-page.webp", help="the WebP file to write")
    out = parser.parse_args().out
    os.environ["PATH"] += ":/usr/sbin"
    chromium = shutil.which("chromium") or shutil.which("chromium-browser")
    if not (chromium and shutil.which("haproxy") and shutil.which("socat")):
        sys.exit("chromium, haproxy and socat must be on the PATH; `.ci/install debian` installs them")
    if not WATCHFIRE.exists():
        sys.exit(f"{WATCHFIRE} does not exist; run `cargo build -p watchfire`, or set WATCHFIRE")
    sandbox.enter()
    out.write_bytes(capture_page(start_pop(), chromium))
    print(f"wrote {out}")


if __name__ == "__main__":
    main()
