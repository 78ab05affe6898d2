"""What operators are told of disks that are lost or slow, and what they are kept from doing."""

import concurrent.futures
import os
import pty
import re
import shutil
import subprocess
import threading

import pytest

import wire
from cluster import ClusterError, answer_of
from faults import FaultTest, takes_minutes
from load import body
from polling import until

OBJECTS = 2_000 if os.environ.get("PLINTH_FULL") else 160
# In the metadata, in one data fragment, and in three. None has more than one stripe.
SIZES = [100, 5_000, 20_000, 300_000]
STRIPES = OBJECTS // 4 * 3
TOLD_SECONDS_MAX = 15
HEALED_SECONDS_MAX = 120
# Seconds between two polls.
EVERY = 0.3


class LossTest(FaultTest):
    def s3(self, **options):
        return wire.S3(self.cluster.endpoint, self.cluster.access_key, self.cluster.secret_key, **options)

    def status(self):
        return self.cluster.command("status")

    def reasons(self):
        return {reason["code"]: reason for reason in self.status()["reasons"]}

    def disk(self, name):
        return self.cluster.command("disk", "show", name)

    def metric(self, name):
        return [value for node in self.cluster.of_role("meta") for value in node.metric(name)]


@pytest.mark.seconds(60)
class TestThreeAtOnce(LossTest):
    client = "one disk lost and rebuilt, then three at once"

    def test_exactly_the_unreadable_objects_are_reported_lost(self):
        command = self.cluster.command
        objects = self.put_objects()
        check = command("node", "stop-check", "s2", "s3", "s4", wanted=8)
        assert "loss/o/" in check["reason"], check
        self.lose_one_and_rebuild()

        self.lose("s2", "s3", "s4")
        queue = command("repair", "queue", "--below", 0, "--limit", OBJECTS, wanted=8)
        reported = {item["object"].removeprefix("loss/") for item in queue["items"]}
        with concurrent.futures.ThreadPoolExecutor(8) as pool:
            read = dict(zip(objects, pool.map(self.read, objects), strict=True))
        assert reported == {key for key in objects if read[key] is None}
        assert all(read[key] == objects[key] for key in objects.keys() - reported)
        assert 0 < len(reported) < STRIPES
        assert self.status()["lost_stripes"] == len(reported)
        print(f"    {len(reported)} of {STRIPES} stripes are lost; all other objects read", flush=True)
        assert self.reasons()["R305"]["next"] == "plinth disk replace s2/d0"
        until(lambda: self.metric("plinth_stripes")[-1:] == [len(reported)], "the metric", 30, EVERY)
        assert "too few other disks" in command("disk", "replace", "s2/d0", wanted=6)["message"]
        for verb in ("wipe", "retire"):
            refusal = str(command("disk", verb, "s1/d0", "--confirm", "s1/d0", wanted=6))
            assert f"{len(reported)} stripes are lost" in refusal and "loss/o/" in refusal, refusal

        s3 = self.s3()
        for key in reported:
            s3.delete("loss", key)
        assert command("repair", "queue", "--below", 0)["items"] == []
        command("disk", "retire", "s1/d0", "--confirm", "s1/d0")
        retired = self.disk("s1/d0")
        assert (retired["state"], retired["cause"]) == ("RETIRED", "an operator has retired it")
        self.replace_unneeded("s2", "s3", "s4")
        assert all(self.read(key) == objects[key] for key in objects.keys() - reported)

    def test_a_lost_object_that_was_renamed_is_named_by_its_present_key(self):
        command = self.cluster.command
        s3 = self.s3()
        s3.request("PUT", "/loss", headers={"x-plinth-bucket-scope": "atomic"})
        keys = [f"o/{index:02}" for index in range(24)]
        for index, key in enumerate(keys):
            s3.put("loss", "staged", body("loss", index, 300_000))
            if index % 2:
                s3.put("loss", "staged", body("more", index, 300_000), {"x-amz-write-offset-bytes": "300000"})
            s3.request("PUT", f"/loss/{key}", {"renameObject": ""}, headers={"x-amz-rename-source": "staged"})
        s3.put("loss", "staged", b"it needs no disk")
        until(lambda: self.status()["owed_stripes"] == 0, "nothing is owed", HEALED_SECONDS_MAX, EVERY)
        assert "loss/o/" in command("node", "stop-check", "s2", "s3", "s4", wanted=8)["reason"]

        self.lose("s2", "s3", "s4")
        unreadable = {key for key in keys if self.read(key) is None}
        queue = command("repair", "queue", "--below", 0, wanted=8)
        assert unreadable and {item["object"].removeprefix("loss/") for item in queue["items"]} == unreadable
        for key in unreadable:
            s3.delete("loss", key)
        assert command("repair", "queue", "--below", 0)["items"] == []

    def replace_unneeded(self, *names):
        """Once no stripe is lost with them, disks can go although their groups have too few others."""
        command = self.cluster.command
        assert re.fullmatch(r"plinth disk replace s[234]/d0", self.reasons()["D202"]["next"])
        for name in names:
            command("disk", "add", "--create", name, self.cluster.node(name).folder / "new")
        for name in names:
            command("disk", "replace", f"{name}/d0")
        for name in names:
            until(lambda name=name: self.may_retire(f"{name}/d0"), "nothing needs the disk", HEALED_SECONDS_MAX, EVERY)
            assert "D208" in self.reasons(), "a dead disk is a warning until it is retired"
            command("disk", "retire", f"{name}/d0", "--confirm", f"{name}/d0")
        until(lambda: self.status()["health"] == "OK", "health", TOLD_SECONDS_MAX, EVERY)

    def put_objects(self):
        s3 = self.s3()
        s3.make_bucket("loss")
        objects = {f"o/{index:05}": body("loss", index, SIZES[index % 4]) for index in range(OBJECTS)}
        for key, content in objects.items():
            s3.put("loss", key, content)
        until(lambda: self.status()["owed_stripes"] == 0, "nothing is owed", HEALED_SECONDS_MAX, EVERY)
        return objects

    def lose_one_and_rebuild(self):
        command = self.cluster.command
        held = self.disk("s1/d0")["fragments"]
        assert f"{held} stripes would lose a fragment" in str(command("disk", "retire", "s1/d0", wanted=6))
        self.lose("s1")
        stripes = self.status()["stripes"]
        assert (stripes["full"], stripes["lacking"], stripes["lost"]) == (STRIPES - held, {"1": held}, 0)
        command("disk", "add", "--create", "s1", self.cluster.node("s1").folder / "new")
        command("disk", "replace", "s1/d0")
        assert self.disk("s1/d0")["cause"] == "an operator has declared it lost"
        watch = [self.cluster.plinth, "--profile", self.cluster.profile, "job", "watch", "repair"]
        lines = subprocess.check_output(watch, timeout=HEALED_SECONDS_MAX).splitlines()
        assert [answer_of(self.cluster.plinth, line) for line in lines][-1]["left"]["count"] == 0
        ours, terminal = pty.openpty()
        subprocess.run(watch, stdout=terminal, timeout=HEALED_SECONDS_MAX, check=True)
        assert b"###] 100 %" in os.read(ours, 4096)
        os.close(ours)
        os.close(terminal)
        until(lambda: self.may_retire("s1/d0"), "nothing needs the disk", HEALED_SECONDS_MAX, EVERY)

    def may_retire(self, name):
        try:
            return "can be permanently retired" in self.cluster.command("disk", "retire", name)["message"]
        except ClusterError:
            return False

    def lose(self, *names):
        """The nodes run on with empty folders where their disks were."""
        nodes = [self.cluster.node(name) for name in names]
        for node in nodes:
            node.kill()
        for node in nodes:
            shutil.rmtree(node.folder / "d0")
            (node.folder / "d0").mkdir()
            node.start()
        until(lambda: all(self.disk(f"{name}/d0")["state"] == "DOWN" for name in names), "the loss", TOLD_SECONDS_MAX, EVERY)

    def read(self, key):
        try:
            return self.s3(attempts=2, reads_lost_data=True).get("loss", key)
        except (wire.Refused, wire.Unknown):
            return None


