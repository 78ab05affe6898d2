"""Shards that move between sets of metadata nodes, on real processes: under load and kills, by command and by themselves."""

import os

import pytest

import wire
from faults import FaultTest
from load import BUCKET, Load
from polling import until, watch
from test_splits import ACKS_MIN, SmallCluster, assert_has, await_ok, fill, refusal, s3_of, shards_of


def add_second_set(cluster):
    nodes = [cluster.join(f"m{number}", "meta") for number in (4, 5, 6)]
    for node in nodes:
        cluster.command("raft", "add", node.name, "--set", 2)
    return nodes


def at_rest(cluster):
    def is_over(shard):
        return shard["leader"] and shard["moves_to"] is None and shard["splits_into"] is None and shard["trimmed_rows"] is None
    return watch(lambda: shards_of(cluster), lambda shards: all(map(is_over, shards)), "all moves have ended", 90)


def holders(cluster, group):
    return [node.name for node in cluster.of_role("meta") if (node.meta_folder / "groups" / str(group)).exists()]


@pytest.mark.seconds(60)
class TestMovesUnderKills(FaultTest):
    client = "plinth shard move, and kill -9"

    def test_nothing_acknowledged_is_lost_and_every_count_is_right(self):
        cluster = self.cluster
        first, second = cluster.of_role("meta"), add_second_set(cluster)
        with Load(cluster) as load:
            assert load.wait_for_acks(ACKS_MIN), f"no load: {load.problems()}"
            group = max(shards_of(cluster), key=lambda shard: shard["objects"])["group"]
            for to, victims in [(2, second[:1]), (1, second[1:2]), (2, first[:1]), (1, cluster.nodes), (2, [])]:
                cluster.command("shard", "move", group, "--to", to)
                assert load.wait_for_acks(ACKS_MIN), f"no load: {load.problems()}"
                for node in victims:
                    node.kill()
                cluster.start(victims)
                assert next(shard["set"] for shard in at_rest(cluster) if shard["group"] == group) == to
                await_ok(cluster)
            cluster.command("shard", "split", group, "--wait")
            assert load.wait_for_acks(ACKS_MIN), f"no load after the last move: {load.problems()}"
        self.assert_holds(load.problems())
        self.assert_holds(load.check_everything()[0])
        until(lambda: holders(cluster, group) == ["m4", "m5", "m6"], "the first set has dropped its replicas")
        assert sum(shard["objects"] for shard in at_rest(cluster)) == len(s3_of(cluster).keys(BUCKET, "", 1000))
        stripes = cluster.command("census", "run", "--wait")["stripes"]
        assert stripes["whole"] and not stripes["lost"], stripes


