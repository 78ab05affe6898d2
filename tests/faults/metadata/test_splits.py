"""Shards that split on real processes: under load and kills, by command and by size, and with voters that come and go."""

import os
import subprocess

import pytest

import wire
from cluster import SEGMENT_MIB
from faults import FaultTest
from load import BUCKET, Load
from polling import until, watch
from splitter import Splitter

ACKS_MIN = 50


def s3_of(cluster):
    return wire.S3(cluster.endpoint, cluster.access_key, cluster.secret_key)


def shards_of(cluster):
    return cluster.command("shard", "list")["items"]


def settled(cluster):
    def is_over(shard):
        return shard["leader"] and shard["trimmed_rows"] is None and shard["splits_into"] is None
    return watch(lambda: shards_of(cluster), lambda shards: all(map(is_over, shards)), "all splits have ended", 60)


def await_ok(cluster):
    # The exit code is 0 whatever the health.
    until(lambda: cluster.offline("--profile", cluster.profile, "status")[1].get("health") == "OK", "the cluster is OK", 60)


def refusal(cluster, *words):
    done = subprocess.run([cluster.plinth, "--profile", cluster.profile, *map(str, words)], capture_output=True, text=True, timeout=60)
    assert done.returncode != 0, done.stdout
    return done.stderr


def fill(s3, bucket, keys):
    s3.make_bucket(bucket)
    contents = {key: os.urandom(100 if number % 2 else 20_000) for number, key in enumerate(keys)}
    for key, content in contents.items():
        s3.put(bucket, key, content)
    return contents


def assert_has(s3, bucket, contents):
    assert s3.keys(bucket, "", 7) == sorted(contents)
    assert all(s3.get_or_none(bucket, key) == content for key, content in contents.items())


@pytest.mark.seconds(60)
class TestSplitsUnderKills(FaultTest):
    client = "a split every second, and kill -9"

    def test_nothing_acknowledged_is_lost_and_every_count_is_right(self):
        cluster = self.cluster
        with Load(cluster) as load, Splitter(cluster.plinth, cluster.profile, 1) as splitter:
            for victims in [*([node] for node in cluster.of_role("meta")), cluster.nodes]:
                before = splitter.splits
                until(lambda before=before: splitter.splits > before, "a shard is split", 60)
                assert load.wait_for_acks(ACKS_MIN), f"no load: {load.problems()}"
                for node in victims:
                    node.kill()
                if len(victims) == 1:
                    # The voter misses a split, and makes its replica of the new shard afterwards.
                    before = splitter.splits
                    until(lambda before=before: splitter.splits > before, "a shard is split without one voter", 60)
                cluster.start(victims)
            assert load.wait_for_acks(ACKS_MIN), f"no load after the last fault: {load.problems()}"
        self.assert_holds(load.problems())
        self.assert_holds(load.check_everything()[0])
        shards, keys = settled(cluster), s3_of(cluster).keys(BUCKET, "", 1000)
        bucket = next(row for row in cluster.command("bucket", "list")["items"] if row["name"] == BUCKET)
        assert len(bucket["shards"]) > 7
        assert bucket["objects"] == sum(shard["objects"] for shard in shards) == len(keys)
        await_ok(cluster)
        stripes = cluster.command("census", "run", "--wait")["stripes"]
        assert stripes["whole"] and not stripes["lost"], stripes


class SmallCluster(FaultTest):
    @pytest.fixture(autouse=True)
    def cluster_of_its_own(self, new_cluster):
        self.cluster = new_cluster(storage=3, options=["--segment-mib", SEGMENT_MIB])
        self.s3 = s3_of(self.cluster)


@pytest.mark.seconds(40)
class TestSplitting(SmallCluster):
    client = "plinth shard split"

    def test_an_operator_splits_at_a_key_and_in_the_middle_and_mistakes_change_nothing(self):
        cluster, s3 = self.cluster, self.s3
        cluster.start(cluster.nodes)
        contents, before = fill(s3, "tables", [f"part-{number:02}" for number in range(20)]), len(shards_of(cluster))
        s3.request("PUT", "/commits", headers={"x-plinth-bucket-scope": "atomic"})
        first = cluster.command("shard", "split", "--bucket", "tables", "--key", "part-10", "--wait")
        assert (first["bucket"], first["key"], first["trimmed"]) == ("tables", "part-10", True)
        assert cluster.command("shard", "split", f"g{first['new_group']}", "--wait")["key"] == "part-15"
        for words, said in [
            (["--bucket", "tables", "--key", "part-10"], "begins there"),
            (["--bucket", "commits", "--key", "m"], "is atomic"),
            (["--bucket", "nothing"], "no bucket nothing"),
            (["--bucket", "tables", "--key", "k" * 1025], "longer than any key"),
            (["g99"], "is no shard"),
            (["0"], "is no shard"),
            (["tables"], "such as g1"),
            ([1, "--key", "m"], "--key"),
        ]:
            assert said in refusal(cluster, "shard", "split", *words), words
        shards = [shard for shard in settled(cluster) if shard["objects"]]
        assert [(shard["first_key"], shard["objects"]) for shard in shards] == [("", 10), ("part-10", 5), ("part-15", 5)]
        assert len(shards_of(cluster)) == before + 2
        assert_has(s3, "tables", contents)
        leader = cluster.leader_of_group(0)
        until(lambda: leader.metric("plinth_shards", state="settled") == [before + 2], "the metrics count the shards", 60)

    def test_a_shard_splits_by_itself_until_its_parts_are_small_enough(self):
        cluster, s3 = self.cluster, self.s3
        for node in cluster.of_role("meta"):
            # About 30 objects.
            node.settings["PLINTH__META__SPLIT_BYTES"] = "13200"
        cluster.start(cluster.nodes)
        contents = fill(s3, "tables", [f"part-{number:02}" for number in range(50)])
        until(lambda: [shard["objects"] for shard in settled(cluster) if shard["objects"]] == [25, 25], "the shard is halved", 60)
        assert_has(s3, "tables", contents)


@pytest.mark.seconds(40)
class TestVoters(SmallCluster):
    client = "voters of shards that have split"

    def test_a_new_voter_gets_every_shard_and_one_voter_recovers_them_all(self):
        cluster, s3 = self.cluster, self.s3
        cluster.start(cluster.nodes)
        contents = fill(s3, "tables", "abcdefgh")
        cluster.command("shard", "split", "--bucket", "tables", "--key", "c")
        new = cluster.join("m4", "meta")
        cluster.command("raft", "add", "m4")
        cluster.command("raft", "remove", "m1")
        cluster.command("shard", "split", "--bucket", "tables", "--key", "f", "--wait")
        assert {tuple(shard["voters"]) for shard in settled(cluster)} == {("m2", "m3", "m4")}
        groups = len(shards_of(cluster)) + 1

        def is_in_step():
            rows = cluster.command("raft", "status")["items"]
            last = {row["group"]: max(other["applied"] for other in rows if other["group"] == row["group"]) for row in rows}
            return sum(row["node"] == "m4" and row["applied"] == last[row["group"]] for row in rows) == groups
        until(is_in_step, "the new voter has applied everything")
        until(lambda: list(new.meta_folder.glob("groups/0/**/*.sst")), "the new voter has flushed a map")
        name = cluster.command("status")["cluster"]
        for node in cluster.of_role("meta"):
            node.kill()
        code, answer = cluster.offline("raft", "recover", "--config", new.config, "--confirm", name)
        assert code == 0, answer
        cluster.start([new])
        until(cluster.node("g1").is_ready, "the gateway finds the voter")
        assert_has(s3, "tables", contents)