class TestAvoidedDisks(LossTest):
    client = "a cordoned node, a slow disk"

    def test_a_cordoned_node_gets_no_stripes_and_tells_why(self):
        command, s3 = self.cluster.command, self.s3()
        s3.make_bucket("avoid")

        def takes_stripes():
            before = self.disk("s1/d0")["fragments"]
            for index in range(20):
                s3.put("avoid", f"o/{index}", bytes(5_000))
            return self.disk("s1/d0")["fragments"] > before

        command("node", "cordon", "s1", "--reason", "new fans")
        assert "every placement group" in str(command("node", "cordon", "s2", wanted=6))
        assert "new fans" in command("node", "show", "s1")["cordon"]["reason"]
        assert "N203" in self.reasons()
        until(lambda: not takes_stripes(), "no new stripes", TOLD_SECONDS_MAX, EVERY)
        command("node", "uncordon", "s1")
        until(takes_stripes, "new stripes", TOLD_SECONDS_MAX, EVERY)
        place = command("disk", "locate", "s1/d0")
        assert place["path"] == str(self.cluster.node("s1").folder / "d0") and place["device"], place
        self.cluster.node("s1").kill()
        until(lambda: "refused" in str(command("node", "show", "s1")["changed"]), "a reason", TOLD_SECONDS_MAX, EVERY)

    @takes_minutes
    def test_a_slow_disk_is_ejected_and_comes_back(self):
        s3, node, done = self.s3(), self.cluster.node("s1"), threading.Event()
        s3.make_bucket("avoid")

        def hold_up():
            # In time for the leader's pings, too late for most requests.
            while not done.wait(0.03):
                node.pause()
                done.wait(1.5)
                node.resume()

        def is_ejected():
            for index in range(5):
                s3.put("avoid", f"o/{index}", bytes(5_000))
            return self.disk("s1/d0")["state"] == "SLOW"

        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            pool.submit(hold_up)
            try:
                until(is_ejected, "the disk is slow", HEALED_SECONDS_MAX, EVERY)
            finally:
                done.set()
        assert "D206" in self.reasons() and "g1 stall" in self.disk("s1/d0")["cause"]
        until(lambda: self.disk("s1/d0")["state"] == "UP", "the disk is back", HEALED_SECONDS_MAX, EVERY)
