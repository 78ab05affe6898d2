"""The audit trail as evidence: it answers the manual's questions, and nobody changes it unseen."""

import contextlib
import json
import re
import socket
import ssl
import subprocess
import xml.etree.ElementTree as ET

import pytest

import loopback
from agencies import Agency
from combined import COLD, connect, make_bucket, reasons, run_job, split
from daemons import debian_files, libraries_of, listens, running
from people import archive, enforce_roles, records
from polling import let_pass, until
from siem import Siem, alarms
from test_kms import small_cluster


@pytest.fixture
def cluster(new_cluster):
    cluster = small_cluster(new_cluster, meta=1)
    cluster.start(cluster.nodes)
    return cluster


@pytest.fixture
def siem(cluster, request):
    return Siem(request.config.getoption("tools"), cluster)


def restart(cluster, node, settings):
    node.stop()
    node.settings = settings
    cluster.start([node])


def spool_of(node):
    [file] = node.folder.glob("**/audit/*/*.jsonl")
    return file


def look_up(cluster, key, form="", authority=None):
    """As the manual does it. Returns the records, and the answer's other elements."""
    line = ["curl", "--silent", "--noproxy", "*", "--aws-sigv4", "aws:amz:us-east-1:iam", "--user", ":".join(key), f"{cluster.endpoint}/"]
    if authority:
        line += ["--cacert", authority]
    text = subprocess.check_output([*line, "--data", f"Action=LookupAuditRecords&{form}"], text=True)
    result = ET.fromstring(re.sub(' xmlns="[^"]*"', "", text))[0]
    return [{it.tag: it.text for it in member} for member in result.iter("member")], {it.tag: it.text for it in result}


def test_reads_through_snapshots_and_clones_are_found_by_their_source(cluster):
    s3 = connect(cluster)
    make_bucket(s3, "lake", {"a": b"1", "people/7": b"2"})
    make_bucket(s3, "pond", {"people/7": b"3"})
    cluster.command("bucket", "snapshot", "create", "lake", "monday")
    run_job(cluster, "bucket", "clone", "monday", "trial")
    for bucket in "monday", "trial", "pond":
        s3.get_object(Bucket=bucket, Key="people/7")
    s3.copy_object(Bucket="pond", Key="copy", CopySource="monday/people/7")
    wanted = [("monday/people/7", "lake"), ("trial/people/7", "lake monday"), ("monday/people/7", "lake")]
    for question in {"resource": "lake/people/7"}, {"prefix": "lake/"}, {"prefix": "lake/p"}:
        assert [(it["resource"], it["source"]) for it in records(cluster, action="getobject", **question)] == wanted
    assert not records(cluster, action="GetObject", resource="lake/a")


