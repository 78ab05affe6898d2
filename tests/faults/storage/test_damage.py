"""Disks that are damaged under running nodes: what `status` says is held against what GET returns."""

import concurrent.futures
import itertools
import os
import re
import shutil

import pytest

import wire
from load import body
from polling import until
from test_heal import codes

BLOCK = 4096
FRAGMENT = 16
PARITY = 2
# In one data fragment, and in three. None has more than one stripe.
OBJECTS = {f"o/{index:05}": body("damage", index, 300_000 if index % 3 else 20_000) for index in range(72)}
TOLD_SECONDS_MAX = 15
SHAPE = {"meta": 1, "storage": 5, "options": ["--disks", 2, "--segment-mib", 16, "--capacity-mib", 512]}


def records(folder):
    """The fragments on a disk: for each key, the file and the offset of its first frame."""
    found = {}
    for file in folder.glob("*.seg"):
        content = file.read_bytes()
        for at in range(0, len(content), BLOCK):
            if content.startswith(b"PLNREC1\n", at) and content[at + 10] == FRAGMENT:
                found[re.search(rb"o/\d{5}", content[at : at + BLOCK])[0].decode()] = (file, at + BLOCK)
    return found


def zero(folder):
    for file in folder.iterdir():
        with open(file, "r+b") as handle:
            handle.write(bytes(file.stat().st_size))
            os.fsync(handle)


def truncate(folder):
    for file in folder.iterdir():
        os.truncate(file, 0)


def is_flipped(key):
    return int(key[2:]) % 2 == 0


def flip(folder):
    for key, (file, offset) in records(folder).items():
        with open(file, "r+b") as handle:
            if is_flipped(key):
                os.pwrite(handle.fileno(), bytes([os.pread(handle.fileno(), 1, offset + 9)[0] ^ 4]), offset + 9)
                os.fsync(handle)


DAMAGES = {"zeroed": zero, "truncated": truncate, "removed": shutil.rmtree, "flipped": flip}


class Scene:
    """A cluster with objects, and what its operator and its clients see."""

    def __init__(self, cluster):
        self.cluster, self.command = cluster, cluster.command
        cluster.set_retention(2)
        cluster.start(cluster.nodes)
        s3 = self.s3()
        s3.make_bucket("damage")
        for key, content in OBJECTS.items():
            s3.put("damage", key, content)
        until(lambda: self.command("status")["health"] == "OK", "nothing is owed")

    def s3(self, **options):
        return wire.S3(self.cluster.endpoint, self.cluster.access_key, self.cluster.secret_key, **options)

    def codes(self):
        return codes(self.command("status"))

    def sharing_disks(self, count):
        """Folders of disks on different nodes that share stripes, and the keys of these."""
        held = {folder: records(folder).keys() for folder in self.cluster.disk_folders()}
        sets = {disks: set.intersection(*(set(held[disk]) for disk in disks)) for disks in itertools.combinations(held, count)}
        return max(sets.items(), key=lambda pair: sum(map(is_flipped, pair[1])))

    def name_of(self, folder):
        names = [disk["name"] for disk in self.command("disk", "list")["items"] if disk["node"] == folder.parent.name]
        return next(name for name in names if self.command("disk", "show", name)["path"] == str(folder))

    def is_readable(self, key):
        try:
            content = self.s3(attempts=1, reads_lost_data=True).get("damage", key)
        except (wire.Refused, wire.Unknown):
            return False
        assert content == OBJECTS[key], key
        return True

    def unreadable(self, keys=OBJECTS):
        with concurrent.futures.ThreadPoolExecutor(8) as pool:
            return {key for key, is_read in zip(keys, pool.map(self.is_readable, keys), strict=True) if not is_read}

    def named_lost(self):
        _, queue = self.cluster.offline("--profile", self.cluster.profile, "repair", "queue", "--below", 0, "--limit", 1000)
        return {item["object"].removeprefix("damage/") for item in queue["items"]}

    def assert_told(self, lost):
        until(lambda: self.named_lost() == lost, f"the queue names {sorted(lost)}", TOLD_SECONDS_MAX)
        status = self.command("status", "--exit-status", wanted=8)
        assert (status["health"], status["lost_stripes"]) == ("CRITICAL", len(lost)) and "R303" in codes(status), status
        meta = self.cluster.node("m1")
        until(lambda: meta.metric("plinth_stripes", remaining="lost") == [len(lost)], "the alert's series", 2 * TOLD_SECONDS_MAX)
        assert meta.metric("plinth_lost_stripes") == [len(lost)]

    def restart_all(self):
        self.cluster.kill_all()
        for node in self.cluster.nodes:
            node.start()
        self.cluster.wait_ready(self.cluster.of_role("meta"))
        until(lambda: not self.codes() & {"G501", "N201", "M103"}, "all nodes are back")

    def assert_heals(self, keys=OBJECTS):
        """`status` warns until the repair has ended, and of dead disks until they are retired."""
        def has_ended():
            status = self.command("status")
            assert status["lost_stripes"] == 0, status
            for reason in status["reasons"]:
                if reason["code"] in ("D201", "D202") and " disk replace " in reason["next"]:
                    self.cluster.offline("--profile", self.cluster.profile, *reason["next"].split()[1:])
            return codes(status) <= {"D208"}

        until(has_ended, "the repair ends")
        stripes = self.command("census", "run", "--wait")["stripes"]
        assert stripes.pop("whole") == len(keys) and not any(stripes.values()), stripes
        assert self.unreadable(keys) == set()
        dead = [reason["next"].split()[1:] for reason in self.command("status")["reasons"]]
        for retire in dead:
            until(lambda words=retire: self.cluster.offline("--profile", self.cluster.profile, *words)[0] == 0, f"{retire} works")
        until(lambda: self.command("status")["health"] == "OK", "the cluster is healthy")
        return len(dead)


