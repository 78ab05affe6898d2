"""Replication and backups against a real MinIO, with the policies that the manual gives its keys."""

import json
import os
import pathlib
import re
import subprocess
import types

import boto3
import pytest

import daemons
import loopback
from backups import Domain
from cluster import Cluster
from locations import BUCKET, ERRORS, Location
from manual import topic
from polling import until
from ports import free_port
from replicated_tables import SLOW_LINK, Table, append_overwrite_and_vacuum, options_of
from test_replication import change_every_kind

MANUAL = pathlib.Path(__file__).parents[2] / "docs" / "operations"
SECRET = "only-for-this-test"


def policy_of(page):
    return json.loads(re.search(r"```json\n(.*?)```", topic(page), re.S)[1])


class Minio:
    """A server on the loopback, which is told to call nobody."""

    def __init__(self, programs, folder):
        self.programs, self.folder, self.port = programs, folder, free_port()
        self.address = loopback.address(self.port, loopback.HOST)
        self.url = f"http://{self.address}"
        self.environment = {
            "PATH": os.environ["PATH"], "HOME": str(folder), "MINIO_ROOT_USER": "admin", "MINIO_ROOT_PASSWORD": SECRET,
            "MINIO_UPDATE": "off", "MINIO_BROWSER": "off", "MINIO_CALLHOME_ENABLE": "off", "MC_UPDATE": "off",
            "MC_HOST_own": f"http://admin:{SECRET}@{self.address}",
        }
        self.s3 = self.client("admin")

    def client(self, user):
        return boto3.client("s3", endpoint_url=self.url, region_name="us-east-1", aws_access_key_id=user, aws_secret_access_key=SECRET)

    def running(self):
        command = [self.programs / "minio", "server", self.folder / "data", "--address", self.address]
        return daemons.running(command, self.folder / "log", self.is_ready, env=self.environment)

    def is_ready(self):
        return daemons.listens(self.port) and self.mc("admin", "user", "list", "own", check=False).returncode == 0

    def mc(self, *words, check=True):
        return subprocess.run([self.programs / "mc", *words], env=self.environment, capture_output=True, timeout=60, check=check)

    def add_user(self, name, policy):
        file = self.folder / f"{name}.json"
        file.write_text(json.dumps(policy))
        self.mc("admin", "policy", "create", "own", name, file)
        self.mc("admin", "user", "add", "own", name, SECRET)
        self.mc("admin", "policy", "attach", "own", name, "--user", name)

    def read(self, key):
        return self.s3.get_object(Bucket=BUCKET, Key=key)["Body"].read()


def programs_of(request):
    programs = pathlib.Path(request.config.getoption("tools") or ".") / "minio" / "bin"
    if not (programs / "minio").exists():
        pytest.fail(f"{programs} has no minio: run make minio")
    return programs


@pytest.fixture(scope="module")
def minio(request, tmp_path_factory):
    server = Minio(programs_of(request), tmp_path_factory.mktemp("minio"))
    with server.running():
        server.s3.create_bucket(Bucket=BUCKET, ObjectLockEnabledForBucket=True)
        server.add_user("replicator", policy_of("replication.md"))
        yield server


@pytest.fixture(scope="module")
def north(request, plinth, minio):
    cluster, failed_before = Cluster(plinth, single=True), request.session.testsfailed
    try:
        location = Location("north", cluster)
        key = types.SimpleNamespace(access_key="replicator", secret_key=SECRET)
        south = types.SimpleNamespace(name="south", link=minio, cluster=key)
        location.start(south)
        location.create()
        location.replicate_to(south)
        yield location
    finally:
        cluster.close(failed=request.session.testsfailed > failed_before)


def failures(north):
    """Waits until all is sent, and returns the reason of each key that has failed. They are given up."""
    north.settle()
    failed = {row["key"]: row["reason"] for row in north.show()["failed"]}
    north.cluster.command("replication", "retry", BUCKET, "--give-up")
    return failed


def status(north, key):
    return north.s3.head_object(Bucket=BUCKET, Key=key)["ReplicationStatus"]