@pytest.mark.seconds(40)
class TestTwoSets(SmallCluster):
    client = "sets of metadata nodes"

    def cut_in_two(self):
        """Returns the contents of a bucket whose keys from `e` on are on the second set, and that set's nodes."""
        cluster = self.cluster
        cluster.start(cluster.nodes)
        contents, second = fill(self.s3, "tables", "abcdefgh"), add_second_set(cluster)
        self.moved = cluster.command("shard", "split", "--bucket", "tables", "--key", "e", "--wait")["new_group"]
        assert cluster.command("shard", "move", self.moved, "--to", 2, "--wait")["moved"]
        return contents, second

    def test_mistakes_change_nothing_and_status_tells_what_a_set_without_a_majority_stops(self):
        cluster, s3 = self.cluster, self.s3
        contents, second = self.cut_in_two()
        for words, said in [
            (["shard", "move", "g99", "--to", 2], "is no shard"),
            (["shard", "move", 0, "--to", 2], "is no shard"),
            (["shard", "move", 1, "--to", 3], "there is no set 3"),
            (["shard", "move", 1, "--to", 0], "from 1 to 64"),
            (["shard", "move", 1], "--to"),
            (["raft", "add", "m4"], "m4 belongs to set 2"),
            (["raft", "add", "m1", "--set", 2], "m1 belongs to set 1"),
            (["raft", "add", "s1", "--set", 2], "meta role"),
            (["node", "remove", "m4"], "raft remove m4"),
        ]:
            assert said in refusal(cluster, *words), words
        for words in (["split", "g99"], ["move", "g99", "--to", 2]):
            cluster.command("shard", *words, wanted=5)
        sets = cluster.command("shard", "list")["sets"]
        assert [(it["nodes"], it["objects"]) for it in sets] == [(["m1", "m2", "m3"], 4), (["m4", "m5", "m6"], 4)]
        await_ok(cluster)

        def status():
            return cluster.offline("--profile", cluster.profile, "status")[1]

        def says(text):
            return lambda: any(text in reason["text"] for reason in status()["reasons"])
        second[0].kill()
        until(says("5 of 6 metadata nodes take part; 0 more may be lost"), "status misses the node")
        assert_has(s3, "tables", contents)
        second[1].kill()
        until(says("objects in some buckets can't be read"), "status misses the shard")
        assert s3.get_or_none("tables", "a") == contents["a"]
        second[2].kill()
        code, answer = cluster.offline("raft", "recover", "--config", second[2].config, "--confirm", "plinth")
        assert code == 0 and [group["group"] for group in answer["groups"]] == [self.moved], answer
        cluster.start(second[2:])
        until(lambda: cluster.command("shard", "list")["sets"][1]["nodes"] == ["m6"], "the map has the recovery")
        until(says("set 2 can't tolerate the loss of any"), "status asks for more nodes")
        assert_has(s3, "tables", contents)

    def test_an_account_quota_counts_both_sets(self):
        cluster, s3 = self.cluster, self.s3
        self.cut_in_two()
        cluster.command("quota", "set", "--account", "root", "--objects", 8)

        def is_refused(key):
            try:
                s3.put("tables", key, b"x")
            except wire.Refused as refused:
                return refused.code == "QuotaExceeded"
            s3.delete("tables", key)
            return False
        until(lambda: is_refused("b2") and is_refused("z2"), "each set knows the objects of the other")
        s3.delete("tables", "h")
        until(lambda: not is_refused("b2"), "the room that one set frees reaches the other")

    def test_a_disk_is_emptied_and_a_stopped_cluster_is_counted(self):
        cluster, s3 = self.cluster, self.s3
        contents, second = self.cut_in_two()
        contents |= {key: os.urandom(300_000) for key in "by"}
        for key in "by":
            s3.put("tables", key, contents[key])
        cluster.join("s4", "storage")
        until(lambda: len(cluster.command("disk", "list")["items"]) == 4, "the new disk is known")
        cluster.command("node", "drain", "s1")
        until(lambda: cluster.command("disk", "show", "s1/d0")["state"] == "RETIRED", "the disk is empty", 120)
        cluster.node("s1").stop()
        assert_has(s3, "tables", contents)
        disks = [cluster.command("disk", "show", f"s{number}/d0")["path"] for number in (2, 3, 4)]
        for role in ("gateway", "storage", "meta"):
            for node in cluster.of_role(role):
                if node.is_running():
                    node.stop()
        files = [cluster.folder / name for name in ("first", "second", "d2", "d3", "d4")]
        folders = [(cluster.node("m1").meta_folder, "--stripes"), (second[0].meta_folder, "--stripes")]
        for (folder, option), file in zip(folders + [(disk, "--fragments") for disk in disks], files, strict=True):
            code, answer = cluster.offline("fsck", folder, option, file)
            assert code == 0, answer
        code, answer = cluster.offline("census", "compare", "--stripes", files[0], *files[2:])
        assert code != 0 and "one metadata node of set 2" in str(answer), answer
        code, answer = cluster.offline("census", "compare", "--stripes", files[0], "--stripes", files[1], *files[2:])
        assert code == 0 and answer["whole"] and answer["stripes"]["whole"] == 6, answer

    def test_a_new_set_takes_its_share_by_itself(self):
        cluster, s3 = self.cluster, self.s3
        for node in cluster.of_role("meta"):
            node.settings["PLINTH__META__BALANCE_BYTES"] = "1"
        cluster.start(cluster.nodes)
        contents = fill(s3, "tables", [f"part-{number:02}" for number in range(40)])
        for number in (10, 20, 30):
            cluster.command("shard", "split", "--bucket", "tables", "--key", f"part-{number}", "--wait")
        add_second_set(cluster)
        until(lambda: [it["objects"] for it in cluster.command("shard", "list")["sets"]] == [20, 20], "the sets are even", 90)
        assert_has(s3, "tables", contents)