def test_policies_are_whole_exports_are_recorded_and_details_are_words(cluster, tmp_path):
    s3 = connect(cluster)
    s3.create_bucket(Bucket="lake", ObjectLockEnabledForBucket=True)
    s3.put_object(Bucket="lake", Key="a")
    s3.put_object_retention(Bucket="lake", Key="a", Retention={"Mode": "GOVERNANCE", "RetainUntilDate": COLD["Date"].replace(year=2099)})
    for words in "user create etl", "key create --user etl", "quota set --account root --objects 9", "layout plan", "kms rekey-secrets":
        cluster.command(*words.split())
    split(cluster, "lake", "m")
    cluster.command("audit", "export", "--format", "csv", "--account", "root", "--to", tmp_path / "file")
    assert [it["detail"] for it in records(cluster) if re.search(r"\w \{|\w\(|\bNone\b|\[", it["detail"])] == []
    assert [(it["actor"], it["detail"]) for it in records(cluster, action="ExportTrail")] == [
        ("operator/admin", "format csv, account root")
    ]
    for agent, parts in ("a b" * 6000, [0]), ('"' * 9000, [1, 2]):
        deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::lake/*"}
        policy = {"Version": "2012-10-17", "Statement": [deny | {"Condition": {"StringEquals": {"aws:UserAgent": agent}}}, deny]}
        request = s3.put_bucket_policy(Bucket="lake", Policy=json.dumps(policy, indent=2))["ResponseMetadata"]["RequestId"]
        found = records(cluster, request_id=request, action="ChangeIdentities")
        assert json.dumps(policy, separators=(",", ":")) in "".join(it["detail"] for it in found)
        assert [it["part"] for it in found] == parts
    archive(cluster)
    assert cluster.command("audit", "verify")["is_whole"] and not reasons(cluster)


def test_searches_are_recorded_with_their_options(cluster):
    kim = enforce_roles(cluster, kim="auditor")["kim"]
    kim.command("audit", "search", "--resource", "lake/a", "--limit", 5)
    kim.command("audit", "tail", "--account", "root", "--limit", 1)
    found = [(it["actor"], it["detail"]) for it in records(kim, action="SearchTrail")]
    assert found == [("operator/kim", "limit 5, resource lake/a"), ("operator/kim", "limit 1, account root")]


def test_an_account_reads_its_own_records_and_no_others(cluster):
    police, tax = Agency(cluster, "police"), Agency(cluster, "tax")
    police.bucket("residents", dict.fromkeys("abc", b"p"))
    archive(cluster)
    tax.bucket("returns", {"secret": b"s"})
    police.s3.put_object(Bucket="residents", Key="d\x01<")
    assert tax.reads("residents", "a") == 403
    first, page = look_up(cluster, police.key, "EventName=putobject&MaxItems=3")
    rest, last = look_up(cluster, police.key, f"EventName=putobject&Marker={page['Marker']}")
    assert [it["Resource"][10] for it in first + rest] == list("dcba") and (last["IsTruncated"], last["IsComplete"]) == ("false", "true")
    everything = str(look_up(cluster, police.key))
    assert "denied" in everything and "returns" not in everything and tax.key[0] not in everything
    assert look_up(cluster, police.key, "StartTime=yesterday")[1]["Code"] == "ValidationError"
    cluster.command("user", "create", "lan", "--account", "police")
    cluster.command("policy", "attach", "IAMReadOnlyAccess", "--user", "lan", "--account", "police")
    made = cluster.command("key", "create", "--user", "lan", "--account", "police")
    assert look_up(cluster, (made["access_key"], made["secret_key"]))[1]["Code"] == "AccessDenied"
    cluster.node("s1").stop()
    assert look_up(cluster, police.key)[1]["IsComplete"] == "false"


def test_a_stopping_node_signs_and_sends_so_that_a_cut_raises_the_alarm(cluster, siem):
    gateway = cluster.node("g1")
    with siem.running():
        restart(cluster, gateway, siem.settings)
        make_bucket(connect(cluster), "lake", dict.fromkeys("abcd", b"p"))
        gateway.stop()
        lines = spool_of(gateway).read_text().splitlines(keepends=True)
        until(lambda: json.loads(lines[-1]) in siem.messages(), "the SIEM has the last record", 5)
        assert len(lines) - 1 in [it["checkpoint"]["number"] for it in siem.messages() if "checkpoint" in it]
    spool_of(gateway).write_text("".join(lines[:-4]))
    cluster.start([gateway])
    until(lambda: "A909" in reasons(cluster), "the alarm", 10)
    cluster.command("audit", "verify", wanted=8)


@pytest.mark.parametrize("key", ["first", "third"])
def test_the_archiver_finds_an_edit_and_only_an_officer_ends_the_alarm(cluster, key):
    s3, gateway, people = connect(cluster), cluster.node("g1"), enforce_roles(cluster, kim="auditor")
    an, kim = people["an"], people["kim"]
    make_bucket(s3, "lake", {"sound": b"p"})
    archive(an)
    for name in "first", "second", "third":
        s3.put_object(Bucket="lake", Key=name)
    gateway.stop()
    spool_of(gateway).write_text(spool_of(gateway).read_text().replace(f"lake/{key}", "lake/false"))
    cluster.start([gateway])
    archive(an)
    cluster.start(cluster.stop_all())
    until(lambda: [*reasons(kim)] == ["A909"], "the alarm outlasts a restart", 20)
    assert "flaw" in alarms(records(kim))
    kim.command("audit", "acknowledge", "--reason", "it was nothing", wanted=4)
    an.command("audit", "acknowledge", "--reason", "the machine is replaced")
    kim.command("audit", "verify", wanted=8)
    until(lambda: not reasons(kim), "the same flaw raises no new alarm", 5)
    assert [it["resource"] for it in records(kim) if it["is_doubtful"]] == ["lake/false"]


@pytest.mark.system
@pytest.mark.seconds(25)
def test_an_idle_limit_repeats_nothing_and_a_broken_connection_loses_no_checkpoint(cluster, siem, request, tmp_path):
    root, port = debian_files(request.config.getoption("tools"), "proxies", "usr/sbin/haproxy"), cluster.free_port()
    lines = ["listen siem", f"bind {loopback.address(port)}", f"server one {loopback.address(siem.port)}"]
    (tmp_path / "config").write_text("\n ".join([*lines, *(f"timeout {it} 9s" for it in ("client", "server", "connect"))]) + "\n")
    command = [root / "usr/sbin/haproxy", "-db", "-n", "50", "-f", tmp_path / "config"]
    with running(command, tmp_path / "log", lambda: listens(port), env=libraries_of(root)):
        with siem.running():
            restart(cluster, cluster.node("s1"), siem.settings | {"PLINTH__AUDIT__SYSLOG": loopback.address(port)})
            archive(cluster)
            until(lambda: any("checkpoint" in it for it in siem.messages()), "a checkpoint")
            sent = siem.messages()
            let_pass(15, "the proxy closes an idle connection")
            assert siem.messages() == sent
        siem.file.unlink()
        with siem.running():
            until(lambda: siem.messages() == sent, "all that was not confirmed comes again", 15)


def test_the_shipped_rsyslog_takes_a_node_beside_300_others(cluster, siem):
    context = ssl.create_default_context(cafile=siem.folder / "server.crt")
    context.load_cert_chain(*(cluster.folder / f"nodes/admin/admin.{kind}" for kind in ("crt", "key")))
    with siem.running(), contextlib.ExitStack() as others:
        for _ in range(300):
            others.enter_context(
                context.wrap_socket(socket.create_connection((loopback.HOST, siem.port), 10), server_hostname=loopback.HOST)
            )
        restart(cluster, cluster.node("s1"), siem.settings)
        until(siem.messages, "its records arrive", 15)
