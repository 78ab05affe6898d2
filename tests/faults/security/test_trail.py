"""The audit trail under kills, lost folders, a full spool and an absent SIEM; the enforced profile, and the compliance report."""

import collections
import concurrent.futures
import datetime
import itertools
import json
import os
import pathlib
import random
import shutil
import threading

import boto3
import pytest

from backups import Domain
from cluster import ClusterError
from people import add, approved, archive, attempt, by, enforce_roles, is_admitted, records
from polling import let_pass, until
from siem import Siem, alarms
from test_kms import SoftHsm, codes, configured, connect, small_cluster, write_secret

# Each kill takes about a second.
KILLS = int(os.environ.get("PLINTH_KILLS", 12))


@pytest.mark.seconds(30)
def test_each_acknowledged_act_has_exactly_one_record_under_kills(new_cluster):
    cluster, done = small_cluster(new_cluster), threading.Event()
    cluster.start(cluster.nodes)

    def act():
        numbers = itertools.takewhile(lambda _: not done.is_set(), itertools.count())
        return [f"a{number}" for number in numbers if attempt(cluster, "account", "create", f"a{number}")[0] == 0]

    with concurrent.futures.ThreadPoolExecutor() as pool:
        acting = pool.submit(act)
        try:
            for kill in range(KILLS):
                victim = cluster.leader_of_group(0) if kill % 2 else random.choice(cluster.of_role("meta"))
                let_pass(random.uniform(0, 0.3), "the kill meets an act at any point")
                victim.kill()
                cluster.start([victim])
        finally:
            done.set()
    made = {it["name"] for it in cluster.command("account", "list")["items"]} - {"root"}
    found = collections.Counter(it["owner"] for it in records(cluster, actor="operator/admin", outcome="done") if it["owner"] in made)
    print(f"       {KILLS} kills, {len(acting.result())} acknowledged acts")
    assert acting.result() and set(acting.result()) <= made and found == dict.fromkeys(made, 1)
    assert cluster.command("audit", "verify")["is_whole"]
    assert any("interrupted" in it["detail"] for it in records(cluster, action="StartNode"))


def test_a_silent_node_and_lost_records_never_pass_for_a_whole_trail(new_cluster):
    cluster = small_cluster(new_cluster, meta=1, gateway=2)
    cluster.start(cluster.nodes)
    s3, gateway = connect(cluster), cluster.node("g1")
    s3.make_bucket("lake")
    s3.put("lake", "archived", b"x")
    archive(cluster)
    s3.put("lake", "signed", b"x")
    assert cluster.command("audit", "verify")["is_whole"]
    gateway.stop()
    code, answer = attempt(cluster, "audit", "search", "--prefix", "lake/")
    assert (code, [it["resource"] for it in answer["items"]]) == (9, ["lake/archived"]) and answer["silent"][0].startswith("g1")
    assert attempt(cluster, "audit", "verify")[0] == 9
    [file] = gateway.folder.glob("**/audit/*/*.jsonl")
    file.write_bytes(file.read_bytes().replace(b"lake/signed", b"lake/forged"))
    cluster.start([gateway])
    assert [it["flaw"] for it in cluster.command("audit", "verify", wanted=8)["findings"]] == ["edited"]
    gateway.stop()
    shutil.rmtree(file.parent)
    cluster.start([gateway])
    assert [it["flaw"] for it in cluster.command("audit", "verify", wanted=8)["findings"]] == ["cut"]


