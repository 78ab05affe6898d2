"""The compliance report and the status stay true after nodes, keys and people have left, and after a restore."""

import datetime
import hashlib
import json
import os
import shutil
import subprocess
import threading

import boto3
import pytest

from backups import Domain
from cluster import SEGMENT_MIB
from combined import connect
from people import add, approved, archive, attempt, by, enforce_roles
from polling import let_pass, until
from test_controls import expect, report
from test_evidence import look_up
from test_kms import write_secret
from test_level3 import codes, service  # noqa: F401
from test_profile_demands import evidence, new_profiled, started  # noqa: F401
from test_signed_upgrade import sign

# ruff: noqa: F811

pytestmark = pytest.mark.seconds(30)


def remove(operator, name, *options):
    """Removes a node that has just stopped, and returns what the command says."""

    def message():
        return attempt(operator, "node", "remove", name, *options)[1]["message"]

    said = []
    until(lambda: said.append(message()) or "still runs" not in said[-1], "the cluster knows of the stop", 30)
    return said[-1]


def completeness(service):
    return look_up(service.node("g3"), service.key, authority=service.authority)[1]["IsComplete"]


def test_a_node_leaves_with_its_audit_records_only_on_request(service, tmp_path):
    an, long = service.of("an"), service.of("long")
    service.node("g1").stop()
    assert "plinth audit archive" in long.command("node", "remove", "g1", wanted=6)["message"]
    service.start([service.node("g1")])
    archive(an)
    service.node("g1").stop()
    assert "lacks" not in remove(long, "g1")
    assert [it["state"] for it in an.command("cert", "list")["items"] if it["owner"] == "g1"] == ["REVOKED"]
    expect(an, "pass", "C34")
    assert "has not answered" not in json.dumps(report(an))

    (tmp_path / "note").write_text("what has happened")
    attest = ["compliance", "attest", "C34", "--file", tmp_path / "note", "--until", "30d", "--out", tmp_path / "attested"]
    an.command(*attest)
    service.node("g2").stop()
    service.start([service.node("g2")])
    service.node("g2").stop()
    assert "The trail lacks" in remove(long, "g2", "--lose-records")
    assert "are lost" in str(attempt(an, "audit", "search")[1]["silent"])
    assert attempt(an, "audit", "export", "--out", tmp_path / "trail.zst")[0] == 9
    assert completeness(service) == "false"
    expect(an, "fail", "C34")
    an.command("audit", "acknowledge", "--reason", "the machine has burnt")
    an.command("audit", "search")
    until(lambda: completeness(service) == "true", "the gateway knows of it", 10)
    expect(an, "not-checked", "C34")
    assert "NOT whole" in evidence(an, "C34")
    expect(an, "fail", "C34", "--attestations", tmp_path / "attested")
    an.command(*attest)
    expect(an, "attested", "C34", "--attestations", tmp_path / "attested")


@pytest.mark.parametrize("is_restarted", [False, True])
def test_the_trail_is_not_called_whole_after_a_killed_node_is_removed(service, tmp_path, is_restarted):
    an, long = service.of("an"), service.of("long")
    if is_restarted:
        service.node("g1").stop()
        service.start([service.node("g1")])
    archive(an)
    look_up(service.node("g1"), service.key, authority=service.authority)
    service.node("g1").kill()
    refusal = remove(long, "g1")
    remove(long, "g1", "--lose-records")
    code, found = attempt(an, "audit", "verify")
    assert code == 9 and "was killed" in refusal
    assert not found["is_whole"] and not found["findings"]
    assert ["g1 has not signed its end" in line for line in found["unchecked"]] == [True]
    expect(an, "not-checked", "C34")
    an.command("audit", "export", "--out", tmp_path / "trail.zst")
    code, copy = attempt(an, "audit", "verify", tmp_path / "trail.zst", "--ca", service.home("an") / "plinth/admin.crt")
    assert code == 9 and copy["unchecked"] == found["unchecked"]


@pytest.mark.parametrize("way", ["deny", "rotate"])
def test_the_signer_of_a_removed_node_is_named_until_it_is_refused(new_cluster, tmp_path, way):
    cluster = started(new_cluster, single=False, meta=3, storage=1, options=["--segment-mib", SEGMENT_MIB])
    cluster.command("ca", "rotate", "--root", tmp_path / "root", "--new-root")
    late = add(cluster, "late", "operator")
    cluster.command("raft", "remove", "m3")
    cluster.node("m3").stop()
    assert "plinth ca deny m3" in remove(cluster, "m3") and "plinth ca deny m3" in evidence(cluster, "C02")
    until(lambda: "A906" in codes(cluster), "the status warns", 10)
    if way == "rotate":
        assert attempt(cluster, "ca", "rotate", "--root", tmp_path / "root", "--patience", "5s")[0] == 9
        assert "plinth ca deny m3" in evidence(cluster, "C02")
        late.command("access", "list")
    cluster.command("ca", *(["deny", "m3"] if way == "deny" else ["rotate"]))
    assert "plinth ca deny" not in evidence(cluster, "C02")
    until(lambda: "A906" not in codes(cluster), "the warning ends", 10)


