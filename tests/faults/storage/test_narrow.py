"""Writes go on while a rack is down, with full parity, and their stripes are widened once it is back."""

import json
import os
import random

import pytest

import wire
from backups import Domain
from cluster import SEGMENT_MIB, level_of
from load import Load
from polling import let_pass, until

OLD = os.environ.get("PLINTH_OLD")
BUCKET = "racks"
MIB = 1 << 20
# One fragment, some fragments, a full stripe, and several stripes.
SIZES = [5000] * 12 + [60_000, 70_000, 140_000, 200_000, 300_000, MIB, MIB + 1, 5 * MIB, 23 * MIB]
WIDENED_SECONDS_MAX = 120

pytestmark = pytest.mark.seconds(90)


def three_racks(new_cluster, code):
    width = sum(map(int, code.split("+")))
    cluster = new_cluster(storage=width, gateway=3, options=["--segment-mib", SEGMENT_MIB, "--code", code, "--domains", 3])
    cluster.start(cluster.nodes)
    connect(cluster, "g1").make_bucket(BUCKET)
    return cluster


def connect(cluster, gateway):
    """A client that repeats no request."""
    return wire.S3(cluster.node(gateway).endpoint or cluster.endpoint, cluster.access_key, cluster.secret_key, attempts=1)


def rack(cluster, number, roles="ms"):
    return [node for node in cluster.nodes if node.name[0] in roles and int(node.name[1:]) % 3 == number % 3]


def write(s3, prefix):
    objects = {f"{prefix}/{number}": random.randbytes(size) for number, size in enumerate(SIZES)}
    for key, content in objects.items():
        s3.put(BUCKET, key, content)
    parts = [random.randbytes(5 * MIB), random.randbytes(700_000)]
    s3.put_parts(BUCKET, f"{prefix}/parts", parts)
    return objects | {f"{prefix}/parts": b"".join(parts)}


def assert_readable(s3, objects):
    assert [key for key, content in objects.items() if s3.get(BUCKET, key) != content] == []


def narrow_objects(cluster):
    return cluster.command("status")["narrow_objects"]


def used_bytes(cluster):
    return sum(sum(node.metric("plinth_disk_used_bytes")) for node in cluster.of_role("storage"))