@pytest.mark.seconds(80)
def test_records_wait_for_the_siem_and_a_full_spool_refuses_requests(new_cluster, request):
    cluster = small_cluster(new_cluster, meta=1)
    siem, gateway = Siem(request.config.getoption("tools"), cluster), cluster.node("g1")
    for node in cluster.nodes:
        node.settings = siem.settings | {"PLINTH__AUDIT__SPOOL_BYTES": "1MiB"}
    s3, name, served = connect(cluster), "/lake/" + "n" * 900, 0
    with siem.running():
        cluster.start(cluster.nodes)
        s3.make_bucket("lake")
        until(lambda: any(it.get("action") == "CreateBucket" for it in siem.messages()), "the SIEM has a record")
    while (status := s3.once("GET", name, "", b"", {})[0]) == 404:
        served += 1
    assert status == 503 and served > 500
    until(lambda: {"A902", "A903"} <= codes(cluster), "the status names both")
    assert gateway.metric("plinth_audit_spool_bytes")[0] >= gateway.metric("plinth_audit_spool_capacity_bytes")[0]
    status = cluster.command("status")
    assert (status["health"], status["reads"], status["writes"], status["gateways_up"]) == ("CRITICAL", False, False, 0)
    gateway.kill()
    gateway.start()
    until(lambda: "S216" in str(gateway.readiness()), "the gateway says why it is not ready")
    assert not gateway.is_ready() and s3.once("GET", name, "", b"", {})[0] == 503
    cluster.command("node", "uncordon", "s1")
    with siem.running():
        until(lambda: s3.once("GET", "/lake", "", b"", {})[0] == 200, "the spool has room again", 120, every=1)
        assert cluster.command("audit", "verify")["is_whole"]
        # The spool is trimmed file by file: it has room before it is below the mark of the warning.
        until(lambda: not {"A902", "A903"} & codes(cluster), "the warnings end")
        last = {it["stream"]: it["signed"] for it in cluster.command("audit", "status")["items"]}

        def signed():
            return {it["checkpoint"]["stream"]: it["checkpoint"]["number"] for it in siem.messages() if "checkpoint" in it}

        until(lambda: all(signed().get(stream, 0) >= number for stream, number in last.items()), "the SIEM has all checkpoints")
    numbers = collections.defaultdict(set)
    for it in siem.messages():
        if "hash" in it:
            numbers[it["stream"]].add(it["number"])
    assert all(found == set(range(1, max(found) + 1)) for found in numbers.values()), "there is no gap"
    assert len({it["number"] for it in siem.messages() if it.get("resource") == name[1:]}) == served
    _, answer = cluster.offline("audit", "verify", siem.file, "--ca", siem.folder / "clients.crt")
    assert answer["findings"] == [] and answer["records"] == sum(map(len, numbers.values()))


def test_the_rules_for_a_siem_fire_on_real_records(new_cluster, tmp_path):
    cluster, limits = small_cluster(new_cluster, meta=1), {"reads": 2, "deletes": 2, "refusals": 2}
    cluster.start(cluster.nodes)
    s3, serial = connect(cluster), itertools.count()
    s3.make_bucket("lake")
    s3.put("lake", "k", b"x")

    def trail():
        file = cluster.command("audit", "export", "--format", "jsonl", "--to", tmp_path / str(next(serial)))["file"]
        return [json.loads(line) for line in pathlib.Path(file).read_text().splitlines()]

    assert alarms(trail() * 2, **limits) == set()
    for _ in range(5):
        s3.get("lake", "k")
        s3.delete("lake", "absent")
        cluster.command("key", "create", "--account", "_audit", wanted=4)
    assert is_admitted(add(cluster, "sealed", "emergency"))
    cluster.command("audit", "exempt", "lake")
    cluster.command("shred", "bucket", "lake", "--reason", "a test", "--confirm", "lake")
    until(
        lambda: is_admitted(by(cluster, cluster.folder / "people/sealed/profile.toml")) and records(cluster, action="Emergency"),
        "the alarm",
    )
    cluster.command("access", "revoke", "sealed")
    found = [it for it in trail() if (it["stream"], it["number"]) != ("group-0", 2)]
    assert alarms(found, **limits) == {
        "gap",
        "new access",
        "ended access",
        "key destruction",
        "audit settings",
        "emergency",
        "mass read",
        "mass delete",
        "storm of refusals",
    }


