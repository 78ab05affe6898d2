"""Background rewrites leave room for clients, cost no backup agent its restore points, and survive recoveries."""

import random
import shutil
import time

import pytest

import combined
from backups import Domain
from cluster import SEGMENT_MIB
from combined import connect, outcome, run_job
from polling import let_pass, until, watch
from test_packs import (
    BUCKET,
    SHORT_GARBAGE_DAY,
    assert_has,
    await_garbage,
    delete,
    fill,
    move_rows_of_packs,
    pack,
    pack_and_recover_without_it,
    packing,
    scan,
    started,
)

pytestmark = pytest.mark.seconds(90)


def shown(cluster, job):
    return cluster.command("job", "show", job)


def try_command(cluster, *words):
    return cluster.offline("--profile", cluster.profile, *words)


def await_states(cluster, kind, state, count, seconds=60):
    """Waits until so many nodes or disks have a state."""
    def states():
        return [it["state"] for it in cluster.command(kind, "list")["items"]]

    watch(states, lambda found: found.count(state) == count, f"{count} {kind}s are {state}", seconds, every=0.5)


def await_census(cluster, count, wanted, seconds):
    """Runs censuses that may condemn any number of orphans, until a figure of their report has a value."""
    return watch(lambda: census(cluster, "--any-orphans"), lambda it: it.get(count) == wanted, f"{count} is {wanted}", seconds, every=2)


def census(cluster, *options):
    return try_command(cluster, "census", "run", "--wait", *options)[1]


def fill_share(cluster, s3, share, size):
    """Writes objects until the disks have this share of what they take."""
    nodes = cluster.of_role("storage")
    room = sum(sum(node.metric("plinth_disk_write_stop_bytes")) for node in nodes)
    objects = fill(s3, [])
    while sum(sum(node.metric("plinth_disk_used_bytes")) for node in nodes) < share * room:
        key = f"k{len(objects):04}"
        objects[key] = random.randbytes(size)
        s3.put_object(Bucket=BUCKET, Key=key, Body=objects[key])
    return objects


def end_between_backups(cluster, domain, job):
    """Backs up only when the job has ended or waits for that. Returns how often it has waited."""
    def needs_backup(row):
        return row["state"] == "done" or any("the next backup by vault" in wait for wait in row["waits_for"])

    def has_gone_on(before, row):
        return row["state"] == "done" or not needs_backup(row) or row["progress"] != before["progress"]

    for waits in range(30):
        row = watch(lambda: shown(cluster, job), needs_backup, "the job waits for a backup, or ends", 90, every=0.5)
        # An agent is dropped only once it holds deleted data back, after the retention period, in a round of the leader.
        deadline = time.monotonic() + 7
        while (waits == 0 or row["state"] == "done") and time.monotonic() < deadline:
            assert "B803" not in combined.reasons(cluster)
            let_pass(0.5, "a drop would come")
        domain.create()
        if row["state"] == "done":
            return waits
        watch(lambda: shown(cluster, job), lambda it, row=row: has_gone_on(row, it), "the job goes on", 60)
    raise AssertionError("the job does not end")


def await_garbage_after_backups(cluster, domain):
    """Old packs go in two steps, each after a backup."""
    def is_collected():
        assert "B803" not in combined.reasons(cluster)
        return domain.create() and cluster.command("status")["deferred_deletes"] == 0

    until(is_collected, "all deletes are carried out", 120, every=3)


def recover_from_last_voter(cluster):
    voters = cluster.of_role("meta")
    for node in voters:
        node.kill()
    assert cluster.offline("raft", "recover", "--config", voters[-1].config, "--confirm", "plinth")[0] == 0
    cluster.start(voters[-1:])
    until(lambda: "M114" in combined.reasons(cluster), "status reports the recovery")
    return voters[-1]


def await_equal_voters(cluster):
    until(lambda: len({(it["group"], it["applied"]) for it in cluster.command("raft", "status")["items"] if it["group"]}) == 1, "all rows")


