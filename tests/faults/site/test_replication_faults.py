"""Replication while processes are killed, objects can't be sent, a target forgets versions, and tenants reach for more."""

import contextlib
import itertools
import json
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import wire
from clients import FULL, MIB
from locations import BUCKET, to_plain, two_ways
from polling import until
from test_sets import add_second_set

STUCK_KEYS = 5000 if FULL else 1600
KILLS = 12 if FULL else 2
long_only = pytest.mark.skipif(not FULL, reason="takes minutes: make faults PLINTH_FULL=1")


def put_all(location, keys, body):
    def put(some):
        with location.connect() as s3:
            for key in some:
                s3.put(BUCKET, key, body)

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(put, (keys[first::8] for first in range(8))))


def write_until(stop, location, seed):
    """Overwrites and deletes a few keys, whether the cluster runs or not. Returns the versions that were acknowledged."""
    rng, acknowledged = random.Random(seed), set()
    with location.connect(attempts=1) as s3:
        while not stop.wait(0.01):
            key, chance = f"hot/{rng.randrange(12)}", rng.random()
            with contextlib.suppress(wire.Refused, wire.Unknown):
                if chance < 0.3:
                    acknowledged.add(s3.request("DELETE", f"/{BUCKET}/{key}")[1]["x-amz-version-id"])
                elif chance < 0.31:
                    s3.put_parts(BUCKET, key, [rng.randbytes(5 * MIB), b"end"])
                else:
                    body = rng.randbytes(2 * MIB if chance < 0.34 else rng.choice([16, 50_000]))
                    acknowledged.add(s3.put(BUCKET, key, body)["x-amz-version-id"])
    return acknowledged


def write_and_kill(writers, victims):
    """Kills each of the groups of nodes in turn while versions are on their way. Returns those that were acknowledged."""
    stop, source = threading.Event(), writers[0]
    with ThreadPoolExecutor(4) as pool:
        running = [pool.submit(write_until, stop, location, seed) for seed, location in enumerate(writers)]
        try:
            for cluster, nodes in itertools.islice(itertools.cycle(victims), KILLS):
                goal = source.backlog()["done"] + 20
                until(lambda goal=goal: (now := source.backlog())["done"] >= goal and now["pending"], "versions are on their way")
                for node in nodes:
                    node.kill()
                cluster.start(nodes)
        finally:
            stop.set()
    return set().union(*(writer.result() for writer in running))


def ids(histories):
    return {version for history in histories.values() for version, _, _ in history}