def test_backups_cover_the_archive_and_a_restored_cluster_keeps_a_trail(new_cluster, tmp_path):
    old, new = small_cluster(new_cluster, meta=1), small_cluster(new_cluster, meta=1)
    old.start(old.nodes)
    connect(old).make_bucket("lake")
    for number in range(200):
        connect(old).put("lake", f"k{number}", b"x")
    archive(old)
    domain = Domain(old, tmp_path)
    domain.create()

    def segments(cluster):
        return sum(it["objects"] for it in cluster.command("bucket", "list")["items"] if it["name"].startswith("_audit"))

    kept = segments(old)
    new.start(new.nodes)
    # A cluster that has waited for a quarter of an hour has an archive of its own.
    archive(new)
    own = segments(new)
    domain.restore(new, "cluster", "--replace-source")
    assert kept > 0 and segments(new) == own + kept
    archive(new)
    assert new.command("audit", "verify")["is_whole"] and records(new, actor="grant/restorer")
    domain.restore(old, "bucket", "_audit", "--as", "old-trail", "--owner", "root")
    files = [tmp_path / f"segment-{number}" for number in range(kept)]
    for file, key in zip(files, connect(old).keys("old-trail"), strict=True):
        file.write_bytes(connect(old).get("old-trail", key))
    _, answer = old.offline("audit", "verify", *files, "--ca", old.folder / "nodes/admin/admin.crt")
    assert answer["findings"] == [] and answer["records"] > 200 and answer["unsigned_records"] == 0


def results(operator, folder, *options):
    code, report = attempt(operator, "compliance", "report", "--out", folder, *options)
    assert code == (8 if any(it["result"] == "fail" for it in report.get("items", [])) else 9), report
    return {it["id"]: it["result"] for it in report["items"]}


def changed(before, after):
    return {control: result for control, result in after.items() if before[control] != result}


@pytest.mark.seconds(40)
def test_the_enforced_profile_stops_each_forbidden_setting(new_cluster, request, tmp_path, monkeypatch):
    with configured(SoftHsm(tmp_path, monkeypatch), tmp_path) as kms:
        cluster = small_cluster(new_cluster, meta=1, kms=["--kms", kms.file, "--security-profile", "vn-l3"])
    siem, gateway = Siem(request.config.getoption("tools"), cluster), cluster.node("g1")
    cluster.start(cluster.nodes)
    advice = [it["text"] for it in attempt(cluster, "doctor")[1]["items"] if it["check"] == "security"]
    assert "roles and four eyes are not enforced" in advice and "audit.syslog must name a server" in advice
    people = enforce_roles(cluster, mai="account-administrator")
    officer, enforce = people["an"], ["compliance", "enforce", "vn-l3"]
    refusal = officer.command(*enforce, wanted=6)["message"]
    assert all(text in refusal for text in ("g1: gateway.tls_certificate", "m1: audit.syslog", "must be on dm-crypt"))
    made = cluster.command("cert", "s3", "--name", cluster.host, "--to", tmp_path / "s3")
    cluster.stop_all()
    for node in cluster.nodes:
        node.settings = siem.settings | {"PLINTH__SECURITY__SELF_ENCRYPTING_DRIVES": "true"}
    tls = {"PLINTH__GATEWAY__TLS_CERTIFICATE": str(tmp_path / "s3/s3.crt"), "PLINTH__GATEWAY__TLS_PRIVATE_KEY": str(tmp_path / "s3/s3.key")}
    gateway.settings |= tls
    cluster.start(cluster.nodes)
    assert "must end within 90 days" in officer.command(*enforce, wanted=4)["message"]
    key = approved(people["mai"], officer, "key", "create", "--account", "root", "--expires-in", "90d")
    people["mai"].command("key", "revoke", cluster.access_key)
    assert officer.command(*enforce)["profile"] == "vn-l3"
    assert "must end" in people["mai"].command("key", "create", "--account", "root", "--because", "x", wanted=4)["message"]

    def restart_with(settings):
        if gateway.is_running():
            gateway.stop()
        gateway.settings = settings
        cluster.start([gateway])

    allowed = gateway.settings
    restart_with(allowed)
    s3 = boto3.client(
        "s3",
        endpoint_url=cluster.endpoint.replace("http:", "https:"),
        verify=made["s3_ca"],
        region_name="us-east-1",
        aws_access_key_id=key["access_key"],
        aws_secret_access_key=key["secret_key"],
    )
    s3.create_bucket(Bucket="lake")
    assert s3.get_bucket_versioning(Bucket="lake")["Status"] == "Enabled"
    with pytest.raises(s3.exceptions.ClientError, match="AccessDenied.*must block all public access"):
        s3.delete_public_access_block(Bucket="lake")
    with pytest.raises(s3.exceptions.ClientError, match="AccessDenied.*versioning stays enabled"):
        s3.put_bucket_versioning(Bucket="lake", VersioningConfiguration={"Status": "Suspended"})
    for settings, named in [
        ({name: value for name, value in allowed.items() if name not in tls}, "gateway.tls_certificate"),
        ({name: value for name, value in allowed.items() if "AUDIT" not in name}, "audit.syslog"),
        (allowed | {"PLINTH__GATEWAY__LOCKOUT_FAILURES": "0"}, "gateway.lockout_failures"),
        (allowed | {"PLINTH__SECURITY__PROFILE": "none"}, "security.profile"),
        (allowed | {"PLINTH__SECURITY__SELF_ENCRYPTING_DRIVES": "false"}, "dm-crypt"),
        (allowed | {"PLINTH__S3__DEFAULT_BLOCK_PUBLIC_ACCESS": "false"}, "s3.default_block_public_access"),
        (allowed | {"PLINTH__OBSERVABILITY__LISTEN": f"0.0.0.0:{cluster.free_port()}"}, "observability.listen"),
        (allowed | {"PLINTH__TRACING__OTLP_URL": f"http://{cluster.free_address()}"}, "tracing.ca_certificate"),
    ]:
        gateway.log.write_text("")
        with pytest.raises(ClusterError, match=f"(?s)ended with.*enforces the profile vn-l3.*{named}"):
            restart_with(settings)
    assert approved(officer, people["binh"], "compliance", "enforce", "none")["profile"] is None


