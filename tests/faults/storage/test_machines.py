"""Machines that misbehave: clones of running nodes, folders that are set back, and drives that hang."""

import contextlib
import json
import os
import random
import re
import shutil
import subprocess
import time

import pytest

import combined
from cluster import SEGMENT_MIB, Node
from polling import let_pass, until, watch
from test_packs import BUCKET, assert_has, connect, fill, started

pytestmark = pytest.mark.seconds(40)

HAND_OVER_SECONDS_MAX = 10


def may_stop(cluster, *names):
    return cluster.offline("--profile", cluster.profile, "node", "stop-check", *names)[1]["safe_to_stop"]


def await_reasons(cluster, present=(), absent=(), seconds=30):
    def holds(found):
        return all(code in found for code in present) and not any(code in found for code in absent)

    watch(lambda: combined.reasons(cluster), holds, f"the status has {present} and lacks {absent}", seconds, every=0.3)


def await_health(cluster):
    watch(lambda: combined.reasons(cluster), lambda found: not found, "the cluster is healthy", 90, every=0.3)


def put_more(s3, objects, count, size=200_000):
    for _ in range(count):
        key = f"more{len(objects)}"
        objects[key] = random.randbytes(size)
        s3.put_object(Bucket=BUCKET, Key=key, Body=objects[key])


def clone(cluster, node):
    """Copies the folder of a node as a snapshot would, and gives the copy other ports."""
    folder = cluster.folder / f"{node.name}.copy"
    # A process that has ended gets no signal.
    node.pause()
    shutil.copytree(node.folder, folder)
    node.resume()
    config = folder / "plinth.toml"
    text = re.sub(r'(?m)^listen = ".*"', lambda _: f'listen = "{cluster.free_address()}"', config.read_text())
    config.write_text(text)
    health = re.search(r'\[observability\]\nlisten = "(.*)"', text)[1]
    return Node(cluster.plinth, cluster.folder, {"name": folder.name, "config": config, "health": f"http://{health}"})


@contextlib.contextmanager
def running(node):
    node.start()
    try:
        yield node
    finally:
        if node.is_running():
            node.kill()


def follower(cluster):
    leaders = {cluster.leader_of_group(0), cluster.leader_of(BUCKET)}
    return next(node for node in cluster.of_role("meta") if node not in leaders)


