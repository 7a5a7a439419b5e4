"""Lays out the files of each package in a directory that stands for the root of a system."""

import re
import shutil
from pathlib import Path

from compile import Build
from shell import REPOSITORY, WORK, BuildError, run

AGENT_FILES = {
    "usr/lib/systemd/system/": (
        "agent/examples/*.service",
        "agent/proxies/*/*.service",
        "agent/proxies/*/*.socket",
    ),
    **{
        f"usr/lib/systemd/system/{proxy}.service.d/": (f"agent/examples/drop-ins/{proxy}.*/*.conf",)
        for proxy in ("nginx", "varnish", "envoy")
    },
    "usr/lib/systemd/system-generators/": ("agent/examples/drop-ins/*-generator",),
    "usr/lib/sysusers.d/watchfire.conf": ("agent/examples/sysusers.conf",),
    "usr/lib/tmpfiles.d/watchfire.conf": ("agent/examples/tmpfiles.conf",),
    "usr/lib/watchfire/": ("agent/examples/restart-services",),
    "usr/share/doc/watchfire/": ("README.md", "CHANGELOG.md"),
    "usr/share/doc/watchfire/examples/": (
        "agent/examples/agent.toml",
        "agent/examples/rollout.yml",
        "agent/table/examples/*.rs",
        "agent/table/c/examples/proxy.c",
    ),
    "usr/share/doc/watchfire/examples/haproxy/": ("agent/proxies/haproxy/haproxy.cfg",),
    "usr/share/doc/watchfire/examples/nginx/": ("agent/proxies/nginx/*.lua",),
}

KIT_FILES = {
    "proxies/": ("build-module",),
    "proxies/nginx/module/": ("nginx/module/*.[ch]", "nginx/module/config", "nginx/module/build.sh"),
    "proxies/varnish/": ("varnish/*.[ch]", "varnish/*.vcc", "varnish/Makefile"),
    "proxies/envoy/": ("envoy/*.[ch]", "envoy/*.yaml", "envoy/Makefile"),
    "table/include/": ("../table/include/watchfire.h",),
    "README.md": ("../../docs/start/modules.md",),
}


def create_root(package: str) -> Path:
    """Returns a new root directory that contains only the licences of `package`."""
    root = WORK / "roots" / package
    shutil.rmtree(root, ignore_errors=True)
    add_licences(root, f"usr/share/doc/{package}/")
    return root


def add_licences(root: Path, directory: str) -> None:
    for pattern in ("LICENSE-*", "agent/debian/copyright"):
        copy(root, directory, REPOSITORY, pattern)


def copy(root: Path, destination: str, base: Path, pattern: str) -> None:
    """Copies the files that match `pattern`. A `destination` that ends with / is a directory."""
    sources = sorted(base.glob(pattern))
    if not sources:
        raise BuildError(f"no file matches {base / pattern}")
    for source in sources:
        target = root / destination / (source.name if destination.endswith("/") else "")
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(source, target)
        target.chmod(0o755 if source.stat().st_mode & 0o100 else 0o644)


def copy_stripped(build: Build, source: Path, target: Path, mode: int = 0o644) -> None:
    target.parent.mkdir(parents=True, exist_ok=True)
    run(build.strip, "--strip-unneeded", "-o", target, source)
    target.chmod(mode)


def add_agent(root: Path, build: Build, generated: Path, zsh_directory: str) -> None:
    """Adds the agent. `generated` is the output of `watchfire generate`."""
    copy_stripped(build, build.directory / "watchfire", root / "usr/bin/watchfire", 0o755)
    for destination, patterns in AGENT_FILES.items():
        for pattern in patterns:
            copy(root, destination, REPOSITORY, pattern)
    for destination, pattern in {
        "man/man1/": "man1/*.1",
        "bash-completion/completions/watchfire": "completions/watchfire.bash",
        "fish/vendor_completions.d/": "completions/watchfire.fish",
        f"zsh/{zsh_directory}/": "completions/_watchfire",
    }.items():
        copy(root, f"usr/share/{destination}", generated, pattern)
    run("gzip", "-9n", *(root / "usr/share/man/man1").iterdir())
    add_manual(root)


def add_manual(root: Path) -> None:
    """Adds docs/. A page that only links to another file is replaced with that file, and receives its links."""
    manual = root / "usr/share/doc/watchfire"
    shutil.copytree(REPOSITORY / "docs", manual, dirs_exist_ok=True)
    copies = {}
    for page in manual.rglob("*.md"):
        if include := re.fullmatch(r"\[.*\]\((\S+)\)\s*", page.read_text()):
            original = REPOSITORY / "docs" / page.relative_to(manual)
            shutil.copyfile(original.parent / include[1], page)
            copies[f"]({include[1]}"] = f"](../{page.relative_to(manual)}"
    for page in manual.glob("*/*.md"):
        text = page.read_text()
        for link, replacement in copies.items():
            text = text.replace(link, replacement)
        page.write_text(text)


def add_library(root: Path, build: Build, directory: str) -> None:
    library = root / directory / "libwatchfire_table.so.0"
    copy_stripped(build, build.directory / "libwatchfire_table.so", library, 0o755)
    # The link is not only for development: nginx's Lua module, and programs that were linked before
    # the library had a SONAME, load it by this name.
    library.with_suffix("").symlink_to(library.name)


def add_development_files(root: Path, build: Build, directory: str) -> None:
    copy(root, f"{directory}/", build.directory, "libwatchfire_table.a")
    copy(root, "usr/include/", REPOSITORY, "agent/table/include/watchfire.h")
    copy(root, f"{directory}/pkgconfig/", REPOSITORY, "agent/table/include/*.pc")


def add_module_kit(root: Path, static_library: Path) -> None:
    """Adds the modules' sources, in the layout that they have in the repository."""
    for destination, patterns in KIT_FILES.items():
        for pattern in patterns:
            copy(root, destination, REPOSITORY / "agent/proxies", pattern)
    copy(root, "lib/", static_library.parent, static_library.name)
    add_licences(root, "./")
    (root / "build-module").symlink_to("proxies/build-module")
