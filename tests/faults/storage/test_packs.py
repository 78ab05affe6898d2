"""Small objects in packs: what they cost, and that every reader of objects finds them there."""

import json
import math
import random
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest

import combined
import paired_sites
from backups import Domain
from cluster import SEGMENT_MIB
from combined import COLD, connect, contents, make_bucket, run_job
from polling import until, watch
from test_rekey import SETTINGS

BUCKET = "photos"
# Around the limits of a row, of a frame and of a member.
SIZES = [4097, 5000, 20_000, 65_492, 65_493, 140_000, 300_000, 1 << 20]
SHORT_GARBAGE_DAY = {"PLINTH__TEST__GARBAGE_DAY_SECONDS": "20"}

pytestmark = pytest.mark.seconds(60)


def started(new_cluster, settings=None, **shape):
    cluster = new_cluster(**{"meta": 1, "storage": 3} | shape)
    cluster.set_retention(1)
    for node in cluster.nodes:
        node.settings |= SETTINGS | (settings or {})
    cluster.start(cluster.nodes)
    return cluster, connect(cluster, attempts=4)


def fill(s3, sizes=SIZES * 2, has_versions=False):
    objects = {f"k{number:04}": random.randbytes(size) for number, size in enumerate(sizes)}
    make_bucket(s3, BUCKET, {}, has_versions)
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda key: s3.put_object(Bucket=BUCKET, Key=key, Body=objects[key]), objects))
    return objects


def delete(s3, objects, keys):
    s3.delete_objects(Bucket=BUCKET, Delete={"Objects": [{"Key": key} for key in keys]})
    for key in keys:
        del objects[key]


def packing(cluster):
    return watch(lambda: cluster.command("pack", "status")["packing"], lambda it: it["complete"], "all shards are counted", 30)


def await_garbage(cluster):
    until(lambda: cluster.command("status")["deferred_deletes"] == 0, "all deletes are carried out", every=0.5)


def pack(cluster, *options):
    run_job(cluster, "job", "start", "pack", *options)
    await_garbage(cluster)
    return packing(cluster)


def assert_has(s3, objects, bucket=BUCKET):
    found = contents(s3, bucket)
    assert [key for key in found | objects if found.get(key) != objects.get(key)] == []


def on_disks(cluster, metric):
    return sum(sum(node.metric(metric)) for node in cluster.of_role("storage"))


def scan(cluster):
    """Stops the cluster, and returns the bytes of each key that the disks alone give."""
    cluster.stop_all()
    rescue = cluster.folder / "rescue"
    cluster.offline("recover", "scan", "--to", rescue, "--kms", cluster.node("m1").config, *cluster.disk_folders())
    lines = map(json.loads, (rescue / "manifest.jsonl").read_text().splitlines())
    return {line["key"]: line.get("file") and (rescue / line["file"]).read_bytes() for line in lines}


def move_rows_of_packs(cluster, names):
    """Moves the shard that has the rows of packs, and no member, to a set of new metadata nodes, which it returns."""
    nodes = [cluster.admit(name, "meta") for name in names]
    for node in nodes:
        node.settings = cluster.node("m1").settings
        cluster.start([node])
        cluster.command("raft", "add", node.name, "--set", 2)
    bucket_id = next(it["id"] for it in cluster.command("bucket", "list")["items"] if it["name"] == BUCKET)
    combined.split(cluster, BUCKET, "k")
    of_later_buckets = combined.split(cluster, BUCKET, "l")
    # Shards are in the order of the buckets' ids, which are random.
    packs_come_later = int(bucket_id, 16) < int.from_bytes(b"_packs\0\0")
    cluster.command("shard", "move", of_later_buckets if packs_come_later else 1, "--to", 2, "--wait")
    return nodes


def pack_and_recover_without_it(cluster, voters):
    """Packs while the last voter of a set is stopped, and then recovers the set from that voter."""
    def is_in_step():
        rows = [it for it in cluster.command("raft", "status")["items"] if it["group"]]
        return len({(it["group"], it["applied"]) for it in rows}) == len({it["group"] for it in rows})

    until(is_in_step, "every voter has all rows")
    behind = voters[-1]
    behind.stop()
    assert pack(cluster)["packs"] == 1
    for node in voters:
        node.kill()
    code, answer = cluster.offline("raft", "recover", "--config", behind.config, "--confirm", "plinth")
    assert code == 0, answer
    cluster.start([behind])
    until(lambda: "M114" in combined.reasons(cluster), "status reports the recovery")
    cluster.command("clock", "confirm")


