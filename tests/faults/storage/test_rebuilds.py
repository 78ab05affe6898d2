"""Storage nodes with many rotating disks rebuild their fragments themselves, and the fragments share their commits."""

import os
from concurrent.futures import ThreadPoolExecutor

import pytest

import wire
from cluster import SEGMENT_MIB
from polling import until

OLD = os.environ.get("PLINTH_OLD")
MIB = 1 << 20
# The smallest objects that are divided among k fragments, and objects whose fragments have the largest size under 3+2.
SMALL = os.urandom(260 << 10)
LARGE = os.urandom(11 * MIB)
CLIENTS = 4
REBUILT_SECONDS_MAX = 180
BY_NODES_MIN = 0.95
# Without shared commits, each fragment takes one.
COMMITS_PER_FRAGMENT_MAX = 0.25


@pytest.mark.seconds(90)
class TestRebuilds:
    client = "six nodes of eight rotating disks, of which one is lost"

    def start(self, cluster):
        self.cluster = cluster
        cluster.start(cluster.nodes)

    @staticmethod
    def shape():
        # Beside an NVMe disk, the others count as rotating.
        return {"meta": 1, "options": ["--segment-mib", SEGMENT_MIB, "--code", "3+2", "--disks", 8, "--nvme-disks", 1]}

    def connect(self):
        return wire.S3(self.cluster.endpoint, self.cluster.access_key, self.cluster.secret_key)

    def for_each_key(self, count, work):
        def share(first):
            s3 = self.connect()
            for index in range(first, count, CLIENTS):
                work(s3, f"o/{index}")
            s3.close()

        with ThreadPoolExecutor(CLIENTS) as pool:
            list(pool.map(share, range(CLIENTS)))

    def counts(self):
        gateway = self.cluster.node("g1")
        found = {name: sum(gateway.metric(f"plinth_fill_in_{name}_total")) for name in ("fragments", "by_workers", "bypasses")}
        return found | {"commits": sum(self.cluster.node("m1").metric("plinth_meta_mutations_total"))}

    def owed(self):
        return self.cluster.command("status")["owed_stripes"]

    def state_of(self, name):
        return next(node["state"] for node in self.cluster.command("node", "list")["items"] if node["name"] == name)

    def rebuild(self, count, body):
        """Writes objects, loses the rotating disks of s1, and returns by how much the counters rise during their rebuild."""
        cluster = self.cluster
        self.connect().make_bucket("rebuilt")
        self.for_each_key(count, lambda s3, key: s3.put("rebuilt", key, body))
        until(lambda: self.owed() == 0, "every stripe is whole")
        cluster.restrain("job", "pause", "repair", "--reason", "a test")
        cluster.node("s1").kill()
        until(lambda: self.state_of("s1") == "DOWN", "the node is down")
        for disk in cluster.command("disk", "list")["items"]:
            if disk["name"].startswith("s1/") and disk["class"] == "hdd":
                cluster.command("disk", "replace", disk["name"])
        until(lambda: self.owed() > count // 2, "the shard has counted")
        before = self.counts()
        cluster.command("job", "resume", "repair")
        until(lambda: self.owed() == 0, "every stripe is whole again", seconds=REBUILT_SECONDS_MAX)
        risen = {name: int(value - before[name]) for name, value in self.counts().items()}
        print(f"    {risen}", flush=True)

        # With two more nodes gone, most objects can only be read with a rebuilt fragment.
        cluster.node("s2").kill()
        cluster.node("s3").kill()

        def check(s3, key):
            assert s3.get("rebuilt", key) == body, key

        self.for_each_key(count, check)
        return risen

    def test_the_nodes_rebuild_and_fragments_share_commits(self, new_cluster):
        self.start(new_cluster(**self.shape()))
        risen = self.rebuild(800, SMALL)
        assert risen["by_workers"] >= BY_NODES_MIN * risen["fragments"]
        assert risen["commits"] <= COMMITS_PER_FRAGMENT_MAX * risen["fragments"]
        assert self.cluster.node("g1").metric("plinth_fill_in_bypasses_total") == [0]

    def test_the_gateway_waits_for_nodes_whose_memory_is_taken(self, new_cluster):
        self.start(new_cluster(**self.shape()))
        risen = self.rebuild(100, LARGE)
        assert risen["by_workers"] >= BY_NODES_MIN * risen["fragments"]

    @pytest.mark.skipif(not OLD, reason="needs an earlier version: make faults PLINTH_OLD=PROGRAM")
    def test_the_gateway_waits_for_nodes_of_an_earlier_version(self, new_cluster, plinth):
        cluster = new_cluster(OLD, **self.shape())
        cluster.node("g1").plinth = plinth
        self.start(cluster)
        risen = self.rebuild(800, SMALL)
        assert risen["by_workers"] >= BY_NODES_MIN * risen["fragments"]
