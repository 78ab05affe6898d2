"""Backups are restored with real processes: a deleted bucket, lost disks, a lost cluster, and a drill."""

import os
import random
import shutil

import pytest

import wire
from backups import Domain
from cluster import answer_of
from polling import let_pass, until

SIZES = [0, 100, 5000, 70_000, 300_000]
KILLS = 30 if os.environ.get("PLINTH_FULL") == "1" else 2


def started(cluster):
    cluster.start(cluster.nodes)
    return wire.S3(cluster.endpoint, cluster.access_key, cluster.secret_key)


def fill(s3, bucket, count):
    chance = random.Random(count)
    objects = {f"d{number % 3}/{number}": chance.randbytes(SIZES[number % len(SIZES)]) for number in range(count)}
    s3.make_bucket(bucket)
    for key, body in objects.items():
        s3.put(bucket, key, body)
    parts = [chance.randbytes(5 << 20), chance.randbytes(1000)]
    s3.put_parts(bucket, "parts", parts)
    return {**objects, "parts": b"".join(parts)}


def contents(s3, bucket):
    return {key: s3.get(bucket, key) for key in s3.keys(bucket)}


def unfinished_restores(cluster):
    return [reason for reason in cluster.command("status")["reasons"] if reason["code"] == "B805"]


@pytest.mark.seconds(20)
class TestRestore:
    client = "restores"

    def test_it_tells_what_it_leaves_out_and_the_cluster_shows_it_until_it_ends(self, new_cluster, tmp_path):
        cluster = new_cluster(single=True)
        s3, domain = started(cluster), Domain(cluster, tmp_path)
        domain.create()
        s3.make_bucket("audit")
        keys = [f"key-{number:02}" for number in range(12)]
        for key in [*keys, "again"]:
            s3.put("audit", key, os.urandom(100_000))
        s3.delete("audit", "again")
        let_pass(0.01, "`--at` counts in milliseconds")
        for key in keys[:9]:
            s3.delete("audit", key)
            s3.put("audit", "heartbeat", key.encode())
        s3.put("audit", "again", b"deleted, and written again")
        for key in s3.keys("audit"):
            s3.delete("audit", key)
        s3.request("DELETE", "/audit")
        domain.create()

        late = domain.restore(cluster, "bucket", "audit", wanted=9)
        assert (late["versions"], late["left_out"]) == (5, 9)
        assert any("9 more keys" in note and f"--at {late['left_out_at']}" in note for note in late["notes"]), late
        assert not unfinished_restores(cluster)

        def interrupted(name):
            words = ["bucket", "audit", "--at", late["left_out_at"], "--as", name]
            restore = domain.start("restore", *words, "--rate", "10KiB", "--no-read-first", *domain.to(cluster))
            try:
                until(lambda: name in [row["name"] for row in cluster.command("bucket", "list")["items"]], "it has begun")
            finally:
                restore.kill()
                restore.communicate()
            assert [row["name"] for row in cluster.command("bucket", "list")["items"] if row["restore_unfinished"]] == [name]
            (reason,) = unfinished_restores(cluster)
            assert f"the bucket audit as {name}" in reason["text"]
            return words, reason["next"].split("plinth ")[-1].split()

        words, _ = interrupted("whole")
        until(lambda: cluster.nodes[0].metric("plinth_health_check", code="B805") == [1], "the metrics show it", 60)
        assert domain.restore(cluster, *words)["left_out"] == 0
        assert s3.keys("whole") == keys
        _, abandon = interrupted("given-up")
        cluster.command(*abandon)
        assert not unfinished_restores(cluster)
        cluster.command(*abandon, wanted=5)

    def test_a_deleted_bucket_comes_back_and_a_corrupt_pack_fails_a_drill(self, new_cluster, tmp_path):
        cluster = new_cluster(meta=1, storage=3)
        s3, domain = started(cluster), Domain(cluster, tmp_path)
        domain.create()
        objects = fill(s3, "photos", 20)
        for key in objects:
            s3.delete("photos", key)
        s3.request("DELETE", "/photos")
        domain.create()

        assert domain.restore(cluster, "bucket", "photos", "--dry-run")["versions"] == len(objects)
        settings = domain.settings.read_text()
        domain.settings.write_text('allowed_places = ["VN"]\n' + settings.replace("[[repository]]", '[[repository]]\nplace = "VN"'))
        assert "outside" in domain.restore(cluster, "bucket", "photos", "--place", "SG", wanted=4)["message"]
        domain.settings.write_text(settings)
        assert cluster.command("bucket", "list")["items"] == []
        assert domain.restore(cluster, "bucket", "photos")["written"] == len(objects)
        assert contents(s3, "photos") == objects
        assert "--confirm photos" in domain.restore(cluster, "object", "photos/parts", wanted=6)["message"]
        s3.put("photos", "parts", b"ransom")
        assert domain.restore(cluster, "object", "photos/parts", "--confirm", "photos")["written"] == 1
        domain.restore(cluster, "prefix", "photos/d1/", "--as", "some")
        assert contents(s3, "some") == {key: body for key, body in objects.items() if key.startswith("d1/")}
        assert "can restore" in domain.restore(cluster, "bucket", "photos", "--at", "2020-01-01T00:00:00Z", wanted=5)["message"]

        before = set((domain.repository / "packs").iterdir())
        domain.create()
        drill = domain.run("drill")
        assert (drill["passed"], drill["reported"], drill["sample_objects"]) == (True, True, len(objects) + 7)
        schedule = domain.start("schedule", "--every", "1s", "--drill-every", "1s")
        try:
            lines = (answer_of(domain.plinth, line) for line in schedule.stdout)
            assert next(line for line in lines if line["kind"] == "Drill")["passed"]
        finally:
            schedule.kill()
            schedule.wait()
        pack = max(set((domain.repository / "packs").iterdir()) - before, key=lambda file: file.stat().st_size)
        damaged = bytearray(pack.read_bytes())
        # Half of it is an object that has been replaced, which no drill reads.
        for at in range(50_000, len(damaged) - 50_000, 50_000):
            damaged[at] ^= 1
        pack.chmod(0o600)
        pack.write_bytes(damaged)
        assert "corrupt" in domain.run("drill", wanted=8)["failure"]
        assert "B804" in str(cluster.command("status"))
        assert not list(tmp_path.rglob("plinth-work-*"))

    def test_a_lost_cluster_is_restored_under_another_code_although_the_restore_is_killed(self, new_cluster, tmp_path):
        old = new_cluster(meta=1, storage=3)
        s3, domain = started(old), Domain(old, tmp_path)
        objects = fill(s3, "photos", 40)
        domain.create()
        old.kill_all()
        shutil.rmtree(old.folder)

        new = new_cluster(meta=1, storage=5, options=["--segment-mib", 64, "--shards", 2] if old.shards == 1 else ())
        own = started(new)
        slow = domain.start("restore", "cluster", "--rate", "1MiB", "--no-read-first", *domain.to(new))
        try:
            until(lambda: new.command("bucket", "list")["items"], "the bucket is created")
        finally:
            slow.kill()
        assert slow.wait() != 0
        done = domain.restore(new, "cluster")
        assert done["resumed"] and done["rpo_seconds"] > 0 and done["rto_seconds"] > 0
        assert contents(own, "photos") == objects
        assert contents(wire.S3(new.endpoint, old.access_key, old.secret_key), "photos") == objects
        with pytest.raises(wire.Refused):
            wire.S3(new.endpoint, old.access_key, "wrong").get("photos", "parts")
        assert "in use" in domain.restore(new, "cluster", wanted=6)["message"]
        assert not list(tmp_path.rglob("plinth-work-*"))

    def test_lost_disks_get_their_objects_back_and_later_writes_stay(self, new_cluster, tmp_path):
        cluster = new_cluster(meta=1, storage=3)
        s3, domain = started(cluster), Domain(cluster, tmp_path)
        objects = fill(s3, "photos", 10)
        domain.create()
        for key in ("d1/4", "later"):
            objects[key] = b"written after the backup"
            s3.put("photos", key, objects[key])
        nodes = cluster.of_role("storage")
        for node in nodes:
            node.kill()
        for node in nodes:
            shutil.rmtree(node.folder / "d0")
            (node.folder / "d0").mkdir()
            node.start()
        until(lambda: all(cluster.command("disk", "show", f"{node.name}/d0")["state"] == "DOWN" for node in nodes), "the loss")
        for node in nodes:
            until(node.readiness, "the node answers")
            cluster.command("disk", "add", "--create", node.name, node.folder / "new")
        until(lambda: [disk["state"] for disk in cluster.command("disk", "list")["items"]].count("UP") == 3, "the new disks")
        cluster.command("layout", "plan", "--skip-down", "--apply")

        done = domain.restore(cluster, "cluster", "--only-lost")
        assert (done["repaired"], done["unrepaired"], done["written"]) == (6, 0, 0)
        assert contents(s3, "photos") == objects
        assert cluster.command("repair", "queue", "--below", 0)["items"] == []

    def test_a_restore_ends_whichever_of_it_and_the_nodes_of_its_target_are_killed(self, new_cluster, tmp_path):
        old, new = new_cluster(single=True), new_cluster(meta=1, storage=3)
        s3, domain = started(old), Domain(old, tmp_path)
        objects = fill(s3, "photos", 10 * KILLS)
        domain.create()
        old.kill_all()
        own, seed = started(new), int(os.environ.get("PLINTH_SEED", random.getrandbits(32)))
        chance, to = random.Random(seed), domain.to(new)
        print(f"    PLINTH_SEED={seed}", flush=True)
        # Not a cluster: that is restored only once, and a try may end before it is killed.
        for _ in range(KILLS):
            restore = domain.start("restore", "bucket", "photos", "--confirm", "photos", "--rate", "2MiB", "--no-read-first", *to)
            try:
                let_pass(chance.uniform(0, 1), "nodes die at a random moment")
                victims = chance.sample(new.of_role("meta") + new.of_role("storage"), chance.randint(0, 4))
                for node in victims:
                    node.kill()
                new.start(victims)
                let_pass(chance.uniform(0, 0.5), "the restore dies at a random moment")
            finally:
                restore.kill()
                restore.communicate()
        new.wait_ready()
        domain.restore(new, "bucket", "photos", "--confirm", "photos")
        assert contents(own, "photos") == objects
        assert b"<UploadId>" not in own.request("GET", "/photos", {"uploads": ""})[2]