class TestNarrowStripes:
    client = "writes without a rack"

    @pytest.mark.parametrize(("code", "death"), [("5+4", "kill"), ("4+2", "kill"), ("4+2", "pause")])
    def test_they_go_on_survive_a_second_rack_and_are_widened(self, new_cluster, code, death):
        cluster = three_racks(new_cluster, code)
        cluster.set_retention(1)
        first, second = rack(cluster, 1), rack(cluster, 2, "s")
        for node in first:
            getattr(node, death)()
        let_pass(10, "the promise holds from ten seconds on, for gateways that were idle")
        objects = write(connect(cluster, "g2"), "small first")
        s3 = connect(cluster, "g3")
        objects["large first"] = random.randbytes(9 * MIB)
        s3.put(BUCKET, "large first", objects["large first"])
        assert narrow_objects(cluster) > 0

        for node in second:
            node.kill()
        assert_readable(s3, objects)
        assert s3.get(BUCKET, "large first", {"Range": "bytes=3000000-7000000"}) == objects["large first"][3_000_000:7_000_001]

        for node in first:
            node.resume() if death == "pause" else node.start()
        cluster.start(second)
        until(lambda: narrow_objects(cluster) == 0, "all stripes are widened", WIDENED_SECONDS_MAX, every=1)
        census = cluster.command("census", "run", "--wait")
        assert census["stripes"].pop("whole") and not any(census["stripes"].values()), census
        # The tries by which each gateway has found the dead rack belong to no object. A later census deletes them.
        unused_bytes = census["unpublished"]["bytes"]
        assert unused_bytes < 30 * MIB, census
        data, parity = map(int, code.split("+"))
        bytes_max = 1.2 * sum(map(len, objects.values())) * (data + parity) / data + unused_bytes
        until(lambda: used_bytes(cluster) <= bytes_max, lambda: (used_bytes(cluster), bytes_max), 60, every=1)
        assert_readable(s3, objects)

    def test_they_are_backed_up_split_deleted_and_found_by_a_scan_of_the_disks(self, new_cluster, tmp_path):
        cluster = three_racks(new_cluster, "4+2")
        domain = Domain(cluster, tmp_path)
        domain.create()
        for node in rack(cluster, 1, "s"):
            node.kill()
        s3 = connect(cluster, "g2")
        objects = write(s3, "a") | write(s3, "z")
        queued = narrow_objects(cluster)
        s3.put(BUCKET, "gone", random.randbytes(4 * MIB))
        s3.put(BUCKET, "gone", random.randbytes(4 * MIB))
        assert narrow_objects(cluster) == queued + 1
        s3.delete(BUCKET, "gone")
        cluster.command("shard", "split", "--bucket", BUCKET, "--key", "m", "--wait")
        until(lambda: narrow_objects(cluster) == queued, "each row is queued in one half")

        domain.create()
        target = new_cluster(single=True)
        target.start(target.nodes)
        domain.restore(target, "cluster", "--replace-source")
        assert_readable(wire.S3(target.endpoint, cluster.access_key, cluster.secret_key), objects)

        cluster.stop_all()
        rescue = cluster.folder / "rescue"
        cluster.offline("recover", "scan", "--to", rescue, "--kms", cluster.node("m1").config, *cluster.disk_folders())
        found = {line["key"]: line for line in map(json.loads, (rescue / "manifest.jsonl").read_text().splitlines())}
        assert [key for key, content in objects.items() if (rescue / found[key]["file"]).read_bytes() != content] == []

    def test_nothing_is_sent_while_too_many_disks_are_down(self, new_cluster):
        cluster = three_racks(new_cluster, "4+2")
        alive = rack(cluster, 3, "s")
        for node in rack(cluster, 1, "s") + rack(cluster, 2, "s"):
            node.kill()
        states = lambda: [node["state"] for node in cluster.command("node", "list")["items"]]  # noqa: E731
        until(lambda: states().count("DOWN") == 4, "the nodes are down", every=1)
        let_pass(3, "the gateway learns the map")
        s3 = connect(cluster, "g3")
        before = [node.metric("plinth_disk_used_bytes") for node in alive]
        with pytest.raises(wire.Unknown, match="503"):
            s3.put(BUCKET, "refused", random.randbytes(4 * MIB))
        assert [node.metric("plinth_disk_used_bytes") for node in alive] == before

    @pytest.mark.skipif(not OLD or level_of(OLD) != 19, reason="needs an earlier version of level 19: make faults PLINTH_OLD=PROGRAM")
    def test_none_is_written_while_a_node_or_a_backup_agent_is_older(self, new_cluster, plinth, tmp_path):
        cluster = new_cluster(OLD, storage=5)
        cluster.start(cluster.nodes)
        s3 = connect(cluster, "g1")
        s3.make_bucket(BUCKET)
        domain = Domain(cluster, tmp_path)
        domain.create()
        cluster.plinth, content = str(plinth), random.randbytes(4 * MIB)
        load = Load(cluster, clients=2)
        for client in load.clients:
            # They outlast an election and the start of the only gateway.
            client.s3.attempts = 20
        with load:
            for node in map(cluster.node, ["g1", "s1", "m1", "s2", "m2", "s3", "m3", "s4", "s5"]):
                node.stop()
                node.plinth = plinth
                cluster.start([node])
                load.wait_for_answers()
        assert not load.problems()
        until(lambda: cluster.command("status")["owed_stripes"] == 0, "repair has caught up", every=1)

        def is_written():
            try:
                connect(cluster, "g1").put(BUCKET, "large", content)
            except wire.Unknown:
                return False
            return True

        down = [cluster.node("s1"), cluster.node("s2")]
        for node in down:
            node.kill()
        assert not is_written()
        cluster.start(down)
        until(lambda: cluster.command("upgrade", "status")["can_finalize"], "all nodes answer")
        cluster.command("upgrade", "finalize", "--confirm", cluster.command("status")["cluster"])
        for node in down:
            node.kill()
        assert not is_written()
        domain.create()
        domain.plinth = str(plinth)
        domain.create()
        until(is_written, "the gateway has heard of the agent's level", 30, every=1)
        assert narrow_objects(cluster) == 1
        domain.create()
