"""A backup domain pulls a cluster over TLS while it is killed, while its repository is, and while the cluster changes.

PLINTH_FULL=1: more kills, more objects, and a cluster that also gains nodes and moves its data.
"""

import contextlib
import itertools
import os
import random
import time

import pytest

import wire
from backups import Domain, time_text
from cluster import answer_of
from load import MIB, body
from polling import let_pass, until
from test_heal import FULL, HealTest, codes, is_whole
from test_versions import send_document

OBJECTS, OBJECT_BYTES = 48, MIB
KILLS = 60 if FULL else 4
EXPIRY = """<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter/>
<Expiration><Days>1</Days></Expiration></Rule></LifecycleConfiguration>"""


def connect(cluster):
    return wire.S3(cluster.endpoint, cluster.access_key, cluster.secret_key)


def filled(cluster, objects=OBJECTS):
    cluster.start(cluster.nodes)
    s3 = connect(cluster)
    s3.make_bucket("data")
    for number in range(objects):
        s3.put("data", f"k{number}", os.urandom(OBJECT_BYTES))
    return s3


@contextlib.contextmanager
def running(domain, *words):
    with domain.start(*words) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.mark.seconds(30)
class TestPull:
    client = "backups pulled"

    def test_backup_is_resumed_after_kills_is_watched_and_ends_with_its_grant(self, new_cluster, tmp_path):
        cluster = new_cluster(meta=1, storage=4)
        s3, domain = filled(cluster), Domain(cluster, tmp_path)
        code, _ = cluster.offline("--profile", domain.source, "backup", "grant", "other", "--dir", tmp_path / "other")
        assert code != 0, "a backup domain is no operator"

        with running(domain, "create", "--rate", "8MiB"):
            until(lambda: any((domain.repository / "packs").rglob("*")), "a pack is stored")
        (meta,) = cluster.of_role("meta")
        meta.kill()
        cluster.start([meta])
        first = domain.create()
        assert first["full"] and first["kept_bytes"] > 0 and first["stripe_bytes"] > 0
        again = domain.create("--full")
        assert 0 < again["read_bytes"] + again["written_bytes"] < again["bytes"] / 100

        thief = ["backup", "--settings", tmp_path / "thief" / "backup.toml"]
        _, stolen = cluster.offline(*thief, "init", "--folder", tmp_path / "stolen", "--source", domain.source)
        assert "bound to another backup key" in cluster.offline(*thief, "create")[1]["message"]

        with running(domain, "schedule", "--every", "1s", "--no-drills") as schedule:
            s3.put("data", "k0", os.urandom(OBJECT_BYTES))
            until(lambda: answer_of(domain.plinth, schedule.stdout.readline())["stripes"] > 0, "the new object is saved")
            schedule.terminate()
            assert schedule.wait() == 0
        assert domain.run("verify")["opened_stripes"] > OBJECTS
        (shown,) = cluster.command("status")["backups"]
        assert shown["name"] == "vault" and shown["last_backup"]
        assert not any(code[0] == "B" for code in codes(cluster.command("status")))
        until(lambda: meta.metric("plinth_backup_last_success_timestamp_seconds"), "metrics")
        cluster.command("backup", "grant", "vault", "--hold", "14d", "--warn-lag", "1s", "--recipient", stolen["recipient"])
        until(lambda: "B801" in codes(cluster.command("status")), "the lag is warned of")
        assert cluster.offline(*thief, "create")[0] == 0, "an operator can bind the grant anew"

        cluster.command("backup", "revoke", "vault")
        assert cluster.command("status")["backups"] == []
        assert [row["state"] for row in cluster.command("cert", "list")["items"] if row["owner"] == "grant vault"] == ["REVOKED"]
        assert cluster.offline(*thief, "create")[0] != 0


class TestKills:
    client = "backups killed, and their repository"

    def test_the_resumed_backup_has_the_root_of_an_uninterrupted_one(self, new_cluster, tmp_path):
        source, self.vault = new_cluster(meta=1, storage=3), new_cluster(single=True)
        # More than one pack.
        filled(source, OBJECTS if FULL else 24)
        source.node("g1").kill()
        self.vault.start(self.vault.nodes)
        connect(self.vault).make_bucket("vault")
        self.secret = tmp_path / "vault.secret"
        self.secret.touch(0o600)
        self.secret.write_text(self.vault.secret_key + "\n")
        self.domain, self.names = Domain(source, tmp_path), (f"r{number}" for number in itertools.count())
        before = self.domain.create()
        # If the cluster changes a row by itself meanwhile, the roots say nothing.
        for _ in range(5):
            roots = {self.kill_the_backup(before["seconds"]), self.kill_the_repository()}
            after = self.domain.create("--repository", self.new_folder())
            if after["root"] == before["root"]:
                assert roots == {before["root"]}
                return
            before = after
        pytest.fail("the rows of an idle cluster keep changing")

    def new_folder(self):
        name = next(self.names)
        self.domain.run("init", "--repository", name, "--folder", self.domain.folder / name)
        return name

    def resume(self, name):
        root = self.domain.create("--repository", name)["root"]
        assert self.domain.run("verify", "--repository", name)["items"][-1]["root"] == root
        return root

    def kill_the_backup(self, seconds):
        """Kills runs after random times. Once one has got through, the next begins in a new repository."""
        roots, name = set(), self.new_folder()
        for _ in range(KILLS):
            with running(self.domain, "create", "--repository", name) as process:
                let_pass(random.uniform(0, 1.2 * seconds), "the backup dies at a random moment")
            assert process.returncode in (0, -9)
            if FULL and self.domain.run("list", "--repository", name)["items"]:
                roots.add(self.resume(name))
                name = self.new_folder()
        return " ".join(roots | {self.resume(name)})

    def kill_the_repository(self):
        name, s3 = next(self.names), connect(self.vault)
        self.domain.run(
            "init", "--repository", name, "--url", self.vault.endpoint, "--bucket", "vault", "--prefix", name,
            "--access-key", self.vault.access_key, "--secret-key-file", self.secret,
        )
        with running(self.domain, "create", "--repository", name, "--rate", "16MiB") as process:
            until(lambda: s3.keys("vault", f"{name}/packs/"), "a pack is stored")
            let_pass(random.uniform(0, 0.5), "the repository dies at a random moment")
            self.vault.kill_all()
            self.vault.start(self.vault.nodes)
            # It tries each request for some time, and may have outlasted the restart.
            out, err = process.communicate()
        assert process.returncode == 0 or answer_of(process.args[0], err.splitlines()[-1])["code"], out + err
        return self.resume(name)


