"""Leaders that even out after a restart, and daily jobs that two gateways share, on real processes."""

import json
import os

import pytest

from cluster import SEGMENT_MIB, Cluster
from faults import FaultTest
from polling import until

SHARDS = 6
BUCKETS = [f"agency-{number}" for number in range(8)]
OBJECTS = 5


@pytest.mark.seconds(55)
class TestSpread(FaultTest):
    client = "six shards and two gateways"

    @pytest.fixture(autouse=True)
    def cluster_of_its_own(self, new_cluster, monkeypatch):
        monkeypatch.setattr(Cluster, "shards", SHARDS)
        self.cluster = new_cluster(storage=3, gateway=2, options=["--segment-mib", SEGMENT_MIB])
        self.cluster.start(self.cluster.nodes)
        self.s3 = pytest.importorskip("boto3").client(
            "s3", endpoint_url=self.cluster.endpoint, region_name="us-east-1",
            aws_access_key_id=self.cluster.access_key, aws_secret_access_key=self.cluster.secret_key,
        )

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
