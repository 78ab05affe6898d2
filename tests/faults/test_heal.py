"""Disks that are lost for good, or emptied by order: what they held is on others then, whoever dies meanwhile, and two more
nodes may be lost."""

import os
import shutil
import time

import pytest

import wire
from cluster import ClusterError
from faults import FaultTest, takes_minutes
from load import BUCKET, MIB, Load, body, digest

OBJECTS = int(os.environ.get("PLINTH_HEAL_OBJECTS", "400"))
SIZES = [100, 4096, 4097, 20_000, 65_492, 200_000, 600_000, MIB]
# From the loss to the first word of it, and to the end of the repair.
TOLD_SECONDS_MAX = 15
HEALED_SECONDS_MAX = 120
# From the end of a node's process to the state DOWN.
DOWN_SECONDS_MAX = 60


class HealTest(FaultTest):
    """A cluster with objects of many sizes, all of which must be read with two storage nodes gone."""

    def put_objects(self):
        s3 = wire.S3(self.cluster.endpoint, self.cluster.access_key, self.cluster.secret_key)
        s3.make_bucket("heal")
        objects = {f"o/{index:05}": body("heal", index, SIZES[index % len(SIZES)]) for index in range(OBJECTS)}
        for key, content in objects.items():
            s3.put("heal", key, content)
        return s3, objects

    def read_without(self, names, s3, objects, load):
        for name in names:
            self.cluster.node(name).kill()
        for key, content in objects.items():
            assert digest(s3.get("heal", key)) == digest(content), f"{key} without {names}"
        problems, count = load.check_everything()
        print(f"    {count} keys of the load read back", flush=True)
        self.assert_holds(problems)

    def wait_for(self, holds, seconds, what):
        deadline = time.monotonic() + seconds
        while True:
            status = self.cluster.command("status")
            if holds(status):
                return status
            if time.monotonic() > deadline:
                pytest.fail(f"not within {seconds} s: {what}; status: {status}")
            time.sleep(0.2)

    def lose_disk(self, name):
        """The node runs on with an empty folder where its disk was."""
        node = self.cluster.node(name)
        node.kill()
        for path in (node.folder / "d0").iterdir():
            shutil.rmtree(path) if path.is_dir() else path.unlink()
        node.start()


class TestLostDisk(HealTest):
    client = "a disk lost for good, and then two more nodes"

    def test_what_it_held_is_rebuilt_and_two_more_losses_are_survived(self):
        s3, objects = self.put_objects()
        with Load(self.cluster) as load:
            self.lose_disk("s1")
            lost = time.monotonic()
            self.wait_for(lambda status: "D201" in codes(status), TOLD_SECONDS_MAX, "the loss is told")
            print(f"    told after {time.monotonic() - lost:.1f} s", flush=True)
            print(f"    {self.cluster.command('disk', 'replace', 's1/d0')['message']}", flush=True)
            owed = self.wait_for(lambda status: status["owed_stripes"] > 0, TOLD_SECONDS_MAX, "the repair has begun")
            # Whoever repairs, and whoever decides, may die: it only takes longer.
            for victim in (self.cluster.node("g1"), self.cluster.leader_of(BUCKET)):
                victim.kill()
                victim.start()
                self.cluster.wait_ready([victim])
        self.assert_holds(load.problems())
        self.wait_for(is_whole, HEALED_SECONDS_MAX, "everything is rebuilt")
        print(f"    {owed['owed_stripes']} stripes owed a fragment; whole after {time.monotonic() - lost:.1f} s", flush=True)
        durability = self.cluster.command("durability")
        assert durability["new_disk_seconds"], f"five disks are left for code 3+2: {durability}"
        assert all(loss["nines"] > 5 for loss in durability["items"]), durability
        self.read_without(["s2", "s3"], s3, objects, load)