class TestRewrites:
    client = "rewrites"

    def test_new_keys_for_a_full_cluster_stop_no_writes(self, new_cluster):
        cluster, s3 = started(new_cluster, storage=4, options=["--segment-mib", 16, "--capacity-mib", 192, "--code", "2+1"])
        objects = fill_share(cluster, s3, 0.63, 4_000_000)
        cluster.restrain("gc", "pause", "--reason", "a test")
        job = cluster.command("job", "start", "encrypt", "--new-keys")["id"]
        watch(lambda: shown(cluster, job), lambda it: "plinth gc resume" in str(it["waits_for"]), "the job names the pause", 30)
        cluster.command("gc", "resume")
        body = random.randbytes(500_000)

        def has_ended():
            assert outcome(s3.put_object, Bucket=BUCKET, Key="probe", Body=body) == 200
            return shown(cluster, job)["state"] == "done"

        until(has_ended, "the job ends", 240, every=0.5)
        assert_has(s3, objects | {"probe": body})

    def test_garbage_that_an_agent_holds_takes_at_most_half_of_the_room(self, new_cluster, tmp_path):
        cluster, s3 = started(new_cluster, storage=4, options=["--segment-mib", 16, "--capacity-mib", 192, "--code", "2+1"])
        fill_share(cluster, s3, 0.63, 4_000_000)
        Domain(cluster, tmp_path, grant=["--hold-bytes", "10GiB"]).create()
        job = cluster.command("job", "start", "encrypt", "--new-keys")["id"]

        def waits_for_room():
            assert outcome(s3.put_object, Bucket=BUCKET, Key="probe", Body=random.randbytes(500_000)) == 200
            return "until replaced and deleted data is freed" in str(cluster.command("status")["waiting"])

        until(waits_for_room, "the status says that the job waits for room", 60, every=1)
        s3.put_object(Bucket=BUCKET, Key="large", Body=random.randbytes(25_000_000))
        assert shown(cluster, job)["result"] is None and "J602" not in combined.reasons(cluster)

    @pytest.mark.parametrize("way", ["encrypt", "repack", "pack", "rewrite"])
    def test_no_rewrite_gets_an_agent_dropped(self, new_cluster, tmp_path, way):
        cluster, s3 = started(new_cluster, storage=4, options=["--segment-mib", 16, "--capacity-mib", 160, "--code", "2+1"])
        objects = fill(s3, [])
        # A grant from before the splits lets each shard hold as much as all of them together.
        domain = Domain(cluster, tmp_path) if way != "rewrite" else None
        if way in ("pack", "rewrite"):
            for key in "k0130", "k0260", "k0390":
                combined.split(cluster, BUCKET, key)
        # The default limit over all shards is a tenth of the disks, which is 45 MB here.
        for number in range(520):
            objects[f"k{number:04}"] = random.randbytes(100_000)
            s3.put_object(Bucket=BUCKET, Key=f"k{number:04}", Body=objects[f"k{number:04}"])
        if way == "rewrite":
            pack(cluster)
            delete(s3, objects, sorted(objects)[::10])
            await_garbage(cluster)
        domain = domain or Domain(cluster, tmp_path, grant=["--hold-bytes", "20MiB"])
        domain.create()
        before = combined.moment()
        if way == "repack":
            cluster.command("layout", "plan", "--code", "3+1", "--repack", "--apply")
        else:
            cluster.command("job", "start", *{"encrypt": "encrypt --new-keys", "pack": "pack", "rewrite": "pack --rewrite"}[way].split())
        assert end_between_backups(cluster, domain, "pack" if way == "rewrite" else way) > 0
        await_garbage_after_backups(cluster, domain)
        domain.restore(cluster, "bucket", BUCKET, "--as", "earlier", "--at", before)
        assert_has(s3, objects, "earlier")

    def test_a_pack_job_shows_progress_while_switches_hold_its_search_up(self, new_cluster, tmp_path):
        cluster = new_cluster(meta=1, storage=4, options=["--segment-mib", 16, "--code", "2+1"])
        # The search writes several packs before the first one may be switched, but does not end.
        cluster.set_retention(8)
        cluster.start(cluster.nodes)
        fill(connect(cluster), [100_000] * 400)
        domain = Domain(cluster, tmp_path, grant=["--hold-bytes", "8MiB"])
        domain.create()
        cluster.command("job", "start", "pack")
        cluster.restrain("job", "throttle", "pack", "2MiB")

        def progress_at_rest():
            let_pass(8, "the job switches as many packs as the agent's limit allows")
            return watch(lambda: shown(cluster, "pack"), lambda it: "next backup" in str(it["waits_for"]), "the job waits", 60)["progress"]

        before = progress_at_rest()
        domain.create()
        assert progress_at_rest() != before

    def test_widening_gets_no_agent_dropped_and_repair_does_not_wait_for_it(self, new_cluster, tmp_path):
        cluster, s3 = started(new_cluster, storage=6, options=["--segment-mib", 16, "--capacity-mib", 200, "--code", "4+2", "--domains", 3])
        objects = fill(s3, [])
        domain = Domain(cluster, tmp_path)
        domain.create()
        rack = [cluster.node("s3"), cluster.node("s6")]
        for node in rack:
            node.kill()
        await_states(cluster, "node", "DOWN", 2)
        for number in range(26):
            objects[f"k{number:04}"] = random.randbytes(4 << 20)
            s3.put_object(Bucket=BUCKET, Key=f"k{number:04}", Body=objects[f"k{number:04}"])
        domain.create()
        before = combined.moment()
        cluster.start(rack)

        def has_stopped():
            status = cluster.command("status")
            return status["narrow_objects"] == 0 or "the next backup by vault" in str(status["widening_waits_for"])

        until(has_stopped, "widening waits for a backup, or has ended", 90, every=0.5)
        let_pass(7, "a drop would come")
        assert "B803" not in combined.reasons(cluster) and cluster.command("status")["narrow_objects"] > 0

        cluster.restrain("gc", "pause", "--reason", "a test")
        spare = cluster.join("s7", "storage")
        cluster.node("s1").kill()
        await_states(cluster, "node", "DOWN", 1)
        cluster.command("disk", "replace", "s1/d0")
        until(lambda: sum(spare.metric("plinth_disk_fragments")), "the repair begins", 90, every=1)
        until(lambda: cluster.command("status")["owed_stripes"] == 0, "the disk is rebuilt", 90, every=1)
        cluster.command("gc", "resume")

        until(lambda: domain.create() and cluster.command("status")["narrow_objects"] == 0, "all stripes are widened", 120, every=3)
        domain.restore(cluster, "bucket", BUCKET, "--as", "earlier", "--at", before)
        assert_has(s3, objects, "earlier")

    def test_an_urgent_job_does_not_wait_for_a_backup(self, new_cluster, tmp_path):
        cluster, s3 = started(new_cluster)
        objects = fill(s3, [300_000] * 4)
        Domain(cluster, tmp_path, grant=["--hold-bytes", "500KiB"]).create()
        job = cluster.command("job", "start", "encrypt", "--new-keys")["id"]
        row = watch(lambda: shown(cluster, job), lambda it: it["waits_for"], "the job waits", 30)
        assert "--hold-bytes" in row["waits_for"][0]
        cluster.command(*row["waits_for"][0].rsplit("plinth ", 1)[1].split())
        watch(lambda: shown(cluster, job), lambda it: it["state"] == "done", "the job ends", 30)
        assert_has(s3, objects)
        assert try_command(cluster, "job", "resume", "repair", "--urgent")[0] != 0

    def test_a_pack_whose_row_a_recovery_has_lost_survives_a_drain(self, new_cluster):
        cluster, s3 = started(new_cluster, storage=4, options=["--segment-mib", SEGMENT_MIB, "--code", "2+1"])
        objects = fill(s3, [30_000] * 40)
        pack_and_recover_without_it(cluster, move_rows_of_packs(cluster, ["m2", "m3", "m4"]))
        old = [node.name for node in cluster.of_role("storage")]
        for number in range(5, 8):
            cluster.join(f"s{number}", "storage")
        await_states(cluster, "disk", "UP", 7)
        cluster.command("disk", "drain", *(f"{name}/d0" for name in old))
        await_states(cluster, "disk", "RETIRED", 4, 120)
        assert "M118" not in combined.reasons(cluster)
        for name in old:
            cluster.node(name).kill()
        assert_has(s3, objects)

    def test_a_pack_that_is_lost_before_its_switch_blocks_no_repair(self, new_cluster):
        cluster, s3 = started(new_cluster, storage=6, options=["--segment-mib", SEGMENT_MIB, "--code", "2+1"])
        cluster.stop_all()
        cluster.set_retention(900)
        cluster.start(cluster.nodes)
        objects = fill(s3, [70_000] * 40)
        before = {node.name: node.metric("plinth_disk_fragments") for node in cluster.of_role("storage")}
        cluster.command("job", "start", "pack")
        until(lambda: packing(cluster)["unswitched_packs"] == 1, "the pack is written")
        holders = [node for node in cluster.of_role("storage") if node.metric("plinth_disk_fragments") != before[node.name]]
        assert len(holders) == 3
        for node in holders[:2]:
            node.kill()
            shutil.rmtree(node.folder / "d0")
        await_states(cluster, "node", "DOWN", 2)
        lost = [it["object"] for it in try_command(cluster, "repair", "queue", "--below", 0)[1]["items"]]
        assert all(name.startswith(f"{BUCKET}/") for name in lost), lost
        if lost:
            delete(s3, objects, [name.split("/", 1)[1] for name in lost])
        for node in holders[:2]:
            cluster.command("disk", "replace", f"{node.name}/d0")

        def is_repaired():
            status = cluster.command("status")
            return (status["owed_stripes"], status["lost_stripes"], packing(cluster)["packs"]) == (0, 0, 0)

        until(is_repaired, "all stripes are whole, and the pack is gone", 120, every=1)
        assert_has(s3, objects)

    def test_lost_versions_under_a_lock_block_neither_repair_nor_drains(self, new_cluster):
        cluster, s3 = started(new_cluster, storage=6, options=["--segment-mib", SEGMENT_MIB, "--code", "2+1"])
        s3.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
        lock = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": time.time() + 86_400}
        objects = {f"k{number}": random.randbytes(300_000) for number in range(80)}
        for key, body in objects.items():
            s3.put_object(Bucket="locked", Key=key, Body=body, **lock)
        # The second disk dies while the first one's stripes wait for repair.
        cluster.restrain("job", "pause", "repair", "--reason", "a test")
        cluster.node("s1").kill()
        await_states(cluster, "node", "DOWN", 1)
        cluster.command("disk", "replace", "s1/d0")
        cluster.node("s2").kill()
        await_states(cluster, "node", "DOWN", 2)
        cluster.command("job", "resume", "repair")

        def lost_keys():
            return {it["object"].split("/")[1] for it in try_command(cluster, "repair", "queue", "--below", 0)[1]["items"]}

        lost = lost_keys()
        assert 0 < len(lost) < len(objects)
        assert "--accept-losses" in str(try_command(cluster, "disk", "replace", "s2/d0"))
        cluster.command("disk", "replace", "s2/d0", "--accept-losses")
        cluster.command("disk", "drain", "s3/d0")
        until(lambda: "census run --accept-losses" in str(cluster.command("status")["waiting"]), "the drain says why it waits", 60, every=1)

        def is_drained():
            census(cluster, "--accept-losses")
            return cluster.command("disk", "show", "s3/d0")["state"] == "RETIRED"

        until(is_drained, "the drain ends", 120, every=3)
        assert "Keep its drive" in combined.reasons(cluster)["D208"]["text"]
        assert "--accept-losses" in str(try_command(cluster, "disk", "retire", "s1/d0", "--confirm", "s1/d0"))
        for node in "s1", "s2":
            cluster.command("disk", "retire", f"{node}/d0", "--confirm", f"{node}/d0", "--accept-losses")
            cluster.command("node", "remove", node)
        assert lost_keys() == lost and "R303" in combined.reasons(cluster)
        cluster.node("s4").kill()
        for key in objects.keys() - lost:
            assert s3.get_object(Bucket="locked", Key=key)["Body"].read() == objects[key]

    def test_disks_that_return_after_accepted_losses_bring_the_objects_back(self, new_cluster):
        cluster, s3 = started(new_cluster, storage=8, options=["--segment-mib", 16, "--code", "2+2"])
        objects = fill(s3, [300_000] * 120)
        cluster.restrain("job", "pause", "repair", "--reason", "a test")
        gone = cluster.of_role("storage")[:4]
        for node in gone:
            node.stop()
        for node in gone:
            cluster.command("disk", "replace", f"{node.name}/d0", "--accept-losses")
        until(lambda: "R304" not in (found := combined.reasons(cluster)) and "R303" in found, "the losses are counted", every=0.5)
        cluster.command("job", "resume", "repair")
        cluster.start(gone[:2])
        for node in gone[:2]:
            cluster.command("disk", "return", node.name)
        watch(lambda: census(cluster)["stripes"], lambda it: it["whole"] == len(objects), "all stripes are whole", 120, every=2)
        assert cluster.command("status")["lost_stripes"] == 0
        assert_has(s3, objects)

    def test_the_last_copy_of_an_object_whose_rewrite_a_recovery_has_missed_stays(self, new_cluster):
        cluster, s3 = started(new_cluster, SHORT_GARBAGE_DAY, meta=3, storage=4, options=["--segment-mib", SEGMENT_MIB, "--code", "2+1"])
        objects = fill(s3, [300_000] * 3)
        await_equal_voters(cluster)
        cluster.of_role("meta")[-1].stop()
        run_job(cluster, "job", "start", "encrypt", "--new-keys")
        await_garbage(cluster)
        survivor = recover_from_last_voter(cluster)
        cluster.command("clock", "confirm")
        found = await_census(cluster, "orphan_stripes", 3, 150)
        assert found["condemned"] == 0 and "last copies" in found["recovery_unchecked"]
        assert {"M118", "R303"} <= combined.reasons(cluster).keys()
        assert scan(cluster) == objects
        cluster.start([survivor, *cluster.of_role("storage"), *cluster.of_role("gateway")])
        for key, body in objects.items():
            s3.put_object(Bucket=BUCKET, Key=key, Body=body)
        await_census(cluster, "condemned", 3, 60)
        assert "M118" not in combined.reasons(cluster)
        assert_has(s3, objects)

    def test_a_running_pack_job_switches_nothing_until_a_recovery_is_confirmed(self, new_cluster):
        cluster, s3 = started(new_cluster, meta=3)
        cluster.set_retention(15)
        objects = fill(s3, [30_000] * 10)
        job = cluster.command("job", "start", "pack")["id"]
        until(lambda: "retention period" in str(shown(cluster, job)["waits_for"]), "the pack is written")
        await_equal_voters(cluster)
        recover_from_last_voter(cluster)
        let_pass(25, "the retention period ends")
        assert packing(cluster)["packed_objects"] == 0
        assert "plinth clock confirm" in str(shown(cluster, job)["waits_for"])
        cluster.command("clock", "confirm")
        watch(lambda: shown(cluster, job), lambda it: it["state"] == "done", "the job ends", 90, every=0.5)
        assert packing(cluster)["packed_objects"] == len(objects)
        assert_has(s3, objects)

    def test_a_pack_stays_that_has_the_last_copies_of_objects_whose_rewrite_was_missed_too(self, new_cluster):
        cluster, s3 = started(new_cluster, SHORT_GARBAGE_DAY, meta=3, storage=4, options=["--segment-mib", SEGMENT_MIB, "--code", "2+1"])
        objects = fill(s3, [50_000] * 10)
        await_equal_voters(cluster)
        cluster.of_role("meta")[-1].stop()
        run_job(cluster, "job", "start", "encrypt", "--new-keys")
        pack(cluster)
        recover_from_last_voter(cluster)
        cluster.command("clock", "confirm")
        assert "last cop" in census(cluster)["recovery_unchecked"] and "M118" in combined.reasons(cluster)
        # An operator who can't delete the lost objects, because they are locked, has this way out.
        assert census(cluster, "--accept-losses")["recovery_unchecked"] is None and "M118" not in combined.reasons(cluster)
        found = await_census(cluster, "orphan_stripes", 1, 150)
        assert found["condemned"] == 0 and "last copy" in found["not_condemned"]
        assert scan(cluster) == objects

    def test_repair_does_not_wait_for_the_end_of_a_rebalance(self, new_cluster):
        cluster, s3 = started(new_cluster, storage=4, options=["--segment-mib", SEGMENT_MIB, "--code", "2+2"])
        objects = fill(s3, [300_000] * 40)
        cluster.restrain("gc", "pause", "--reason", "a test")
        cluster.join("s5", "storage")
        await_states(cluster, "disk", "UP", 5)
        cluster.command("layout", "plan", "--code", "2+2", "--rebalance", "--apply")
        until(lambda: "plinth job resume garbage" in str(cluster.command("status")["waiting"]), "the moves wait", 60, every=1)
        cluster.node("s2").kill()
        await_states(cluster, "node", "DOWN", 1)
        cluster.command("disk", "replace", "s2/d0")
        watch(lambda: cluster.command("status"), lambda it: "has been rebuilt" in str(it["reasons"]), "the disk is rebuilt", 60, every=1)
        cluster.command("gc", "resume")
        until(lambda: not cluster.command("status")["waiting"], lambda: cluster.command("status")["waiting"], 90, every=1)
        await_garbage(cluster)
        assert census(cluster)["stripes"]["whole"] == len(objects)
        for name in "s1", "s5":
            cluster.node(name).kill()
        assert_has(s3, objects)

    def test_the_status_names_a_re_encryption_that_cannot_read(self, new_cluster):
        cluster, s3 = started(new_cluster, storage=5, options=["--segment-mib", SEGMENT_MIB, "--code", "1+1"])
        fill(s3, [30_000] * 80)
        for name in "s1", "s2":
            cluster.node(name).kill()
        cluster.restrain("gc", "pause", "--reason", "a test")
        job = cluster.command("job", "start", "encrypt", "--new-keys")["id"]
        cluster.command("job", "throttle", job, "50MiB")
        cluster.command("job", "resume", job, "--urgent")
        until(lambda: "J602" in combined.reasons(cluster), "the status names the job", 120, every=2)
        assert cluster.command("status")["deferred_deletes"] < 80, "no object is written again and again"
