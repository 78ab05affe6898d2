"""Two clusters that replicate over a link which can be cut: order, lag, conflicts, failover and failback, plain targets."""

import contextlib
import datetime
import json
import os
import random
import socket
import threading
import time

import pytest

from clients import FULL, MIB
from polling import until

CUT_SECONDS = 600 if FULL else 6
BUCKET = "orders"
ERRORS = pytest.importorskip("botocore.exceptions")


class Link:
    """Forwards connections to an S3 endpoint. While it is cut their bytes are lost: they break, or in the long run hang."""

    def __init__(self, endpoint, hides_plinth=False):
        host, port = endpoint.removeprefix("http://").split(":")
        self.address, self.hides_plinth, self.is_cut, self.sockets = (host, int(port)), hides_plinth, False, set()
        self.listener = socket.create_server(("127.0.0.1", 0), backlog=256)
        self.url = f"http://127.0.0.1:{self.listener.getsockname()[1]}"
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        while True:
            near, _ = self.listener.accept()
            try:
                far = socket.create_connection(self.address)
            except OSError:
                near.close()
                continue
            self.sockets |= {near, far}
            for pair in (near, far), (far, near):
                pair[0].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                threading.Thread(target=self.forward, args=pair, daemon=True).start()

    def forward(self, source, sink):
        with source, contextlib.suppress(OSError):
            while (data := source.recv(MIB)) and (FULL or not self.is_cut):
                if not self.is_cut:
                    sink.sendall(data.replace(b"x-plinth-location", b"x-hidden-location") if self.hides_plinth else data)
        self.sockets.discard(source)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)

    def heal(self):
        for one in list(self.sockets):
            with contextlib.suppress(OSError):
                one.shutdown(socket.SHUT_RDWR)
        self.is_cut = False


class Location:
    """A cluster, a client of it, and the link by which the other location reaches it."""

    def __init__(self, name, cluster, hides_plinth=False):
        self.name, self.cluster, self.link = name, cluster, Link(cluster.endpoint, hides_plinth)
        config = pytest.importorskip("botocore.config").Config(retries={"total_max_attempts": 1})
        self.s3 = pytest.importorskip("boto3").client(
            "s3", endpoint_url=cluster.endpoint, region_name="us-east-1", config=config,
            aws_access_key_id=cluster.access_key, aws_secret_access_key=cluster.secret_key,
        )

    def start(self, other=None):
        """Starts it, with the other location as its target."""
        for node in [node for node in self.cluster.nodes if node.endpoint and other]:
            secret = node.folder / "other.secret"
            secret.touch(mode=0o600)
            secret.write_text(other.cluster.secret_key)
            with open(node.config, "a") as config:
                config.write(f"""
                    [location]
                    name = "{self.name}"
                    place = "VN/{self.name}"
                    allowed_places = ["VN"]

                    [[gateway.replication_targets]]
                    name = "{other.name}"
                    url = "{other.link.url}"
                    place = "VN/{other.name}"
                    access_key = "{other.cluster.access_key}"
                    secret_file = "other.secret"
                    buckets = {{ root = ["{BUCKET}*"] }}
                """)
        self.cluster.start(self.cluster.nodes)

    def create(self, bucket=BUCKET):
        self.s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)

    def replicate_to(self, other, bucket=BUCKET, existing="Disabled"):
        on = {"Status": "Enabled"}
        rule = {
            "Status": "Enabled", "Priority": 1, "Filter": {}, "DeleteMarkerReplication": on,
            "ExistingObjectReplication": {"Status": existing},
            "SourceSelectionCriteria": {"ReplicaModifications": on, "SseKmsEncryptedObjects": on},
            "Destination": {"Bucket": f"arn:aws:s3:::{bucket}", "EncryptionConfiguration": {"ReplicaKmsKeyID": "copies"}},
        }
        configuration = {"Role": f"arn:aws:iam::000000000000:role/{other.name}", "Rules": [rule]}
        self.s3.put_bucket_replication(Bucket=bucket, ReplicationConfiguration=configuration)

    def put(self, key, body=b"", **more):
        return self.s3.put_object(Bucket=BUCKET, Key=key, Body=body, **more)["VersionId"]

    def takes_writes(self):
        try:
            self.put("probe")
        except ERRORS.ClientError as error:
            assert error.response["Error"]["Code"] == "InvalidBucketState"
            return False
        return True

    def show(self):
        return self.cluster.command("replication", "show", BUCKET)

    def backlog(self):
        return self.show()["destinations"][0]

    def settle(self):
        until(lambda: not self.show()["resync"] and self.backlog()["pending"] == 0, f"{self.name} has sent all")

    def warnings(self):
        return {reason["code"] for reason in self.cluster.command("status")["reasons"]}

    def versions(self):
        """All versions and delete markers, as listings show them."""
        rows = []
        for page in self.s3.get_paginator("list_object_versions").paginate(Bucket=BUCKET):
            for row in page.get("Versions", []) + page.get("DeleteMarkers", []):
                rows.append(tuple(row.get(name) for name in ("Key", "VersionId", "IsLatest", "ETag", "LastModified")))
        return sorted(rows, key=lambda row: (row[0], row[3] is None))

    def describe(self, key):
        """All that a reader can learn of a key's current object, but for its id and its time."""
        got = self.s3.get_object(Bucket=BUCKET, Key=key)
        names = ["ContentType", "ObjectLockMode", "ObjectLockRetainUntilDate", "ObjectLockLegalHoldStatus", "ServerSideEncryption"]
        metadata = {name: value for name, value in got["Metadata"].items() if name != "plinth-source"}
        tags = self.s3.get_object_tagging(Bucket=BUCKET, Key=key)["TagSet"]
        return got["Body"].read(), metadata, tags, [got.get(name) for name in names]


