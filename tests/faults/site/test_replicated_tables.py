"""Tables in replicas: a commit never arrives without its files, also over a slow link, across shards and at a failover."""

import json

import pytest

from locations import BUCKET, to_plain, two_ways
from polling import let_pass, until
from replicated_tables import LARGE_BYTES, SLOW_LINK, Table, append_overwrite_and_vacuum


def split(location, key):
    location.cluster.command("shard", "split", "--bucket", BUCKET, "--key", key, "--wait")


@pytest.mark.seconds(30)
class TestReplicatedTables:
    client = "Tables in replicas"

    def test_a_table_is_whole_behind_a_slow_link_and_after_a_failover(self, new_cluster):
        north, south = two_ways(new_cluster, SLOW_LINK, single=True)
        north.replicate_to(south)
        # Between t/_delta_log/ and t/part-.
        split(north, "t/a")
        source, replica = Table.at(north, "t"), Table.at(south, "t")
        # This split hands the file that is on its way to a new shard.
        append_overwrite_and_vacuum(source, replica, lambda: split(north, "t/b"))

        version = replica.whole_version()
        source.write(4, 4 * LARGE_BYTES)
        let_pass(2, "a commit that is not held back arrives meanwhile")
        north.cluster.kill_all()
        south.cluster.command("replication", "failover", BUCKET)
        assert (replica.whole_version(), replica.numbers()) == (version, [3])
        replica.write(5)

        north.cluster.start(north.cluster.nodes)
        until(lambda: north.show()["standby"], "the old primary learns of the failover")
        north.settle()
        left_over = f"t/_delta_log/{version + 1:020}.json"
        assert left_over in [row["key"] for row in north.show()["failed"]]
        assert north.cluster.command("replication", "retry", BUCKET)["left_over_commits"] == 1
        assert left_over in [row["key"] for row in north.show()["failed"]]
        assert len(south.histories(left_over)[left_over]) == 1 and replica.numbers() == [3, 5]

    def test_a_failed_file_holds_only_its_table_and_a_rewritten_key_makes_no_circle(self, new_cluster):
        north, south = to_plain(new_cluster)
        north.replicate_to(south)
        split(north, "b/a")

        def refuse(*tables):
            keys = [f"arn:aws:s3:::{BUCKET}/{table}/part*" for table in tables]
            denied = {"Effect": "Deny", "Principal": "*", "Action": "s3:PutObject", "Resource": keys}
            south.s3.put_bucket_policy(Bucket=BUCKET, Policy=json.dumps({"Version": "2012-10-17", "Statement": [denied]}))

        def held():
            return {row["table"]: row["key"] for row in north.show()["held_tables"]}

        refuse("b", "c")
        (a, b, c), (a_there, b_there, c_there) = ([Table.at(one, name) for name in "abc"] for one in (north, south))
        for number in range(3):
            for table in b, c, a:
                table.write(number)
            north.s3.delete_object(Bucket=BUCKET, Key="a/_SUCCESS")
            north.put("a/_SUCCESS", b"%d" % number)
        a_there.follow(a)
        until(lambda: north.backlog()["pending"] == 6, north.show)
        assert south.describe("a/_SUCCESS")[0] == b"2"
        assert [etag for *_, etag in south.histories("a/_SUCCESS")["a/_SUCCESS"] if etag] == [
            etag for *_, etag in north.histories("a/_SUCCESS")["a/_SUCCESS"] if etag
        ]
        assert set(held()) == {"b/", "c/"} and held()["b/"].startswith("b/part-")
        assert (b_there.keys(), c_there.keys(), north.backlog()["held"]) == (set(), set(), 6)
        assert north.backlog()["lag_seconds"] > 0

        refuse("c")
        north.cluster.command("replication", "retry", BUCKET)
        b_there.follow(b)
        until(lambda: (north.backlog()["pending"], north.backlog()["failed"]) == (3, 3), north.show)
        assert c_there.keys() == set()
        given_up = north.cluster.command("replication", "retry", BUCKET, "--give-up")
        assert [row["table"] for row in given_up["broken_tables"]] == ["c/"]
        north.settle()
        assert c_there.keys() == c.keys("_delta_log/")
