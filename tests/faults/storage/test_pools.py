"""Pools and storage classes on real processes: what goes where, transitions while nodes are killed, and drives' health."""

import contextlib
import datetime
import json
import os
import pathlib
import random
import socket
import subprocess

import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

import loopback
from backups import Domain
from clients import MIB
from cluster import SEGMENT_MIB
from faults import FaultTest
from polling import until

KIB = 1024


def connect(cluster):
    return pytest.importorskip("boto3").client(
        "s3", endpoint_url=cluster.endpoint, region_name="us-east-1", config=Config(retries={"max_attempts": 0}),
        aws_access_key_id=cluster.access_key, aws_secret_access_key=cluster.secret_key,
    )


def code_of(call, **arguments):
    with pytest.raises(ClientError) as caught:
        call(**arguments)
    return caught.value.response["Error"]["Code"]


def require_drive(folder):
    device = folder.stat().st_dev
    if not pathlib.Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}").exists():
        pytest.skip("the temporary folder is on no block device")


class PoolTest(FaultTest):
    def pools_of(self, key, bucket="lake"):
        """The pools of the disks that hold any version of an object."""
        shown = json.dumps(self.cluster.command("placement", "show", f"{bucket}/{key}"))
        return {disk["pool"] for disk in self.cluster.command("disk", "list")["items"] if f'"{disk["name"]}"' in shown}

    def reasons(self):
        return {reason["code"]: reason for reason in self.cluster.command("status")["reasons"]}


@pytest.mark.seconds(20)
class TestSmallObjectsOnFlash(PoolTest):
    client = "a cluster with rotating disks and NVMe"

    @pytest.fixture(autouse=True)
    def cluster_of_its_own(self, new_cluster):
        self.cluster = new_cluster(meta=1, storage=3, options=["--segment-mib", SEGMENT_MIB, "--nvme-disks", 1])
        self.cluster.start(self.cluster.nodes)
        self.s3 = connect(self.cluster)
        self.s3.create_bucket(Bucket="lake")

    def test_small_objects_go_to_flash_and_to_the_other_disks_when_that_is_gone(self):
        cluster, bodies = self.cluster, {key: os.urandom(size) for key, size in (("small", 256 * KIB), ("large", 256 * KIB + 1))}
        disks = cluster.command("disk", "list")["items"]
        assert sorted((disk["class"], disk["pool"]) for disk in disks) == [("hdd", "default")] * 3 + [("nvme", "nvme")] * 3
        for key, body in bodies.items():
            self.s3.put_object(Bucket="lake", Key=key, Body=body)
        assert (self.pools_of("small"), self.pools_of("large")) == ({"nvme"}, {"default"})
        assert cluster.node("g1").metric("plinth_s3_object_size_bytes_bucket", direction="written", le="262144") == [1]
        until(lambda: cluster.node("m1").metric("plinth_pool_writable") == [1, 1], "each pool has its metrics")
        assert cluster.command("durability", "--pool", "nvme")["fullest_disk"].endswith("/d1")

        # A node that joins puts each disk into the pool of its class.
        folders = [cluster.folder / name for name in ("spins", "flash")]
        cluster.start([cluster.admit("s4", "storage", options=["--create", "--hdd-disk", folders[0], "--nvme-disk", folders[1]])])
        until(lambda: [pool["disks"] for pool in cluster.command("pool", "list")["items"]] == [4, 4], "both disks are registered")
        until(lambda: any("--pool nvme" in note for note in cluster.command("status")["layout_notes"]), "the status names the plan")

        for node in cluster.of_role("storage")[:2]:
            node.stop()
            (node.folder / "d1").rename(node.folder / "unmounted")
            (node.folder / "d1").mkdir()
            cluster.start([node])
        until(lambda: self.reasons().get("L403", {}).get("severity") == "WARN" and cluster.command("status")["writes"], self.reasons)
        assert "pool nvme" in self.reasons()["L403"]["text"]
        # So that it has the map which the status has shown.
        cluster.node("g1").stop()
        cluster.start([cluster.node("g1")])
        self.s3.put_object(Bucket="lake", Key="later", Body=bodies["small"])
        assert self.pools_of("later") == {"default"}
        assert all(self.s3.get_object(Bucket="lake", Key=key)["Body"].read() == body for key, body in bodies.items())

    def test_disk_add_names_the_plan_of_the_pool_that_the_disk_joins(self):
        cluster, folder = self.cluster, self.cluster.node("s1").folder
        require_drive(folder)
        # So no class of drive joins the default pool.
        cluster.command("pool", "create", "second", "--code", "2+1", "--device", "hdd")
        message = cluster.command("disk", "add", "--create", "s1", folder / "new")["message"]
        (pool,) = (disk["pool"] for disk in cluster.command("disk", "list")["items"] if disk["name"] == "s1/d2")
        assert message.endswith(f"plinth layout plan --pool {pool}")

    def test_a_drive_that_wears_out_is_named_by_its_serial_number(self, tmp_path):
        node = self.cluster.node("s1")
        require_drive(node.folder)
        answer = {"serial_number": "ZX21", "model_name": "ST20000", "smart_status": {"passed": True}, "temperature": {"current": 41}}

        def save(**more):
            for name in os.listdir("/sys/block"):
                (tmp_path / f"{name}.json").write_text(json.dumps(answer | more))

        save(ata_smart_attributes={"table": [{"id": 197, "raw": {"value": 8}}]})
        node.stop()
        node.settings["PLINTH__STORAGE__DRIVE_REPORTS"] = str(tmp_path)
        self.cluster.start([node])
        until(lambda: "D210" in self.reasons(), self.reasons)
        reason = self.reasons()["D210"]
        assert "8 sectors" in reason["text"] and "ZX21" in reason["text"] and reason["next"].startswith("plinth disk drain s1/d")
        assert set(node.metric("plinth_drive_temperature_celsius", serial="ZX21")) == {41}
        assert node.metric("plinth_health_check", code="D210") == [1] and node.is_ready()


