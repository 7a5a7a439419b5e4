"""Lists and downloads Debian's cloud kernels, without changing the host's apt configuration."""

import lzma
import re
import tempfile
from dataclasses import dataclass
from pathlib import Path

from commands import SetupError, run

KEYRING = "/usr/share/keyrings/debian-archive-keyring.gpg"
PACKAGE = re.compile(r"linux-image-(\d+\.\d+\.\d\S*-cloud-amd64)")
# The guest loads these modules. libcrc32c needs crc32c_generic but does not declare it.
MODULES = ["crc32c_generic", "veth", "sch_netem", "nf_tables", "nft_reject_inet"]


@dataclass(frozen=True)
class Kernel:
    release: str  # As `uname -r` prints it, such as 6.1.0-50-cloud-amd64.
    version: str  # The package version, such as 6.1.176-1.

    @property
    def numbers(self) -> tuple[int, ...]:
        return tuple(int(number) for number in re.findall(r"\d+", self.version))

    def matches(self, prefix: str) -> bool:
        """Compares whole components, so that the prefix 6.1 does not match 6.12."""
        return re.match(re.escape(prefix) + r"(\D|$)", self.version) is not None


class Archive:
    """A private apt state in `cache` for one Debian release, its updates and its backports."""

    def __init__(self, cache: Path, mirror: str, suite: str) -> None:
        self.cache = cache
        state = cache / "apt"
        (state / "lists/partial").mkdir(parents=True, exist_ok=True)
        sources = [
            f"{mirror}/debian {suite}",
            f"{mirror}/debian {suite}-backports",
            f"{mirror}/debian-security {suite}-security",
        ]
        (state / "sources.list").write_text(
            "".join(f"deb [arch=amd64 signed-by={KEYRING}] {it} main\n" for it in sources)
        )
        self.options = [
            f"-oDir::Etc::SourceList={state}/sources.list",
            "-oDir::Etc::SourceParts=-",
            f"-oDir::State::Lists={state}/lists",
            "-oDir::State::status=/dev/null",
            f"-oDir::Cache={state}",
        ]

    def list_kernels(self) -> list[Kernel]:
        """Returns the kernels that the archive offers, oldest first."""
        run("apt-get", *self.options, "update", "--error-on=any")
        names = run("apt-cache", *self.options, "pkgnames", "linux-image-").split()
        packages = [name for name in names if PACKAGE.fullmatch(name)]
        if not packages:
            raise SetupError("the archive offers no cloud kernel; check --mirror and --suite")
        kernels = set()
        for line in run("apt-cache", *self.options, "madison", *packages).splitlines():
            package, version, _ = (field.strip() for field in line.split("|"))
            kernels.add(Kernel(package.removeprefix("linux-image-"), version))
        return sorted(kernels, key=lambda kernel: kernel.numbers)

    def fetch(self, kernel: Kernel) -> Path:
        """Returns a cached directory with `vmlinuz` and with `modules/` in load order."""
        directory = self.cache / kernel.version
        if directory.exists():
            return directory
        with tempfile.TemporaryDirectory(dir=self.cache) as name:
            work = Path(name)
            package = f"linux-image-{kernel.release}={kernel.version}"
            run("apt-get", *self.options, "download", package, cwd=work)
            run("dpkg-deb", "--extract", next(work.glob("*.deb")), work / "files")
            (work / "kernel/modules").mkdir(parents=True)
            (work / f"files/boot/vmlinuz-{kernel.release}").rename(work / "kernel/vmlinuz")
            for index, (module, code) in enumerate(read_modules(work / "files").items()):
                (work / f"kernel/modules/{index:02}-{module}.ko").write_bytes(code)
            if not directory.exists():
                (work / "kernel").rename(directory)
        return directory


def read_modules(package: Path) -> dict[str, bytes]:
    """Returns the uncompressed `MODULES`, each preceded by its dependencies."""
    paths = {path.name.split(".")[0].replace("-", "_"): path for path in package.rglob("*.ko*")}
    ordered: dict[str, bytes] = {}

    def add(module: str) -> None:
        # A module that has no file is built into the kernel.
        if module in ordered or module not in paths:
            return
        code = paths[module].read_bytes()
        if paths[module].suffix == ".xz":
            code = lzma.decompress(code)
        for names in re.findall(rb"\0depends=([^\0]+)", code):
            for dependency in names.decode().replace("-", "_").split(","):
                add(dependency)
        ordered[module] = code

    for module in MODULES:
        add(module)
    return ordered
