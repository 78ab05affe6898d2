"""The cluster's CA is replaced under load, by a root that no node has; what the old keys sign is refused afterwards."""

import concurrent.futures
import contextlib
import datetime
import itertools
import json
import os
import pathlib
import shutil
import subprocess
import threading

import pytest

from backups import Domain
from people import add, approved, attempt, by, enforce_roles, is_admitted, records
from polling import until
from siem import Siem
from test_kms import codes, connect, small_cluster


@contextlib.contextmanager
def load(cluster):
    """Writes and reads without a second try: any failed request fails the test."""
    connect(cluster).make_bucket("load")
    done = threading.Event()

    def work(size):
        s3 = connect(cluster, attempts=1)
        for number in itertools.count(1):
            content = os.urandom(size)
            s3.put("load", f"{size}/{number % 8}", content)
            assert s3.get("load", f"{size}/{number % 8}") == content
            if done.wait(0.01):
                return number

    with concurrent.futures.ThreadPoolExecutor() as pool:
        workers = [pool.submit(work, size) for size in (100, 600_000)]
        try:
            yield
        finally:
            done.set()
    print(f"       {2 * sum(it.result() for it in workers)} requests, none has failed")


def copy_of(cluster, name, to):
    return shutil.copytree(cluster.folder / "nodes" / name, to, ignore=shutil.ignore_patterns("meta", "audit"))


def behind(operator, *words):
    code, status = attempt(operator, "ca", "rotate", *words)
    assert code == 9, status
    return status["step"], [it["holder"] for it in status["waiting"]]


def reach(operator, step, *holders):
    until(lambda: behind(operator, "--patience", "0s") == (step, list(holders)), f"{step} waits for {holders}")


def chain_of(file):
    return pathlib.Path(file).read_text().count("BEGIN CERTIFICATE")


@pytest.mark.seconds(70)
def test_the_ca_is_replaced_under_load_and_the_old_one_is_refused(new_cluster, tmp_path):
    cluster, root = new_cluster(storage=3, options=["--segment-mib", 16]), tmp_path / "root"
    cluster.start(cluster.nodes)
    mai, domain = add(cluster, "mai", "operator"), Domain(cluster, tmp_path)
    stolen, old_profile = copy_of(cluster, "m1", tmp_path / "m1"), copy_of(cluster, "admin", tmp_path / "admin")
    assert cluster.command("ca", "status")["step"] == "FOUNDING"
    assert "--new-root" in cluster.command("ca", "rotate", "--root", root, wanted=2)["message"] and not root.exists()
    cluster.command("ca", "rotate", wanted=6)
    with load(cluster):
        behind(cluster, "--root", root, "--new-root", "--patience", "0s")
        [grant] = [it["owner"] for it in cluster.command("cert", "list")["items"] if it["owner"].startswith("grant")]
        reach(cluster, "OPERATORS", grant, "operator mai")
        until(lambda: "A906" in codes(cluster), "the status warns")
        mai.command("status")
        domain.create()
        status = cluster.command("ca", "rotate")
    assert (status["step"], [it["node"] for it in status["signers"]]) == ("DONE", ["m1", "m2", "m3"])
    assert is_admitted(mai) and chain_of(mai.folder / "people/mai/admin.crt") == 3, "its own, its signer's and the root's"
    key = (root / "root.key").read_text().splitlines()[2].encode()
    assert not [file for file in cluster.folder.rglob("*") if file.is_file() and key in file.read_bytes()]

    # The thief of the founding key makes a certificate, and trusts the new root.
    assert cluster.offline("cert", "reissue", "--config", stolen / "plinth.toml", "--node", old_profile)[0] == 0
    with open(old_profile / "admin.crt", "a") as chain:
        chain.write((root / "root.crt").read_text())
    assert "CA was replaced" in by(cluster, old_profile / "profile.toml").command("job", "list", wanted=4)["message"]

    cluster.kill_all()
    cluster.start(cluster.nodes)
    joined = cluster.join("m4", "meta")
    assert not (joined.folder / "ca.key").exists() and chain_of(joined.folder / "node.crt") == 3
    domain.create()
    assert cluster.command("audit", "verify")["is_whole"] and "A906" not in codes(cluster)
    cluster.command("ca", "status", "--export", tmp_path / "roots.pem")
    trail = cluster.command("audit", "export", "--to", tmp_path / "trail")["file"]
    answer = cluster.offline("audit", "verify", trail, "--ca", tmp_path / "roots.pem")[1]
    assert answer["findings"] == [] and answer["records"] > answer["unsigned_records"]


