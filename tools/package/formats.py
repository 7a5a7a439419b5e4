"""Builds the Debian packages, the RPMs and the archives. Each function writes to `output`."""

import os
import re
import shutil
from collections.abc import Sequence
from pathlib import Path

import contents
from compile import GLIBC, Build
from shell import REPOSITORY, VERSION, WORK, BuildError, run

DEBIAN_VERSION = f"{VERSION}-1"
LIBC = f"libc6 (>= {GLIBC[0]}.{GLIBC[1]})"
LIBRARY = f"libwatchfire-table (>= {VERSION})"
# The command prefix that selects the proxies of Debian 13 instead of the host's.
DEBIAN_13 = (REPOSITORY / "tools/proxies/debian-13",)


def generate_man_pages(native: Build) -> Path:
    directory = WORK / "generated"
    shutil.rmtree(directory, ignore_errors=True)
    run(native.directory / "watchfire", "generate", directory)
    return directory


def pack_deb(
    root: Path, output: Path, section: str, depends: Sequence[str], text: str, suffix: str = ""
) -> None:
    """Packs `root`, whose name is that of the package. `text` is the summary and the description."""
    size_kib = run("du", "-sk", root).split()[0]
    (root / "DEBIAN").mkdir(exist_ok=True)
    (root / "DEBIAN/control").write_text(
        f"Package: {root.name}\nVersion: {DEBIAN_VERSION}{suffix}\nArchitecture: amd64\n"
        "Maintainer: The Watchfire authors <watchfire@example.invalid>\n"
        f"Installed-Size: {size_kib}\nDepends: {', '.join(depends)}\n"
        f"Section: {section}\nPriority: optional\nDescription: {text}\n"
    )
    files = sorted(it.relative_to(root) for it in (root / "usr").rglob("*") if it.is_file())
    (root / "DEBIAN/md5sums").write_text(run("md5sum", *files, cwd=root))
    run("dpkg-deb", "--root-owner-group", "--build", root, output)


def agent_deb(build: Build, output: Path) -> None:
    root = contents.create_root("watchfire")
    contents.add_agent(root, build, generate_man_pages(build), "vendor-completions")
    contents.copy(root, "DEBIAN/", REPOSITORY, "agent/debian/p*")
    text = (
        "origin health checks for a POP\n One agent runs on each server. Each origin is probed by "
        "one agent, and every\n proxy reads the verdict from shared memory."
    )
    pack_deb(root, output, "net", [LIBC, "libgcc-s1", "libssl3", "systemd", "passwd"], text)


def library_debs(build: Build, output: Path) -> None:
    root = contents.create_root("libwatchfire-table")
    contents.add_library(root, build, "usr/lib")
    (root / "DEBIAN").mkdir()
    (root / "DEBIAN/shlibs").write_text(f"libwatchfire_table 0 {LIBRARY}\n")
    (root / "DEBIAN/triggers").write_text("activate-noawait ldconfig\n")
    text = "reader for Watchfire's table\n The proxy modules read verdicts with this library."
    pack_deb(root, output, "libs", [LIBC, "libgcc-s1"], text)
    root = contents.create_root("libwatchfire-table-dev")
    contents.add_development_files(root, build, "usr/lib")
    text = "development files for libwatchfire-table\n The header and the static library."
    pack_deb(root, output, "libdevel", [f"libwatchfire-table (= {DEBIAN_VERSION})"], text)


def nginx_debs(build: Build, output: Path, prefix: Sequence[Path] = ()) -> None:
    script = REPOSITORY / "agent/proxies/nginx/module/build-deb.sh"
    packages = run(*prefix, script, WORK / "nginx", env={"WATCHFIRE_LIBRARY_DIR": str(build.directory)})
    for package in packages.splitlines():
        shutil.copy(package, output)


def make_module(build: Build, proxy: str, program: str | Path, prefix: Sequence[Path] = ()) -> Path:
    """Builds and tests the module for `program` with the kit's command, and returns its path."""
    env = {
        "CFLAGS": "-O2 -fstack-protector-strong",
        "LDFLAGS": "-Wl,-z,relro -Wl,-z,now",
        "PATH": os.environ["PATH"] + ":/usr/sbin",
    }
    command: list[str | Path] = [REPOSITORY / "agent/proxies/build-module", proxy, "--program", program, "--library", build.directory]
    linking = ["--shared"] if proxy == "envoy" else []
    return Path(run(*prefix, *command, *linking, "--output", WORK / proxy, env=env).strip())


def append_module_lines(root: Path, proxy: str, script: str) -> None:
    """Appends the handling of the proxy's configuration to the maintainer `script`, or creates it."""
    text = (REPOSITORY / "agent/debian/module-lines").read_text()
    path = root / "DEBIAN" / script
    path.parent.mkdir(exist_ok=True)
    with path.open("a") as file:
        file.write(text.replace("@PROXY@", proxy).replace("@PACKAGE@", root.name))
    path.chmod(0o755)