@pytest.mark.seconds(40)
class TestTransitions(PoolTest):
    client = "boto3 with storage classes, and kill -9 during transitions"

    @pytest.fixture(autouse=True)
    def cluster_of_its_own(self, new_cluster):
        self.cluster = new_cluster(storage=3)
        self.cluster.set_retention(2)
        self.cluster.node("g1").settings["PLINTH__TEST__LIFECYCLE_DAY_SECONDS"] = "1"
        self.cluster.start(self.cluster.nodes)
        self.s3 = connect(self.cluster)
        self.s3.create_bucket(Bucket="lake", ObjectLockEnabledForBucket=True)

    def add_cold_pool(self):
        cluster, put = self.cluster, {"Bucket": "lake", "Key": "born-cold", "Body": bytes(MIB)}
        assert code_of(self.s3.put_object, **put, StorageClass="STANDARD_IA") == "InvalidStorageClass"
        cluster.command("pool", "create", "clod", "--code", "2+2")
        cluster.command("pool", "remove", "clod")
        cluster.command("pool", "create", "cold", "--code", "2+2", "--device", "hdd")
        assert "placement groups" in cluster.command("pool", "add", "cold", "s1/d0", wanted=1)["message"]
        names = [f"s{number}" for number in range(4, 8)]
        cluster.start([cluster.admit(name, "storage", options=["--create", "--hdd-disk", cluster.folder / name]) for name in names])
        until(lambda: cluster.command("pool", "list")["items"][1]["disks_up"] == 4, "the new disks are in the pool")
        cluster.command("pool", "add", "cold", "s4")
        assert "layout plan --pool cold" in cluster.command("pool", "map", "STANDARD_IA", "cold", wanted=1)["message"]
        cluster.command("layout", "plan", "--pool", "cold", "--apply")
        cluster.command("pool", "map", "GLACIER_IR", "cold")
        cluster.command("pool", "unmap", "GLACIER_IR")
        cluster.command("pool", "map", "STANDARD_IA", "cold")

        def is_offered():
            with contextlib.suppress(ClientError):
                return self.s3.put_object(**put, StorageClass="STANDARD_IA")

        until(is_offered, "the gateway knows the class")
        for refused in "GLACIER_IR", "DEEP_ARCHIVE":
            assert code_of(self.s3.put_object, **put, StorageClass=refused) == "InvalidStorageClass"
        where = {"Bucket": "lake", "Key": "parts-cold"}
        where["UploadId"] = self.s3.create_multipart_upload(**where, StorageClass="STANDARD_IA")["UploadId"]
        part = {"PartNumber": 1, "ETag": self.s3.upload_part(**where, PartNumber=1, Body=bytes(MIB))["ETag"]}
        assert self.s3.list_parts(**where)["StorageClass"] == "STANDARD_IA"
        self.s3.complete_multipart_upload(**where, MultipartUpload={"Parts": [part]})
        self.s3.copy_object(Bucket="lake", Key="copied-warm", CopySource="lake/born-cold")
        self.s3.copy_object(Bucket="lake", Key="copied-cold", CopySource="lake/copied-warm", StorageClass="STANDARD_IA")
        for listed in self.s3.list_objects_v2(Bucket="lake")["Contents"]:
            wanted = ("STANDARD_IA", {"cold"}) if listed["Key"].endswith("cold") else ("STANDARD", {"default"})
            assert (listed["StorageClass"], self.pools_of(listed["Key"])) == wanted, listed["Key"]

    def write(self):
        """Returns the bodies by key and version."""
        bodies, rng = {}, random.Random(7)
        locked = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": datetime.datetime(2100, 1, 1, tzinfo=datetime.UTC)}
        for number in range(24):
            key, body = f"data/{number // 2:02}", rng.randbytes(200 * KIB + number * 40 * KIB)
            bodies[key, self.s3.put_object(Bucket="lake", Key=key, Body=body, Tagging="a=b", **locked)["VersionId"]] = body
        bodies["data/tiny", self.s3.put_object(Bucket="lake", Key="data/tiny", Body=bytes(9000))["VersionId"]] = bytes(9000)
        upload = {"Bucket": "lake", "Key": "data/parts"}
        upload["UploadId"] = self.s3.create_multipart_upload(**upload)["UploadId"]
        pieces = [rng.randbytes(5 * MIB), rng.randbytes(100)]
        parts = [
            {"PartNumber": number, "ETag": self.s3.upload_part(**upload, PartNumber=number, Body=piece)["ETag"]}
            for number, piece in enumerate(pieces, 1)
        ]
        bodies["data/parts", self.s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})["VersionId"]] = b"".join(pieces)
        return bodies

    def read(self, bodies, bucket="lake"):
        """Checks every body, and returns what a transition must not change."""
        facts = {}
        for (key, version), body in bodies.items():
            found = self.s3.get_object(Bucket=bucket, Key=key, VersionId=version)
            assert found["Body"].read() == body, key
            kept = "ETag", "LastModified", "VersionId", "ObjectLockMode", "ObjectLockRetainUntilDate", "TagCount"
            facts[key, version] = [found.get(name) for name in kept]
        return facts

    def warm(self, bucket="lake"):
        versions = self.s3.list_object_versions(Bucket=bucket, Prefix="data/")["Versions"]
        return [version["Key"] for version in versions if version["StorageClass"] == "STANDARD"]

    def test_versions_move_and_stay_what_they_were(self, tmp_path):
        cluster = self.cluster
        self.add_cold_pool()
        bodies = self.write()
        facts, domain = self.read(bodies), Domain(cluster, tmp_path)
        domain.create()
        rule = {
            "ID": "cold", "Status": "Enabled", "Filter": {"Prefix": "data/"},
            "Transitions": [{"Days": 1, "StorageClass": "STANDARD_IA"}],
            "NoncurrentVersionTransitions": [{"NoncurrentDays": 1, "StorageClass": "STANDARD_IA"}],
        }
        self.s3.put_bucket_lifecycle_configuration(Bucket="lake", LifecycleConfiguration={"Rules": [rule]})
        assert self.s3.get_bucket_lifecycle_configuration(Bucket="lake")["Rules"] == [rule]
        until(lambda: len(self.warm()) < len(bodies), "the first version moves", every=0.01)
        for name in "g1", "s5", "s2":
            cluster.node(name).kill()
            if name != "g1":
                assert self.read(bodies) == facts
            cluster.start([cluster.node(name)])
        until(lambda: self.warm() == ["data/tiny"], self.warm)
        assert self.read(bodies) == facts
        assert [self.pools_of(key) for key in ("data/00", "data/11", "data/parts", "data/tiny")] == [{"cold"}] * 3 + [{"default"}]
        key, version = next(iter(bodies))
        assert self.s3.head_object(Bucket="lake", Key=key, VersionId=version)["StorageClass"] == "STANDARD_IA"
        assert code_of(self.s3.delete_object, Bucket="lake", Key=key, VersionId=version) == "AccessDenied"

        # Until the next backup has seen the change, the old stripes are kept for it.
        domain.create()

        def held():
            return [cluster.node(name).metric("plinth_disk_fragments") for name in ("s1", "s2", "s3")]

        until(lambda: held() == [[2]] * 3, lambda: f"the old pool holds {held()} fragments, and needs those of two objects")
        domain.restore(cluster, "bucket", "lake", "--as", "again")
        assert self.read(bodies, "again") == facts and self.warm("again") == ["data/tiny"]
        assert self.pools_of("data/parts", "again") == {"cold"}