def test_the_end_of_a_consoles_or_an_emergency_term_is_announced(new_cluster):
    cluster = started(new_cluster)
    add(cluster, "portal", "console", "--days", 20)
    add(cluster, "sealed", "emergency", "--days", 20)
    an = enforce_roles(cluster)["an"]
    until(lambda: "terms end: portal, sealed" in str(attempt(an, "status")[1]["reasons"]), "the status names both", 10)


@pytest.mark.parametrize("cause", ["a second factor", "another CA"])
def test_officers_whose_certificates_are_refused_do_not_prevent_a_recovery(new_cluster, tmp_path, cause):
    cluster = started(new_cluster)
    for name in "an", "binh":
        add(cluster, name, "security-officer")
        if cause == "a second factor":
            add(cluster, name, "security-officer", "--with-login")
    if cause == "another CA":
        cluster.command("ca", "rotate", "--root", tmp_path / "root", "--new-root", "--force")
    cluster.command("access", "enforce", "--confirm", cluster.command("status")["cluster"])
    code, answer = cluster.offline("access", "recover", "chi", "--dir", tmp_path / "chi", "--config", cluster.nodes[0].config)
    assert code == 0, answer
    listed = by(cluster, answer["profile"]).command("cert", "list")["items"]
    assert {it["operator"] for it in listed if it["state"] == "VALID" and it["operator"]} == {"chi"}


def test_the_cluster_knows_the_certificate_of_a_recovered_officer(new_cluster, tmp_path):
    cluster = started(new_cluster)
    people = enforce_roles(cluster)
    an = people["an"]
    an.command("cert", "revoke", next(it["serial"] for it in an.command("cert", "list")["items"] if it["operator"] == "binh"))
    assert cluster.offline("access", "recover", "chi", "--dir", tmp_path / "chi", "--config", cluster.nodes[0].config)[0] == 0
    assert "operator chi" in [it["owner"] for it in an.command("cert", "list")["items"]]


def test_an_attestation_ends_with_a_revoked_certificate(new_cluster, tmp_path):
    people = enforce_roles(started(new_cluster))
    an, binh, folder = people["an"], people["binh"], tmp_path / "attestations"
    (tmp_path / "plan").write_text("the plan")
    binh.command("compliance", "attest", "C40", "--file", tmp_path / "plan", "--until", "30d", "--out", folder)
    expect(an, "attested", "C40", "--attestations", folder)
    for it in an.command("cert", "list")["items"]:
        if "binh" in it["owner"]:
            an.command("cert", "revoke", it["serial"])
    expect(an, "fail", "C40", "--attestations", folder)


def test_an_account_is_judged_whatever_its_name(new_cluster):
    cluster = started(new_cluster)
    cluster.command("quota", "set", "--account", "root", "--requests-per-second", 1000)
    archive(cluster)
    assert "no limit" not in evidence(cluster, "C45")
    cluster.command("account", "create", "_ops")
    assert "_ops has no limit" in evidence(cluster, "C45")