def write_every_kind(north):
    """Returns the keys."""
    rng, until_date = random.Random(1), datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=1)
    north.put("small", b"v", Metadata={"a": "b"}, ContentType="a/b", Tagging="k=v")
    north.put("large", rng.randbytes(9 * MIB), ChecksumAlgorithm="SHA256")
    north.put("kms", rng.randbytes(70_000), ServerSideEncryption="aws:kms", SSEKMSKeyId="own")
    north.put("locked", b"v", ObjectLockMode="GOVERNANCE", ObjectLockRetainUntilDate=until_date)
    for key, more in ("parts", {"ChecksumAlgorithm": "CRC32"}), ("kms-parts", {"ServerSideEncryption": "aws:kms"}):
        named = {"Bucket": BUCKET, "Key": key}
        named["UploadId"], parts = north.s3.create_multipart_upload(**named, **more, Tagging="k=v")["UploadId"], []
        for number, size in (1, 5 * MIB), (3, 100):
            part = north.s3.upload_part(**named, PartNumber=number, Body=rng.randbytes(size))
            names = ["ETag", "ChecksumCRC32"] if key == "parts" else ["ETag"]
            parts.append({"PartNumber": number} | {name: part[name] for name in names})
        north.s3.complete_multipart_upload(**named, MultipartUpload={"Parts": parts})
    return ["small", "large", "kms", "locked", "parts", "kms-parts"]


def change_every_kind(north):
    later = datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=2)
    north.s3.put_object_tagging(Bucket=BUCKET, Key="parts", Tagging={"TagSet": [{"Key": "new", "Value": "a b"}]})
    north.s3.delete_object_tagging(Bucket=BUCKET, Key="small")
    north.s3.put_object_legal_hold(Bucket=BUCKET, Key="large", LegalHold={"Status": "ON"})
    north.s3.put_object_retention(Bucket=BUCKET, Key="locked", Retention={"Mode": "GOVERNANCE", "RetainUntilDate": later})


def churn(location, rng, seconds):
    """Writes and deletes a few keys. Returns when each version was acknowledged."""
    acknowledged, end = {}, time.monotonic() + seconds
    while time.monotonic() < end:
        key = f"hot/{rng.randrange(8)}"
        if rng.random() < 0.3:
            version = location.s3.delete_object(Bucket=BUCKET, Key=key)["VersionId"]
        else:
            version = location.put(key, rng.randbytes(rng.choice([10, 20_000])))
        acknowledged[version] = time.monotonic()
        time.sleep(0.02 if seconds < 10 else 0.2)
    return acknowledged


@pytest.fixture
def locations(new_cluster):
    north, south = (Location(name, new_cluster(single=not FULL)) for name in ("north", "south"))
    for one, other in (north, south), (south, north):
        one.start(other)
        one.create()
    return north, south