def check(cluster, how, count):
    scene = Scene(cluster)
    disks, shared = scene.sharing_disks(count)
    beyond = {key for key in shared if count > PARITY and (how != "flipped" or is_flipped(key))}
    assert bool(beyond) == (count > PARITY)
    # So that the damage is still there when `status` is asked.
    scene.command("job", "pause", "repair", "--reason", "a test")
    cluster.restrain("job", "pause", "relocation", "--reason", "a test")
    until(lambda: scene.cluster.node("m1").metric("plinth_job_paused", kind="relocation") == [1], "the pause holds")
    for disk in disks:
        DAMAGES[how](disk)
    cluster.offline("--profile", cluster.profile, "census", "run", "--wait")
    until(lambda: scene.codes() & {"R306", "D209"}, "status tells of the damage", TOLD_SECONDS_MAX)
    # Files that are removed can be read for as long as they are open.
    lost = set() if how == "removed" else beyond
    until(lambda: scene.named_lost() == lost, f"the queue names {sorted(lost)} before any GET", TOLD_SECONDS_MAX)
    assert scene.unreadable() == lost
    # Before the repair resumes: it may end sooner than `status` answers.
    status = scene.command("status")
    assert status["health"] != "OK" and codes(status) & {"R303", "R306", "D209"}, status
    for job in ("repair", "relocation"):
        scene.command("job", "resume", job)
    if lost:
        scene.assert_told(lost)
        scene.restart_all()
        lost = scene.unreadable()
        assert lost == beyond
        scene.assert_told(lost)
        for key in lost:
            scene.s3().delete("damage", key)
        assert scene.named_lost() == set()
    if lost and how != "flipped":
        for disk in disks:
            give_up = ["--profile", cluster.profile, "disk", "replace", scene.name_of(disk)]
            until(lambda words=give_up: cluster.offline(*words)[0] == 0 or "serves" in cluster.offline(*words)[1]["message"], "replace")
    assert scene.assert_heals(OBJECTS.keys() - lost) == (0 if how == "flipped" else count)


# Most of these tests run three clusters at once, so they follow each other on one worker.
@pytest.mark.xdist_group("damage")
@pytest.mark.seconds(40)
class TestDamageUnderRunningNodes:
    client = "disks damaged under running nodes"

    @pytest.mark.parametrize("how", DAMAGES)
    def test_exactly_the_unreadable_objects_are_lost_on_one_two_and_three_disks(self, new_cluster, how):
        # The clusters mostly wait, so they run side by side.
        cases = {count: new_cluster(**SHAPE) for count in (1, 2, PARITY + 1)}
        with concurrent.futures.ThreadPoolExecutor(len(cases)) as pool:
            for checked in [pool.submit(check, cluster, how, count) for count, cluster in cases.items()]:
                checked.result()

    def test_a_failed_get_alone_tells_the_loss_and_a_new_drive_takes_the_old_folder(self, new_cluster):
        scene = Scene(new_cluster(**SHAPE))
        disks, shared = scene.sharing_disks(PARITY + 1)
        names, node = [scene.name_of(disk) for disk in disks], disks[0].parent.name
        for disk in disks:
            zero(disk)
        assert not scene.is_readable(min(shared))
        until(lambda: "R303" in scene.codes(), "status tells of the loss", TOLD_SECONDS_MAX)
        # Further reads make a burst. The disks' scrubs and a census that nobody has ordered find the rest.
        assert scene.unreadable(sorted(shared)[:4]) == set(sorted(shared)[:4])
        until(lambda: scene.named_lost() == shared and "D207" not in scene.codes(), "all damage is counted")
        # A node judges its disks once a second, and a gateway may have counted their damage before that.
        until(lambda: "D209" in scene.codes(), "status tells of the failing disks", TOLD_SECONDS_MAX)

        shutil.rmtree(disks[0])
        disks[0].mkdir()
        assert "disk replace" in scene.command("disk", "add", node, disks[0], wanted=6)["message"]
        scene.command("disk", "replace", names[0])
        scene.command("disk", "add", node, disks[0])
        for key in shared:
            scene.s3().delete("damage", key)
        assert scene.assert_heals(OBJECTS.keys() - shared) == len(disks)
