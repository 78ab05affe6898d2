"""Leaders that even out after a restart, and jobs that two gateways share, on real processes."""

import csv
import gzip
import json
import os

import pytest

from backups import Domain
from cluster import SEGMENT_MIB, Cluster
from faults import FaultTest
from polling import until
from test_sets import add_second_set

SHARDS = 6
BUCKETS = [f"agency-{number}" for number in range(8)]
OBJECTS = 5


def client_of(cluster):
    return pytest.importorskip("boto3").client(
        "s3", endpoint_url=cluster.endpoint, region_name="us-east-1",
        aws_access_key_id=cluster.access_key, aws_secret_access_key=cluster.secret_key,
    )


@pytest.mark.seconds(55)
class TestSpread(FaultTest):
    client = "six shards and two gateways"

    @pytest.fixture(autouse=True)
    def cluster_of_its_own(self, new_cluster, monkeypatch):
        monkeypatch.setattr(Cluster, "shards", SHARDS)
        self.cluster = new_cluster(storage=3, gateway=2, options=["--segment-mib", SEGMENT_MIB])
        self.cluster.start(self.cluster.nodes)
        self.s3 = client_of(self.cluster)

    def shards(self):
        return self.cluster.command("shard", "list")["items"]

    def leads(self):
        leaders = [shard["leader"] for shard in self.shards()]
        return [leaders.count(node.name) for node in self.cluster.of_role("meta")]

    def test_gateways_share_a_job_and_a_voter_that_returns_gets_its_share_of_the_leaders(self):
        cluster, s3, third = self.cluster, self.s3, self.cluster.of_role("meta")[2]
        third.kill()
        until(lambda: sum(self.leads()[:2]) == SHARDS, "the others lead all shards")
        cluster.start([third])

        s3.create_bucket(Bucket="reports")
        destination = {"S3BucketDestination": {"Bucket": "arn:aws:s3:::reports", "Format": "CSV"}}
        inventory = {"Id": "all", "IsEnabled": True, "IncludedObjectVersions": "Current", "Destination": destination}
        for bucket in BUCKETS:
            s3.create_bucket(Bucket=bucket)
            s3.put_bucket_inventory_configuration(
                Bucket=bucket, Id="all", InventoryConfiguration=inventory | {"Schedule": {"Frequency": "Daily"}},
            )
            for number in range(OBJECTS):
                s3.put_object(Bucket=bucket, Key=f"key-{number}", Body=os.urandom(10_000))
        shards = self.shards()
        assert [sum(shard[figure] for shard in shards) for figure in ("buckets", "objects")] == [len(BUCKETS), len(BUCKETS) * OBJECTS]
        assert all(shard["indexed"] for shard in shards)

        cluster.command("job", "start", "inventory")
        until(lambda: cluster.command("job", "show", "inventory")["state"] == "done", "the inventories are written", 60)
        assert cluster.command("job", "show", "inventory")["result"] == f"{len(BUCKETS)} reports written"
        keys = [row["Key"] for row in s3.list_objects_v2(Bucket="reports")["Contents"]]
        assert sorted(key.split("/")[0] for key in keys if key.endswith("manifest.json")) == BUCKETS
        lines = [line for node in cluster.of_role("gateway") for line in node.log_tail(10_000).splitlines() if "job taken over" in line]
        # The log sums up lines that repeat, so it does not name every part.
        assert {json.loads(line).get("part") for line in lines} - {None}

        until(lambda: self.leads() == [2, 2, 2], self.leads, 90)
        assert all(s3.head_object(Bucket=bucket, Key="key-0")["ContentLength"] == 10_000 for bucket in BUCKETS)

        for node in cluster.of_role("meta")[1:]:
            node.kill()
        silent = cluster.command("shard", "list")
        assert not silent["authoritative"] and {(shard["leader"], shard["objects"]) for shard in silent["items"]} == {(None, None)}