class TestReplication:
    client = "Replication"

    def test_both_ways_over_a_cut_link_every_version_arrives_and_both_locations_agree(self, locations):
        north, south = locations
        north.put("existing", b"old")
        north.replicate_to(south, existing="Enabled")
        south.replicate_to(north)
        keys = write_every_kind(north)
        north.settle()
        change_every_kind(north)
        south.s3.put_object_tagging(Bucket=BUCKET, Key="large", Tagging={"TagSet": [{"Key": "from", "Value": "south"}]})
        rng = random.Random(2)
        churn(north, rng, 0.5)
        north.link.is_cut = south.link.is_cut = True
        for _ in range(3):
            for location in locations:
                churn(location, rng, CUT_SECONDS / 6)
        assert north.backlog()["lag_seconds"] >= CUT_SECONDS
        assert north.s3.head_object(Bucket=BUCKET, Key="last", VersionId=north.put("last"))["ReplicationStatus"] == "PENDING"
        until(lambda: "R731" in north.warnings(), "status tells of the lag")
        lags = lambda: [lag for node in north.cluster.nodes for lag in node.metric("plinth_replication_lag_seconds")]  # noqa: E731
        until(lambda: max(lags(), default=0) > 0, "a metric tells of the lag")
        for location in locations:
            location.link.heal()
        for location in locations:
            location.settle()
            assert location.show()["failed"] == [] and not location.warnings() & {"R731", "R732"}
        # The ETags of SSE-KMS are keyed by each cluster's own keys.
        here, there = ([row for row in one.versions() if not row[0].startswith("kms")] for one in locations)
        assert here == there and len(here) > 50
        for key in [*keys, "existing"]:
            assert north.describe(key) == south.describe(key), key
        assert north.describe("large")[2] and south.describe("large")[3][3] == "ON"

    def test_a_lost_location_loses_only_its_lag_and_is_fenced_until_the_failback(self, locations):
        north, south = locations
        north.replicate_to(south)
        rng = random.Random(3)
        acknowledged = churn(north, rng, 3)
        south.link.is_cut = True
        acknowledged |= churn(north, rng, 1)
        north.put("deleted-later", b"late")
        asked = time.monotonic()
        lag = north.backlog()["lag_seconds"]
        north.cluster.kill_all()
        south.link.heal()
        south.cluster.command("replication", "failover", BUCKET)
        arrived = {row[1] for row in south.versions()}
        lost = [at for version, at in acknowledged.items() if version not in arrived]
        assert lost and min(lost) >= asked - lag and len(lost) < len(acknowledged)
        print(f"lag {lag} s; the oldest lost write was {asked - min(lost):.1f} s old")
        south.s3.delete_object(Bucket=BUCKET, Key="deleted-later")
        churn(south, rng, 1)
        # The way back is set up only now.
        south.replicate_to(north)
        south.put("while-away")
        south.cluster.command("replication", "failback", BUCKET, "--to", "north", "--wait", "1s", wanted=6)
        assert south.takes_writes()

        at_south = south.versions()
        north.cluster.start(north.cluster.nodes)
        until(lambda: north.show()["standby"], "the old primary learns of the failover")
        north.settle()
        assert south.versions() == at_south and not north.takes_writes()
        stranded = north.show()["failed"]
        assert len(stranded) > len(lost) and all("before a failover" in row["reason"] for row in stranded)
        assert "R732" in north.warnings()

        south.settle()
        south.cluster.command("replication", "failback", BUCKET, "--to", "north")
        assert not south.takes_writes() and {row[1] for row in at_south} <= {row[1] for row in north.versions()}
        until(north.takes_writes, "the writes are back")
        north.cluster.command("replication", "retry", BUCKET)
        north.settle()
        assert north.versions() == south.versions() and north.show()["failed"] == []
        assert "Contents" not in south.s3.list_objects_v2(Bucket=BUCKET, Prefix="deleted-later")

    def test_an_endpoint_that_knows_no_replicas_gets_conditional_writes_in_order(self, new_cluster):
        """It is this version behind a link that hides what it is, or the program that PLINTH_OLD names."""
        old = os.environ.get("PLINTH_OLD")
        north = Location("north", new_cluster(single=True))
        south = Location("south", new_cluster(single=True, **({"program": old} if old else {})), hides_plinth=not old)
        for location, other in (north, south), (south, None):
            location.start(other)
            location.create()
        denied = {"Effect": "Deny", "Principal": "*", "Action": "s3:PutObject", "Resource": f"arn:aws:s3:::{BUCKET}/refused*"}
        south.s3.put_bucket_policy(Bucket=BUCKET, Policy=json.dumps({"Version": "2012-10-17", "Statement": [denied]}))
        north.put("before-the-rule")
        north.replicate_to(south)
        north.s3.delete_object(Bucket=BUCKET, Key="before-the-rule")
        for key in "refused", "refused-and-deleted":
            north.put(key, bytes(2 * MIB))
        north.s3.delete_object(Bucket=BUCKET, Key="refused-and-deleted")
        keys = write_every_kind(north)
        churn(north, random.Random(4), 2)
        north.settle()
        assert sorted(row["key"] for row in north.show()["failed"]) == ["refused", "refused-and-deleted"]
        change_every_kind(north)
        south.s3.delete_bucket_policy(Bucket=BUCKET)
        north.cluster.command("replication", "retry", BUCKET)
        north.settle()
        assert [row["key"] for row in north.show()["failed"]] == ["refused-and-deleted"], "it would come back to life"
        north.cluster.command("replication", "retry", BUCKET, "--give-up")
        before = south.versions()
        north.cluster.command("replication", "resync", BUCKET)
        north.settle()
        assert south.versions() == before and north.cluster.command("replication", "list")["items"][0]["failed"] == 1
        for key in [*keys, "refused"]:
            assert north.describe(key) == south.describe(key), key
        hot = ([row for row in one.versions() if row[0].startswith("hot/") and row[3]] for one in (north, south))
        here, there = ([(key, latest, etag) for key, _, latest, etag, _ in rows] for rows in hot)
        assert here == there