@pytest.mark.seconds(30)
def test_breaking_a_control_fails_exactly_its_line(new_cluster, tmp_path):
    cluster, out = small_cluster(new_cluster, meta=1), tmp_path / "report"
    gateway, url = cluster.node("g1"), cluster.endpoint.replace("http:", "https:")
    authority = cluster.command("cert", "s3", "--name", cluster.host, "--to", tmp_path / "s3")["s3_ca"]
    gateway.settings = {
        "PLINTH__GATEWAY__TLS_CERTIFICATE": str(tmp_path / "s3/s3.crt"),
        "PLINTH__GATEWAY__LOCKOUT_SECONDS": "43200",
        "PLINTH__GATEWAY__TLS_PRIVATE_KEY": str(tmp_path / "s3/s3.key"),
    }
    cluster.start(cluster.nodes)
    cluster.command("account", "create", "other")
    other = cluster.command("key", "create", "--account", "other")
    write_secret(tmp_path / "owner", f"{cluster.access_key}:{cluster.secret_key}")
    write_secret(tmp_path / "other", f"{other['access_key']}:{other['secret_key']}")
    s3 = boto3.client(
        "s3",
        endpoint_url=url,
        verify=authority,
        region_name="us-east-1",
        aws_access_key_id=cluster.access_key,
        aws_secret_access_key=cluster.secret_key,
    )
    s3.create_bucket(Bucket="canary", ObjectLockEnabledForBucket=True)
    later = datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=1)
    s3.put_object(Bucket="canary", Key="a/locked", Body=b"x", ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=later)
    s3.put_object(Bucket="canary", Key="unlocked", Body=b"x")
    probes = ["--s3", url, "--s3-ca", authority, "--owner-key", tmp_path / "owner", "--other-key", tmp_path / "other", "--canary"]
    first = results(cluster, out, *probes, "canary/a/locked")
    assert [first[it] for it in ("C09", "C11", "C17", "C28", "C34", "C47")] == ["pass"] * 6
    assert [first[it] for it in ("C13", "C15", "C23", "C35", "C40", "C59", "C06")] == ["fail"] * 4 + ["external", "external", "not-checked"]

    def difference(*options, canary="canary/a/locked"):
        return changed(first, results(cluster, out, *probes, canary, *options))

    assert changed(first, results(cluster, out)) == dict.fromkeys(["C09", "C11", "C17", "C28", "C47"], "not-checked")
    assert difference(canary="canary/unlocked") == {"C28": "not-checked"} and s3.head_object(Bucket="canary", Key="unlocked")
    assert difference(canary="canary/absent") == dict.fromkeys(["C09", "C11", "C28", "C47"], "not-checked")
    cluster.command("audit", "exempt", "canary")
    assert difference() == {"C33": "fail"}
    cluster.command("audit", "exempt", "canary", "--undo")
    arn = f"arn:aws:iam::{cluster.command('account', 'show', 'other')['id']}:root"
    allow = f'{{"Effect":"Allow","Principal":{{"AWS":"{arn}"}},"Action":"s3:GetObject","Resource":"arn:aws:s3:::canary/*"}}'
    s3.put_bucket_policy(Bucket="canary", Policy=f'{{"Version":"2012-10-17","Statement":[{allow}]}}')
    assert difference() == {"C47": "fail", "C52": "fail"}
    s3.delete_bucket_policy(Bucket="canary")
    cluster.command("label", "set", "canary", "--class", "internal", "--agency", "Office", "--personal", "no")
    assert (first["C50"], difference()) == ("fail", {"C50": "partial"})
    cluster.command("label", "clear", "canary")
    (tmp_path / "plan.txt").write_text("<b>whom to call</b>")
    attest = ["compliance", "attest", "--file", tmp_path / "plan.txt", "--out", tmp_path / "signed", "--until"]
    for control in ("C40", "C15"):
        cluster.command(*attest, later.strftime("%Y-%m-%dT%H:%MZ"), control)
    cluster.command(*attest, "1h ago", "C40", wanted=2)
    assert difference("--attestations", tmp_path / "signed") == {"C40": "attested"}
    gateway.stop()
    [file] = gateway.folder.glob("**/audit/*/*.jsonl")
    file.write_bytes(file.read_bytes().replace(b"canary/unlocked", b"canary/forgery!", 1))
    gateway.settings["PLINTH__GATEWAY__LOCKOUT_FAILURES"] = "0"
    cluster.start([gateway])
    until(lambda: not codes(cluster), "the gateway is back")
    assert difference() == {"C07": "fail", "C34": "fail"}

    verify = ["compliance", "verify", out / "report.json", "--ca", cluster.folder / "nodes/admin/admin.crt"]
    page = (out / "report.html").read_text()
    assert cluster.offline(*verify)[0] == 0 and "không đạt" in page and "gives no level" in page
    for file, before, after in [("report.html", "không đạt", "đạt"), ("report.json", '"fail"', '"pass"')]:
        text = (out / file).read_text()
        (out / file).write_text(text.replace(before, after, 1))
        assert cluster.offline(*verify)[0] == 8
        (out / file).write_text(text)


