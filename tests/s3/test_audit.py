"""The audit trail says who has done what, and shows every change of itself."""

import collections
import csv
import hashlib
import json
import subprocess

import boto3
import pytest

import wire
from cluster import Cluster
from daemons import running
from people import archive, attempt, records
from polling import until

SMALL = {"meta": 1, "storage": 1, "options": ["--segment-mib", 16]}
ODD_NAMES = ['=HYPERLINK("x")', 'a"b,c', "line\nbreak", "\u202egnp.exe", "Hà Nội/ảnh"]


@pytest.fixture(scope="module")
def cluster(plinth):
    with Cluster(plinth, **SMALL) as cluster:
        yield cluster


def connect(cluster, key=None, **options):
    access_key, secret_key = (key["access_key"], key["secret_key"]) if key else (cluster.access_key, cluster.secret_key)
    return wire.S3(cluster.endpoint, access_key, secret_key, **options)


def client(cluster, service):
    return boto3.client(
        service,
        endpoint_url=cluster.endpoint,
        region_name="us-east-1",
        aws_access_key_id=cluster.access_key,
        aws_secret_access_key=cluster.secret_key,
    )


def test_each_request_has_one_record_that_names_its_sender(cluster):
    s3 = connect(cluster)
    s3.make_bucket("counted")
    cluster.command("account", "create", "other")
    key = cluster.command("key", "create", "--account", "other")
    until(lambda: connect(cluster, key).once("GET", "/", "", b"", {})[0] == 200, "the gateway knows the key")
    for number in range(50):
        s3.put("counted", f"k{number}", b"body")
        _, headers, _ = s3.request("GET", f"/counted/k{number}")
    assert connect(cluster, key).once("GET", "/counted/k7", "", b"", {})[0] == 403
    found = collections.Counter((it["action"], it["outcome"]) for it in records(cluster, prefix="counted/"))
    assert found == {("PutObject", "done"): 50, ("GetObject", "done"): 50, ("GetObject", "denied"): 1}
    [read] = records(cluster, request_id=headers["x-amz-request-id"])
    assert (read["resource"], read["access_key"], read["status"]) == ("counted/k49", cluster.access_key, 200)
    assert read["actor"].endswith(":root") and read["address"] == cluster.host
    [refused] = records(cluster, account="other", resource="counted/k7")
    assert refused["error"].startswith("AccessDenied") and refused["owner"] == read["account"]
    assert records(cluster, prefix="counted/", until="1h ago") == []
    latest = cluster.command("audit", "tail", "--prefix", "counted/", "--limit", 1)
    assert latest["is_cut"] and latest["items"] == [refused]


def test_objects_that_a_request_only_names_have_records(cluster):
    s3 = client(cluster, "s3")
    connect(cluster).request("PUT", "/named", headers={"x-plinth-bucket-scope": "atomic"})
    s3.put_object(Bucket="named", Key="source", Body=b"x")
    s3.copy_object(Bucket="named", Key="copy", CopySource="named/source")
    connect(cluster).request("PUT", "/named/moved", {"renameObject": ""}, headers={"x-amz-rename-source": "named/copy"})
    s3.delete_objects(Bucket="named", Delete={"Objects": [{"Key": "source"}, {"Key": "moved"}]})
    assert [it["action"] for it in records(cluster, resource="named/source")] == ["PutObject", "GetObject", "DeleteObject"]
    assert [it["action"] for it in records(cluster, resource="named/copy")] == ["CopyObject", "DeleteObject"]