@pytest.mark.seconds(60)
def test_an_offline_root_takes_four_eyes_and_a_signer_is_denied(new_cluster, tmp_path):
    cluster, root = small_cluster(new_cluster), tmp_path / "root"
    requests, signed = tmp_path / "requests.json", tmp_path / "signed.json"
    cluster.start(cluster.nodes)
    people = enforce_roles(cluster, long="operator")
    an, binh, long = people["an"], people["binh"], people["long"]
    long.command("ca", "request", "--to", requests, wanted=4)
    assert an.command("ca", "request", "--to", requests)["nodes"] == ["m1", "m2", "m3"]
    assert "not signed" in an.command("ca", "rotate", "--signed", requests, wanted=2)["message"]
    assert cluster.offline("ca", "sign", requests, "--root", root, "--new-root", "--days", 30, "--to", signed)[0] == 0
    assert "PRIVATE" not in requests.read_text() + signed.read_text()
    assert approved(an, binh, "ca", "rotate", "--signed", signed, "--force")["step"] == "DONE"
    assert [it["approved_by"] for it in records(an, action="BeginCaRotation", outcome="done")] == ["binh"]
    assert not is_admitted(binh) and not is_admitted(long)
    until(lambda: "A906" in codes(an), "the status warns of the signers' end")

    stolen, forged = copy_of(cluster, "m2", tmp_path / "m2"), long.folder / "people/long"
    assert cluster.offline("cert", "reissue", "--config", stolen / "plinth.toml", "--node", forged)[0] == 0
    assert is_admitted(long)
    cluster.node("m2").stop()
    an.command("node", "deny", "m2")
    assert [it["node"] for it in an.command("ca", "deny", "m2", "--force")["signers"]] == ["m1", "m3"]
    until(lambda: not is_admitted(long), "what the denied signer has signed is refused", 5)
    an.command("ca", "deny", "m2", wanted=5)
    connect(cluster).make_bucket("after")


@pytest.mark.seconds(50)
def test_a_node_that_was_away_and_a_cluster_whose_signers_are_gone_come_back(new_cluster, tmp_path):
    cluster, root = small_cluster(new_cluster, meta=1, gateway=2), tmp_path / "root"
    cluster.start(cluster.nodes)
    meta, away, s3 = cluster.node("m1"), cluster.node("g2"), connect(cluster)
    s3.make_bucket("lake")
    away.stop()
    behind(cluster, "--root", root, "--new-root", "--patience", "0s")
    reach(cluster, "TRUSTING", "g2")
    assert cluster.command("ca", "rotate", "--force")["step"] == "DONE"
    assert cluster.offline("cert", "reissue", "--config", meta.config, "--node", away.folder)[0] == 0
    cluster.start([away])

    shutil.rmtree(meta.folder / "signers")
    folders = [word for node in cluster.nodes for word in ("--node", node.folder)]
    code, refusal = cluster.offline("cert", "reissue", "--config", meta.config, *folders)
    assert code == 2 and "--root" in refusal["message"]
    cluster.stop_all()
    assert cluster.offline("cert", "reissue", "--config", meta.config, "--root", root, *folders)[0] == 0
    cluster.start(cluster.nodes)
    [signer] = cluster.command("ca", "rotate", "--root", root)["signers"]
    assert signer["ends"] > str(datetime.date.today() + datetime.timedelta(days=360))
    assert all(chain_of(node.folder / "node.crt") == 3 for node in cluster.nodes)
    s3.put("lake", "k", b"x")


@pytest.mark.seconds(30)
def test_a_shreds_certificate_and_a_siems_copy_are_checked_under_the_new_root(new_cluster, request, tmp_path):
    cluster, root, file = small_cluster(new_cluster, meta=1), tmp_path / "root", tmp_path / "shred.json"
    siem = Siem(request.config.getoption("tools"), cluster)
    for node in cluster.nodes:
        node.settings = siem.settings | {"PLINTH__TEST__KEY_DAY_SECONDS": "1", "PLINTH__KMS__CACHE_SECONDS": "4"}
    cluster.start(cluster.nodes)
    connect(cluster).make_bucket("lake")
    job = cluster.command("shred", "bucket", "lake", "--reason", "a test", "--confirm", "lake")["id"]
    fingerprint = cluster.command("ca", "rotate", "--root", root, "--new-root")["root"]
    until(lambda: attempt(cluster, "shred", "certificate", job, "--to", file)[0] == 0, "the shred is done")
    chain = f"{file}.crt"
    for words in [
        ["verify", "-CAfile", root / "root.crt", "-untrusted", chain, chain],
        ["x509", "-in", chain, "-pubkey", "-noout", "-out", tmp_path / "signer.pub"],
        ["dgst", "-sha256", "-verify", tmp_path / "signer.pub", "-signature", f"{file}.sig", file],
    ]:
        subprocess.run(["openssl", *words], check=True, capture_output=True)
    assert json.loads(file.read_text())["cluster"]["ca_sha256"] == fingerprint
    cluster.command("ca", "status", "--export", siem.folder / "clients.crt")
    with siem.running():
        until(lambda: any(it.get("action") == "BeginCaRotation" for it in siem.messages()), "the SIEM takes the new certificates")
    answer = cluster.offline("audit", "verify", siem.file, "--ca", siem.folder / "clients.crt")[1]
    assert answer["findings"] == [] and answer["records"] > 0
