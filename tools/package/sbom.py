"""Writes a CycloneDX bill of materials with the crates that the release is built from."""

import json
import tomllib
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from compile import SELECTION, Build
from shell import REPOSITORY, VERSION, run

# The libraries that the programs and modules load from the system.
SYSTEM_LIBRARIES = ("glibc", "jansson", "libgcc", "openssl")


def write_sbom(builds: Sequence[Build], output: Path) -> None:
    locked = tomllib.loads((REPOSITORY / "Cargo.lock").read_text())["package"]
    checksums = {(it["name"], it["version"]): it.get("checksum") for it in locked}
    # Unlike Cargo.lock, the tree omits the dependencies of tests, tools and disabled features.
    tree = run(
        *("cargo", "tree", "--locked", "--edges=normal", "--prefix=none", "--format={p}|{l}|"),
        *SELECTION,
        *(f"--target={it.target}" for it in builds),
    )
    components: dict[str, dict[str, Any]] = {}
    for line in filter(None, tree.splitlines()):
        package, licence, _ = line.split("|")
        name, version = package.split()[0], package.split()[1].removeprefix("v")
        purl, checksum = f"pkg:cargo/{name}@{version}", checksums[name, version]
        components[purl] = {
            "type": "library",
            "name": name,
            "version": version,
            "purl": purl,
            # Old crates separate alternative licences with a slash.
            "licenses": [{"expression": licence.replace("/", " OR ")}],
            "hashes": [{"alg": "SHA-256", "content": checksum}] if checksum else [],
        }
    program = components.pop(f"pkg:cargo/watchfire@{VERSION}") | {"type": "application"}
    system = [
        {"type": "library", "name": name, "description": "Linked dynamically, and not included."}
        for name in SYSTEM_LIBRARIES
    ]
    document = {
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {"component": program},
        "components": [components[purl] for purl in sorted(components)] + system,
    }
    (output / f"watchfire-{VERSION}.cdx.json").write_text(json.dumps(document, indent=1) + "\n")