def condemn_orphans(cluster):
    """Runs censuses until one has condemned a stripe. The first ones wait for the pack's writer to be fenced."""
    def has_condemned():
        cluster.offline("--profile", cluster.profile, "census", "run", "--wait", "--any-orphans")
        return cluster.command("gc", "condemned", "list")["items"]

    until(has_condemned, "the pack is condemned", 150, every=2)


def paired(new_cluster, folder):
    retention = dict.fromkeys(["PLINTH__META__RETENTION_SECONDS", "PLINTH__GATEWAY__DEFERRED_DELETE_SECONDS"], "1")
    objects = {f"o/{number}": random.randbytes(10_000) for number in range(4)}
    return objects, *paired_sites.Pair(new_cluster, folder, retention).begin(objects)


def pack_and_lose(site, objects):
    assert pack(site.cluster)["packed_objects"] == len(objects)
    site.cluster.stop_all()
    for file in (it for folder in site.cluster.disk_folders() for it in folder.glob("*.seg")):
        with file.open("r+b") as segment:
            if (at := segment.read().find(b"PLNTPACK")) >= 0:
                segment.seek(at)
                segment.write(b"damaged!")
    site.start()
    until(lambda: site.get_lost("o/0") == 500, "the object is reported as lost")


def described(s3):
    versions = s3.list_object_versions(Bucket=BUCKET)["Versions"]
    heads = [s3.head_object(Bucket=BUCKET, Key=it["Key"], VersionId=it["VersionId"], ChecksumMode="ENABLED") for it in versions]
    return versions, [head | {"ResponseMetadata": None} for head in heads]


