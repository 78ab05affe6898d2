"""Two clusters that replicate over a link which can be cut: order, lag, conflicts, failover and failback, plain targets."""

import datetime
import json
import random
import time

import pytest

from clients import FULL, MIB
from locations import BUCKET, to_plain, two_ways
from polling import let_pass, until

CUT_SECONDS = 600 if FULL else 6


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
        let_pass(0.02 if seconds < 10 else 0.2, "the writes have a rate")
    return acknowledged


@pytest.fixture
def locations(new_cluster):
    return two_ways(new_cluster, single=not FULL)


@pytest.mark.seconds(25)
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
        until(lambda: north.backlog()["lag_seconds"] >= CUT_SECONDS, "the lag is that of the cut", seconds=30)
        assert north.s3.head_object(Bucket=BUCKET, Key="last", VersionId=north.put("last"))["ReplicationStatus"] == "PENDING"
        until(lambda: "R731" in north.warnings(), "status tells of the lag")
        lags = lambda: [lag for node in north.cluster.nodes for lag in node.metric("plinth_replication_lag_seconds")]  # noqa: E731
        until(lambda: max(lags(), default=0) > 0, "a metric tells of the lag")
        for location in locations:
            location.link.heal()
        for location in locations:
            location.settle()
            assert location.show()["failed"] == []
            until(lambda location=location: not location.warnings() & {"R731", "R732"}, "status is quiet again")
        # The ETags of SSE-KMS are keyed by each cluster's own keys.
        here, there = ([row for row in one.versions() if not row[0].startswith("kms")] for one in locations)
        assert here == there and len(here) > 10
        print(f"after a cut of {CUT_SECONDS} s both locations have the same {len(here)} versions")
        for key in [*keys, "existing"]:
            assert north.describe(key) == south.describe(key), key
        assert north.describe("large")[2] and south.describe("large")[3][3] == "ON"

    def test_a_lost_location_loses_only_its_lag_and_is_fenced_until_the_failback(self, locations):
        north, south = locations
        north.replicate_to(south)
        rng = random.Random(3)
        acknowledged = churn(north, rng, 3)
        until(south.versions, "replication has begun")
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
        south.cluster.command("replication", "failback", BUCKET, "--to", "nroth", wanted=6)
        south.cluster.command("replication", "failback", BUCKET, "--to", "north")
        assert not south.takes_writes() and {row[1] for row in at_south} <= {row[1] for row in north.versions()}
        until(north.takes_writes, "the writes are back")
        north.cluster.command("replication", "retry", BUCKET)
        north.settle()
        assert north.versions() == south.versions() and north.show()["failed"] == []
        assert "Contents" not in south.s3.list_objects_v2(Bucket=BUCKET, Prefix="deleted-later")

    def test_an_endpoint_that_knows_no_replicas_gets_conditional_writes_in_order(self, new_cluster):
        north, south = to_plain(new_cluster)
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
