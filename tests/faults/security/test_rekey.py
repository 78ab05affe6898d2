"""Keys change while the cluster works: KEKs are rotated, certificates renewed and a bucket is shredded under load."""

import base64
import contextlib
import fcntl
import hashlib
import json
import os
import signal
import subprocess

import pytest

import wire
from cluster import answer_of
from load import BUCKET, Load
from polling import until

CERTIFICATE_SECONDS = 24
# A day lasts a second: old versions wait for seven, an erasure for three.
SETTINGS = {"PLINTH__TEST__KEY_DAY_SECONDS": "1", "PLINTH__KMS__CACHE_SECONDS": "4"}
ACKS_MIN = 30


def started(cluster):
    for node in cluster.of_role("meta"):
        node.settings.update(SETTINGS)
    cluster.start(cluster.nodes)
    return wire.S3(cluster.endpoint, cluster.access_key, cluster.secret_key)


@contextlib.contextmanager
def killed_at_the_next_key(node, kms_folder):
    """Has the kernel kill a node once a new key is stored, which ends with the removal of its draft. Waits for that.

    A rotation of a small bucket takes milliseconds, so a test that polls may kill too late.
    """
    folder = os.open(kms_folder, os.O_RDONLY)
    try:
        fcntl.fcntl(folder, fcntl.F_SETOWN, node.pid)
        fcntl.fcntl(folder, fcntl.F_SETSIG, signal.SIGKILL)
        fcntl.fcntl(folder, fcntl.F_NOTIFY, fcntl.DN_DELETE)
        yield
        until(lambda: not node.is_running(), "a key is stored")
        assert node.process.returncode == -signal.SIGKILL
    finally:
        os.close(folder)


def versions(cluster, bucket):
    return next(row["versions"] for row in cluster.command("kms", "show")["keks"] if row["bucket"] == bucket)


def state(cluster, noun, job):
    return cluster.command(noun, "show", job)["state"]


def is_signed(cluster, certificate):
    """Does what docs/operations/keys.md tells an auditor to do."""
    key, begin = cluster.folder / "ca.pub", "-----BEGIN CERTIFICATE-----"
    authority = begin + next((cluster.folder / "nodes").rglob("admin.crt")).read_text().split(begin)[-1]
    subprocess.run(["openssl", "x509", "-pubkey", "-noout", "-out", key], input=authority, text=True, check=True)
    words = ["openssl", "dgst", "-sha256", "-verify", key, "-signature", f"{certificate}.sig", certificate]
    return subprocess.run(words, capture_output=True).returncode == 0