def test_a_probe_proves_nothing_with_the_wrong_keys(new_cluster, tmp_path):
    cluster = started(new_cluster)
    s3, later = connect(cluster, attempts=3), datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=1)
    s3.create_bucket(Bucket="canary", ObjectLockEnabledForBucket=True)
    s3.put_object(Bucket="canary", Key="a", ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=later)
    iam = boto3.Session(cluster.access_key, cluster.secret_key, region_name="us-east-1").client("iam", endpoint_url=cluster.endpoint)
    for name, actions in ("owner", ["s3:Get*"]), ("other", ["s3:ListAllMyBuckets"]):
        iam.create_user(UserName=name)
        policy = {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": actions, "Resource": "*"}]}
        iam.put_user_policy(UserName=name, PolicyName="p", PolicyDocument=json.dumps(policy))
        key = iam.create_access_key(UserName=name)["AccessKey"]
        write_secret(tmp_path / name, f"{key['AccessKeyId']}:{key['SecretAccessKey']}")
    probes = ["--owner-key", tmp_path / "owner", "--other-key", tmp_path / "other", "--canary", "canary/a", "--s3", cluster.endpoint]
    found = report(cluster, *probes)
    assert [found[name]["result"] for name in ("C28", "C47")] == ["not-checked"] * 2
    assert "may not delete" in str(found["C28"]) and "own account" in str(found["C47"])
    cluster.command("account", "create", "sales")
    cluster.command("user", "create", "lister", "--account", "sales")
    root, user = (cluster.command("key", "create", "--account", "sales", *holder) for holder in ([], ["--user", "lister"]))
    iam = boto3.Session(root["access_key"], root["secret_key"], region_name="us-east-1").client("iam", endpoint_url=cluster.endpoint)
    iam.put_user_policy(UserName="lister", PolicyName="p", PolicyDocument=json.dumps(policy))
    write_secret(tmp_path / "other", f"{user['access_key']}:{user['secret_key']}")
    assert "not a root key" in str(report(cluster, *probes)["C47"])


def test_the_first_key_of_a_restored_cluster_is_still_the_first(new_cluster, tmp_path):
    source = started(new_cluster)
    source.command("key", "revoke", source.access_key)
    domain = Domain(source, tmp_path / "agent")
    domain.create()
    target = started(new_cluster)
    domain.restore(target, "cluster", "--replace-source")
    assert f"{target.access_key}, works" in evidence(target, "C01")
    target.command("key", "rotate", target.access_key)
    target.command("key", "revoke", target.access_key)
    assert "no longer works" in evidence(target, "C01")


def test_a_restore_under_the_profile_blocks_public_access(new_cluster, new_profiled, tmp_path):
    source = started(new_cluster)
    s3 = connect(source, attempts=3)
    s3.create_bucket(Bucket="open")
    s3.delete_public_access_block(Bucket="open")
    s3.put_object(Bucket="open", Key="a", Body=b"text")
    domain = Domain(source, tmp_path / "agent")
    domain.create()
    target = new_profiled()
    made = target.command("key", "create", "--expires-in", "30d")
    to = domain.to(target)
    an = enforce_roles(target)["an"]
    an.command("compliance", "enforce", "vn-l3")
    assert "open blocks all public access" in str(domain.run("restore", "bucket", "open", *to))
    session = boto3.Session(made["access_key"], made["secret_key"], region_name="us-east-1")
    s3 = session.client("s3", endpoint_url=target.endpoint.replace("http:", "https:"), verify=target.authority)
    assert all(s3.get_public_access_block(Bucket="open")["PublicAccessBlockConfiguration"].values())
    assert s3.get_object(Bucket="open", Key="a")["Body"].read() == b"text"
    assert "open has no versioning" in evidence(an, "C30")


def test_a_joining_node_gets_the_present_ca_of_the_siem(service):
    long, folder = service.of("long"), service.folder
    for node in service.of_role("meta"):
        shutil.copy(service.authority, node.folder / "siem-ca.crt")
    token = approved(long, service.of("an"), "cluster", "token", "create", "--roles", "storage")
    (folder / "token").write_text(token["token"])
    join = ["join", "--token-file", folder / "token", "--meta", token["meta"], "--roles", "storage", "--name", "s4", "--domain", "rack1"]
    join += ["--data", folder / "s4", "--listen", service.free_address(), "--health", service.free_address()]
    long.command(*join, "--segment-mib", SEGMENT_MIB, "--self-encrypting-drives")
    assert (folder / "s4/siem-ca.crt").read_text() == service.authority.read_text()


def test_the_release_key_may_be_set_after_the_program_is_installed(service):
    long, folder, installed = service.of("long"), service.folder, service.installed
    installed.unlink()
    shutil.copy(service.plinth, installed)
    assert "set security.release_key" in str(long.command("upgrade", "check", wanted=8))
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", folder / "release"], check=True)
    key = (folder / "release.pub").read_text().strip()
    for node in service.nodes:
        (node.folder / "conf.d").mkdir()
        (node.folder / "conf.d/release.toml").write_text(f'[security]\nrelease_key = "{key}"\nrelease_checksums = "{folder}/SHA256SUMS"\n')
    assert "it is not signed" in str(long.command("upgrade", "check", wanted=8))
    (folder / "SHA256SUMS").write_text(f"{hashlib.sha256(installed.read_bytes()).hexdigest()}  plinth\n")
    sign(folder / "release", folder / "SHA256SUMS")
    check = ["upgrade", "check", "--accept", "A903", "--accept", "B804"]
    long.command(*check)

    # One node reads its list from a pipe, and so takes as long as one that hashes the program on a slow machine.
    slow = folder / "SLOW"
    os.mkfifo(slow)
    shutil.copy(folder / "SHA256SUMS.sig", folder / "SLOW.sig")
    settings = service.nodes[0].folder / "conf.d/release.toml"
    settings.write_text(settings.read_text().replace("SHA256SUMS", "SLOW"))

    def feed():
        with slow.open("w") as pipe:
            let_pass(11, "the node takes longer than any other inspection may")
            pipe.write((folder / "SHA256SUMS").read_text())

    feeder = threading.Thread(target=feed, daemon=True)
    feeder.start()
    long.command(*check)
    assert not feeder.is_alive()