@pytest.mark.seconds(20)
class TestReplicationFaults:
    client = "Replication under faults"

    def test_no_number_of_keys_that_the_target_does_not_take_stops_another_key(self, new_cluster):
        north, south = two_ways(new_cluster, single=True)
        north.replicate_to(south)
        south.link.unavailable = "bad/.*"
        put_all(north, [f"bad/{number}" for number in range(STUCK_KEYS)], b"")
        north.put("bad/last")
        north.s3.delete_object(Bucket=BUCKET, Key="bad/0")
        north.put("good", b"v")
        until(lambda: south.histories("good"), "the key behind them arrives")
        until(lambda: north.backlog()["deferred"] == STUCK_KEYS + 2, "the others are deferred")
        assert not south.histories("bad/"), "a delete marker has overtaken the version that it hides"
        # A connection that the target has closed while it was idle may be the last reason.
        until(lambda: any("503" in row["reason"] for row in north.show()["deferred"]), "operators see the reason")
        backlog = north.backlog()
        assert backlog["lag_seconds"] > 0 and backlog["failed"] == 0 and backlog["error"]
        if FULL:
            north.cluster.kill_all()
            south.link.unavailable = "bad/[0-9]*"
            north.cluster.start(north.cluster.nodes)
            until(lambda: south.histories("bad/last"), "the last of the deferred keys gets its turn")
        south.link.unavailable = None
        north.settle()
        assert north.histories() == south.histories() and north.backlog()["error"] is None

    def test_a_backlog_arrives_whole_and_in_order_after_a_split_and_a_move(self, new_cluster):
        north, south = two_ways(new_cluster, single=True)
        north.replicate_to(south)
        south.link.is_cut = True
        acknowledged = {north.put(key, bytes(size)) for size in (1, 50_000) for key in "abxy"}
        add_second_set(north.cluster)
        right = north.cluster.command("shard", "split", "--bucket", BUCKET, "--key", "m", "--wait")["new_group"]
        acknowledged |= {north.put(key, b"split") for key in "ax"}
        assert north.cluster.command("shard", "move", right, "--to", 2, "--wait")["moved"]
        acknowledged |= {north.s3.delete_object(Bucket=BUCKET, Key=key)["VersionId"] for key in "by"}
        until(lambda: north.backlog()["pending"] == len(acknowledged), "each version is pending once")
        south.link.heal()
        north.settle()
        assert north.histories() == south.histories() and ids(south.histories()) == acknowledged

    @long_only
    def test_no_number_of_objects_that_can_not_be_read_stops_another_key(self, new_cluster):
        north, south = two_ways(new_cluster)
        north.replicate_to(south)
        south.link.is_cut = True
        put_all(north, [f"stored/{number}" for number in range(1500)], bytes(70_000))
        north.put("inline", b"v")
        for node in north.cluster.of_role("storage") + north.cluster.of_role("gateway"):
            node.kill()
        south.link.heal()
        north.cluster.of_role("gateway")[0].start()
        until(lambda: south.histories("inline"), "the object that needs no storage node arrives", seconds=600)
        north.cluster.start(north.cluster.of_role("storage"))
        north.settle()
        assert north.histories() == south.histories()

    def test_both_locations_end_with_the_same_versions_although_each_is_killed_while_both_write(self, new_cluster):
        north, south = both = two_ways(new_cluster, "bytes_per_second_max = 20_000_000", single=not FULL)
        north.replicate_to(south)
        south.replicate_to(north)
        roles = ["gateway", "meta", "storage"] if FULL else ["all"]
        victims = [(one.cluster, one.cluster.of_role(role)) for role in roles for one in both]
        acknowledged = write_and_kill([north, north, south], victims)
        for location in both:
            location.settle()
            assert location.show()["failed"] == []
        here, there = north.histories(), south.histories()
        # Versions of one time from two locations may stand in another order behind the latest, a tick apart.
        near, far = (
            {key: (rows[0][0], {(version, etag) for version, _, etag in rows}) for key, rows in one.items()} for one in (here, there)
        )
        assert near == far and acknowledged <= ids(here)
        with north.connect() as near, south.connect() as far:
            for key in here:
                assert near.get_or_none(BUCKET, key) == far.get_or_none(BUCKET, key), key
        print(f"{KILLS} kills, {len(ids(here))} versions")

    @long_only
    def test_a_plain_target_gets_each_version_once_and_in_order_although_both_sides_are_killed(self, new_cluster):
        north, south = both = to_plain(new_cluster)
        north.replicate_to(south)
        acknowledged = write_and_kill([north, north], [(one.cluster, one.cluster.nodes) for one in both])
        north.settle()
        assert north.show()["failed"] == [] and acknowledged <= ids(north.histories())
        # A delete marker behind another one is not sent.
        here, there = (
            {key: [etag for etag, _ in itertools.groupby(row[2] for row in rows)] for key, rows in one.histories().items()}
            for one in both
        )
        objects = [sum(bool(row[2]) for rows in one.histories().values() for row in rows) for one in both]
        assert here == there and objects[0] == objects[1]
        print(f"{KILLS} kills, {objects[0]} objects")

    def test_nothing_that_is_deleted_comes_back_to_life_at_a_plain_target(self, new_cluster):
        north, south = to_plain(new_cluster)
        north.replicate_to(south)
        versions = {key: north.put(key, b"v") for key in ("expired", "expired-with-its-marker")}
        with north.connect() as s3:
            replica = f"1,{'ab' * 16},{int(time.time() - 60) * 1000 << 16},west,0,,,"
            versions["replica"] = s3.put(BUCKET, "replica", b"v", {"x-plinth-replica": replica})["x-amz-version-id"]
        for key in versions:
            north.s3.delete_object(Bucket=BUCKET, Key=key)
        north.settle()
        # As a lifecycle rule there would.
        for key, history in south.histories("expired").items():
            for version, _, etag in history:
                if etag or key.endswith("marker"):
                    south.s3.delete_object(Bucket=BUCKET, Key=key, VersionId=version)
        for key, version in versions.items():
            north.s3.put_object_tagging(Bucket=BUCKET, Key=key, VersionId=version, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
        north.settle()
        assert [row["Key"] for row in south.s3.list_objects_v2(Bucket=BUCKET).get("Contents", [])] == []
        assert sorted(row["key"] for row in north.show()["failed"]) == ["expired", "expired-with-its-marker"]

    def test_a_tenant_writes_only_the_buckets_of_its_account_and_no_faster_than_allowed(self, new_cluster):
        north, south = to_plain(new_cluster, f"bytes_per_second_max = {MIB}")
        north.cluster.command("account", "create", "guest")
        key = north.cluster.command("key", "create", "--account", "guest")
        guest = pytest.importorskip("boto3").client(
            "s3", endpoint_url=north.cluster.endpoint, region_name="us-east-1",
            aws_access_key_id=key["access_key"], aws_secret_access_key=key["secret_key"],
        )
        guest.create_bucket(Bucket="orders-of-guest", ObjectLockEnabledForBucket=True)
        principal = {"AWS": north.cluster.command("account", "show", "guest")["id"]}
        shared = {"Effect": "Allow", "Principal": principal, "Action": "s3:*", "Resource": f"arn:aws:s3:::{BUCKET}"}
        north.s3.put_bucket_policy(Bucket=BUCKET, Policy=json.dumps({"Version": "2012-10-17", "Statement": [shared]}))
        guest.get_bucket_versioning(Bucket=BUCKET)
        for bucket, target, code in [
            (BUCKET, "south", "AccessDenied"),
            ("orders-of-guest", "south", "InvalidArgument"),
            ("orders-of-guest", "127.0.0.1", "InvalidArgument"),
        ]:
            rule = {"Status": "Enabled", "Prefix": "", "Destination": {"Bucket": "arn:aws:s3:::orders-secret"}}
            configuration = {"Role": f"arn:aws:iam::000000000000:role/{target}", "Rules": [rule]}
            with pytest.raises(guest.exceptions.ClientError, match=code):
                guest.put_bucket_replication(Bucket=bucket, ReplicationConfiguration=configuration)
        north.replicate_to(south)
        began = time.monotonic()
        put_all(north, [f"small/{number}" for number in range(4)], bytes(MIB // 8))
        north.put("large", bytes(3 * MIB // 2))
        put_all(north, ["../other/key"], b"v")
        north.settle()
        assert time.monotonic() - began > 1.8
        assert [row["key"] for row in north.show()["failed"]] == ["../other/key"] and len(south.histories()) == 5
