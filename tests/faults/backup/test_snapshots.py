"""The commands of docs/operations/snapshots.md, with all processes killed while a clone and a recovery are ordered."""

import datetime

import pytest

from faults import FaultTest
from polling import until

# More than one commit of a job takes.
OBJECTS = 250


@pytest.mark.seconds(30)
class TestSnapshots(FaultTest):
    client = "a snapshot, a clone and a recovery through kill -9 of everything"

    @pytest.fixture(autouse=True)
    def cluster_of_its_own(self, new_cluster):
        self.cluster = new_cluster(meta=1, storage=3)
        self.cluster.start(self.cluster.nodes)
        self.s3 = pytest.importorskip("boto3").client(
            "s3", endpoint_url=self.cluster.endpoint, region_name="us-east-1",
            aws_access_key_id=self.cluster.access_key, aws_secret_access_key=self.cluster.secret_key,
        )

    def objects(self, bucket):
        listed = self.s3.list_objects_v2(Bucket=bucket).get("Contents", [])
        return {item["Key"]: item["ETag"] for item in listed}

    def result(self, job):
        until(lambda: self.cluster.command("job", "show", job["id"])["state"] == "done", "the job ends", 60)
        return self.cluster.command("job", "show", job["id"])["result"]

    def test_all_three_show_the_bucket_as_it_was(self):
        command, s3, large = self.cluster.command, self.s3, bytes(range(256)) * 2000
        s3.create_bucket(Bucket="sales")
        command("bucket", "snapshot", "create", "sales", "sales-march", wanted=6)
        s3.put_bucket_versioning(Bucket="sales", VersioningConfiguration={"Status": "Enabled"})
        for number in range(OBJECTS):
            s3.put_object(Bucket="sales", Key=f"{number:03}", Body=large if number == 0 else b"%d" % number)
        first = self.objects("sales")
        command("bucket", "snapshot", "create", "sales", "sales-march")
        s3.delete_objects(Bucket="sales", Delete={"Objects": [{"Key": key} for key in first]})
        s3.put_object(Bucket="sales", Key="ransom", Body=b"pay")
        assert self.objects("sales-march") == first

        tomorrow = datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=1)
        command("bucket", "recover", "sales", "--at", tomorrow.isoformat(), wanted=1)
        clone = command("bucket", "clone", "sales-march", "sales-test")
        recovery = command("bucket", "recover", "sales", "--snapshot", "sales-march")
        self.cluster.kill_all()
        self.cluster.start(self.cluster.nodes)
        assert self.result(clone) == f"the clone has {OBJECTS} objects"
        assert " 0 written since" in self.result(recovery)
        for bucket in ("sales", "sales-march", "sales-test"):
            assert self.objects(bucket) == first
            assert s3.get_object(Bucket=bucket, Key="000")["Body"].read() == large

        (listed,) = command("bucket", "snapshot", "list", "sales")["items"]
        assert (listed["name"], listed["clones"]) == ("sales-march", ["sales-test"])
        assert command("bucket", "rediscover")["items"] == []
        command("bucket", "snapshot", "delete", "sales-march", wanted=6)
        s3.delete_objects(Bucket="sales-test", Delete={"Objects": [{"Key": key} for key in first]})
        s3.delete_bucket(Bucket="sales-test")
        command("bucket", "snapshot", "delete", "sales-march")
        assert command("bucket", "snapshot", "list")["items"] == []