def test_changes_of_policies_and_of_the_cluster_name_their_authors(cluster, monkeypatch):
    s3, iam = client(cluster, "s3"), client(cluster, "iam")
    s3.create_bucket(Bucket="ruled")
    deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:DeleteObject", "Resource": "arn:aws:s3:::ruled/*"}
    s3.put_bucket_policy(Bucket="ruled", Policy=json.dumps({"Version": "2012-10-17", "Statement": [deny]}))
    iam.create_user(UserName="Etl")
    secret = iam.create_access_key(UserName="Etl")["AccessKey"]["SecretAccessKey"]
    monkeypatch.setenv("USER", "somebody-else")
    cluster.command("gc", "pause", "--reason", "a drill")
    cluster.command("gc", "resume")
    committed = [it for it in records(cluster, resource="ruled", action="PutBucketPolicy") if it["stream"] == "group-0"]
    assert len(committed) == 1 and committed[0]["actor"].endswith(":root")
    assert {it["stream"][:4] for it in records(cluster, resource="user:etl", action="CreateUser")} == {"grou", "node"}
    assert [it["reason"] for it in records(cluster, actor="operator/admin", action="ControlJob")] == ["a drill", ""]
    everything = json.dumps(records(cluster))
    assert not any(text in everything for text in (secret, cluster.secret_key, "somebody-else"))


def test_unknown_senders_are_counted_and_exempt_reads_are_left_out(cluster):
    s3, forger = connect(cluster), connect(cluster, {"access_key": "NOBODY", "secret_key": "x"})
    s3.make_bucket("busy")
    s3.put("busy", "k", b"x")
    assert all(forger.once("GET", "/busy/forged", "", b"", {})[0] == 403 for _ in range(8))
    assert 1 <= len(records(cluster, resource="busy/forged")) <= 2
    assert cluster.command("audit", "exempt", "busy")["exempt_buckets"] == ["busy"]

    def is_recorded():
        return bool(records(cluster, request_id=s3.request("GET", "/busy/k")[1]["x-amz-request-id"]))

    until(lambda: not is_recorded(), "the gateway knows of the exemption", 10)
    s3.put("busy", "later", b"x")
    assert len(records(cluster, resource="busy/later")) == 1
    cluster.command("audit", "exempt", "busy", "--undo")
    until(is_recorded, "reads are recorded again", 10)
    cluster.command("audit", "exempt", "absent", wanted=5)


def test_names_stay_text_in_every_export(cluster, tmp_path):
    s3 = connect(cluster)
    s3.make_bucket("odd")
    for name in ODD_NAMES:
        s3.put("odd", name, b"x")
        s3.request("GET", "/odd", {"prefix": name})
    for form in ("csv", "jsonl"):
        cluster.command("audit", "export", "--format", form, "--prefix", "odd", "--to", tmp_path / form)
    with open(tmp_path / "csv", encoding="utf-8-sig", newline="") as file:
        rows = list(csv.DictReader(file))
    lines = [json.loads(line) for line in (tmp_path / "jsonl").read_bytes().splitlines()]
    for found in (rows, lines):
        assert [it["resource"] for it in found if it["action"] == "PutObject"] == [f"odd/{name}" for name in ODD_NAMES]
    assert [it["detail"] for it in rows if it["action"] == "ListObjects"] == ["'" + ODD_NAMES[0], *ODD_NAMES[1:]]
    shown = subprocess.run([cluster.plinth, "--profile", cluster.profile, "audit", "search", "--prefix", "odd/"], capture_output=True)
    assert len(shown.stdout.splitlines()) == 1 + len(ODD_NAMES) and "\u202e".encode() not in shown.stdout
    for words, wanted in [
        (["--to", tmp_path / "csv"], 6),
        (["--to", tmp_path / "new", "--actor", "x"], 2),
        (["--to", tmp_path / "no/file"], 1),
    ]:
        cluster.command("audit", "export", *words, wanted=wanted)
    cluster.command("audit", "search", "--since", "last week", wanted=2)


def test_tail_follows(cluster, tmp_path):
    s3, log = connect(cluster), tmp_path / "log"
    s3.make_bucket("followed")
    s3.put("followed", "first", b"x")
    command = [cluster.plinth, "--profile", cluster.profile, "--output", "jsonl", "audit", "tail", "--follow", "--prefix", "followed/"]
    with running(command, log, lambda: "followed/first" in log.read_text()):
        s3.put("followed", "second", b"x")
        until(lambda: "followed/second" in log.read_text(), "the new record is shown")
    assert [json.loads(line)["resource"] for line in log.read_text().splitlines()] == ["followed/first", "followed/second"]


def rechained(lines, start):
    """Computes the hashes of a stream anew, as somebody would who hides an edit."""
    before = json.loads(lines[start - 1])["hash"]
    for at in range(start, len(lines)):
        front = lines[at].rpartition(b',"hash":"')[0]
        before = hashlib.sha256(bytes.fromhex(before) + front).hexdigest()
        lines[at] = front + f',"hash":"{before}"}}\n'.encode()
    return lines


def test_the_archive_is_locked_and_verification_names_each_change(cluster, tmp_path):
    s3 = connect(cluster)
    s3.make_bucket("kept")
    for number in range(30):
        s3.put("kept", f"k{number}", b"x")
    assert all(it["archived"] == it["signed"] > 0 for it in archive(cluster)["items"] if it["writer"] == "g1")
    s3.put("kept", "after", b"x")
    assert len(records(cluster, prefix="kept/")) == 31 and cluster.command("audit", "verify")["is_whole"]
    assert s3.once("GET", "/_audit", "", b"", {})[0] in (400, 404) and b"_audit" not in s3.request("GET", "/")[2]
    for words in (
        ["account", "create", "_audit"],
        ["key", "create", "--account", "_audit"],
        ["bucket", "snapshot", "create", "_audit", "copy"],
        ["quota", "set", "--bucket", "_audit", "--bytes", "1MB"],
        ["bucket", "recover", "_audit", "--at", "1s ago"],
        ["shred", "bucket", "_audit", "--reason", "x", "--confirm", "_audit"],
    ):
        code, answer = attempt(cluster, *words)
        assert code != 0 and answer.get("code") != "E2000", (words, answer)

    export, authority = tmp_path / "trail", cluster.folder / "nodes/admin/admin.crt"
    cluster.command("audit", "export", "--to", export)
    assert cluster.offline("audit", "verify", export, "--ca", authority)[0] == 0
    stream = next(it["stream"] for it in cluster.command("audit", "status")["items"] if it["writer"] == "g1")
    lines = subprocess.run(["zstd", "-dc", export], check=True, capture_output=True).stdout.splitlines(keepends=True)
    own = [line for line in lines if line.startswith(f'{{"stream":"{stream}"'.encode())]
    others, last = [line for line in lines if line not in set(own)], len(own)
    edited = [*own[:9], own[9].replace(b'"time":"2', b'"time":"1'), *own[10:]]

    def findings(changed, rest=others):
        export.write_bytes(b"".join(rest + changed))
        code, answer = cluster.offline("audit", "verify", export, "--ca", authority)
        assert code == (8 if answer["findings"] else 0) and all(it["stream"] == stream for it in answer["findings"])
        return [(it["flaw"], it["first"], it["last"]) for it in answer["findings"]]

    assert findings(own) == []
    assert findings(edited) == [("edited", 10, 10)]
    assert findings(own[:9] + own[11:]) == [("missing", 10, 11)]
    assert findings([*own[:9], own[10], own[9], *own[11:]]) == [("reordered", 10, 10)]
    assert findings(own[:-2]) == [("cut", last - 1, last)]
    assert findings([], [line for line in others if stream.encode() not in line]) == [("cut", 1, last)]
    flaw, first, until_number = findings(rechained(edited, 9))[0]
    assert flaw == "rewritten" and first <= 10 <= until_number
    # Without its checkpoints, a chain proves nothing.
    export.write_bytes(b"".join([line for line in others if stream.encode() not in line] + edited))
    assert cluster.offline("audit", "verify", export, "--ca", authority)[0] == 9
    manifest = tmp_path / "trail.manifest.json"
    manifest.write_text(manifest.read_text().replace(stream, "group-9"))
    assert "signature does not match" in cluster.offline("audit", "verify", export, "--ca", authority)[1]["message"]