class TestDrainedNode(HealTest):
    client = "a node emptied and removed, and then two more nodes lost"

    def test_a_node_is_emptied_under_load_and_removed(self):
        s3, objects = self.put_objects()
        assert self.cluster.command("node", "stop-check", "s1", "s2")["safe_to_stop"]
        three = self.cluster.command("node", "stop-check", "s1", "s2", "s3", wanted=8)
        assert set(three["stops"]) == {"reads", "writes"}, three
        wipe = ("disk", "wipe", "s1/d0", "--confirm", "s1/d0")
        assert "would lose a fragment" in str(self.cluster.command(*wipe, wanted=6))
        with Load(self.cluster) as load:
            began = time.monotonic()
            print(f"    {self.cluster.command('node', 'drain', 's1')['message']}", flush=True)
            # Whoever copies, whoever decides, and the node itself may die: it only takes longer.
            for victim in (self.cluster.node("g1"), self.cluster.leader_of(BUCKET), self.cluster.node("s1")):
                victim.kill()
                victim.start()
                self.cluster.wait_ready([victim])
            self.wait_for(lambda _: self.state_of("s1/d0") == "RETIRED", HEALED_SECONDS_MAX, "the disk is retired")
            print(f"    emptied after {time.monotonic() - began:.1f} s", flush=True)
        self.assert_holds(load.problems())
        assert self.cluster.command(*wipe)["wiped"]
        assert not list((self.cluster.node("s1").folder / "d0").iterdir())
        assert "is not there" in str(self.cluster.command(*wipe, wanted=5))
        refused = self.cluster.command("node", "remove", "s1", wanted=6)
        assert "still runs" in str(refused), refused
        self.cluster.node("s1").kill()
        self.wait_for(lambda _: self.state_of("s1", "node") == "DOWN", DOWN_SECONDS_MAX, "the node is down")
        print(f"    {self.cluster.command('node', 'remove', 's1')['message']}", flush=True)
        status = self.wait_for(lambda status: status["health"] == "OK", HEALED_SECONDS_MAX, "all is well without it")
        assert (status["storage"], status["disks"]) == (5, 5), status
        self.read_without(["s2", "s3"], s3, objects, load)

    def state_of(self, name, kind="disk"):
        return next(item["state"] for item in self.cluster.command(kind, "list")["items"] if item["name"] == name)


@takes_minutes
class TestThreeLossesInTurn(HealTest):
    client = "three disks lost one after the other"

    def test_repair_between_them_loses_nothing(self):
        s3, objects = self.put_objects()
        with Load(self.cluster) as load:
            for name in ("s1", "s2", "s3"):
                began = time.monotonic()
                self.lose_disk(name)
                self.wait_for(lambda status: "D201" in codes(status), TOLD_SECONDS_MAX, "the loss is told")
                # The disk in its place first: five nodes are as many as a stripe has fragments.
                self.cluster.command("disk", "add", "--create", name, self.cluster.node(name).folder / "new")
                self.cluster.command("disk", "replace", f"{name}/d0")
                self.wait_for(is_whole, HEALED_SECONDS_MAX, f"what {name} held is rebuilt")
                print(f"    {name}: whole after {time.monotonic() - began:.1f} s", flush=True)
        self.assert_holds(load.problems())
        self.read_without(["s4", "s5"], s3, objects, load)


@takes_minutes
class TestGrownCluster(HealTest):
    client = "three nodes added, data moved to them, and then two nodes lost"

    def test_new_nodes_get_their_share(self):
        gateway = self.cluster.node("g1")
        gateway.stop()
        gateway.settings["PLINTH__GATEWAY__DEFERRED_DELETE_SECONDS"] = "2"
        self.cluster.start([gateway])
        s3, objects = self.put_objects()
        with Load(self.cluster) as load:
            for name in ("s7", "s8", "s9"):
                self.cluster.join(name, "storage")
            self.cluster.command("layout", "apply")
            rounds = 0
            while self.rebalance():
                rounds += 1
        self.assert_holds(load.problems())
        self.wait_for(is_whole, HEALED_SECONDS_MAX, "everything is in its place")
        used = {disk["name"]: disk["used_bytes"] for disk in self.cluster.command("disk", "list")["items"]}
        print(f"    after {rounds} rounds: {used}", flush=True)
        assert rounds > 0
        self.read_without(["s7", "s2"], s3, objects, load)

    def rebalance(self):
        """Orders a round once the last one has ended; returns whether there was anything to do."""
        deadline = time.monotonic() + HEALED_SECONDS_MAX
        while True:
            try:
                return "nothing was changed" not in self.cluster.command("layout", "rebalance")["message"]
            except ClusterError as refused:
                if time.monotonic() > deadline:
                    pytest.fail(f"a round has not ended: {refused}")
                time.sleep(0.2)


def codes(status):
    return {reason["code"] for reason in status["reasons"]}


def is_whole(status):
    """Nothing is owed, and no shard looks for more."""
    return status["owed_stripes"] == 0 and not codes(status) & {"R301", "R302", "R303", "R304"}