def test_a_drive_is_not_touched_unless_it_can_be_encrypted(new_cluster, tmp_path):
    cluster, drive, key = new_cluster(single=True), tmp_path / "drive", tmp_path / "key"
    for file in (drive, tmp_path / "fstab"):
        file.touch()
    words = ["disk", "prepare", tmp_path / "d0", "--drive", drive, "--owner", "root", "--fstab", tmp_path / "fstab", "--recovery-key", key]
    lack = "" if os.path.exists("/sys/class/misc/device-mapper") else "no device-mapper"
    for secret, unlock, named in [
        ("short", "tpm2", "fewer than 32"),
        ("k" * 32, "http://127.0.0.1:1", "--thumbprint"),
        ("k" * 32, "tpm2", lack),
    ]:
        write_secret(key, secret)
        code, answer = cluster.offline(*words, "--encrypt", unlock)
        assert code == 6 and named in answer["message"] and "Nothing was changed" in answer["message"]
    assert drive.read_bytes() == (tmp_path / "fstab").read_bytes() == b"" and not (tmp_path / "d0").exists()


@pytest.mark.seconds(25)
def test_records_stay_searchable_while_their_lock_holds_after_a_jump_of_the_clock(new_cluster):
    cluster = new_cluster(single=True)
    node = cluster.nodes[0]
    node.settings = {"PLINTH__TEST__CLOCK_OFFSET_MS": str(-403 * 86_400_000)}
    cluster.start([node])
    cluster.command("account", "create", "old")
    archive(cluster)
    node.stop()
    node.settings = {}
    cluster.start([node])
    until(lambda: attempt(cluster, "clock", "confirm")[0] == 0, "the jump is confirmed")
    node.stop()
    cluster.start([node])
    # A gateway's first round of archiving also looks for segments that have expired.
    archive(cluster)
    assert {it["expired"] for it in archive(cluster)["items"]} == {0}
    assert records(cluster, account="old", since="500d ago")
    cluster.command("audit", "verify")
