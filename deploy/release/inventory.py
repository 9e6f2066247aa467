#!/usr/bin/env python3
"""inventory.py DIRECTORY: writes the SBOM (CycloneDX) and the license notices of all crates that are linked into haclusterd."""

import json
import pathlib
import re
import subprocess
import sys

TARGETS = ["x86_64-unknown-linux-gnu", "aarch64-unknown-linux-gnu"]
HEAD = """\
haclusterd contains Rust's standard library (MIT OR Apache-2.0) and the crates below.

The static binary also contains the GNU C Library of Debian 12 (LGPL-2.1-or-later; source: https://sources.debian.org/src/glibc/).
To link it with another version of that library, run `make release` in haclusterd's source.
"""


def cargo(*arguments):
    return subprocess.run(["cargo", *arguments, "--locked"], check=True, stdout=subprocess.PIPE, text=True).stdout


def linked_crates():
    """Returns the metadata of each crate, without those that only tests or the compiler use."""
    tree = cargo("tree", "-p", "haclusterd", "--edges=normal,no-proc-macro", "--prefix=none", *(f"--target={one}" for one in TARGETS))
    linked = set(re.findall(r"^(\S+) v(\S+)", tree, re.MULTILINE))
    metadata = json.loads(cargo("metadata", "--format-version=1", *(f"--filter-platform={one}" for one in TARGETS)))
    return [crate for crate in metadata["packages"] if (crate["name"], crate["version"]) in linked]


def component(crate, checksums):
    name, version = crate["name"], crate["version"]
    return {
        "type": "application" if name == "haclusterd" else "library",
        "name": name,
        "version": version,
        "purl": f"pkg:cargo/{name}@{version.replace('+', '%2B')}",
        "licenses": [{"expression": re.sub(" */ *", " OR ", crate["license"])}],
        "hashes": [{"alg": "SHA-256", "content": checksums[name, version]}] if crate["source"] else [],
    }


def notices(crate):
    """Returns the texts of a crate's licenses, including those of code that it bundles."""
    files = sorted(pathlib.Path(crate["manifest_path"]).parent.rglob("*"))
    files = [file for file in files if file.is_file() and re.match(r"(un)?licen[cs]e|notice|copyright", file.name, re.IGNORECASE)]
    if files:
        return [file.read_text(errors="replace").strip() for file in files]
    if "MIT" not in crate["license"]:
        sys.exit(f"{crate['name']} has no license file; add the text of {crate['license']} to {__file__}")
    authors = ", ".join(crate["authors"]) or f"the authors of {crate['name']}"
    return [re.sub("Copyright .*", f"Copyright {authors}", pathlib.Path("LICENSE-MIT").read_text(), count=1).strip()]


def main(directory):
    directory.mkdir(parents=True, exist_ok=True)
    crates = linked_crates()
    # Debian 11 and Ubuntu 22.04 have no tomllib.
    locked = re.findall(r'name = "(.*)"\nversion = "(.*)"\nsource = .*\nchecksum = "(.*)"', pathlib.Path("Cargo.lock").read_text())
    checksums = {(name, version): checksum for name, version, checksum in locked}
    components = [component(crate, checksums) for crate in crates]
    program = next(one for one in components if one["type"] == "application")
    components.remove(program)
    sbom = {"bomFormat": "CycloneDX", "specVersion": "1.5", "version": 1, "metadata": {"component": program}, "components": components}
    (directory / "sbom.cdx.json").write_text(json.dumps(sbom, indent=2) + "\n")

    users = {}
    for crate in (crate for crate in crates if crate["source"]):
        for text in dict.fromkeys(notices(crate)):
            users.setdefault(text, []).append(f"{crate['name']} {crate['version']} ({crate['license']})\n")
    sections = (f"\n{'=' * 80}\n{''.join(names)}\n{text}\n" for text, names in users.items())
    (directory / "THIRD-PARTY-NOTICES.txt").write_text(HEAD + "".join(sections))


main(pathlib.Path(sys.argv[1]))