class TestMinio:
    client = "MinIO"

    def test_objects_arrive_with_their_tags_locks_and_later_changes(self, north, minio):
        bodies = {key: os.urandom(size) for key, size in [("small", 1), ("large", 3 << 20), ("locked", 0), ("Hà Nội +%&?#", 9000)]}
        for key, body in bodies.items():
            north.put(key, body, Tagging="k=v", Metadata={"a": "b"})
        with north.connect() as s3:
            s3.put_parts(BUCKET, "parts", [bytes(5 << 20), b"end"])
        north.put("deleted")
        north.s3.delete_object(Bucket=BUCKET, Key="deleted")
        assert failures(north) == {}
        change_every_kind(north)
        assert failures(north) == {}
        there = types.SimpleNamespace(s3=minio.s3)
        for key in [*bodies, "parts"]:
            (*own, facts), (*copied, copied_facts) = north.describe(key), Location.describe(there, key)
            assert (own, facts[1:4]) == (copied, copied_facts[1:4]), key
        assert "Contents" not in minio.s3.list_objects_v2(Bucket=BUCKET, Prefix="deleted")

    def test_a_table_is_whole_behind_a_slow_link(self, request, plinth, minio):
        cluster, failed_before = Cluster(plinth, single=True), request.session.testsfailed
        request.addfinalizer(lambda: cluster.close(failed=request.session.testsfailed > failed_before))
        slow, key = Location("north", cluster), types.SimpleNamespace(access_key="replicator", secret_key=SECRET)
        south = types.SimpleNamespace(name="south", link=minio, cluster=key)
        slow.start(south, SLOW_LINK)
        slow.create()
        slow.replicate_to(south)
        cluster.command("shard", "split", "--bucket", BUCKET, "--key", "table/a", "--wait")
        append_overwrite_and_vacuum(Table.at(slow, "table"), Table(minio.s3, options_of(minio.url, "admin", SECRET), "table"))

    def test_a_key_with_an_alias_fails_and_touches_no_other_object(self, north, minio):
        for key in "twin", "keep", "folder/":
            north.put(key, key.encode() * (key != "folder/"))
        failures(north)
        aliases = ["/twin", "a//b", "./z", "x/../twin", "folder__XLDIR__"]
        for key in aliases:
            north.put(key, b"other")
        north.s3.delete_object(Bucket=BUCKET, Key="/keep")
        failed = failures(north)
        assert [minio.read(key) for key in ("twin", "keep", "folder/")] == [b"twin", b"keep", b""]
        assert set(failed) == {*aliases, "/keep"} and all("under another one" in reason for reason in failed.values())
        assert (status(north, "twin"), status(north, "/twin")) == ("COMPLETED", "FAILED")

    def test_folder_markers_arrive_change_and_go(self, north, minio):
        for _ in range(2):
            north.put("dir/")
        assert failures(north) == {} and status(north, "dir/") == "COMPLETED" and minio.read("dir/") == b""
        tags = [{"Key": "a", "Value": "b"}]
        north.s3.put_object_tagging(Bucket=BUCKET, Key="dir/", Tagging={"TagSet": tags})
        assert failures(north) == {} and minio.s3.get_object_tagging(Bucket=BUCKET, Key="dir/")["TagSet"] == tags
        north.s3.delete_object(Bucket=BUCKET, Key="dir/")
        assert failures(north) == {} and "Contents" not in minio.s3.list_objects_v2(Bucket=BUCKET, Prefix="dir")

    def test_what_minio_refuses_fails_with_its_reason(self, north, minio):
        north.put("n" * 256)
        north.put("tagged", Tagging="city=H%C3%A0%20N%E1%BB%99i")
        north.put("both", b"1")
        north.put("both/child", b"2")
        failed = failures(north)
        assert set(failed) == {"n" * 256, "tagged"} and "InvalidTag" in failed["tagged"]
        assert re.search(r"400 \w+: .*\w", failed["n" * 256]), failed
        assert (minio.read("both"), minio.read("both/child")) == (b"1", b"2")

    def test_versions_wait_while_a_quota_refuses_them(self, north, minio):
        minio.mc("quota", "set", f"own/{BUCKET}", "--size", "1KiB")
        try:
            north.put("over", bytes(5000))
            until(lambda: "Quota" in str(north.show()), "the quota is named", 30)
            assert status(north, "over") == "PENDING"
        finally:
            minio.mc("quota", "clear", f"own/{BUCKET}")
        assert failures(north) == {} and minio.read("over") == bytes(5000)

    def test_the_documented_key_of_replication_destroys_no_version(self, minio):
        version = minio.s3.put_object(Bucket=BUCKET, Key="precious", Body=b"v")["VersionId"]
        with pytest.raises(ERRORS.ClientError, match="AccessDenied"):
            minio.client("replicator").delete_object(Bucket=BUCKET, Key="precious", VersionId=version)
        assert minio.read("precious") == b"v"

    def test_the_documented_key_of_backups_suffices_and_a_lesser_one_is_told_which_request_failed(self, north, minio, tmp_path):
        policy = policy_of("backup-repository.md")
        minio.add_user("keeper", policy)
        minio.add_user("lesser", json.loads(json.dumps(policy).replace('"s3:DeleteObject", ', "")))
        minio.s3.create_bucket(Bucket="vault", ObjectLockEnabledForBucket=True)
        secret = tmp_path / "secret"
        secret.touch(0o600)
        secret.write_text(SECRET)

        def options(user):
            place = ["--url", minio.url, "--bucket", "vault", "--prefix", user, "--place", "VN/south"]
            return [*place, "--access-key", user, "--secret-key-file", secret]

        with north.connect() as s3:
            s3.make_bucket("photos")
            domain = Domain(north.cluster, tmp_path / "domain", [*options("keeper"), "--lock-days", 1])
            bodies = {f"o{number}": os.urandom(100 * 30**number) for number in range(3)}
            for key, body in bodies.items():
                s3.put("photos", key, body)
                domain.create()
            assert len(domain.run("verify")["items"]) == len(bodies)
            domain.restore(north.cluster, "bucket", "photos", "--as", "photos-again")
            assert {key: s3.get("photos-again", key) for key in s3.keys("photos-again")} == bodies
        _, refusal = north.cluster.offline("backup", "--settings", tmp_path / "lesser.toml", "init", *options("lesser"))
        assert "DELETE ?versionId" in str(refusal), refusal