@pytest.mark.seconds(30)
class TestChanges(HealTest):
    client = "a backup during deletes, expiry, garbage collection, a rekey, a repack, a lost disk and a failover"

    @pytest.fixture(autouse=True)
    def cluster_of_its_own(self, new_cluster):
        self.cluster = new_cluster()
        self.cluster.set_retention(1)
        self.cluster.node("g1").settings["PLINTH__TEST__LIFECYCLE_DAY_SECONDS"] = "1"
        self.cluster.start(self.cluster.nodes)
        self.s3 = self.connect()
        self.s3.attempts = 20

    def test_nothing_restorable_is_missing_and_garbage_is_not_held_beyond_the_bound(self, tmp_path):
        domain, command = Domain(self.cluster, tmp_path), self.cluster.command
        domain.create()
        then = {"data": self.fill("data", 400 if FULL else 30), "expiring": self.fill("expiring", 5)}
        moment = time.time() + 0.2
        until(lambda: time.time() > moment + 0.2, "the moment has passed")
        now = dict(then["data"])
        rate = sum(map(len, now.values())) // (60 if FULL else 6)
        with running(domain, "create", "--full", "--rate", f"{rate >> 10}KiB") as slow:
            for number, key in enumerate(then["data"]):
                if number % 3 == 1:
                    self.s3.delete("data", key)
                    del now[key]
                elif number % 3 == 2:
                    now[key] = body("again", number, 30_000)
                    self.s3.put("data", key, now[key])
            self.change_everything()
            out, err = slow.communicate()
        assert slow.returncode == 0, out + err
        until(lambda: not self.s3.keys("expiring"), "the objects expire")
        for job in ("rekey", "repack"):
            until(lambda job=job: command("job", "show", job)["result"], f"{job} ends", 600)
        domain.create()
        if FULL:
            # Each round waits until a backup lets go of the old copies.
            until(lambda: domain.create() and command("job", "show", "rebalance")["state"] == "done", "it is balanced", 600)
        until(lambda: domain.create() and command("gc", "status")["pending_bytes"] == 0, "what is copied is destroyed")
        domain.run("verify")
        for bucket, objects in then.items():
            self.check_restore(domain, bucket, f"{bucket}-then", time_text(moment), objects)
        self.check_restore(domain, "data", "data-now", "now", now)

        for key in now:
            self.s3.delete("data-now", key)
        assert command("gc", "status")["pending_bytes"] > 0
        command("backup", "grant", "vault", "--hold", "1s")
        until(lambda: command("gc", "status")["pending_bytes"] == 0, "a domain that is silent holds nothing")
        assert "B803" in codes(command("status"))

    def fill(self, bucket, count):
        sizes = [100, 5000, 70_000, 300_000, 4096, 600_000, 20_000]
        objects = {f"{number:04}": body(bucket, number, sizes[number % len(sizes)]) for number in range(count)}
        self.s3.make_bucket(bucket)
        for key, content in objects.items():
            self.s3.put(bucket, key, content)
        if bucket == "data":
            objects["parts"] = body(bucket, count, 5 * MIB + 9000)
            self.s3.put_parts(bucket, "parts", [objects["parts"][: 5 * MIB], objects["parts"][5 * MIB :]])
        return objects

    def change_everything(self):
        command = self.cluster.command
        send_document(self.s3, "PUT", "/expiring", "lifecycle", EXPIRY)
        command("rekey", "--bucket", "data")
        leader = self.cluster.leader_of("data")
        self.wait_for(is_whole, 60, "nothing is owed")
        command("layout", "plan", "--code", "4+2", "--repack", "--apply")
        leader.kill()
        self.lose_disk("s1")
        self.cluster.start([leader])
        self.wait_for(lambda status: "D201" in codes(status), 60, "the loss is told")
        command("disk", "add", "--create", "s1", self.cluster.node("s1").folder / "new")
        command("disk", "replace", "s1/d0")
        if FULL:
            self.cluster.start([self.cluster.admit(name, "storage") for name in ("s7", "s8")])
            until(lambda: sum(disk["state"] == "UP" for disk in command("disk", "list")["items"]) == 8, "the disks are known")
            self.wait_for(is_whole, 600, "everything is rebuilt")
            command("layout", "plan", "--rebalance", "--apply")

    def check_restore(self, domain, bucket, name, at, objects):
        domain.restore(self.cluster, "bucket", bucket, "--as", name, "--at", at)
        assert self.s3.keys(name) == sorted(objects)
        assert [key for key, content in objects.items() if self.s3.get(name, key) != content] == []