@pytest.mark.seconds(60)
class TestJobsOfOneBucket(FaultTest):
    client = "a bucket on two sets, and two gateways"

    def finished(self, job):
        until(lambda: self.cluster.command("job", "show", job)["state"] in ("done", "failed"), f"{job} ends", 90)
        return self.cluster.command("job", "show", job)

    def configure(self, name, versions, destination):
        self.s3.put_bucket_inventory_configuration(Bucket="lake", Id=name, InventoryConfiguration={
            "Id": name, "IsEnabled": True, "IncludedObjectVersions": versions, "Schedule": {"Frequency": "Daily"},
            "Destination": {"S3BucketDestination": {"Bucket": f"arn:aws:s3:::{destination}", "Format": "CSV"}},
        })

    def report(self, name):
        """Returns the keys in each file of a report."""
        keys = [row["Key"] for row in self.s3.list_objects_v2(Bucket="reports", Prefix=f"lake/{name}/")["Contents"]]
        [manifest] = [json.loads(self.read("reports", key)) for key in keys if key.endswith("manifest.json")]
        texts = [gzip.decompress(self.read("reports", file["key"])).decode() for file in manifest["files"]]
        return [[row[1] for row in csv.reader(text.splitlines())] for text in texts]

    def read(self, bucket, key):
        return self.s3.get_object(Bucket=bucket, Key=key)["Body"].read()

    def test_inventory_rotation_repack_and_backup_reach_every_range(self, new_cluster, tmp_path):
        cluster = self.cluster = new_cluster(storage=4, gateway=2, options=["--segment-mib", SEGMENT_MIB, "--code", "2+1"])
        cluster.start(cluster.nodes)
        s3 = self.s3 = client_of(cluster)
        for bucket in ("lake", "reports"):
            s3.create_bucket(Bucket=bucket)
        s3.put_bucket_versioning(Bucket="lake", VersioningConfiguration={"Status": "Enabled"})
        # The last shard has more envelopes than a page.
        written = sorted([*"aabbccddeeff", *(f"z{number:03}" for number in range(250))])
        contents = {}
        for key in written:
            contents[key] = os.urandom(10 if key.startswith("z") else 50_000)
            s3.put_object(Bucket="lake", Key=key, Body=contents[key])
        add_second_set(cluster)
        groups = [cluster.command("shard", "split", "--bucket", "lake", "--key", key, "--wait")["new_group"] for key in "ce"]
        assert cluster.command("shard", "move", groups[0], "--to", 2, "--wait")["moved"]

        self.configure("all", "All", "reports")
        self.configure("current", "Current", "reports")
        inventory = cluster.command("job", "start", "inventory")["id"]
        rekey = cluster.command("rekey", "--bucket", "lake")["id"]
        assert self.finished(inventory)["result"] == "2 reports written"
        files = self.report("all")
        assert [len(keys) for keys in files] == [6, 4, 252]
        assert [key for keys in files for key in keys] == written
        assert [key for keys in self.report("current") for key in keys] == sorted(contents)
        assert self.finished(rekey)["result"] == f"buckets with a new KEK version: 1; DEKs rewrapped: {len(written)}"

        self.configure("all", "All", "absent")
        inventory = cluster.command("job", "start", "inventory", "--bucket", "lake")["id"]
        cluster.command("layout", "plan", "--code", "2+2", "--repack", "--apply")
        assert self.finished(inventory)["result"].startswith("1 reports written, 1 failed, such as all of bucket lake")
        repack = self.finished("repack")
        assert repack["state"] == "done" and repack["progress"]["done"] >= 12 * 50_000, repack

        domain = Domain(cluster, tmp_path)
        domain.create()
        domain.restore(cluster, "bucket", "lake", "--as", "copy")
        # Only the new code outlasts this.
        for node in cluster.of_role("storage")[:2]:
            node.kill()
        assert all(self.read(bucket, key) == contents[key] for bucket in ("lake", "copy") for key in [*"abcdef", "z249"])