@pytest.mark.seconds(10)
class TestAcceptingAServer(FaultTest):
    client = "plinth bench"

    @pytest.fixture(autouse=True)
    def cluster_of_its_own(self, new_cluster):
        # It is never started.
        self.cluster = new_cluster(single=True)

    def test_a_drive_is_measured_in_a_folder_that_no_node_owns_and_nothing_is_left(self, tmp_path):
        require_drive(tmp_path)
        small, node = ("--size", "16MiB", "--time", "1s"), self.cluster.nodes[0].folder
        (tmp_path / "link").symlink_to(node / "d0")
        before = sorted(node.rglob("*"))
        for refused in node, node / "d0", tmp_path / "link", "/dev/null", "/dev/shm":
            assert "Nothing was written" in self.cluster.offline("bench", "drive", refused, *small)[1]["message"], refused
        assert "free" in self.cluster.offline("bench", "drive", tmp_path, "--size", "900TiB")[1]["message"]
        code, found = self.cluster.offline("bench", "drive", tmp_path, *small)
        assert code == 0 and all(found[name] > 0 for name in found if name.endswith("per_second")) and len(found) == 7
        assert os.listdir(tmp_path) == ["link"] and sorted(node.rglob("*")) == before

    def test_a_network_is_measured_against_a_listener_and_no_other_service(self):
        address = self.cluster.free_address()
        assert self.cluster.offline("bench", "net", address)[0] == 3
        port = self.cluster.free_port()
        with socket.create_server((loopback.HOST, port), family=socket.AF_INET6 if ":" in loopback.HOST else socket.AF_INET) as other:
            asking = subprocess.Popen([self.cluster.plinth, "bench", "net", loopback.address(port)], stderr=subprocess.PIPE)
            with other.accept()[0] as connection:
                connection.sendall(b"HTTP/1.1 400 Bad Request\r\n\r\n")
                assert b"another service" in asking.communicate(timeout=30)[1] and len(connection.recv(MIB)) < 20
        with subprocess.Popen([self.cluster.plinth, "bench", "net", "--listen", address], stderr=subprocess.PIPE) as listener:
            try:
                assert address.encode() in listener.stderr.readline()
                code, found = self.cluster.offline("bench", "net", address, "--time", "1s")
                assert code == 0 and found["sent_bytes_per_second"] > 0 and found["received_bytes_per_second"] > 0
                assert listener.wait(30) == 0
            finally:
                listener.kill()