class TestPacks:
    client = "packs"

    def test_clients_see_no_difference_and_operators_see_the_saving(self, new_cluster):
        cluster, s3 = started(new_cluster)
        objects = fill(s3, [*SIZES[:-1] * 3, 4096, 3 << 20], has_versions=True)
        old = s3.put_object(Bucket=BUCKET, Key="k0000", Body=objects["k0001"], Metadata={"age": "old"})["VersionId"]
        s3.put_object(Bucket=BUCKET, Key="k0000", Body=objects["k0000"])
        before, small = described(s3), len(objects)
        assert packing(cluster)["unpacked_objects"] == small

        counts = pack(cluster, "--bucket", BUCKET)
        assert (counts["packed_objects"], counts["unpacked_objects"], counts["unswitched_packs"]) == (small, 0, 0)
        assert counts["saved_bytes"] > 0 and cluster.command("status")["packing"] == counts
        until(lambda: cluster.node("m1").metric("plinth_packed_objects") == [small], "the metric follows")
        assert described(s3) == before
        assert_has(s3, objects)
        assert s3.get_object(Bucket=BUCKET, Key="k0000", VersionId=old)["Body"].read() == objects["k0001"]
        assert s3.get_object(Bucket=BUCKET, Key="k0006", Range="bytes=65000-200000")["Body"].read() == objects["k0006"][65_000:200_001]
        s3.copy_object(Bucket=BUCKET, Key="copy", CopySource=f"{BUCKET}/k0006")
        assert_has(s3, objects | {"copy": objects["k0006"]})

        cluster.command("pack", "daily", "on")
        assert packing(cluster)["daily"]
        cluster.command("job", "start", "lifecycle", "--rewrite", wanted=2)
        combined.empty(s3, BUCKET)
        until(lambda: packing(cluster)["packs"] == 0, "the last release deletes the pack")

    @pytest.mark.seconds(200)
    def test_the_mix_costs_the_price_of_its_code(self, new_cluster):
        cluster, s3 = started(new_cluster, storage=11, options=["--segment-mib", SEGMENT_MIB, "--code", "8+3"])
        draw = random.Random(1)
        objects = fill(s3, [round(math.exp(draw.uniform(math.log(10_000), math.log(500_000)))) for _ in range(1200)])

        def bytes_per_byte():
            return on_disks(cluster, "plinth_disk_used_bytes") / sum(map(len, objects.values()))

        def advice():
            items = cluster.offline("--profile", cluster.profile, "doctor")[1]["items"]
            return [it for it in items if it["check"] == "packs" and it["severity"] != "ok"]

        unpacked = bytes_per_byte()
        until(advice, "doctor advises packing", every=1)
        assert pack(cluster)["packed_objects"] >= 1199
        packed = watch(bytes_per_byte, lambda it: it <= 1.5, "the old stripes are gone", 60, every=1)
        fragments = on_disks(cluster, "plinth_disk_fragments") / len(objects)
        reads_before = sum(cluster.node("g1").metric("plinth_fragment_reads_total"))
        assert_has(s3, objects)
        reads = (sum(cluster.node("g1").metric("plinth_fragment_reads_total")) - reads_before) / len(objects)
        assert fragments <= 0.2 and 1 <= reads <= 1.2 and not advice(), (fragments, reads)

        delete(s3, objects, draw.sample(sorted(objects), 800))
        await_garbage(cluster)
        pack(cluster)
        thinned = watch(bytes_per_byte, lambda it: it <= 2, "the sparse packs are gone", 60, every=1)
        print(f"bytes per byte: {unpacked:.2f}, packed {packed:.2f}, thinned {thinned:.2f}; {fragments:.3f} fragments, {reads:.3f} reads")
        cluster.node("s1").kill()
        assert_has(s3, objects)

    def test_members_are_backed_up_and_found_by_a_scan_of_the_disks(self, new_cluster, tmp_path):
        cluster, s3 = started(new_cluster)
        objects = fill(s3)
        assert pack(cluster)["packed_objects"] >= len(objects) - 1
        domain = Domain(cluster, tmp_path)
        domain.create()
        domain.run("verify")
        target = new_cluster(single=True)
        target.start(target.nodes)
        domain.restore(target, "cluster", "--replace-source")
        restored = connect(target, key=(cluster.access_key, cluster.secret_key))
        until(lambda: combined.outcome(restored.list_buckets) == 200, "the gateway knows the restored key")
        assert_has(restored, objects)
        found = scan(cluster)
        assert [key for key in objects if found.get(key) != objects[key]] == []

    def test_members_are_read_and_deleted_while_the_shard_of_packs_is_down(self, new_cluster):
        cluster, s3 = started(new_cluster)
        objects = fill(s3)
        pack(cluster)
        [second] = move_rows_of_packs(cluster, ["m2"])
        second.kill()
        until(lambda: not cluster.command("pack", "status")["packing"]["complete"], "the shard is missed")
        assert [key for key in objects if s3.get_object(Bucket=BUCKET, Key=key)["Body"].read() != objects[key]] == []
        for key in objects:
            s3.delete_object(Bucket=BUCKET, Key=key)
        cluster.start([second])
        until(lambda: packing(cluster)["packs"] == 0, "the releases arrive")

    def test_members_survive_a_drain_and_a_repack(self, new_cluster):
        cluster, s3 = started(new_cluster, SHORT_GARBAGE_DAY, storage=4, options=["--segment-mib", SEGMENT_MIB, "--code", "2+1"])
        objects = fill(s3)
        packed = pack(cluster)["packed_objects"]
        cluster.command("node", "drain", "s4")
        assert_has(s3, objects)
        until(lambda: cluster.command("disk", "show", "s4/d0")["state"] == "RETIRED", "the node is empty", 120, every=1)
        assert_has(s3, objects)
        cluster.command("layout", "plan", "--code", "1+2", "--repack", "--apply")
        until(lambda: cluster.command("layout", "show")["closed"] == 0, "the old groups have left the map", 120, every=0.5)
        await_garbage(cluster)
        # The hints are out of date until the next pack job.
        assert_has(s3, objects)
        assert pack(cluster)["packed_objects"] >= packed > 0
        for name in "s1", "s2":
            cluster.node(name).kill()
        assert_has(s3, objects)

    def test_members_survive_a_rotation_and_leave_with_new_keys_or_a_transition(self, new_cluster):
        cluster, s3 = started(new_cluster, options=["--segment-mib", SEGMENT_MIB, "--nvme-disks", 1])
        # Smaller objects would be in the pool of the colder class from the start.
        objects = fill(s3, [270_000] * 18)
        cluster.command("pool", "map", "STANDARD_IA", "nvme")
        packed = pack(cluster)["packed_objects"]
        run_job(cluster, "rekey", "--bucket", BUCKET)
        assert pack(cluster)["packed_objects"] == packed > 0
        assert_has(s3, objects)
        run_job(cluster, "job", "start", "encrypt", "--new-keys", "--bucket", BUCKET, "--prefix", "k000")
        assert packing(cluster)["packed_objects"] < packed
        combined.set_rule(s3, BUCKET, Transitions=[COLD])
        run_job(cluster, "job", "start", "lifecycle")
        until(lambda: packing(cluster)["packs"] == 0, "all members have left their packs")
        assert_has(s3, objects)
        assert pack(cluster)["packed_objects"] > 0
        assert_has(s3, objects)

    def test_an_erased_member_does_not_open_and_goes_with_the_rewrite(self, new_cluster, tmp_path):
        cluster, s3 = started(new_cluster)
        objects = fill(s3, [30_000] * 20)
        pack(cluster)
        combined.erase(cluster, BUCKET, "k0007", "keys_destroyed")
        del objects["k0007"]
        cluster.command("erasure", "certificate", 1, "--to", tmp_path / "certificate.json")
        assert "stay in that pack until the pack is rewritten" in (tmp_path / "certificate.json").read_text()
        assert_has(s3, objects)
        await_garbage(cluster)
        assert packing(cluster)["released_bytes"] > 0
        assert scan(cluster)["k0007"] is None

        shutil.rmtree(cluster.folder / "rescue")
        cluster.start(cluster.nodes)
        counts = pack(cluster, "--rewrite")
        assert (counts["packs"], counts["released_bytes"], counts["packed_objects"]) == (1, 0, len(objects))
        assert_has(s3, objects)

    def test_the_daily_job_packs_if_it_is_on_and_rewrites_even_if_it_is_off(self, new_cluster):
        cluster, s3 = started(new_cluster, {"PLINTH__TEST__LIFECYCLE_DAY_SECONDS": "1"})
        objects = fill(s3, [30_000] * 20)
        assert not packing(cluster)["daily"]
        cluster.command("pack", "daily", "on")
        until(lambda: packing(cluster)["packed_objects"] >= len(objects) - 1, "the daily job packs")
        cluster.command("pack", "daily", "off")
        until(lambda: not packing(cluster)["unswitched_packs"], "every pack is in use")
        delete(s3, objects, ["k0001"])
        until(lambda: packing(cluster)["released_bytes"], "the entry is released")
        for number in range(5):
            objects[f"later{number}"] = random.randbytes(30_000)
            s3.put_object(Bucket=BUCKET, Key=f"later{number}", Body=objects[f"later{number}"])
        until(lambda: not packing(cluster)["released_bytes"], "the pack is rewritten within 90 days", 150, every=1)
        assert packing(cluster)["unpacked_objects"] >= 5
        assert_has(s3, objects)

    def test_the_members_of_a_lost_pack_are_named_and_restored(self, new_cluster, tmp_path):
        cluster, s3 = started(new_cluster)
        objects = fill(s3, [30_000] * 10)
        pack(cluster)
        objects |= {f"l{number}": random.randbytes(30_000) for number in range(5)}
        for key in sorted(objects)[10:]:
            s3.put_object(Bucket=BUCKET, Key=key, Body=objects[key])
        assert pack(cluster)["packs"] == 2
        domain = Domain(cluster, tmp_path)
        domain.create()
        nodes = cluster.of_role("storage")
        for node in nodes:
            node.kill()
            shutil.rmtree(node.folder / "d0")
            (node.folder / "d0").mkdir()
            node.start()
        until(lambda: all(cluster.command("disk", "show", f"{node.name}/d0")["state"] == "DOWN" for node in nodes), "the loss")
        for node in nodes:
            until(node.readiness, "the node answers")
            cluster.command("disk", "add", "--create", node.name, node.folder / "new")
        until(lambda: [disk["state"] for disk in cluster.command("disk", "list")["items"]].count("UP") == 3, "the new disks")
        cluster.command("layout", "plan", "--skip-down", "--apply")
        named = str(cluster.offline("--profile", cluster.profile, "repair", "queue", "--below", 0)[1])
        assert [key for key in objects if f"{BUCKET}/{key}" not in named] == []
        first = cluster.command("repair", "queue", "--below", 0, "--limit", 1, wanted=8)
        assert (first["more"], first["more_packs"]) == (10, 1)

        done = domain.restore(cluster, "cluster", "--only-lost")
        assert (done["repaired"], done["unrepaired"]) == (len(objects), 0)
        assert_has(s3, objects)
        until(lambda: domain.create() and packing(cluster)["packs"] == 0, "the lost pack is deleted", every=1)

    def test_a_census_rescues_the_members_of_a_pack_whose_row_a_recovery_has_lost(self, new_cluster):
        cluster, s3 = started(new_cluster, SHORT_GARBAGE_DAY)
        objects = fill(s3, [30_000] * 10)
        pack_and_recover_without_it(cluster, move_rows_of_packs(cluster, ["m2", "m3", "m4"]))
        assert_has(s3, objects)
        until(lambda: "M118" not in combined.reasons(cluster), "the census that gateways start has checked the recovery")
        counts = packing(cluster)
        assert (counts["packs"], counts["packed_objects"]) == (0, 0)
        condemn_orphans(cluster)
        assert_has(s3, objects)

    def test_a_census_rescues_objects_whose_switch_a_recovery_has_lost(self, new_cluster):
        cluster, s3 = started(new_cluster, SHORT_GARBAGE_DAY, meta=3)
        objects = fill(s3, [30_000] * 10)
        pack_and_recover_without_it(cluster, cluster.of_role("meta"))
        until(lambda: "M118" not in combined.reasons(cluster), "the census that gateways start has checked the recovery")
        assert_has(s3, objects)
        condemn_orphans(cluster)
        assert_has(s3, objects)

    @pytest.mark.seconds(100)
    def test_rewrites_leave_room_for_clients_and_end(self, new_cluster):
        cluster, s3 = started(new_cluster, options=["--segment-mib", 16, "--capacity-mib", 300])
        objects = fill(s3, [])
        for count in 600, 350, 250, 200:
            new = {f"k{len(objects) + number:04}": random.randbytes(100_000) for number in range(count)}
            for key, body in new.items():
                s3.put_object(Bucket=BUCKET, Key=key, Body=body)
            objects |= new
            pack(cluster)
        delete(s3, objects, sorted(objects)[::3])
        await_garbage(cluster)
        job = cluster.command("job", "start", "pack")["id"]
        watch(lambda: cluster.command("job", "show", job), lambda it: it["state"] == "done", "the job ends", 180, every=0.5)
        await_garbage(cluster)
        assert packing(cluster)["released_bytes"] < 1 << 20
        s3.put_object(Bucket=BUCKET, Key="k0001", Body=objects["k0001"])
        assert_has(s3, objects)

    @pytest.mark.parametrize("has_grown", [False, True], ids=["equal disks", "one large disk"])
    def test_the_job_is_throttled_leaves_half_of_the_room_and_gives_a_full_pool_up(self, new_cluster, tmp_path, has_grown):
        cluster, s3 = started(new_cluster, options=["--segment-mib", 16, "--capacity-mib", 320])
        objects = fill(s3, [100_000] * 1000)
        small = cluster.of_role("storage")
        if has_grown:
            cluster.join("s4", "storage")
            until(lambda: [disk["state"] for disk in cluster.command("disk", "list")["items"]] == ["UP"] * 4, "the new disk")
            cluster.command("layout", "plan", "--code", "1+2", "--apply")
        # The agent holds the old stripes back, so packing frees nothing.
        Domain(cluster, tmp_path, grant=["--hold-bytes", "10GiB"]).create()

        def room():
            return sum(sum(node.metric("plinth_disk_write_stop_bytes")) - sum(node.metric("plinth_disk_used_bytes")) for node in small)

        def unreported():
            reported = sum(disk["used_bytes"] for disk in cluster.command("disk", "list")["items"][: len(small)])
            return sum(sum(node.metric("plinth_disk_used_bytes")) for node in small) - reported

        # The job begins between two reports of the disks, and the last one lacks a large object.
        until(lambda: unreported() < 10_000_000, "the disks report")
        s3.put_object(Bucket=BUCKET, Key="large", Body=random.randbytes(40_000_000))
        before = room()
        job = cluster.command("job", "start", "pack")["id"]
        cluster.command("job", "throttle", "pack", "50MiB")
        ended = watch(lambda: cluster.command("job", "show", job), lambda it: it["state"] == "done", "the job ends", 180, every=1)
        assert "the pool default" in ended["result"] and room() >= 0.45 * before, (ended, room(), before)
        assert packing(cluster)["packed_objects"] > 0
        s3.put_object(Bucket=BUCKET, Key="k0001", Body=objects["k0001"])

    @pytest.mark.parametrize("remedy", ["restore", "rewrite"])
    def test_members_that_survive_in_a_lost_pack_get_their_redundancy_back(self, new_cluster, tmp_path, remedy):
        cluster, s3 = started(new_cluster, storage=6, options=["--segment-mib", SEGMENT_MIB, "--code", "3+1"])
        objects = fill(s3, [70_000] * 40)
        assert pack(cluster)["packs"] == 1
        domain = Domain(cluster, tmp_path)
        domain.create()

        def has_table(node):
            return any(b"PLNTPACK" in file.read_bytes() for file in node.folder.glob("*/*.seg"))

        holders = [node for node in cluster.of_role("storage") if sum(node.metric("plinth_disk_fragments"))]
        assert len(holders) == 4
        for node in sorted(holders, key=has_table)[2:]:
            node.kill()
        until(lambda: [it["state"] for it in cluster.command("node", "list")["items"]].count("DOWN") == 2, "the nodes are down")
        cluster.command("layout", "plan", "--skip-down", "--apply")
        if remedy == "restore":
            assert domain.restore(cluster, "cluster", "--only-lost")["repaired"] == len(objects)
            assert_has(s3, objects)
        else:
            s3.delete_object(Bucket=BUCKET, Key="k0000")
            job = cluster.command("job", "start", "pack", "--rewrite")["id"]
            ended = watch(lambda: cluster.command("job", "show", job), lambda it: it["state"] == "done", "the job ends", 180, every=1)
            assert int(ended["result"].split()[0]) >= 10, ended

    def test_doctor_points_to_the_job_that_has_left_objects_with_more_parity(self, new_cluster):
        cluster, s3 = started(new_cluster)
        fill(s3, [5000] * 20)
        cluster.command("layout", "plan", "--code", "2+1", "--less-redundancy", "--apply")
        job = cluster.command("job", "start", "pack")["id"]
        ended = watch(lambda: cluster.command("job", "show", job), lambda it: it["state"] == "done", "the job ends", 60)
        assert "more parity" in ended["result"] and packing(cluster)["unpacked_objects"] == 20
        until(lambda: f"plinth job show {job}" in str(cluster.offline("--profile", cluster.profile, "doctor")[1]), "doctor names the job")

    def test_an_ordered_rewrite_does_not_wait_for_garbage_collection_and_may_lower_the_parity(self, new_cluster):
        cluster, s3 = started(new_cluster)
        objects = fill(s3, [30_000] * 10)
        pack(cluster)
        Domain(cluster, cluster.folder / "backups").create()
        cluster.command("layout", "plan", "--code", "2+1", "--less-redundancy", "--apply")
        # The agent holds this deletion back.
        delete(s3, objects, ["k0003"])
        until(lambda: cluster.command("gc", "status")["pending_bytes"] >= 30_000, "the deleted member counts as pending")
        run_job(cluster, "job", "start", "pack", "--rewrite")
        assert packing(cluster)["packs"] == 2
        assert_has(s3, objects)

    def test_a_resync_replaces_the_members_of_a_pack_that_a_standby_has_lost(self, new_cluster, tmp_path):
        objects, hanoi, saigon = paired(new_cluster, tmp_path)
        pack_and_lose(saigon, objects)
        hanoi.command("replication", "resync", paired_sites.BUCKET)
        until(lambda: {key: saigon.get_lost(key) for key in objects} == objects, "the data is back", paired_sites.SETTLE_SECONDS_MAX)
        saigon.comes_to_serve(objects)

    def test_a_resync_from_a_lost_pack_leaves_the_standby_its_damaged_replicas(self, new_cluster, tmp_path):
        objects, hanoi, saigon = paired(new_cluster, tmp_path)
        for site in hanoi, saigon:
            pack_and_lose(site, objects)
        hanoi.command("replication", "resync", paired_sites.BUCKET)
        hanoi.put("later", b"later")
        until(lambda: saigon.get("later") == b"later", "the sites talk to each other again")
        saigon.catch_up()
        assert combined.keys_of(saigon.s3, paired_sites.BUCKET) == ["later", *objects]
