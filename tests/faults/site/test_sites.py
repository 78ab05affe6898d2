"""A standby site: two real clusters, paired by the manual's commands."""

import concurrent.futures
import contextlib
import datetime
import json
import multiprocessing
import os
import pathlib
import random
import re
import shlex
import socket
import threading
import time
import types

import boto3
import pytest
from botocore import UNSIGNED
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

import combined
import wire
from agencies import Agency, client_of, label, share, status_of
from backups import Domain
from clients import MIB
from cluster import Cluster
from locations import Link
from people import approved, enforce_roles
from polling import let_pass, until, watch
from power import own_drive
from siem import Siem
from test_kms import SoftHsm, configured, small_cluster
from test_tables import append, column, package, store_options

MANUAL = pathlib.Path(__file__).parents[3] / "docs" / "operations" / "standby.md"
# The promises.
PAIRING_COMMANDS_MAX = 6
REVOCATION_SECONDS_MAX = 30
FAILOVER_SECONDS_MAX = 60
TLS_FILES = {"CERTIFICATE": "s3.crt", "PRIVATE_KEY": "s3.key"}


def pairing_commands(folder, **urls):
    """The words of the manual's commands for pairing, with the addresses of the test. Its endpoints have no certificates."""
    section = MANUAL.read_text().split("## Pair two clusters")[1].split("\n## ")[0].replace("\\\n", "")
    for name, url in urls.items():
        section = section.replace(f"https://s3.{name}.example.com", url)
    section = re.sub(r"--ca-certificate \S+", "", section).replace("pair.secret", str(folder / "pair.secret"))
    return [shlex.split(line) for line in re.findall(r"(?m)^\$ plinth (.*)", section)]


def pair(hanoi, saigon, folder, /, **urls):
    first, *others = commands = pairing_commands(folder, **({"hanoi": hanoi.endpoint, "saigon": saigon.endpoint} | urls))
    # One more carries the file.
    assert len(commands) + 1 <= PAIRING_COMMANDS_MAX
    saigon.command(*first)
    for words in others:
        hanoi.command(*words)


def site(cluster, *options):
    return cluster.command("site", "status", *options)["pair"]


def sees(cluster, holds, what, seconds=90):
    return watch(lambda: site(cluster), holds, what, seconds, every=0.3)


def seconds_of(text):
    return datetime.datetime.fromisoformat(text.replace("Z", "+00:00")).timestamp()


def caught_up(standby, seconds=90):
    """Waits until the standby says that it has everything from before now."""
    now = time.time()
    return sees(standby, lambda it: it["complete_until"] and seconds_of(it["complete_until"]) > now, "the standby has caught up", seconds)


def iam_of(cluster, key):
    return boto3.client(
        "iam", endpoint_url=cluster.endpoint, region_name="us-east-1", config=Config(retries={"total_max_attempts": 1}),
        aws_access_key_id=key[0], aws_secret_access_key=key[1],
    )


