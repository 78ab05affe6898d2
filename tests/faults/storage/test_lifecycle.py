"""Inventory and lifecycle jobs whose gateway is killed in the middle, the access log of one that stops, a jump of time."""

import collections
import concurrent.futures
import csv
import gzip
import hashlib
import io
import json
import os
import pathlib
import re
import threading
import time

import pytest

import wire
from clients import FULL, MIB
from faults import FaultTest
from polling import until

OBJECTS = int(os.environ.get("PLINTH_LIFECYCLE_OBJECTS", 1_000_000 if FULL else 2_000))
IS_LARGE = OBJECTS >= 500_000
# Many rules and reports make a small job last long enough to be killed. Each rule has a folder, and one folder has none.
RULES = 1000 if IS_LARGE else 300
REPORTS = 4 if IS_LARGE else 30
# The first objects have stripes.
STRIPED, STRIPED_BYTES = 8, MIB
MEMORY_BYTES_MAX = 256 * MIB
JOB_SECONDS_MAX = 3600 if IS_LARGE else 120
WRITERS = 8


def key_of(number):
    return f"{number % (RULES + 1):04}/{number:07}"


def size_of(number):
    return STRIPED_BYTES if number < STRIPED else number % 100


def connect(cluster):
    return pytest.importorskip("boto3").client(
        "s3", endpoint_url=cluster.endpoint, region_name="us-east-1",
        aws_access_key_id=cluster.access_key, aws_secret_access_key=cluster.secret_key,
    )


class PeakMemory(threading.Thread):
    """The most that a node has had resident in any of its runs, above what it has at first."""

    def __init__(self, node):
        super().__init__(daemon=True)
        self.node, self.ended = node, threading.Event()
        self.idle = self.peak = self.read("VmRSS")
        self.start()

    def read(self, name):
        try:
            found = re.search(rf"{name}:\s+(\d+) kB", pathlib.Path(f"/proc/{self.node.pid}/status").read_text())
        except OSError:
            return 0
        return int(found[1]) * 1024 if found else 0

    def run(self):
        while not self.ended.wait(0.1):
            self.peak = max(self.peak, self.read("VmHWM"))

    def finish(self):
        self.ended.set()
        self.join()
        return self.peak - self.idle


