#!/usr/bin/env python3
"""Prints the crates that the program `plinth` is built from, as CycloneDX 1.5. The same sources give the same bytes."""

import json
import pathlib
import subprocess
import tomllib
from typing import Any

ROOT = pathlib.Path(__file__).resolve().parents[2]


def cargo(*words: str) -> str:
    return subprocess.run(["cargo", *words, "--locked"], cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout


def purl(name: str, version: str) -> str:
    return f"pkg:cargo/{name}@{version.replace('+', '%2B')}"


def graph() -> dict[tuple[str, str], set[tuple[str, str]]]:
    """Each crate of the build, and those that it uses. Unlike `cargo metadata`, the tree leaves out features of tests."""
    uses: dict[tuple[str, str], set[tuple[str, str]]] = {}
    path: list[tuple[str, str]] = []
    for line in cargo("tree", "--package", "plinth", "--edges", "normal,build", "--prefix", "depth").splitlines():
        rest = line.lstrip("0123456789")
        name, version = rest.split()[:2]
        path[int(line.removesuffix(rest)) :] = [(name, version.removeprefix("v"))]
        uses.setdefault(path[-1], set())
        if len(path) > 1:
            uses[path[-2]].add(path[-1])
    return uses


def document() -> dict[str, Any]:
    host = subprocess.run(["rustc", "--print", "host-tuple"], cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()
    packages = json.loads(cargo("metadata", "--format-version", "1", "--filter-platform", host))["packages"]
    licences = {(it["name"], it["version"]): it["license"] for it in packages}
    sums = {(it["name"], it["version"]): it.get("checksum") for it in tomllib.loads((ROOT / "Cargo.lock").read_text())["package"]}
    uses = graph()
    program = next(iter(uses))

    def component(crate: tuple[str, str]) -> dict[str, Any]:
        found: dict[str, Any] = {"type": "application" if crate == program else "library", "name": crate[0], "version": crate[1]}
        found |= {"bom-ref": purl(*crate), "purl": purl(*crate)}
        if licence := licences[crate]:
            found["licenses"] = [{"expression": licence.replace("/", " OR ")}]
        if checksum := sums[crate]:
            found["hashes"] = [{"alg": "SHA-256", "content": checksum}]
        return found

    return {
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {"component": component(program)},
        "components": [component(crate) for crate in sorted(uses) if crate != program],
        "dependencies": [{"ref": purl(*crate), "dependsOn": sorted(purl(*it) for it in uses[crate])} for crate in sorted(uses)],
    }


if __name__ == "__main__":
    print(json.dumps(document(), indent=1))
