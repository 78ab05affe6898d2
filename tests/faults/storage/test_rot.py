"""Stored bytes that change by themselves, and disks that come back as an image: found, repaired, counted."""

import os
import shutil
import subprocess

import pytest

import wire
from cluster import answer_of
from faults import FaultTest
from polling import until
from ports import turn_at

BLOCK, BODY = 4096, 128
FRAGMENT, ENTRIES, CHECKPOINT_PART = 16, 16, 18


def fill(s3, prefix="o"):
    s3.make_bucket("rot")
    objects = {f"{prefix}{index}": os.urandom(20_000) for index in range(40)}
    for key, content in objects.items():
        s3.put("rot", key, content)
    return objects


def assert_read(s3, objects):
    assert [key for key, content in objects.items() if s3.get("rot", key) != content] == []


def flip(file, offset):
    with open(file, "r+b") as handle:
        os.pwrite(handle.fileno(), bytes([os.pread(handle.fileno(), 1, offset)[0] ^ 4]), offset)
        os.fsync(handle)


def flip_in_record(folder, kind, offset):
    for file in sorted(folder.glob("*.seg")):
        with open(file, "rb") as handle:
            content = handle.read(1 << 20)
        for at in range(0, len(content), BLOCK):
            if content.startswith(b"PLNREC1\n", at) and content[at + 10] == kind:
                return flip(file, at + offset)
    raise AssertionError(f"{folder} has no record of kind {kind}")


def assert_repaired(command, damage):
    def counted(result):
        return {part: count for part, count in command("status")["scrub"][result].items() if count}

    for part, count in damage.items():
        until(lambda part=part, count=count: counted("found").get(part, 0) >= count, f"{part} is found", seconds=30)
    until(lambda: counted("repaired") == damage, f"{damage} is repaired", seconds=30)
    assert counted("found") == damage
    command("census", "run", "--wait")
    assert command("census", "show")["stripes"]


@pytest.mark.seconds(35)
class TestRotInADemo:
    client = "bit-rot while nodes run"

    @pytest.fixture(autouse=True)
    def only_demo(self):
        with turn_at("the demo"):
            yield

    def test_the_scrub_finds_and_repairs_every_part(self, plinth, tmp_path, request):
        environment, folder = {**os.environ, "XDG_RUNTIME_DIR": str(tmp_path)}, tmp_path / "demo"
        request.addfinalizer(lambda: shutil.rmtree(folder, ignore_errors=True))

        def command(*words):
            done = subprocess.run([plinth, "--demo", "--output", "json", *words], env=environment, capture_output=True, timeout=90)
            assert done.returncode == 0, done
            return answer_of(plinth, done.stdout)

        words = [plinth, "--output", "json", "demo", "--keep", folder, "--scrub-seconds", "3"]
        demo = subprocess.Popen(words, env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE)
        request.addfinalizer(demo.kill)
        facts = answer_of(plinth, demo.stdout.readline())
        s3 = wire.S3(facts["s3"], facts["access_key"], facts["secret_key"])
        objects = fill(s3)
        orders = [("s2/d0", "index"), ("m1", "database"), ("s3/d0", "superblock"), ("m3", "superblock"), ("m2", "log"), ("m3", "log")]
        for name, part in orders:
            command("disk", "corrupt", name, "--part", part)
        command("disk", "corrupt", "s1/d0", "--count", "3")
        assert_repaired(command, {"fragment": 3, "index": 1, "superblock": 2, "database": 1, "log": 2})
        # A disk keeps one age for each 64th of its space. With all data in one of them, that age is one to two rounds.
        until(lambda: command("status")["scrub"]["oldest_unverified_seconds"] <= 2 * 3, "everything is verified on time")
        # A start would refuse a log that is still damaged.
        command("node", "stop", "m2")
        command("node", "start", "m2")
        assert_read(s3, objects)
        demo.terminate()
        assert demo.wait(60) == 0
        for path in [*folder.glob("s[123]/d0"), *(file.parent for file in folder.glob("m?/**/voter"))]:
            checked = subprocess.run([plinth, "fsck", path], capture_output=True, text=True, timeout=60)
            assert checked.returncode == 0, checked


@pytest.mark.seconds(40)
class TestRotAtRest(FaultTest):
    client = "bit-rot and an old image while nodes are stopped"

    def test_fsck_names_it_and_the_cluster_repairs_it(self):
        cluster = self.cluster
        s3 = wire.S3(cluster.endpoint, cluster.access_key, cluster.secret_key)
        objects = fill(s3)
        assert "only a demo" in cluster.command("disk", "corrupt", "s1/d0", wanted=2)["message"]
        cluster.stop_all()
        disks, meta = cluster.disk_folders(), cluster.node("m1").meta_folder
        flip_in_record(disks[0], FRAGMENT, BLOCK + 9)
        flip_in_record(disks[1], CHECKPOINT_PART, BLOCK + 1)
        flip(disks[2] / "superblock", 100)
        flip(max(meta.glob("groups/1/*/*.sst"), key=os.path.getsize), 20)
        for path, part in [(disks[0], "fragment"), (disks[1], "index"), (disks[2], "superblock"), (meta, "database")]:
            self.assert_named(path, part)
        image = cluster.folder / "image"
        subprocess.run(["cp", "-a", "--sparse=always", disks[5], image], check=True)
        for node in cluster.nodes:
            node.settings["PLINTH__SCRUB__EVERY_SECONDS"] = "2"
        cluster.start(cluster.nodes)
        assert_repaired(cluster.command, {"fragment": 1, "index": 1, "superblock": 1, "database": 1})
        for node in map(cluster.node, ["s1", "s2", "s3", "m1"]):
            assert sum(node.metric("plinth_scrub_corruptions_total")) == 2, f"{node.name}: one found, one repaired"
            assert sum(node.metric("plinth_scrub_verified_bytes_total")) > 0
        # The disk counts a fragment as repaired before its shard has struck it off the owed ones.
        until(lambda: cluster.command("status")["owed_stripes"] == 0, "nothing is owed")
        self.a_voter_with_a_damaged_log_is_replaced()
        assert cluster.offline_census(restart=False)["whole"]
        assert [cluster.offline("fsck", path)[0] for path in [*disks[:3], meta]] == [0] * 4

        shutil.rmtree(disks[5])
        image.rename(disks[5])
        cluster.node("s6").start()
        cluster.start([node for node in cluster.nodes if node.name not in ("s6", "m2")])
        until(lambda: "an old image" in str(cluster.command("status")["reasons"]), "the image is refused")
        assert_read(s3, objects)

    def assert_named(self, path, part):
        code, report = self.cluster.offline("fsck", path)
        assert code == 1 and part in {problem["part"] for problem in report["problems"]}, report

    def a_voter_with_a_damaged_log_is_replaced(self):
        """It can't know what the record had promised, so it must not vote again."""
        voter = self.cluster.node("m2")
        voter.stop()
        flip_in_record(voter.meta_folder / "log", ENTRIES, BODY + 3)
        self.assert_named(voter.meta_folder, "log")
        voter.start()
        assert voter.process.wait(60) != 0 and "damage" in voter.log_tail(), voter.log_tail()
        self.cluster.command("raft", "remove", "m2")
        self.cluster.join("m4", "meta")
        self.cluster.command("raft", "add", "m4")
        until(lambda: self.cluster.command("status")["voters_up"] == 3, "three voters take part")
