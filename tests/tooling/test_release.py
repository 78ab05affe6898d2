"""What a release says of itself, and what must not be in its sources."""

import json
import os
import pathlib
import re
import subprocess

ROOT = pathlib.Path(__file__).parents[2]
# Private keys with a body, and tokens whose form their issuers have made recognisable. AWS's documented examples are none.
SECRETS = re.compile(
    rb"-----BEGIN [A-Z ]*PRIVATE KEY-----(\s|\\n)+[A-Za-z0-9+/]{40}|\bA[KS]IA(?![A-Z0-9]*EXAMPLE)[A-Z2-7]{16}\b"
    rb"|\bgh[pousr]_[A-Za-z0-9]{36}|\bglpat-[\w-]{20}|\bhvs\.[\w-]{24}|\bxox[abp]-\d{10}"
)


def test_the_sources_hold_no_secret():
    key = subprocess.run(["openssl", "genpkey", "-algorithm", "ed25519"], check=True, capture_output=True).stdout
    assert all(SECRETS.search(seeded) for seeded in (key, json.dumps(key.decode()).encode(), b"AKIA" + b"Q" * 16))
    names = subprocess.run(["git", "ls-files", "-z"], cwd=ROOT, check=True, capture_output=True, text=True).stdout.split("\0")
    # The keys of the archived test clusters, which protect nothing.
    names = [name for name in names if not name.startswith("tests/released/test-keys/")]
    assert [name for name in names if (ROOT / name).is_file() and SECRETS.search((ROOT / name).read_bytes())] == []


def test_the_sbom_has_what_the_program_is_built_from():
    sbom = json.loads(subprocess.run([ROOT / "deploy/release/sbom.py"], check=True, stdout=subprocess.PIPE).stdout)
    names = {it["name"] for it in sbom["components"]}
    assert {"tokio", "openraft", "librocksdb-sys", "plinth-audit"} <= names and not {"proptest", "plinth-sim"} & names
    assert all(it["licenses"] and ("hashes" in it) != it["name"].startswith("plinth-") for it in sbom["components"])
    known = {it["bom-ref"] for it in [*sbom["components"], sbom["metadata"]["component"]]}
    assert {it["ref"] for it in sbom["dependencies"]} == known >= {one for it in sbom["dependencies"] for one in it["dependsOn"]}


def test_a_release_fails_without_the_database_of_advisories(tmp_path):
    def exit_code(**more):
        environment = {"PATH": os.environ["PATH"], "CARGO_HOME": str(tmp_path), **more}
        return subprocess.run([ROOT / "tests/advisories", "false"], env=environment, capture_output=True).returncode

    assert (exit_code(), exit_code(PLINTH_RELEASE="1")) == (0, 1)