class TestClones:
    client = "cloned machines"

    @pytest.mark.parametrize("role", ["storage", "meta", "gateway"])
    def test_a_copy_is_refused_and_named_while_the_node_runs(self, new_cluster, role):
        cluster, s3 = started(new_cluster, meta=3, storage=4, options=["--segment-mib", 16, "--code", "2+2"])
        objects = fill(s3, [200_000] * 5)
        node = follower(cluster) if role == "meta" else cluster.of_role(role)[0]
        addresses = {it["name"]: it["address"] for it in cluster.command("node", "list")["items"]}
        with running(clone(cluster, node)) as copy:
            await_reasons(cluster, ["S217"])
            assert "S213" in str(copy.readiness()) and node.is_ready()
            put_more(s3, objects, 20)
            assert {it["name"]: it["address"] for it in cluster.command("node", "list")["items"]} == addresses
            assert copy.stop() == 0
        await_health(cluster)
        others = cluster.of_role("storage")[1:3] + [it for it in cluster.of_role("meta") if it is not node][:1]
        assert may_stop(cluster, others[-1].name)
        for other in others:
            other.kill()
        until(lambda: combined.outcome(s3.head_bucket, Bucket=BUCKET) == 200, "a leader is elected")
        assert_has(s3, objects)

    def test_the_old_folder_of_a_moved_voter_does_not_get_it_refused(self, new_cluster):
        cluster, s3 = started(new_cluster, meta=3)
        objects = fill(s3, [100])
        old = follower(cluster)
        old.stop()
        moved = clone(cluster, old)
        with running(moved):
            await_health(cluster)
            old.start()
            await_reasons(cluster, ["S217"])
            for end in moved.stop, moved.kill:
                end()
                cluster.start([moved])
                put_more(s3, objects, 5, 100)
                watch(lambda: set(combined.reasons(cluster)), lambda codes: codes == {"S217"}, "only the copy is wrong", 20, every=0.5)

    @pytest.mark.parametrize("leader", ["the old folder", "the late voter"])
    def test_a_voter_keeps_the_writes_that_a_majority_with_an_old_folder_lacks(self, new_cluster, leader):
        cluster, s3 = started(new_cluster, meta=3)
        objects = fill(s3, [100])
        keeper, old, late = cluster.of_role("meta")
        old.stop()
        late.stop()
        with running(clone(cluster, old)):
            # A request that was waiting can succeed a second before the gateway's next ping finds the majority, and lets new ones in.
            for _ in range(2):
                until(lambda: combined.outcome(s3.put_object, Bucket=BUCKET, Key="probe", Body=b"") == 200, "two voters serve", 60)
            objects["probe"] = b""
            put_more(s3, objects, 5, 100)
            keeper.kill()
        cluster.start([old, late])
        wanted, other = (old, late) if leader == "the old folder" else (late, old)
        for _ in range(20):
            if cluster.leader_of_group(0) is wanted:
                break
            other.stop()
            cluster.start([other])
        assert cluster.leader_of_group(0) is wanted
        keeper.start()
        await_reasons(cluster, ["M121"])
        assert cluster.command("status")["health"] == "CRITICAL"

        cluster.kill_all()
        assert cluster.offline("raft", "recover", "--config", keeper.config, "--confirm", "plinth")[0] == 0
        cluster.start([it for it in cluster.nodes if it not in (old, late)])
        assert_has(s3, objects)

    def test_a_node_that_has_missed_a_move_finds_the_moved_leader(self, new_cluster):
        cluster, _ = started(new_cluster, meta=3)
        late, old = cluster.node("g1"), cluster.node("m3")
        late.stop()
        old.stop()
        with running(clone(cluster, old)) as moved:
            for _ in range(20):
                await_reasons(cluster, absent=["M102", "M115"], seconds=60)
                if (leader := cluster.leader_of_group(0)) is old:
                    break
                leader.stop()
                cluster.start([leader])
            assert cluster.leader_of_group(0) is old and moved.is_ready()
            late.start()
            cluster.wait_ready([late], seconds=20)

    def test_a_copy_that_takes_the_place_of_a_stopped_node_is_checked_first(self, new_cluster):
        cluster, s3 = started(new_cluster, storage=6, options=["--segment-mib", 16, "--code", "4+2"])
        objects = fill(s3, [300_000] * 5)
        copy = clone(cluster, cluster.node("s1"))
        put_more(s3, objects, 30, 300_000)
        cluster.node("s1").stop()
        gateway = cluster.node("g1")
        gateway.stop()
        with running(copy):
            await_reasons(cluster, ["D207"])
            assert not may_stop(cluster, "s2")
            cluster.start([gateway])
            await_health(cluster)
            cluster.node("s2").kill()
            cluster.node("s3").kill()
            assert_has(s3, objects)


class TestSetbacks:
    client = "folders that are set back"

    @pytest.mark.parametrize("writes", [5, 60])
    def test_a_voter_that_was_set_back_a_little_is_refused_at_every_start(self, new_cluster, writes):
        cluster, s3 = started(new_cluster, meta=3)
        objects = fill(s3, [100])
        node = follower(cluster)
        image = clone(cluster, node).folder / node.meta_folder.relative_to(node.folder)
        put_more(s3, objects, writes, 100)
        let_pass(1, "the leader hears how far the follower's log has got")
        node.kill()
        folder = node.meta_folder
        shutil.rmtree(folder)
        shutil.copytree(image, folder)
        for _ in range(2):
            node.start()
            until(lambda: "S209" in str(node.readiness()), lambda: f"it is refused: {node.readiness()}", 20)
            await_reasons(cluster, ["M110"])
            node.kill()

    def test_power_cuts_get_no_voter_refused(self, new_cluster):
        cluster, s3 = started(new_cluster, meta=3)
        objects = fill(s3, [100])
        node = follower(cluster)
        for pause in 0, 0.05, 0.1, 0.2, 0.4, 0.8:
            put_more(s3, objects, 5, 100)
            node.kill()
            node.start()
            let_pass(pause, "the start gets some way")
        await_health(cluster)
        assert "voter_refused" not in "".join(it.log.read_text() for it in cluster.of_role("meta"))


@contextlib.contextmanager
def own_file_system(cluster, folder):
    """Moves a folder of a stopped node onto a file system of its own. Yields a context in which that is frozen."""
    image = cluster.folder / f"{folder.parent.name}.img"
    with image.open("wb") as file:
        file.truncate(8 << 30)
    subprocess.run(["/sbin/mkfs.ext4", "-q", "-d", folder, image], check=True)
    subprocess.run(["mount", "-o", "loop", image, folder], check=True)

    @contextlib.contextmanager
    def frozen():
        subprocess.run(["fsfreeze", "--freeze", folder], check=True)
        try:
            yield
        finally:
            subprocess.run(["fsfreeze", "--unfreeze", folder], check=True)

    try:
        yield frozen
    finally:
        cluster.kill_all()
        subprocess.run(["umount", "--lazy", folder], check=True)


