"""Builds the guest's initramfs from the host's programs, the agent and the packaged unit."""

import json
import re
import shutil
import subprocess
from pathlib import Path
from typing import Any

from commands import REPOSITORY, SetupError, require, run
from plan import SERVER_NAME

PYTHON = "/usr/bin/python3"
SYSTEMD = Path("/usr/lib/systemd")
# Maps each program that the guest needs to its Debian package.
PROGRAMS = {
    "chrt": "util-linux",
    "ip": "iproute2",
    "tc": "iproute2",
    "nft": "nftables",
    "journalctl": "systemd",
    "systemctl": "systemd",
    "systemd-sysusers": "systemd",
    "systemd-tmpfiles": "systemd",
    PYTHON: "python3",
}
PACKAGED_FILES = {
    "watchfire.service": "usr/lib/systemd/system/watchfire.service",
    "sysusers.conf": "usr/lib/sysusers.d/watchfire.conf",
    "tmpfiles.conf": "usr/lib/tmpfiles.d/watchfire.conf",
}
# The sandbox of the unit needs a root that is a mount point, which the initramfs is not.
INIT = """#!/guest/usr/bin/busybox sh
set -e
busybox=/guest/usr/bin/busybox
for module in /modules/*; do $busybox insmod "$module"; done
$busybox mount --bind /guest /guest
cd /guest
$busybox mount --move . /
exec usr/bin/busybox chroot . /usr/lib/systemd/systemd --unit=matrix.service
"""
MATRIX_UNIT = """[Unit]
DefaultDependencies=no
Wants=systemd-journald.service
After=systemd-journald.service
[Service]
ExecStart=/usr/bin/python3 -S /matrix/guest.py
ExecStopPost=/usr/bin/busybox poweroff -f
StandardOutput=tty
"""
TEXT_FILES = {
    "etc/passwd": "root:x:0:0::/:/usr/bin/sh\n",
    "etc/group": "root:x:0:\n",
    "etc/machine-id": "0123456789abcdef0123456789abcdef\n",
    "etc/os-release": "ID=debian\n",
    "etc/protocols": "icmp 1\ntcp 6\nudp 17\nipv6-icmp 58\n",
    "etc/systemd/journald.conf": "[Journal]\nRateLimitBurst=0\nReadKMsg=no\n",
    "usr/lib/systemd/system/matrix.service": MATRIX_UNIT,
    "usr/lib/systemd/system/sysinit.target": "[Unit]\nDefaultDependencies=no\n",
    "usr/lib/systemd/system/basic.target": "[Unit]\nDefaultDependencies=no\n",
}
LIST_MODULES = """
import sys, guest, encodings.idna
for module in list(sys.modules.values()):
    print(getattr(module, "__file__", None) or "", getattr(module, "__cached__", None) or "")
"""


class Tree:
    """The guest's root directory."""

    def __init__(self, root: Path) -> None:
        self.root = root
        for directory in ("dev", "proc", "sys", "run", "tmp", "var/tmp", "var/lib", "var/log"):
            (root / directory).mkdir(parents=True)
        (root / "var/run").symlink_to("../run")
        for directory in ("bin", "lib", "lib64"):
            (root / "usr" / directory).mkdir(parents=True)
            (root / directory).symlink_to(f"usr/{directory}")

    def path(self, name: str | Path) -> Path:
        path = self.root / str(name).lstrip("/")
        path.parent.mkdir(parents=True, exist_ok=True)
        return path

    def copy(self, source: Path, name: str | Path | None = None) -> None:
        # Python uses a cached module only if its source keeps its modification time.
        target = self.path(name or source)
        if not target.exists():
            shutil.copy2(source, target)

    def copy_libraries(self, program: Path) -> None:
        for library in re.findall(r"(/\S+) \(0x", run("ldd", program)):
            self.copy(Path(library))

    def copy_program(self, source: Path, name: str | Path | None = None) -> None:
        self.copy(source, name)
        self.copy_libraries(source)


def add_systemd(tree: Tree) -> None:
    # Only systemd 255 and later have the executor.
    for name in ("systemd", "systemd-journald", "systemd-executor"):
        if (SYSTEMD / name).exists():
            tree.copy_program(SYSTEMD / name)
    for unit in ("journald.service", "journald.socket", "journald-dev-log.socket"):
        tree.copy(SYSTEMD / f"system/systemd-{unit}")


def add_python(tree: Tree) -> None:
    here = Path(__file__).resolve().parent
    for name in run(PYTHON, "-B", "-E", "-S", "-c", LIST_MODULES, cwd=here).splitlines():
        for path in map(Path, name.split()):
            if path.suffix == ".so":
                tree.copy_program(path)
            elif path.is_relative_to("/usr/lib") and path.exists():
                tree.copy(path)
    for name in ("guest.py", "network.py", "origins.py"):
        tree.copy(here / name, f"matrix/{name}")


def add_agent(tree: Tree, agent: Path) -> None:
    run(require("strip", "binutils"), "-o", tree.path("usr/bin/watchfire"), agent)
    tree.copy_libraries(agent)
    for source, name in PACKAGED_FILES.items():
        tree.copy(REPOSITORY / "agent/examples" / source, name)


def add_certificate(tree: Tree) -> None:
    run(
        *(require("openssl", "openssl"), "req", "-x509", "-nodes", "-days", "2"),
        *("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-subj", f"/CN={SERVER_NAME}"),
        *("-addext", f"subjectAltName=DNS:{SERVER_NAME}"),
        *("-addext", "basicConstraints=critical,CA:FALSE"),
        *("-keyout", tree.path("matrix/origin.key"), "-out", tree.path("matrix/origin.pem")),
    )


def archive(directory: Path, *names: str) -> bytes:
    """Returns an uncompressed cpio archive of `names` in `directory`."""
    files = run("find", *names, cwd=directory).encode()
    command = [str(require("cpio", "cpio")), "--create", "--format=newc", "--owner=0:0", "--quiet"]
    return subprocess.check_output(command, input=files, cwd=directory)


def build(work: Path, agent: Path, plan: dict[str, Any]) -> bytes:
    """Returns the part of the initramfs that is the same for every kernel."""
    tree = Tree(work / "guest")
    busybox = require("busybox", "busybox-static")
    if b"ld-linux" in busybox.read_bytes()[:4096]:
        raise SetupError(f"{busybox} is linked dynamically; install the package busybox-static")
    tree.copy(busybox, "usr/bin/busybox")
    for applet in ("sh", "sysctl"):
        tree.path(f"usr/bin/{applet}").symlink_to("busybox")
    for program, package in PROGRAMS.items():
        tree.copy_program(require(program, package), f"usr/bin/{Path(program).name}")
    add_systemd(tree)
    add_python(tree)
    add_agent(tree, agent)
    add_certificate(tree)
    for name, text in {**TEXT_FILES, "matrix/plan.json": json.dumps(plan)}.items():
        tree.path(name).write_text(text)
    (work / "init").write_text(INIT)
    (work / "init").chmod(0o755)
    run("chmod", "-R", "a+rX,go-w", tree.root)
    return archive(work, "init", "guest")