def document(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": list(statements)})


def new_user(iam, name, *statements):
    iam.create_user(UserName=name)
    statements = statements or [{"Effect": "Allow", "Action": "s3:*", "Resource": "*"}]
    iam.put_user_policy(UserName=name, PolicyName="own", PolicyDocument=document(*statements))
    made = iam.create_access_key(UserName=name)["AccessKey"]
    return made["AccessKeyId"], made["SecretAccessKey"]


def versions(s3, bucket):
    found = s3.list_object_versions(Bucket=bucket)
    return sorted((it["Key"], it["VersionId"], it["IsLatest"]) for it in found.get("Versions", []) + found.get("DeleteMarkers", []))


def read(s3, bucket, key):
    return s3.get_object(Bucket=bucket, Key=key)["Body"].read()


def warnings(cluster):
    return {reason["code"] for reason in cluster.command("status")["reasons"]}


def lock_default(days):
    return {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": days}}}


@pytest.mark.seconds(120)
class TestStandby:
    """The tests share one pair. The drill comes first, since later ones leave gaps."""

    client = "a standby site"

    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def sites(cls, plinth, tmp_path_factory):
        cls.hanoi = Cluster(plinth, single=True)
        cls.hanoi.nodes[0].settings["PLINTH__LOCATION__PLACE"] = "VN/hanoi"
        with cls.hanoi, Cluster(plinth, single=True) as cls.saigon:
            cls.folder = tmp_path_factory.mktemp("pair")
            cls.sales, cls.tax = Agency(cls.hanoi, "sales"), Agency(cls.hanoi, "tax")
            cls.local = Agency(cls.saigon, "local")
            cls.sales.bucket("before", {"old": b"from before the pair"})
            pair(cls.hanoi, cls.saigon, cls.folder)
            cls.iam, cls.there = iam_of(cls.hanoi, cls.sales.key), client_of(cls.saigon, cls.sales.key)
            caught_up(cls.saigon)
            yield

    def test_buckets_follow_with_their_versions_and_settings_and_a_drill_agrees(self):
        s3, there, report = self.sales.s3, self.there, self.folder / "drill.json"
        bucket = self.sales.bucket("orders", {"2026/a": b"a", "large": bytes(2 * MIB), "gone": b"g"})
        s3.delete_object(Bucket=bucket, Key="gone")
        s3.put_object(Bucket=bucket, Key="sealed", Body=b"s", ServerSideEncryption="aws:kms", SSEKMSKeyId="payroll")
        s3.put_bucket_tagging(Bucket=bucket, Tagging={"TagSet": [{"Key": "team", "Value": "north"}]})
        self.hanoi.command(*label(bucket, "important"))
        made = self.hanoi.command(*share(bucket, "2026/", "tax"))
        caught_up(self.saigon)
        s3.put_object_tagging(Bucket=bucket, Key="2026/a", Tagging={"TagSet": [{"Key": "late", "Value": "yes"}]})
        caught_up(self.saigon)
        assert read(there, "before", "old") == b"from before the pair"
        assert versions(there, bucket) == versions(s3, bucket)
        assert there.head_object(Bucket=bucket, Key="sealed")["SSEKMSKeyId"] == s3.head_object(Bucket=bucket, Key="sealed")["SSEKMSKeyId"]
        assert there.get_bucket_tagging(Bucket=bucket)["TagSet"] == [{"Key": "team", "Value": "north"}]
        assert there.get_object_tagging(Bucket=bucket, Key="2026/a")["TagSet"] == [{"Key": "late", "Value": "yes"}]
        assert status_of(s3.get_bucket_replication, Bucket=bucket) == 404, "tenants don't see the rule"
        tax = client_of(self.saigon, self.tax.key)
        assert [status_of(tax.get_object, Bucket=bucket, Key=key) for key in ("2026/a", "large")] == [200, 403]
        self.hanoi.command("share", "end", made["id"])
        until(lambda: status_of(tax.get_object, Bucket=bucket, Key="2026/a") == 403, "the share has ended", REVOCATION_SECONDS_MAX)

        self.saigon.command("site", "drill", "--to", report, wanted=6)
        drill = self.hanoi.command("site", "drill", "--to", report)
        assert drill["passed"] and drill["versions"] >= 6, drill
        assert self.hanoi.command("site", "verify", report) == drill
        report.write_text(report.read_text().replace('"missing": 0', '"missing": 1'))
        assert self.hanoi.offline("--profile", self.hanoi.profile, "site", "verify", report)[0] == 8
        self.saigon.command("erasure", "start", bucket, "--key", "large", "--confirm", bucket, "--reason", "only here")
        until(lambda: status_of(there.head_object, Bucket=bucket, Key="large") == 404, "the standby has lost a version")
        drill = self.hanoi.command("site", "drill", "--to", report, wanted=8)
        assert (drill["missing"], drill["faulty_buckets"]) == (1, [bucket]), drill

    def test_a_revoked_key_is_refused_at_the_standby_in_time(self):
        key = new_user(self.iam, "leaver")
        there = client_of(self.saigon, key)
        until(lambda: status_of(there.get_object, Bucket="before", Key="old") == 200, "the new key works", every=0.5)
        self.iam.delete_access_key(UserName="leaver", AccessKeyId=key[0])
        until(lambda: status_of(there.get_object, Bucket="before", Key="old") == 403, "the key is refused", REVOCATION_SECONDS_MAX)

    def test_the_standby_allows_no_request_that_the_source_refuses(self):
        rng, iam, folders = random.Random(63), self.iam, "abcd"
        bucket = self.sales.bucket("mixed", {f"{folder}/x": b"x" for folder in folders})
        actions = ["s3:GetObject", "s3:GetObjectTagging", "s3:PutObject", "s3:ListBucket", "s3:Get*"]

        def statement(effect):
            resources = [f"arn:aws:s3:::{bucket}", *(f"arn:aws:s3:::{bucket}/{it}/*" for it in rng.sample(folders, 2))]
            return {"Effect": effect, "Action": rng.sample(actions, 3 if effect == "Allow" else 1), "Resource": resources}

        keys = [new_user(iam, f"u{number}", statement("Allow"), statement("Deny")) for number in range(20)]
        iam.create_group(GroupName="team")
        managed = iam.create_policy(PolicyName="team", PolicyDocument=document(statement("Allow")))["Policy"]["Arn"]
        iam.attach_group_policy(GroupName="team", PolicyArn=managed)
        for number in range(10):
            iam.add_user_to_group(GroupName="team", UserName=f"u{number}")
        caught_up(self.saigon)
        # Rights that the standby has had are taken away again.
        iam.remove_user_from_group(GroupName="team", UserName="u0")
        iam.delete_user_policy(UserName="u1", PolicyName="own")
        iam.put_user_permissions_boundary(UserName="u12", PermissionsBoundary=managed)
        denial = {"Effect": "Deny", "Principal": "*", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{bucket}/d/*"}
        self.sales.s3.put_bucket_policy(Bucket=bucket, Policy=document(denial))
        caught_up(self.saigon)
        allowed = 0
        for key in keys:
            clients = [client_of(cluster, key) for cluster in (self.hanoi, self.saigon)]
            for _ in range(50):
                call = rng.choice(["get_object", "get_object_tagging", "put_object", "list_objects_v2"])
                names = {"Bucket": bucket} | ({} if call == "list_objects_v2" else {"Key": f"{rng.choice(folders)}/x"})
                source, standby = (status_of(getattr(client, call), **names) == 200 for client in clients)
                assert standby == (source and call != "put_object"), (key[0], call, names, source)
                allowed += standby
        assert 100 < allowed < 700

    def test_nothing_of_a_followed_account_is_changed_at_the_standby(self):
        there, own = self.there, {"Bucket": "before", "Key": "old"}
        for call, names in [
            (there.put_object, own),
            (there.delete_object, own),
            (there.create_bucket, {"Bucket": "another"}),
            (there.delete_bucket_policy, {"Bucket": "before"}),
            (there.put_bucket_tagging, {"Bucket": "before", "Tagging": {"TagSet": []}}),
        ]:
            assert status_of(call, **names) == 409, call
        assert status_of(iam_of(self.saigon, self.sales.key).create_user, UserName="local") == 403
        self.saigon.command("quota", "set", "--account", "sales", "--bytes", "1GiB", wanted=4)
        self.saigon.command("replication", "failover", "before", wanted=4)
        assert self.local.reads(self.local.bucket("own", {"k": b"k"}), "k") == 200, "other accounts go on"

    def test_the_sources_credentials_destroy_no_version_and_reach_no_other_account(self):
        bucket = self.sales.bucket("invoices", {}, ObjectLockEnabledForBucket=True)
        end = datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=2)
        locks = {"ObjectLockMode": "GOVERNANCE", "ObjectLockRetainUntilDate": end, "ObjectLockLegalHoldStatus": "ON"}
        self.sales.s3.put_object(Bucket=bucket, Key="locked", Body=b"l", **locks)
        self.sales.s3.put_object(Bucket=bucket, Key="held", Body=b"h", ObjectLockLegalHoldStatus="ON")
        version = self.sales.s3.put_object(Bucket=bucket, Key="plain", Body=b"p")["VersionId"]
        other = self.local.bucket("private", {"k": b"k"})
        self.saigon.command(*label(other, "internal"))
        caught_up(self.saigon)
        self.saigon.command(*share(other, "k", "sales"))
        before, secret = versions(self.there, bucket), (self.folder / "pair.secret").read_text()
        replica = {"x-plinth-replica": f"1,{'a' * 32},{int(time.time() * 1000) << 16},hanoi,0,,,"}
        for key in ("PLINTHSITE", secret), self.sales.key:
            with contextlib.closing(wire.S3(self.saigon.endpoint, *key)) as s3:
                for method, path, query, headers in [
                    ("DELETE", f"/{bucket}/plain", f"versionId={version}", {}),
                    ("DELETE", f"/{bucket}/plain", f"versionId={version}", replica),
                    ("DELETE", f"/{bucket}/plain", "", {}),
                    ("PUT", f"/{bucket}/plain", "", {}),
                    ("DELETE", f"/{bucket}", "", {}),
                    ("GET", f"/{other}/k", "", {}),
                    ("GET", f"/{other}", "versioning=", {}),
                    ("PUT", f"/{other}/k", "", replica),
                ]:
                    assert s3.once(method, path, query, b"", dict(headers))[0] in (403, 409), (key[0], method, path, query)
        assert status_of(client_of(self.saigon, ("PLINTHSITE", secret)).get_object, Bucket=bucket, Key="plain") == 403
        with contextlib.closing(wire.S3(self.saigon.endpoint, *self.sales.key)) as s3:
            assert s3.once("PUT", "/_site", "", b"", {})[0] == 403
        # The source weakens both kinds of lock, and deletes a version.
        self.sales.s3.put_object_legal_hold(Bucket=bucket, Key="held", LegalHold={"Status": "OFF"})
        sooner = {"Mode": "GOVERNANCE", "RetainUntilDate": end - datetime.timedelta(days=1)}
        self.sales.s3.put_object_retention(Bucket=bucket, Key="locked", Retention=sooner, BypassGovernanceRetention=True)
        self.sales.s3.delete_object(Bucket=bucket, Key="plain", VersionId=version)
        wanted = {(bucket, "failed", 2), (bucket, "removed", 1)}
        sees(self.saigon, lambda it: wanted <= {(gap["subject"], gap["kind"], gap["count"]) for gap in it["gaps"]}, "all are listed")
        assert versions(self.there, bucket) == before
        assert self.there.get_object_legal_hold(Bucket=bucket, Key="held")["LegalHold"] == {"Status": "ON"}
        assert self.there.get_object_retention(Bucket=bucket, Key="locked")["Retention"]["RetainUntilDate"] > sooner["RetainUntilDate"]
        self.hanoi.command("replication", "retry", bucket, "--give-up")
        # A new version ends the removal, which would wait among the changes of a later test.
        self.sales.s3.put_object(Bucket=bucket, Key="plain", Body=b"again")

        def gaps_of_bucket(pair):
            return [(gap["kind"], gap["is_loss"]) for gap in pair["gaps"] if gap["subject"] == bucket]

        sees(self.saigon, lambda it: gaps_of_bucket(it) == [("lock", False)] and not it["changes"], "only the stricter locks are left")

    def test_what_does_not_follow_is_listed_and_a_warning(self):
        s3 = self.sales.s3
        s3.create_bucket(Bucket="unversioned")
        self.local.bucket("taken", {"k": b"the standby's own"})
        self.sales.bucket("taken", {"k": b"the source's"})
        self.sales.bucket("stays-home", {})
        self.hanoi.command(*label("stays-home", "core"), "--places", "VN/hanoi", "--restrict-backups")
        wanted = {"unversioned", "taken", "stays-home"}
        for cluster in self.hanoi, self.saigon:
            sees(cluster, lambda it: wanted <= {gap["subject"] for gap in it["gaps"] if gap["is_loss"]}, "the gaps are listed")
            assert "R734" in warnings(cluster)
        assert read(self.local.s3, "taken", "k") == b"the standby's own"
        assert "the failback would leave something behind" in self.saigon.command("site", "failback", wanted=6)["message"]

    def test_destructive_changes_wait_for_the_standbys_operator(self):
        s3, there, hanoi, saigon = self.sales.s3, self.there, self.hanoi, self.saigon
        rules = {"Rules": [{"Status": "Enabled", "Filter": {"Prefix": ""}, "NoncurrentVersionExpiration": {"NoncurrentDays": 1}}]}
        for name, objects in {"expiry": {}, "deletion": {}, "erasure": {"person": b"p"}, "shred": {"k": b"k"}}.items():
            self.sales.bucket(name, objects)
        self.sales.bucket("lock", {}, ObjectLockEnabledForBucket=True)
        s3.put_object_lock_configuration(Bucket="lock", ObjectLockConfiguration=lock_default(30))
        caught_up(saigon)
        s3.put_bucket_lifecycle_configuration(Bucket="expiry", LifecycleConfiguration=rules)
        s3.put_object_lock_configuration(Bucket="lock", ObjectLockConfiguration=lock_default(1))
        s3.delete_bucket(Bucket="deletion")
        erasure = hanoi.command("erasure", "start", "erasure", "--key", "person", "--confirm", "erasure", "--reason", "request 114")
        hanoi.command("shred", "bucket", "shred", "--confirm", "shred", "--reason", "request 115")
        assert any(re.fullmatch(r"replica:_site-saigon-\d+/erasure", it["name"]) for it in erasure["copies"]), erasure

        def done():
            return {
                "expiry": status_of(there.get_bucket_lifecycle_configuration, Bucket="expiry") == 200,
                "lock": there.get_object_lock_configuration(Bucket="lock")["ObjectLockConfiguration"] == lock_default(1),
                "deletion": status_of(there.head_bucket, Bucket="deletion") == 404,
                "erasure": not versions(there, "erasure"),
                "shred": bool(saigon.command("shred", "list")["items"]),
            }

        changes = sees(saigon, lambda it: {change["kind"] for change in it["changes"]} == set(done()), "five changes wait")["changes"]
        assert not any(done().values()) and "R735" in warnings(saigon)
        assert "person" not in json.dumps(changes) and "person" in json.dumps(site(saigon, "--keys")["changes"])
        for change in changes:
            saigon.command("site", "accept", change["id"], "--confirm", "another", wanted=2)
            saigon.command("site", "accept", change["id"], "--confirm", change["bucket"], "--reason", "Hanoi has confirmed it")
        watch(done, lambda it: all(it.values()), "all have happened", 60, every=0.5)
        assert site(saigon)["changes"] == []


@pytest.mark.seconds(30)
def test_with_roles_a_pair_takes_a_second_person_and_a_failover_does_not(new_cluster, tmp_path):
    hanoi, saigon = new_cluster(single=True), new_cluster(single=True)
    for cluster in hanoi, saigon:
        cluster.start(cluster.nodes)
    sales, _ = Agency(hanoi, "sales"), Agency(hanoi, "tax")
    sales.bucket("orders", {"a": b"a"})
    people = enforce_roles(saigon, dung="account-administrator", minh="operator")
    first, second, *_ = pairing_commands(tmp_path, hanoi=hanoi.endpoint, saigon=saigon.endpoint)
    people["minh"].command(*first, wanted=4)
    approved(people["dung"], people["an"], *first)
    assert "--incomplete" in people["minh"].command("site", "failover", wanted=6)["message"]
    hanoi.command(*second)
    caught_up(people["minh"])
    assert people["minh"].command("site", "failover")["buckets"] == 1
    sees(hanoi, lambda it: it["role"] == "standby", "a source that is still running steps down")
    until(lambda: status_of(sales.s3.put_object, Bucket="orders", Key="b") == 409, "it takes no writes")
    assert approved(people["dung"], people["an"], "site", "unpair", "hanoi")["buckets"] == 1
    hanoi.command("site", "unpair", "saigon")
    until(lambda: status_of(sales.s3.put_object, Bucket="orders", Key="b") == 200, "it takes writes again")
    assert site(hanoi) is None


@pytest.mark.seconds(30)
def test_the_gap_of_an_account_does_not_hide_the_backlog_of_a_bucket_with_its_name(new_cluster, tmp_path):
    hanoi, saigon = new_cluster(single=True), new_cluster(single=True)
    for cluster in hanoi, saigon:
        cluster.start(cluster.nodes)
    sales, _ = Agency(hanoi, "sales"), Agency(hanoi, "tax")
    sales.bucket("sales", {})
    (tmp_path / "key").touch(mode=0o600)
    (tmp_path / "key").write_text(json.dumps({"accessKey": "AT-BOTH-SITES", "secretKey": "s" * 40}))
    for cluster, account in (hanoi, "sales"), (saigon, "root"):
        cluster.command("key", "import", "--account", account, "--root", "--file", tmp_path / "key")
    # The calls of the pair pass this link at once, and a large replica does not.
    link = SlowLink(saigon.endpoint)
    pair(hanoi, saigon, tmp_path, saigon=link.url)
    assert ["is taken" in gap["text"] for gap in caught_up(saigon)["gaps"]] == [True]
    body = os.urandom(32 * MIB)
    sales.s3.put_object(Bucket="sales", Key="large", Body=body)
    caught_up(saigon)
    assert read(client_of(saigon, sales.key), "sales", "large") == body


@pytest.mark.seconds(20)
def test_a_url_that_leads_back_to_the_own_site_is_named_and_can_be_corrected(new_cluster, tmp_path):
    hanoi, saigon = new_cluster(single=True), new_cluster(single=True)
    for cluster in hanoi, saigon:
        cluster.start(cluster.nodes)
    Agency(hanoi, "sales").bucket("orders", {"a": b"a"})
    Agency(hanoi, "tax")
    as_standby, as_source, *_ = pairing_commands(tmp_path, hanoi=saigon.endpoint, saigon=hanoi.endpoint)
    assert "the standby first" in hanoi.command(*as_source, wanted=2)["message"]
    saigon.command(*as_standby)
    let_pass(1.1, "a site is known by the second of its pairing")
    hanoi.command(*as_source)
    error = sees(hanoi, lambda it: it["error"], "the mistake shows")["error"]
    pair(hanoi, saigon, tmp_path)
    assert caught_up(saigon, 30)["buckets"] == 1 and "check --url" in error


def serve_with_tls(cluster, gateway, folder):
    """Stops a cluster, and gives its gateway a certificate. Returns its URL and its CA."""
    made = cluster.command("cert", "s3", "--name", cluster.host, "--to", folder)
    cluster.stop_all()
    gateway.settings |= {f"PLINTH__GATEWAY__TLS_{name}": str(folder / file) for name, file in TLS_FILES.items()}
    return cluster.endpoint.replace("http:", "https:"), made["s3_ca"]


@pytest.mark.seconds(60)
def test_a_standby_follows_nothing_that_its_enforced_profile_forbids(new_cluster, request, tmp_path, monkeypatch):
    with configured(SoftHsm(tmp_path, monkeypatch), tmp_path) as kms:
        saigon = small_cluster(new_cluster, meta=1, kms=["--kms", kms.file, "--security-profile", "vn-l3"])
    hanoi, siem = new_cluster(single=True), Siem(request.config.getoption("tools"), saigon)
    for cluster in hanoi, saigon:
        cluster.start(cluster.nodes)
    hanoi.command("account", "create", "sales")
    hanoi.command("account", "set", "sales", "--key-lifetime-days", 0)
    endless = hanoi.command("key", "create", "--account", "sales")
    endless = endless["access_key"], endless["secret_key"]
    # The profile takes a user's key only if it ends in time.
    hanoi.command("account", "set", "sales", "--key-lifetime-days", 90)
    s3, user = client_of(hanoi, endless), new_user(iam_of(hanoi, endless), "loader")
    combined.make_bucket(s3, "open", {"k": b"k", "denied": b"d"})
    s3.delete_public_access_block(Bucket="open")
    reading = {"Principal": "*", "Action": "s3:GetObject"}
    statements = [reading | {"Effect": it, "Resource": f"arn:aws:s3:::open/{key}"} for it, key in [("Allow", "*"), ("Deny", "denied")]]
    s3.put_bucket_policy(Bucket="open", Policy=document(*statements))

    saigon.command("key", "revoke", saigon.access_key)
    north, north_ca = serve_with_tls(hanoi, hanoi.nodes[0], tmp_path / "north")
    south, south_ca = serve_with_tls(saigon, saigon.node("g1"), tmp_path / "south")
    for node in saigon.nodes:
        node.settings |= siem.settings | {"PLINTH__SECURITY__SELF_ENCRYPTING_DRIVES": "true"}
    for cluster in hanoi, saigon:
        cluster.start(cluster.nodes)
    people = enforce_roles(saigon, dung="account-administrator", minh="operator")
    people["an"].command("compliance", "enforce", "vn-l3")
    both = ["--account", "sales", "--secret-file", tmp_path / "pair.secret"]
    as_standby = ["site", "pair", "hanoi", "--as", "standby", *both]
    approved(people["dung"], people["an"], *as_standby, "--url", north, "--ca-certificate", north_ca)
    hanoi.command("site", "pair", "saigon", "--as", "source", *both, "--url", south, "--ca-certificate", south_ca)
    gaps = caught_up(people["minh"])["gaps"]

    def status(key, name):
        config = Config(retries={"total_max_attempts": 1}, signature_version="s3v4" if key else UNSIGNED)
        keys = dict(zip(["aws_access_key_id", "aws_secret_access_key"], key, strict=False))
        client = boto3.client("s3", "us-east-1", endpoint_url=south, verify=south_ca, config=config, **keys)
        return status_of(client.get_object, Bucket="open", Key=name)

    assert [status(user, "k"), status(user, "denied"), status((), "k"), status(endless, "k")] == [200, 403, 403, 403]
    assert {it["subject"]: it["is_loss"] for it in gaps if "vn-l3" in it["text"]} == {"account sales": True, "open": False}, gaps
    assert "TLS" in people["dung"].command(*as_standby, "--url", hanoi.endpoint, "--because", "x", wanted=4)["message"]


@pytest.mark.seconds(90)
def test_a_pair_outlasts_splits_a_stopped_gateway_new_keks_full_disks_and_restores(new_cluster, tmp_path):
    hanoi, saigon = new_cluster(meta=1, storage=3, gateway=2), new_cluster(meta=1, storage=3, options=combined.SMALL_DISKS)
    saigon.set_retention(1)
    for cluster in hanoi, saigon:
        cluster.start(cluster.nodes)
    sales, _ = Agency(hanoi, "sales"), Agency(hanoi, "tax")
    sales.bucket("orders", {"a": b"a", "person/a": b"p", "person/z": b"p", "z": b"z"})
    first, second = hanoi.of_role("gateway")
    pair(hanoi, saigon, tmp_path, hanoi=second.endpoint)
    caught_up(saigon)
    domain, there = Domain(hanoi, tmp_path / "backups"), client_of(saigon, sales.key)
    domain.create()
    backed_up = combined.moment()
    for cluster, key in (hanoi, "person/m"), (saigon, "person/c"):
        combined.split(cluster, "orders", key)
        cluster.command("kms", "rekey-secrets")
    first.stop()
    hanoi.endpoint = second.endpoint
    s3, filler = client_of(hanoi, sales.key), combined.connect(saigon)

    filler.create_bucket(Bucket="filler")
    combined.fill_disks(filler, "filler")
    s3.put_object(Bucket="orders", Key="large", Body=os.urandom(8 * MIB))
    written = time.time()
    behind = sees(saigon, lambda it: it["pending_versions"] and it["lag_seconds"] > 5, "the standby says that it is behind")
    assert seconds_of(behind["complete_until"]) < written and status_of(there.head_object, Bucket="orders", Key="large") == 404
    # The erasure's keys lie in two shards at each site.
    combined.erase(hanoi, "orders", "person/")
    [change] = sees(saigon, lambda it: it["changes"], "the erasure waits")["changes"]
    assert [key for key in combined.keys_of(there, "orders") if key.startswith("person/")] == ["person/a", "person/z"]
    saigon.command("site", "accept", change["id"], "--confirm", "orders", "--reason", "Hanoi has confirmed it")
    until(lambda: not [it for it in versions(there, "orders") if it[0].startswith("person/")], "the full standby erases", 90)
    combined.empty(filler, "filler")
    caught_up(saigon, 120)
    assert read(there, "orders", "large") == read(s3, "orders", "large")

    s3.put_object(Bucket="orders", Key="z", Body=b"a mistake")
    domain.create()
    domain.restore(hanoi, "bucket", "orders", "--as", "again", "--at", backed_up)
    combined.run_job(hanoi, "bucket", "recover", "orders", "--prefix", "z", "--at", backed_up)
    caught_up(saigon)
    assert [read(there, *it) for it in (("orders", "z"), ("again", "a"), ("again", "z"))] == [b"z", b"a", b"z"]
    assert not [key for bucket in ("orders", "again") for key in combined.keys_of(there, bucket) if key.startswith("person/")]
    assert hanoi.command("site", "drill", "--to", tmp_path / "drill.json")["passed"]

    # A restored cluster is no part of the pair.
    third = new_cluster(single=True)
    third.start(third.nodes)
    domain.restore(third, "cluster", "--beside")
    restored = client_of(third, sales.key)
    assert site(third) is None and third.command("replication", "list")["items"] == []
    restored.put_bucket_versioning(Bucket="orders", VersioningConfiguration={"Status": "Suspended"})
    assert status_of(restored.put_object, Bucket="orders", Key="new") == 200


class SlowLink(Link):
    """A link that delays whatever it carries."""

    def break_connections(self):
        for one in list(self.sockets):
            with contextlib.suppress(OSError):
                one.shutdown(socket.SHUT_RDWR)

    def forward(self, source, sink):
        with source, contextlib.suppress(OSError):
            while (data := source.recv(64 << 10)) and not self.is_cut:
                let_pass(0.02, "the link is slow")
                sink.sendall(data)
        self.sockets.discard(source)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)


class Warehouse:
    """One site, as the account's clients see it."""

    table = "s3://b00/table"

    def __init__(self, cluster, key):
        self.s3 = client_of(cluster, key)
        server = types.SimpleNamespace(endpoint=cluster.endpoint, access_key=key[0], secret_key=key[1], region="us-east-1")
        self.options = store_options(server)

    def rows(self):
        import deltalake

        return sorted(int(value) for value in column(deltalake.DeltaTable(self.table, storage_options=self.options), "value"))

    def commits(self):
        listed = self.s3.list_objects_v2(Bucket="b00", Prefix="table/_delta_log/").get("Contents", [])
        return [it["Key"] for it in listed if it["Key"].endswith(".json")]


@pytest.fixture
def hanoi_and_its_switch(new_cluster):
    hanoi = new_cluster(single=True)
    with own_drive(hanoi) as cut_power:
        yield hanoi, cut_power


@pytest.mark.system
@pytest.mark.seconds(150)
def test_a_site_loses_power_under_writers_and_gets_its_writes_back(hanoi_and_its_switch, new_cluster, tmp_path):
    package("deltalake", "1.6.6")
    (hanoi, cut_power), saigon = hanoi_and_its_switch, new_cluster(single=True)
    for cluster in hanoi, saigon:
        cluster.start(cluster.nodes)
    links = {"hanoi": SlowLink(hanoi.endpoint), "saigon": SlowLink(saigon.endpoint)}
    sales, _ = Agency(hanoi, "sales"), Agency(hanoi, "tax")
    key, leaver = (new_user(iam_of(hanoi, sales.key), name) for name in ("loader", "leaver"))
    buckets = [sales.bucket(f"b{number:02}", {}) for number in range(100)]
    pair(hanoi, saigon, tmp_path, **{name: link.url for name, link in links.items()})
    assert caught_up(saigon, 240)["buckets"] == len(buckets)
    north, south = Warehouse(hanoi, key), Warehouse(saigon, key)
    acknowledged, stopped = [], threading.Event()

    def write():
        while not stopped.wait(0.05):
            bucket, name = random.choice(buckets), f"object{len(acknowledged)}"
            with contextlib.suppress(BotoCoreError, ClientError):
                north.s3.put_object(Bucket=bucket, Key=name, Body=name.encode() * 1000)
                acknowledged.append((time.time(), bucket, name))

    def break_connections():
        while not stopped.wait(4):
            for link in links.values():
                link.break_connections()

    loader = multiprocessing.get_context("spawn").Process(target=append, args=(north.table, north.options, range(10_000), 10_000))
    with concurrent.futures.ThreadPoolExecutor() as pool:
        tasks = [pool.submit(write), pool.submit(break_connections)]
        try:
            append(north.table, north.options, [-1], 1)
            for table in "iceberg", "left-alone":
                north.s3.put_object(Bucket="b02", Key=f"{table}/version-hint.text", Body=b"1")
            north.s3.put_object(Bucket="b02", Key="vacuumed", Body=b"needed")
            caught_up(saigon)
            loader.start()
            until(lambda: len(south.commits()) >= 3, "commits arrive over the breaking link")
            for link in links.values():
                link.is_cut = True
            # Saigon will write one commit, so that Hanoi has some with a name that Saigon has too, and some without.
            count = len(north.commits())
            until(lambda: len(north.commits()) >= count + 3, "Hanoi has unsent commits")
            iam_of(hanoi, sales.key).create_user(UserName="unsent")
            # Saigon will go on with the first of these tables only.
            beaten = north.s3.put_object(Bucket="b02", Key="iceberg/version-hint.text", Body=b"2")["VersionId"]
            north.s3.put_object(Bucket="b02", Key="left-alone/version-hint.text", Body=b"2")
            north.s3.delete_object(Bucket="b02", Key="vacuumed")
            cut_power()
        finally:
            stopped.set()
            if loader.is_alive():
                loader.kill()
        for task in tasks:
            task.result()

    began = time.monotonic()
    failover = saigon.command("site", "failover")
    for bucket in buckets:
        until(lambda bucket=bucket: status_of(south.s3.put_object, Bucket=bucket, Key="south", Body=b"s") == 200, bucket, 10)
    assert time.monotonic() - began < FAILOVER_SECONDS_MAX
    promised = [it for it in acknowledged if it[0] < seconds_of(failover["before"]["complete_until"])]
    assert promised and [it for it in promised if status_of(south.s3.head_object, Bucket=it[1], Key=it[2]) != 200] == []
    taken_over = south.rows()
    assert taken_over == list(range(-1, len(taken_over) - 1))
    saigon.kill_all()
    saigon.start(saigon.nodes)
    again = saigon.command("site", "failover")
    assert (again["generation"], again["buckets"]) == (failover["generation"], len(buckets))

    append(south.table, south.options, [1000], 1)
    south.s3.put_object(Bucket="b02", Key="iceberg/version-hint.text", Body=b"3")
    iam = iam_of(saigon, sales.key)
    iam.delete_access_key(UserName="leaver", AccessKeyId=leaver[0])
    newcomer, root = new_user(iam, "newcomer"), client_of(saigon, sales.key)
    root.create_bucket(Bucket="made-in-saigon", ObjectLockEnabledForBucket=True)
    root.put_object(Bucket="made-in-saigon", Key="south", Body=b"s")
    rows, commits = south.rows(), south.commits()

    hanoi.start(hanoi.nodes)
    for link in links.values():
        link.heal()
    sees(hanoi, lambda it: it["role"] == "standby", "Hanoi follows Saigon")
    caught_up(hanoi, 180)
    south.s3.put_object(Bucket="b01", Key="last", Body=b"just before the failback")
    assert hanoi.command("site", "failback", "--wait", "50s")["pair"]["role"] == "active"
    until(lambda: status_of(north.s3.put_object, Bucket="b01", Key="back") == 200, "Hanoi takes writes", 10)
    assert status_of(south.s3.put_object, Bucket="b01", Key="refused") == 409
    assert read(north.s3, "b01", "last") == b"just before the failback"
    assert {read(client_of(hanoi, newcomer), bucket, "south") for bucket in ["made-in-saigon", "b00"]} == {b"s"}
    assert {read(north.s3, bucket, "south") for bucket in buckets} == {b"s"}
    assert status_of(client_of(hanoi, leaver).list_buckets) == 403
    assert "unsent" not in [it["UserName"] for it in iam_of(hanoi, sales.key).list_users()["Users"]]
    assert (north.rows(), north.commits()) == (rows, commits)
    kept = {"iceberg/version-hint.text": b"3", "left-alone/version-hint.text": b"2", "vacuumed": b"needed"}
    assert {name: read(north.s3, "b02", name) for name in kept} == kept
    assert north.s3.get_object(Bucket="b02", Key="iceberg/version-hint.text", VersionId=beaten)["Body"].read() == b"2"
    unsent = "\n".join(site(hanoi, "--keys")["unsent"])
    assert set(re.findall(r"commit.*: b00/(.*\.json)\?", unsent)) - set(commits), unsent
    assert "pointer: b02/iceberg/version-hint.text?" in unsent and "delete marker: b02/vacuumed?" in unsent, unsent
    assert "left-alone" not in unsent, unsent

    append(north.table, north.options, [2000], 1)
    caught_up(saigon, 180)
    assert south.rows() == north.rows() == [*rows, 2000]
    assert {name: read(south.s3, "b02", name) for name in kept} == kept
    assert [it for it in acknowledged if status_of(south.s3.head_object, Bucket=it[1], Key=it[2]) != 200] == []
    assert hanoi.command("site", "drill", "--to", tmp_path / "drill.json")["passed"]
