"""Compiles the agent and the library for one processor, and verifies what they link against."""

import re
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

from shell import WORK, BuildError, progress, run

# The glibc of RHEL 9, which is the oldest supported distribution.
GLIBC = (2, 34)
SELECTION = ("-pwatchfire", "-pwatchfire-table-c")


@dataclass(frozen=True)
class Build:
    processor: str

    @property
    def target(self) -> str:
        return f"{self.processor}-unknown-linux-gnu"

    @property
    def directory(self) -> Path:
        return WORK / "cargo" / self.target / "release"

    @property
    def strip(self) -> str:
        return f"{self.processor}-linux-gnu-strip"


def compile_programs(build: Build) -> None:
    env = prepare_cross_compiler(build) if build.processor == "aarch64" else {}
    options = ("--release", "--locked", "--target", build.target, "--target-dir", WORK / "cargo")
    run("cargo", "build", *options, *SELECTION, env=env)
    for name in ("watchfire", "libwatchfire_table.so"):
        needed = newest_glibc(build.directory / name)
        if needed > GLIBC:
            raise BuildError(
                f"{name} needs glibc {needed[0]}.{needed[1]}, but must run on "
                f"{GLIBC[0]}.{GLIBC[1]}; build the release on Debian 12"
            )


def newest_glibc(program: Path) -> tuple[int, int]:
    """Returns the newest version of glibc that `program` refers to."""
    versions = re.findall(r"GLIBC_(\d+)\.(\d+)", run("readelf", "--version-info", program))
    return max((int(major), int(minor)) for major, minor in versions)


def prepare_cross_compiler(build: Build) -> dict[str, str]:
    """Installs Rust and OpenSSL for aarch64, and returns the variables that select them."""
    install_standard_library(build.target)
    openssl = fetch_openssl()
    return {
        "CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER": "aarch64-linux-gnu-gcc",
        "CC_aarch64_unknown_linux_gnu": "aarch64-linux-gnu-gcc",
        "AARCH64_UNKNOWN_LINUX_GNU_OPENSSL_LIB_DIR": str(openssl / "usr/lib/aarch64-linux-gnu"),
        "AARCH64_UNKNOWN_LINUX_GNU_OPENSSL_INCLUDE_DIR": str(openssl / "usr/include"),
    }


def install_standard_library(target: str) -> None:
    """Adds the standard library for `target` to the active toolchain, unless it has one."""
    if Path(run("rustc", "--print=target-libdir", "--target", target).strip()).is_dir():
        return
    if not shutil.which("rustup"):
        raise BuildError(
            f"Rust has no standard library for {target}; install it, or use a toolchain from rustup"
        )
    progress(f"installing Rust's standard library for {target}")
    run("rustup", "target", "add", target)


def fetch_openssl() -> Path:
    """Unpacks Debian's OpenSSL for arm64, without changing the host's apt configuration."""
    root, state = WORK / "openssl", WORK / "apt"
    if root.is_dir():
        return root
    shutil.rmtree(state, ignore_errors=True)
    (state / "lists/partial").mkdir(parents=True)
    apt = [
        "apt-get",
        "-oAPT::Architecture=arm64",
        "-oAPT::Architectures=arm64",
        f"-oDir::State::Lists={state}/lists",
        "-oDir::State::status=/dev/null",
        f"-oDir::Cache={state}",
    ]
    run(*apt, "update")
    run(*apt, "download", "libssl3", "libssl-dev", cwd=state)
    for package in state.glob("*.deb"):
        subprocess.run(["dpkg-deb", "--extract", package, state / "files"], check=True)
    include = state / "files/usr/include"
    shutil.copytree(include / "aarch64-linux-gnu", include, dirs_exist_ok=True)
    return (state / "files").rename(root)
