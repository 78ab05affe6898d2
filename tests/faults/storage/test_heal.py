"""A disk is lost, the code changes, nodes come and go: every stripe is whole afterwards, whoever dies meanwhile, and two more
nodes may be lost.

PLINTH_FULL=1: 20,000 objects.
"""

import concurrent.futures
import os
import shutil
import time

import pytest

import wire
from faults import FaultTest, takes_minutes
from load import MIB, Load, body
from polling import watch

FULL = os.environ.get("PLINTH_FULL") == "1"
OBJECTS = int(os.environ.get("PLINTH_HEAL_OBJECTS", "20000" if FULL else "400"))
# Most objects are small, but too large for a row. One in so many is larger, and a few have several stripes, or parts.
SMALL = [100, 4096, 4097, 5000, 6000, 8000, 9000, 12_000, 16_000, 20_000, 65_492]
LARGER = [200_000, 600_000, MIB]
LARGER_ONE_IN = 100 if FULL else 25
LARGEST = {OBJECTS // 2 + 1: 13 * MIB}
PART_BYTES = 5 * MIB
IN_PARTS = {OBJECTS // 2 + 2: PART_BYTES + 300_000}
CONNECTIONS = 8
# Bytes a second until processes have been killed: the work must not be over by then.
SLOW_RATE = "8MiB" if FULL else "1MiB"
# From the loss to the first word of it, and to the end of the repair.
TOLD_SECONDS_MAX = 15
HEALED_SECONDS_MAX = 600 if FULL else 180


class HealTest(FaultTest):
    """A cluster with objects of many sizes, all of which must be read with two storage nodes gone."""

    def connect(self):
        return wire.S3(self.cluster.endpoint, self.cluster.access_key, self.cluster.secret_key)

    def for_all_objects(self, work):
        noise = body("heal", 0, max(LARGEST.values()) + OBJECTS)

        def share(first):
            s3 = self.connect()
            for index in range(first, OBJECTS, CONNECTIONS):
                sizes = SMALL if index % LARGER_ONE_IN else LARGER
                size = LARGEST.get(index) or IN_PARTS.get(index) or sizes[index % len(sizes)]
                work(s3, index, f"o/{index:05}", noise[index : index + size])
            s3.close()

        with concurrent.futures.ThreadPoolExecutor(CONNECTIONS) as pool:
            list(pool.map(share, range(CONNECTIONS)))

    def put_objects(self):
        def put(s3, index, key, content):
            if index in IN_PARTS:
                s3.put_parts("heal", key, [content[:PART_BYTES], content[PART_BYTES:]])
            else:
                s3.put("heal", key, content)

        self.connect().make_bucket("heal")
        self.for_all_objects(put)
        self.versions = {}

    def read_without(self, names, load):
        def get(s3, _, key, content):
            _, headers, found = s3.request("GET", f"/heal/{key}")
            if found != content:
                pytest.fail(f"{key} differs without {names}")
            version = headers["etag"], headers["last-modified"]
            assert self.versions.setdefault(key, version) == version, key

        for name in names:
            self.cluster.node(name).kill()
        self.for_all_objects(get)
        self.assert_holds(load.problems() + load.check_everything()[0])

    def wait_for(self, holds, seconds, what):
        return watch(lambda: self.cluster.command("status"), holds, what, seconds, every=0.5 if FULL else 0.2)

    def lose_disk(self, name):
        """The node runs on with an empty folder where its disk was."""
        node = self.cluster.node(name)
        node.kill()
        for path in (node.folder / "d0").iterdir():
            shutil.rmtree(path) if path.is_dir() else path.unlink()
        node.start()


@pytest.mark.seconds(200)
class TestHealing(HealTest):
    client = "a lost disk, another code, three more nodes, one node less; after each two nodes lost"

    @pytest.fixture(autouse=True)
    def cluster_of_its_own(self, new_cluster):
        self.cluster = new_cluster()
        # Each round of a rebalance lasts until the old copies are deleted.
        self.cluster.set_retention(2)
        self.cluster.start(self.cluster.nodes)

    def test_every_stripe_is_whole_after_each_whoever_is_killed(self):
        self.began = time.monotonic()
        self.put_objects()
        self.tell(f"{OBJECTS} objects written")
        self.load = load = Load(self.cluster, clients=4)
        for client in load.clients:
            # They outlast an election and the start of the only gateway.
            client.s3.attempts = 20
        with load:
            load.wait_for_answers()
            load.rest_seconds = 0.4
            for change, then_lost in [
                (self.replace_disk, ["s2", "s3"]),
                (self.change_code, ["s4", "s5"]),
                (self.add_nodes, ["s3", "s6"]),
                (self.remove_node, ["s4", "s8"]),
            ]:
                self.cluster.start([node for node in self.cluster.nodes if not node.is_running()])
                self.wait_for(lambda _: self.are_all_up(), HEALED_SECONDS_MAX, "all nodes are back")
                change()
                self.tell(f"{change.__name__}: done")
                with load.paused():
                    self.wait_for(is_whole, HEALED_SECONDS_MAX, "nothing is owed")
                    self.count()
                    self.read_without(then_lost, load)
                    self.tell(f"read back without {then_lost}")

    def replace_disk(self):
        self.cluster.restrain("job", "throttle", "repair", SLOW_RATE)
        self.lose_disk("s1")
        self.wait_for(lambda status: "D201" in codes(status), TOLD_SECONDS_MAX, "the loss is told")
        self.cluster.command("disk", "add", "--create", "s1", self.cluster.node("s1").folder / "new")
        self.cluster.command("disk", "replace", "s1/d0")
        self.kill_in_the_middle("repair", "s1")
        self.wait_for(is_whole, HEALED_SECONDS_MAX, "everything is rebuilt")
        assert sum(self.cluster.node("g1").metric("plinth_fill_in_fragments_total")) > 0, "after a start without a leader"
        durability = self.cluster.command("durability")
        assert all(loss["nines"] > 5 for loss in durability["items"]), durability

    def change_code(self):
        # The job can be slowed down only once it exists, and must not end before.
        gateway = self.cluster.node("g1")
        gateway.kill()
        self.apply("--code", "4+2", "--repack")
        self.cluster.command("job", "throttle", "repack", SLOW_RATE)
        self.cluster.start([gateway])
        self.kill_in_the_middle("repack", "s2")
        assert self.wait_for_job("repack")["progress"]["done"] > sum((LARGEST | IN_PARTS).values())

    def add_nodes(self):
        self.cluster.restrain("job", "throttle", "repair", SLOW_RATE)
        self.cluster.start([self.cluster.admit(name, "storage") for name in ("s7", "s8", "s9")])
        self.wait_for(lambda _: self.are_all_up(), HEALED_SECONDS_MAX, "the new disks are known")
        assert self.apply("--rebalance")["rounds"] > 1
        self.kill_in_the_middle("relocation", "s7")
        self.wait_for_job("rebalance")
        # A disk's size is what the file system had free when the disk was made.
        sizes = {disk["name"]: disk["size_bytes"] for disk in self.cluster.command("disk", "list")["items"]}
        rows = self.cluster.command("layout", "show")["disks"]
        shares = [row["closed_groups"] / sizes[row["disk"]] for row in rows if row["open_groups"]]
        assert len(shares) == 9 and max(shares) < 1.1 * min(shares), (rows, sizes)

    def remove_node(self):
        # A stripe that was written while a node was away or slow does not bear two more losses yet.
        with self.load.paused():
            self.wait_for(is_whole, HEALED_SECONDS_MAX, "nothing is owed")
            assert self.cluster.command("node", "stop-check", "s1", "s2")["safe_to_stop"]
        self.cluster.restrain("job", "throttle", "repair", SLOW_RATE)
        three = self.cluster.command("node", "stop-check", "s1", "s2", "s3", wanted=8)
        assert "reads" in three["stops"], three
        wipe = ("disk", "wipe", "s2/d0", "--confirm", "s2/d0")
        assert "would lose a fragment" in str(self.cluster.command(*wipe, wanted=6))
        self.apply("--drain", "s2")
        self.kill_in_the_middle("relocation", "s2", "s9")
        self.wait_for(lambda _: self.state_of("s2/d0") == "RETIRED", HEALED_SECONDS_MAX, "the disk is retired")
        node = self.cluster.node("s2")
        assert self.cluster.command(*wipe)["wiped"]
        assert not list((node.folder / "d0").iterdir())
        assert "is not there" in str(self.cluster.command(*wipe, wanted=5))
        assert "still runs" in str(self.cluster.command("node", "remove", "s2", wanted=6))
        node.stop()
        self.wait_for(lambda _: self.state_of("s2", "node") == "DOWN", HEALED_SECONDS_MAX, "the node is down")
        self.cluster.command("node", "remove", "s2")
        self.cluster.nodes.remove(node)
        assert "D208" in codes(self.cluster.command("status")), "the replaced disk is a warning until it is retired"
        self.cluster.command("disk", "retire", "s1/d0", "--confirm", "s1/d0")
        status = self.wait_for(lambda status: status["health"] == "OK", HEALED_SECONDS_MAX, "all is well without it")
        assert status["storage"] == 8, status

    def apply(self, *options):
        plan = self.cluster.command("layout", "plan", *options)
        assert self.cluster.command("layout", "apply", plan["plan"])["changed"]
        return plan["forecast"]

    def kill_in_the_middle(self, job, *storage):
        """kill -9 of storage nodes, the gateway and the leader of the system group, once a job has done some of its work."""
        victims = [self.cluster.leader_of_group(0), *map(self.cluster.node, ["g1", *storage])]
        left = []

        def has_progressed(_):
            shown = self.cluster.command("job", "show", job)
            if shown["standing"]:
                left.append(shown["left"]["count"])
                return 0 < left[-1] < max(left)
            return shown["state"] == "running" and shown["progress"] and shown["progress"]["done"] > 0

        self.wait_for(has_progressed, HEALED_SECONDS_MAX, f"{job} is under way")
        for victim in victims:
            victim.kill()
        self.cluster.start(victims)
        self.cluster.command("job", "throttle", "repair" if job == "relocation" else job, "none")
        self.tell(f"{job}: {[victim.name for victim in victims]} killed and started")

    def wait_for_job(self, job):
        self.wait_for(lambda _: self.cluster.command("job", "show", job)["result"], HEALED_SECONDS_MAX, f"{job} ends")
        shown = self.cluster.command("job", "show", job)
        assert shown["state"] == "done", shown
        return shown

    def count(self):
        report = self.cluster.offline_census()
        assert report["whole"] and report["stripes"]["whole"] > 0.8 * OBJECTS, report
        self.wait_for(lambda _: self.are_all_up(), HEALED_SECONDS_MAX, "all nodes are back")
        self.tell(f"{report['stripes']['whole']} stripes counted offline")

    def are_all_up(self):
        disks = [disk for disk in self.cluster.command("disk", "list")["items"] if disk["state"] == "UP"]
        nodes = {node["state"] for node in self.cluster.command("node", "list")["items"]}
        return nodes <= {"UP", "RETIRED"} and len(disks) == len(self.cluster.of_role("storage"))

    def tell(self, what):
        print(f"    {time.monotonic() - self.began:5.1f} s  {what}", flush=True)

    def state_of(self, name, kind="disk"):
        return next(item["state"] for item in self.cluster.command(kind, "list")["items"] if item["name"] == name)


@takes_minutes
class TestThreeLossesInTurn(HealTest):
    client = "three disks lost one after the other"

    def test_repair_between_them_loses_nothing(self):
        self.put_objects()
        with Load(self.cluster) as load:
            load.rest_seconds = 0.2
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
        self.read_without(["s4", "s5"], load)


def codes(status):
    return {reason["code"] for reason in status["reasons"]}


def is_whole(status):
    """Nothing is owed, and no shard looks for more."""
    return status["owed_stripes"] == 0 and not codes(status) & {"R301", "R302", "R303", "R304"}
