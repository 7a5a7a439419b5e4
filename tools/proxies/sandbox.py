"""Private namespaces, paths and process handling for the proxy tests and benchmarks."""

import contextlib
import os
import re
import shutil
import socket
import subprocess
import sys
import time
import unittest
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]
WATCHFIRE = Path(os.environ.get("WATCHFIRE", REPOSITORY / "target/debug/watchfire"))
# The directory of libwatchfire_table.so. `cargo build --workspace --examples` creates the default.
LIBRARY_DIR = Path(os.environ.get("WATCHFIRE_LIBRARY_DIR", REPOSITORY / "target/debug/examples"))
# The source tree of the proxy modules and the units, which must belong to that build.
SOURCE_DIR = Path(os.environ.get("WATCHFIRE_SOURCE_DIR", REPOSITORY))
INCLUDE_DIR = SOURCE_DIR / "agent/table/include"

TIMEOUT_S = 60
INSIDE = "WATCHFIRE_PROXY_SANDBOX"


def enter() -> None:
    """Runs this script again with a private network and /dev/shm. Its children end with it."""
    if INSIDE not in os.environ:
        user = [] if os.geteuid() == 0 else ["--map-root-user"]
        namespaces = [*user, "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
        # As process 1, the shell reaps the orphans that a proxy leaves when it reloads.
        init = ["sh", "-c", '"$@"; exit $?', "sh"]
        kept = {name: value for name, value in os.environ.items() if "_proxy" not in name.lower()}
        command = ["unshare", *namespaces, *init, sys.executable, "-B", *sys.argv]
        os.execvpe("unshare", command, {**kept, INSIDE: "1"})
    subprocess.run(["mount", "-t", "tmpfs", "none", "/dev/shm"], check=True)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)


def need(name: str, source: str) -> str:
    """Returns the path of a program or file. If it is missing, skips the test, or fails in CI."""
    tools = [REPOSITORY / "target/tools/bin", REPOSITORY / "target/caddy/bin"]
    path = os.pathsep.join([*map(str, tools), os.environ["PATH"], "/usr/sbin"])
    found = name if name.startswith("/") and os.path.exists(name) else shutil.which(name, path=path)
    if found:
        return found
    message = f"{name} is not installed ({source})"
    if os.environ.get("CI") == "true":
        raise AssertionError(message)
    raise unittest.SkipTest(message)


def wait_until(what: str, condition: Callable[[], object], pause_s: float = 0.01) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline:
            raise AssertionError(f"timed out after {TIMEOUT_S} s waiting for {what}")
        time.sleep(pause_s)


def is_listening(port: int) -> bool:
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0


@contextlib.contextmanager
def running(
    command: Sequence[str | Path], log: Path, env: dict[str, str] | None = None
) -> Iterator[subprocess.Popen[bytes]]:
    """Runs `command` in the directory of `log`. If the block fails, prints the end of the log."""
    with log.open("ab") as output:
        process = subprocess.Popen(
            command,
            cwd=log.parent,
            env={**os.environ, **(env or {})},
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
        )
    try:
        yield process
    except Exception:
        print(f"--- {log}\n{log.read_text(errors='replace')[-4000:]}", file=sys.stderr)
        raise
    finally:
        process.terminate()
        try:
            process.wait(TIMEOUT_S)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()


def code_blocks(page: str, language: str) -> list[str]:
    """Returns the fenced blocks of `language` in a page of the manual, such as "proxies/nginx.md"."""
    text = (REPOSITORY / "docs" / page).read_text()
    return re.findall(rf"^```{language}\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)