class TestRekey:
    client = "keys rotated and shredded"

    @pytest.mark.alone
    def test_no_request_fails_and_nothing_is_lost_while_keys_change_and_the_leader_is_killed(self, new_cluster):
        cluster = new_cluster(meta=3, storage=5, certificate_lifetime=f"{CERTIFICATE_SECONDS}s")
        s3 = started(cluster)
        s3.make_bucket("doomed")
        s3.put("doomed", "small", b"s" * 100)
        s3.put("doomed", "large", b"l" * 300_000)
        with Load(cluster, clients=4) as load:
            assert load.wait_for_acks(ACKS_MIN), f"no load: {load.problems()}"
            doomed = [version["key"] for bucket in ("doomed", BUCKET) for version in versions(cluster, bucket)]
            assert all(list(cluster.folder.rglob(f"{key}*")) for key in doomed)
            leader = cluster.leader_of_group(0)
            shred = cluster.command("shred", "bucket", "doomed", "--confirm", "doomed", "--reason", "a drill")["id"]
            with killed_at_the_next_key(leader, cluster.folder / "kms"):
                rekey = cluster.command("rekey", "--bucket", BUCKET)["id"]
            until(lambda: state(cluster, "job", rekey) == "done", "the next leader ends the rotation", every=0.2)
            assert cluster.command("job", "show", rekey)["changed"]["by"] != leader.name
            cluster.start([leader])
            rekey = cluster.command("rekey", "--bucket", BUCKET)["id"]
            until(lambda: [it["number"] for it in versions(cluster, BUCKET)] == [3], "two versions are destroyed", every=0.2)
            until(lambda: state(cluster, "shred", shred) == "done", "the shred is done", every=0.2)
            logs = [node.log for node in cluster.nodes]
            until(lambda: all('"certificate_taken"' in log.read_text() for log in logs), "all have renewed", every=0.2)
            assert load.wait_for_acks(ACKS_MIN), f"writes stopped: {load.problems()}"
        assert not any(list(cluster.folder.rglob(f"{key}*")) for key in doomed)
        # It forgets what it has borrowed.
        gateway = cluster.of_role("gateway")[0]
        gateway.stop()
        cluster.start([gateway])
        refused = {reason: count for client in load.clients for reason, count in client.refusals.items()}
        unknown = [key for client in load.clients for key, known in client.keys.items() if known.maybe]
        problems, count = load.check_everything()
        print(f"    {len(load.acks())} writes, {count} keys; {cluster.command('job', 'show', rekey)['result']}")
        assert (refused, unknown, load.problems(), problems) == ({}, [], [], [])
        self.check_shredded(cluster, s3, shred, doomed[0])

    def check_shredded(self, cluster, s3, shred, key):
        for method, name in [("GET", "small"), ("GET", "large"), ("PUT", "new")]:
            with pytest.raises(wire.Refused) as refused:
                s3.request(method, f"/doomed/{name}")
            assert (refused.value.status, refused.value.code) == (403, "AccessDenied")
        assert s3.keys("doomed") == ["large", "small"]
        job = cluster.command("job", "start", "encrypt", "--bucket", "doomed", "--new-keys")["id"]
        until(lambda: state(cluster, "job", job) == "done", "the job leaves the bucket out", every=0.2)
        for name in ("large", "small"):
            s3.delete("doomed", name)
        s3.request("DELETE", "/doomed")
        file = cluster.folder / "certificate.json"
        cluster.command("shred", "certificate", shred, "--to", file)
        said = answer_of(cluster.plinth, file.read_text())["shred"]
        [bucket] = said["buckets"]
        assert (said["ordered"]["reason"], bucket["name"], bucket["objects"]) == ("a drill", "doomed", 2)
        assert bucket["keys"] == [{"provider": "file", "name": key}]
        assert is_signed(cluster, file)
        file.write_text(file.read_text().replace("doomed", "others"))
        assert not is_signed(cluster, file)

    def test_operators_are_stopped_by_locks_and_vetoes_and_can_call_a_shred_off(self, new_cluster):
        cluster = new_cluster(meta=1, storage=2)
        s3 = started(cluster)
        s3.request("PUT", "/held", headers={"x-amz-bucket-object-lock-enabled": "true"})
        s3.make_bucket("plain")
        for bucket in ("held", "plain"):
            s3.put(bucket, "k", b"v")

        def hold(status):
            document = f"<LegalHold><Status>{status}</Status></LegalHold>".encode()
            digest = base64.b64encode(hashlib.md5(document).digest()).decode()
            s3.request("PUT", "/held/k", {"legal-hold": ""}, document, {"content-md5": digest})

        [account] = {row["owner"] for row in cluster.command("bucket", "list")["items"]}
        order = ["shred", "account", account, "--reason", "a request", "--erasure-request", "--confirm"]
        hold("ON")
        assert "legal hold" in json.dumps(cluster.command(*order, account, wanted=6))
        hold("OFF")
        cluster.command(*order, "another", wanted=2)
        assert sorted(row["name"] for row in cluster.command(*order[:3])["buckets"]) == ["held", "plain"]
        assert cluster.command("shred", "list")["items"] == []
        secret, wrong = cluster.folder / "veto", cluster.folder / "wrong"
        cluster.command("kms", "veto", "backup", "--bucket", "plain", "--secret-file", secret, "--reason", "a restore")
        shred = cluster.command(*order, account)
        assert "backup" in shred["held_by"]
        assert "K702" in [reason["code"] for reason in cluster.command("status")["reasons"]]
        assert shred["id"] in [row["id"] for row in cluster.command("job", "list")["items"]]
        wrong.write_bytes(b"w" * 32)
        wrong.chmod(0o600)
        cluster.command("kms", "lift", "backup", "--secret-file", wrong, wanted=1)
        cluster.command("shred", "certificate", shred["id"], "--to", cluster.folder / "early", wanted=6)
        assert cluster.command("shred", "cancel", shred["id"], "--reason", "withdrawn")["state"] == "cancelled"
        cluster.command("kms", "lift", "backup", "--secret-file", secret)
        assert s3.get("plain", "k") == b"v"
        shred = cluster.command(*order, account)["id"]
        until(lambda: state(cluster, "shred", shred) == "done", "the shred is done", every=0.2)
        for bucket in ("held", "plain"):
            with pytest.raises(wire.Refused):
                s3.get(bucket, "k")
        [meta] = cluster.of_role("meta")
        assert meta.metric("plinth_kms_up") == [1]
        (cluster.folder / "kms").rename(cluster.folder / "away")
        assert [node["up"] for node in cluster.command("kms", "show", wanted=8)["nodes"]] == [False]