@pytest.mark.seconds(50)
class TestDailyJobs(FaultTest):
    client = "kill -9 of the gateway in an inventory and in a lifecycle job"

    @pytest.fixture(autouse=True)
    def cluster_of_its_own(self, new_cluster):
        self.cluster = new_cluster()
        self.cluster.set_retention(2)
        self.cluster.start(self.cluster.nodes)
        self.gateway = self.cluster.node("g1")

    def test_both_end_with_the_right_result_and_space_comes_back(self):
        self.s3, self.parquet = connect(self.cluster), pytest.importorskip("pyarrow.parquet")
        for bucket in ("data", "reports"):
            self.s3.create_bucket(Bucket=bucket)
        with concurrent.futures.ThreadPoolExecutor(WRITERS) as pool:
            list(pool.map(self.put_objects, range(WRITERS)))
        self.s3.put_bucket_logging(
            Bucket="data", BucketLoggingStatus={"LoggingEnabled": {"TargetBucket": "reports", "TargetPrefix": "log/"}}
        )
        self.s3.head_object(Bucket="data", Key=key_of(1))
        self.restart()
        log = b"".join(self.read(key) for key in self.keys("reports", "log/")).decode()
        assert f" REST.HEAD.OBJECT {key_of(1)} " in log, "delivered when the gateway stops"
        memory = PeakMemory(self.gateway)
        self.inventory()
        self.lifecycle()
        above_idle = memory.finish()
        print(f"    {OBJECTS} objects: the gateway took at most {above_idle // MIB} MiB more than idle", flush=True)
        assert above_idle <= MEMORY_BYTES_MAX

    def put_objects(self, first):
        s3 = wire.S3(self.cluster.endpoint, self.cluster.access_key, self.cluster.secret_key)
        for number in range(first, OBJECTS, WRITERS):
            s3.put("data", key_of(number), bytes(size_of(number)))

    def restart(self):
        self.gateway.stop()
        self.cluster.start([self.gateway])

    def keys(self, bucket, prefix=""):
        pages = self.s3.get_paginator("list_objects_v2").paginate(Bucket=bucket, Prefix=prefix)
        return [item["Key"] for page in pages for item in page.get("Contents", [])]

    def has_keys(self, bucket, prefix):
        return self.s3.list_objects_v2(Bucket=bucket, Prefix=prefix, MaxKeys=1)["KeyCount"] > 0

    def read(self, key):
        return self.s3.get_object(Bucket="reports", Key=key)["Body"].read()

    def job(self, name):
        return self.cluster.command("job", "show", name)

    def kill_in(self, kind, has_begun):
        """Kills the gateway once a job has done something, and returns the job when it is done."""
        deadline = time.monotonic() + JOB_SECONDS_MAX
        while not has_begun():
            assert time.monotonic() < deadline, f"no {kind} job"
        if IS_LARGE:
            until(lambda: (self.job(kind)["progress"] or {}).get("done"), "progress is shown")
        self.gateway.kill()
        killed = self.job(kind)
        assert killed["state"] == "running"
        self.cluster.start([self.gateway])
        until(lambda: self.job(killed["id"])["state"] != "running", f"{kind} ends", JOB_SECONDS_MAX)
        job = self.job(killed["id"])
        assert job["state"] == "done", job
        print(f"    {kind}: killed at {killed['progress']}; {job['result']}", flush=True)
        return job

    def inventory(self):
        # Later than the gateway's start, but sooner than its first look whether a daily job is due.
        for number in range(REPORTS):
            destination = {"Bucket": "arn:aws:s3:::reports", "Prefix": "inv", "Format": ["CSV", "Parquet"][number % 2]}
            self.s3.put_bucket_inventory_configuration(Bucket="data", Id=f"r{number:02}", InventoryConfiguration={
                "Id": f"r{number:02}", "IsEnabled": True, "Destination": {"S3BucketDestination": destination},
                "IncludedObjectVersions": "Current" if number % 4 < 2 else "All", "Schedule": {"Frequency": "Weekly"},
                "OptionalFields": ["ETag", "Size", "LastModifiedDate", "IsMultipartUploaded", "ObjectLockMode"],
            })
        self.cluster.command("job", "start", "inventory", "--bucket", "data")
        job = self.kill_in("inventory", lambda: self.has_keys("reports", "inv/"))
        assert job["result"] == f"{REPORTS} reports written"
        assert job["progress"] == {"done": REPORTS * OBJECTS, "total": REPORTS * OBJECTS, "unit": "objects"}
        wanted = sorted((key_of(number), size_of(number)) for number in range(OBJECTS))
        for number in range(REPORTS):
            assert list(self.rows(f"inv/data/r{number:02}/")) == wanted
            self.s3.delete_bucket_inventory_configuration(Bucket="data", Id=f"r{number:02}")

    def rows(self, folder):
        """Key and size of each row in the newest report of a folder."""
        checksum = max(key for key in self.keys("reports", folder) if key.endswith("Z/manifest.checksum"))
        text = self.read(checksum.replace(".checksum", ".json"))
        assert self.read(checksum).decode().strip() == hashlib.md5(text).hexdigest()
        manifest = json.loads(text)
        for file in manifest["files"]:
            content = self.read(file["key"])
            assert (len(content), hashlib.md5(content).hexdigest()) == (file["size"], file["MD5checksum"])
            if manifest["fileFormat"] == "CSV":
                rows = csv.DictReader(io.StringIO(gzip.decompress(content).decode()), manifest["fileSchema"].split(", "))
                yield from ((row["Key"], int(row["Size"])) for row in rows)
                continue
            table = self.parquet.read_table(io.BytesIO(content))
            assert str(table.schema.field("last_modified_date").type) == "timestamp[ms, tz=UTC]"
            assert table["object_lock_mode"].null_count == len(table) and table["e_tag"].null_count == 0
            assert collections.Counter(table["is_multipart_uploaded"].to_pylist()) == {False: len(table)}
            yield from zip(table["key"].to_pylist(), table["size"].to_pylist(), strict=True)

    def lifecycle(self):
        self.gateway.settings["PLINTH__TEST__LIFECYCLE_DAY_SECONDS"] = "1"
        self.restart()
        until(lambda: self.cluster.command("gc", "status")["pending_bytes"] == 0, "replaced reports are destroyed")
        self.cluster.restrain("gc", "pause", "--reason", "to see what expires")
        rules = [
            {"Status": "Enabled", "Filter": {"Prefix": f"{folder:04}/"}, "Expiration": {"Days": 1}}
            for folder in range(RULES)
        ]
        self.s3.put_bucket_lifecycle_configuration(Bucket="data", LifecycleConfiguration={"Rules": rules})
        # Nobody orders this job.
        job = self.kill_in("lifecycle", lambda: not self.has_keys("data", "0000/"))
        assert 0 < job["progress"]["done"] == job["progress"]["total"] <= OBJECTS
        assert self.keys("data") == [key_of(number) for number in range(RULES, OBJECTS, RULES + 1)]
        assert self.cluster.command("gc", "status")["pending_bytes"] == STRIPED * STRIPED_BYTES
        self.cluster.command("gc", "resume")
        until(lambda: self.cluster.command("gc", "status")["pending_bytes"] == 0, "expired data is destroyed")


class TestJumpOfTime(FaultTest):
    client = "lifecycle rules after the metadata's time has jumped by a week"

    @pytest.fixture(autouse=True)
    def cluster_of_its_own(self, new_cluster):
        self.cluster = new_cluster(meta=1)
        self.cluster.start(self.cluster.nodes)

    def apply_rules(self):
        job = self.cluster.command("job", "start", "lifecycle")["id"]
        until(lambda: self.cluster.command("job", "show", job)["state"] == "done", "the job ends")
        return self.cluster.command("job", "show", job)["result"]

    def test_nothing_expires_until_an_operator_confirms_it(self):
        s3, meta = connect(self.cluster), self.cluster.node("m1")
        # A new shard watches for jumps after its first own commits, which come a moment after the founding.
        until(lambda: min(meta.metric("plinth_meta_mutations_total", kind="shards"), default=0) > 0, "the shards follow strict rules")
        for bucket in ("objects", "uploads"):
            s3.create_bucket(Bucket=bucket)
            s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": [{
                "Status": "Enabled", "Filter": {}, "Expiration": {"Days": 1},
                "AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 1},
            }]})
        s3.put_object(Bucket="objects", Key="k", Body=b"v")
        s3.create_multipart_upload(Bucket="uploads", Key="k")
        meta.stop()
        meta.settings["PLINTH__TEST__CLOCK_OFFSET_MS"] = str(7 * 24 * 3600 * 1000)
        self.cluster.start([meta])
        assert self.apply_rules().startswith("0 versions expired, 0 uploads aborted; 2 buckets wait")
        assert "ahead of this machine's clock" in self.cluster.command("clock", "confirm", wanted=6)["message"]
        self.cluster.command("clock", "confirm", "--accept-ahead")
        assert self.apply_rules() == "1 versions expired, 1 uploads aborted"