def crowd(folder, left_bytes):
    """Fills the file system of a folder with another file, which it returns."""
    filler = folder / "filler"
    with filler.open("wb") as file:
        # In steps, because the file system needs some room to record them.
        while (extra_bytes := shutil.disk_usage(folder).free - left_bytes) > 2 << 20:
            os.posix_fallocate(file.fileno(), filler.stat().st_size, extra_bytes // 2)
    return filler


@pytest.mark.system
class TestHungDrives:
    client = "hung drives"

    def test_a_leader_whose_drive_hangs_hands_over_and_does_not_count(self, new_cluster):
        cluster, s3 = started(new_cluster, meta=3)
        objects = fill(s3, [100])
        # A leader that stops hands over to the last voter, if their logs are equal.
        *others, hung = cluster.of_role("meta")
        hung.stop()
        with own_file_system(cluster, hung.meta_folder.parent) as frozen:
            cluster.start([hung])
            for _ in range(20):
                if (leader := cluster.leader_of(BUCKET)) is hung:
                    break
                leader.stop()
                cluster.start([leader])
                await_health(cluster)
            assert cluster.leader_of(BUCKET) is hung

            def leaders():
                rows = cluster.command("raft", "status")["items"]
                return {it["leader"] for it in rows if it["node"] != hung.name}

            with frozen():
                began = time.monotonic()
                until(lambda: not leaders() & {hung.name, "-"}, "other voters lead", 30, every=0.2)
                assert time.monotonic() - began < HAND_OVER_SECONDS_MAX
                status = cluster.command("status")
                assert status["health"] != "OK" and status["can_lose"] == 0, status
                assert not any(may_stop(cluster, node.name) for node in others) and may_stop(cluster, hung.name)
                put_more(s3, objects, 10)
            await_health(cluster)
            assert_has(s3, objects)

    def test_growth_stops_while_a_hung_voter_leaves_the_majority_to_one_without_room(self, new_cluster):
        cluster, s3 = started(new_cluster, meta=3)
        objects = fill(s3, [100])
        sound, short, hung = cluster.of_role("meta")
        short.stop()
        hung.stop()
        with own_file_system(cluster, short.meta_folder.parent), own_file_system(cluster, hung.meta_folder.parent) as frozen:
            cluster.start([short, hung])
            await_health(cluster)
            crowd(short.meta_folder.parent, 300 << 20)
            await_reasons(cluster, ["M105"])
            until(lambda: may_stop(cluster, short.name), "the others take part", 30, every=0.5)
            assert not may_stop(cluster, sound.name) and not may_stop(cluster, hung.name)
            with frozen():
                await_reasons(cluster, ["M105", "M119"])
                until(lambda: combined.outcome(s3.put_object, Bucket=BUCKET, Key="k", Body=b"") == 507, "growth is refused", 30, every=1)
                assert not cluster.command("status")["writes"]
            until(lambda: combined.outcome(s3.put_object, Bucket=BUCKET, Key="k", Body=b"") == 200, "growth goes on", 30, every=1)
            assert_has(s3, objects | {"k": b""})

    def test_a_disk_whose_drive_hangs_does_not_count_although_nobody_writes(self, new_cluster):
        cluster, s3 = started(new_cluster, storage=4, options=["--segment-mib", SEGMENT_MIB, "--code", "2+1"])
        objects = fill(s3, [300_000] * 10)
        node = cluster.node("s1")
        node.stop()
        with own_file_system(cluster, node.folder / "d0") as frozen:
            cluster.start([node])
            until(lambda: may_stop(cluster, "s2"), "the cluster is healthy", 30, every=0.5)
            with frozen():
                await_reasons(cluster, ["D212"], seconds=HAND_OVER_SECONDS_MAX)
                assert not may_stop(cluster, "s2") and may_stop(cluster, "s1")
                put_more(s3, objects, 10, 300_000)
                until(lambda: cluster.command("disk", "show", "s1/d0")["state"] == "DOWN", "the disk can be replaced", 90, every=1)
                assert "D212" in combined.reasons(cluster)
            await_health(cluster)
            assert_has(s3, objects)

    def test_writes_skip_a_hung_disk_once_stop_check_counts_on_that(self, new_cluster):
        cluster, s3 = started(new_cluster, storage=5, options=["--segment-mib", SEGMENT_MIB, "--code", "3+2"])
        objects = fill(s3, [600_000])
        node = cluster.node("s1")
        node.stop()
        with own_file_system(cluster, node.folder / "d0") as frozen:
            cluster.start([node])
            await_health(cluster)
            with frozen():
                await_reasons(cluster, ["D212"], seconds=HAND_OVER_SECONDS_MAX)
                assert may_stop(cluster, "s2") and "finishes no writes" in str(cluster.command("disk", "show", "s1/d0"))
                cluster.node("s2").stop()
                put_more(connect(cluster, attempts=1), objects, 5, 600_000)
                assert_has(s3, objects)

    def test_a_drive_that_hangs_at_the_start_does_not_keep_its_node_from_starting(self, new_cluster):
        cluster, s3 = started(new_cluster)
        objects = fill(s3, [300_000] * 3)
        node = cluster.node("s1")
        node.stop()
        with own_file_system(cluster, node.folder / "d0") as frozen:
            with frozen():
                node.start()
                until(lambda: "no write since the node's start" in str(combined.reasons(cluster)), "the status names it", 40, every=1)
            await_health(cluster)
            assert_has(s3, objects)


@pytest.mark.system
class TestOtherDrives:
    client = "full and late drives"

    def test_a_disk_whose_file_system_is_full_of_other_files_does_not_count(self, new_cluster):
        cluster, s3 = started(new_cluster, storage=5, options=["--segment-mib", SEGMENT_MIB, "--code", "3+2"])
        objects = fill(s3, [600_000])
        node = cluster.node("s1")
        node.stop()
        with own_file_system(cluster, node.folder / "d0"):
            cluster.start([node])
            until(lambda: may_stop(cluster, "s2", "s3"), "the cluster is healthy", 30, every=0.5)
            filler = crowd(node.folder / "d0", 20 << 20)
            await_reasons(cluster, ["D204"])
            assert not may_stop(cluster, "s2", "s3")
            put_more(s3, objects, 3, 600_000)
            filler.unlink()
            await_reasons(cluster, absent=["D204"])
            assert_has(s3, objects)

    def test_a_gateway_with_a_full_data_folder_stays_out_until_there_is_room(self, new_cluster):
        cluster = new_cluster(meta=1, storage=3)
        gateway = cluster.node("g1")
        data = gateway.folder / "data"
        data.mkdir(exist_ok=True)
        subprocess.run(["mount", "-t", "tmpfs", "-o", "size=64m", "data", data], check=True)
        try:
            cluster.start(cluster.nodes)
            s3 = connect(cluster, attempts=1)
            fill(s3, [100] * 5)

            def is_ready_after_a_request():
                combined.outcome(s3.put_object, Bucket=BUCKET, Key="probe", Body=b"")
                return gateway.is_ready()

            (data / "scrap").write_bytes(bytes(1 << 20))
            with contextlib.suppress(OSError):
                (data / "ballast").write_bytes(bytes(64 << 20))
            until(lambda: not is_ready_after_a_request(), "the spool takes no records")
            (data / "scrap").unlink()
            for _ in range(10):
                let_pass(0.5, "the spool tries again")
                assert not is_ready_after_a_request()
            (data / "ballast").unlink()
            until(is_ready_after_a_request, "the gateway serves again")
        finally:
            cluster.kill_all()
            subprocess.run(["umount", "--lazy", data], check=True)

    def test_a_late_drive_that_is_first_mounted_read_only_is_tried_again(self, new_cluster):
        cluster, _ = started(new_cluster)
        node = cluster.node("s1")
        node.stop()
        folder, drive = node.folder / "d0", node.folder / "drive"
        folder.rename(drive)
        folder.mkdir()
        node.start()
        await_reasons(cluster, ["D201"])
        subprocess.run(["mount", "--bind", "-o", "ro", drive, folder], check=True)
        try:
            until(lambda: "can't be written" in str(combined.reasons(cluster)), "the status names the obstacle", every=0.5)
            subprocess.run(["mount", "-o", "remount,bind,rw", folder], check=True)
            await_reasons(cluster, absent=["D201"])
        finally:
            cluster.kill_all()
            subprocess.run(["umount", "--lazy", folder], check=True)


class TestLimits:
    client = "limits of a machine"

    def test_more_disks_than_a_node_may_have_are_refused(self, new_cluster):
        cluster = new_cluster(meta=1, storage=3)
        config = cluster.node("s1").folder / "plinth.toml"
        disks = json.dumps([f"d{number}" for number in range(513)])
        config.write_text(re.sub(r"(?m)^disks = .*", f"disks = {disks}", config.read_text()))
        code, answer = cluster.offline("config", "check", "--offline", "--config", config)
        assert code != 0 and "at most 512 disks" in str(answer)
