"""One server with Debian's layout, which has a private /etc, /usr, /run and /var."""

import os
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path

from proxies.fixtures.pop import Host
from proxies.fixtures.sandbox import spawn, wait_until

# The proxies and the agents have different resolvers.
PROXY_RESOLVER, AGENT_RESOLVER = "10.20.255.1", "10.20.255.2"
SET_UP = f"""
for directory in /etc /usr; do
    mkdir -p "$1/upper$directory" "$1/work$directory"
    mount -t overlay -o "lowerdir=$directory,upperdir=$1/upper$directory,workdir=$1/work$directory" overlay $directory
done
mkdir -p "$1/run" /etc/haproxy /etc/nginx /etc/envoy /etc/varnish /usr/lib/envoy
mount --bind "$1/run" /run
for directory in /var/lib /var/log /etc/nginx; do mount -t tmpfs -o mode=755 none $directory; done
mkdir -p /run/haproxy /var/lib/nginx /var/lib/varnish /var/log/nginx /etc/nginx/conf.d /etc/nginx/modules-enabled
# The proxies of tools/proxies/debian-13 replace the host's, because the manual's commands use Debian's paths.
if [ -n "$DEBIAN_ROOT" ]; then
    cd "$DEBIAN_ROOT"
    for program in haproxy nginx varnishd; do
        [ ! -e programs/$program ] || mount --bind programs/$program /usr/sbin/$program
    done
    for directory in usr/lib/*/varnish/vmods; do [ ! -d "$directory" ] || cp -r --parents "$directory" /; done
fi
rm -f /etc/resolv.conf
echo nameserver {PROXY_RESOLVER} > /etc/resolv.conf
hostname "$2"
touch "$1/ready"
exec sleep infinity
"""


class Server:
    """The processes of a server end with the scenario's sandbox."""

    def __init__(self, host: Host, side: int, index: int) -> None:
        self.host = host
        # No two servers of a scenario have the same number.
        self.number = 100 * side + index
        self.home = Path(tempfile.mkdtemp(dir="/dev/shm"))
        self.env = {"PATH": f"/usr/local/bin:{os.environ['PATH']}:/usr/sbin"}
        command = [*host.enter, "unshare", "--mount", "--uts", "sh", "-ec", SET_UP, "sh", str(self.home), f"edge-{index + 1}"]
        holder = subprocess.Popen(command, stdin=subprocess.DEVNULL)
        wait_until("the server's directories", (self.home / "ready").exists)
        self.enter = ["nsenter", f"--target={holder.pid}", "--mount", "--net", "--uts"]
        self.root = Path(f"/proc/{holder.pid}/root")

    def path(self, absolute: str) -> Path:
        return self.root / absolute.lstrip("/")

    def spawn(self, log: str, command: Sequence[str], env: dict[str, str] | None = None) -> subprocess.Popen[bytes]:
        return spawn([*self.enter, *command], self.home / f"{log}.log", self.env | (env or {}))

    def read_log(self, log: str) -> str:
        file = self.home / f"{log}.log"
        return file.read_text(errors="replace") if file.exists() else ""

    def run(self, line: str, statuses: Sequence[int] = (0,)) -> str:
        """Runs a shell command, which must end with one of `statuses`, and returns its output."""
        command = [*self.enter, "bash", "-c", line]
        result = subprocess.run(command, env=self.env, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
        assert result.returncode in statuses, f"{line}\n{result.stdout}{result.stderr}"
        return result.stdout
