"""An upgrade runs no program that the release key has not signed."""

import hashlib
import pathlib
import shutil
import subprocess

import pytest

from people import attempt
from test_kms import small_cluster


def sign(key, file, namespace="plinth-release"):
    pathlib.Path(f"{file}.sig").unlink(missing_ok=True)
    subprocess.run(["ssh-keygen", "-Y", "sign", "-f", key, "-n", namespace, file], check=True, capture_output=True)


@pytest.mark.seconds(15)
def test_only_a_signed_program_is_run(new_cluster, plinth, tmp_path):
    cluster, sums, mark = small_cluster(new_cluster, meta=1), tmp_path / "SHA256SUMS", tmp_path / "was-run"
    key, other, installed = tmp_path / "key", tmp_path / "other", tmp_path / "plinth"
    for file in (key, other):
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", file], check=True)
    node = cluster.node("g1")
    node.plinth = shutil.copy(plinth, installed)
    public = pathlib.Path(f"{key}.pub").read_text()
    node.settings = {"PLINTH__SECURITY__RELEASE_KEY": public, "PLINTH__SECURITY__RELEASE_CHECKSUMS": str(sums)}
    cluster.start(cluster.nodes)
    program = f'#!/bin/sh\ntouch "{mark}"\nexec "{cluster.plinth}" "$@"\n'

    def install(text):
        installed.unlink()
        installed.write_text(text)
        installed.chmod(0o755)

    def obstacle():
        return next(it["note"] for it in cluster.command("upgrade", "status")["items"] if it["name"] == "g1")

    install(program)
    assert "it is not signed" in obstacle()
    sums.write_text(f"{hashlib.sha256(program.encode()).hexdigest()}  plinth\n")
    for signer, namespace in [(other, "plinth-release"), (key, "git")]:
        sign(signer, sums, namespace)
        assert "is not signed by security.release_key" in obstacle()
    sign(key, sums)
    install(program + "\n")
    assert "not the program that" in obstacle()
    code, answer = attempt(cluster, "upgrade", "start", "--allow-outage")
    assert code == 8 and "not the program that" in str(answer) and not mark.exists()
    install(program)
    assert obstacle() is None and mark.exists()


@pytest.mark.seconds(10)
def test_a_replaced_release_key_counts_without_a_restart(new_cluster, plinth, tmp_path):
    cluster, sums, installed = new_cluster(single=True), tmp_path / "SHA256SUMS", tmp_path / "plinth"
    (node,) = cluster.nodes
    node.plinth = shutil.copy(plinth, installed)
    (node.folder / "conf.d").mkdir()

    def trust(name):
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", tmp_path / name], check=True)
        key = (tmp_path / f"{name}.pub").read_text().strip()
        (node.folder / "conf.d/release.toml").write_text(f'[security]\nrelease_key = "{key}"\nrelease_checksums = "{sums}"\n')

    trust("old")
    cluster.start([node])
    installed.unlink()
    shutil.copy(plinth, installed)
    trust("new")
    sums.write_text(f"{hashlib.sha256(installed.read_bytes()).hexdigest()}  plinth\n")
    for signer, is_refused in ("old", True), ("new", False):
        sign(tmp_path / signer, sums)
        assert ("is not signed" in str(cluster.command("upgrade", "status")["items"])) == is_refused