def envoy_deb(build: Build, output: Path) -> None:
    root = contents.create_root("envoy-mod-watchfire")
    module = make_module(build, "envoy", REPOSITORY / "target/tools/bin/envoy")
    contents.copy_stripped(build, module, root / "usr/lib/envoy" / module.name)
    append_module_lines(root, "envoy", "postrm")
    text = "Watchfire health verdicts for Envoy\n A health checker, as a dynamic module."
    pack_deb(root, output, "httpd", [LIBC, LIBRARY, "libjansson4"], text)


def varnish_deb(build: Build, output: Path, prefix: Sequence[Path] = ()) -> None:
    root = contents.create_root("varnish-vmod-watchfire")
    module = make_module(build, "varnish", "varnishd", prefix)
    directory = run("pkg-config", "--variable=vmoddir", "varnishapi").strip().lstrip("/")
    contents.copy_stripped(build, module, root / directory / module.name)
    contents.copy(root, "DEBIAN/", REPOSITORY, "agent/proxies/varnish/postinst")
    for script in ("postinst", "postrm"):
        append_module_lines(root, "varnish", script)
    if prefix:
        provides = run(*prefix, "sh", "-c", 'dpkg-deb -f "$DEBIAN_ROOT"/apt/archives/varnish_*.deb Provides')
    else:
        provides = run("dpkg-query", "-Wf", "${Provides}", "varnish")
    abi = re.search(r"varnishabi-strict-\w+", provides)
    if not abi:
        raise BuildError("the package varnish declares no ABI; install Debian's own package")
    text = "Watchfire health verdicts for Varnish\n A VMOD that marks backends sick."
    # A build for a newer Varnish has a higher version, so apt upgrades both together.
    suffix = "+varnish" + run(*prefix, "pkg-config", "--modversion", "varnishapi").strip()
    pack_deb(root, output, "httpd", [LIBC, "libgcc-s1", abi[0], "watchfire"], text, suffix)


def debian_13_debs(build: Build, output: Path) -> None:
    """Writes a complete set of packages to debian-13/. Only the nginx and Varnish modules differ."""
    directory = output / "debian-13"
    directory.mkdir()
    nginx_debs(build, directory, DEBIAN_13)
    varnish_deb(build, directory, DEBIAN_13)
    for package in output.glob(f"*_{DEBIAN_VERSION}_*.deb"):
        (directory / package.name).hardlink_to(package)


def rpms(build: Build, output: Path) -> None:
    root = contents.create_root("watchfire")
    contents.add_agent(root, build, generate_man_pages(build), "site-functions")
    contents.add_library(root, build, "usr/lib64")
    contents.add_development_files(root, build, "usr/lib64")
    for package in ("libwatchfire-table", "libwatchfire-table-devel"):
        contents.add_licences(root, f"usr/share/licenses/{package}/")
    macros = {
        "_topdir": WORK / "rpm",
        "_rpmdir": output,
        "_build_name_fmt": "%%{NAME}-%%{VERSION}-%%{RELEASE}.%%{ARCH}.rpm",
        "watchfire_root": root,
        "watchfire_version": VERSION,
    }
    definitions = [f"--define={name} {value}" for name, value in macros.items()]
    run("rpmbuild", "--quiet", "-bb", *definitions, REPOSITORY / "agent/rpm/watchfire.spec")


def archive(build: Build, native: Build, output: Path) -> None:
    """Writes an archive whose only directory has the layout of /usr."""
    root, name = contents.create_root("watchfire"), f"watchfire-{VERSION}-{build.target}"
    contents.add_agent(root, build, generate_man_pages(native), "site-functions")
    contents.add_library(root, build, "usr/lib")
    contents.add_development_files(root, build, "usr/lib")
    pack_archive((root / "usr").rename(root / name), output)


def module_kit(build: Build, output: Path) -> None:
    """Writes the archive from which `build-module` builds a proxy's module without Rust."""
    root = WORK / "roots" / f"watchfire-modules-{VERSION}-{build.target}"
    shutil.rmtree(root, ignore_errors=True)
    contents.add_module_kit(root, build.directory / "libwatchfire_table.a")
    run(build.strip, "--strip-debug", root / "lib/libwatchfire_table.a")
    pack_archive(root, output)


def pack_archive(directory: Path, output: Path) -> None:
    options = ("--owner=0", "--group=0", "--numeric-owner", "--sort=name")
    run("tar", *options, "-czf", output / f"{directory.name}.tar.gz", "-C", directory.parent, directory.name)
