"""The routine of backups: schedules that copy and prune, rehearsals, decisions during a restore, and repositories that fail."""

import base64
import contextlib
import hashlib
import os
import shutil
import subprocess

import pytest

import wire
from backups import Domain, restore_from
from cluster import answer_of
from polling import let_pass, until


def set_rule(s3, name):
    rule = f"<ID>{name}</ID><Filter/><Status>Enabled</Status><Expiration><Days>99</Days></Expiration>"
    body = f"<LifecycleConfiguration><Rule>{rule}</Rule></LifecycleConfiguration>".encode()
    s3.request("PUT", "/photos", {"lifecycle": ""}, body, {"content-md5": base64.b64encode(hashlib.md5(body).digest()).decode()})


def client(cluster, key=None):
    key = key or {"access_key": cluster.access_key, "secret_key": cluster.secret_key}
    return wire.S3(cluster.endpoint, key["access_key"], key["secret_key"])


@pytest.fixture
def started(new_cluster):
    def start():
        cluster = new_cluster(single=True)
        cluster.start(cluster.nodes)
        return cluster

    return start


def fill(cluster):
    s3 = client(cluster)
    s3.make_bucket("photos")
    for number in range(8):
        s3.put("photos", str(number), os.urandom(300_000))
    return s3


@pytest.mark.seconds(15)
class TestRoutine:
    client = "the routine of backups"

    def test_a_rehearsal_is_refused_while_the_source_answers_and_can_be_taken_back(self, started, tmp_path):
        old = started()
        domain = Domain(old, tmp_path)
        fill(old)
        domain.create()
        new = started()
        for options in ([], ["--dry-run"]):
            assert "--beside" in domain.restore(new, "cluster", *options, wanted=6)["message"]
        domain.create()
        domain.restore(new, "cluster", "--replace-source")
        assert domain.run("create", wanted=6)["code"] == "E2067"
        domain.create("--not-replaced")
        assert domain.run("list")["successor"] is None

    def test_a_repair_from_a_copy_that_a_rehearsal_has_marked_stops_no_backup(self, started, tmp_path):
        cluster = started()
        domain = Domain(cluster, tmp_path)
        domain.run("init", "--repository", "far", "--folder", tmp_path / "far")
        fill(cluster)
        domain.create()
        domain.run("copy", "--to", "far")
        domain.restore(started(), "cluster", "--replace-source", "--repository", "far")
        domain.create()
        domain.run("copy", "--all", "--repository", "far", "--to", "local")
        domain.create()
        domain.create("--not-replaced")
        assert domain.run("list", "--repository", "far")["successor"] is None

    def test_a_drill_of_another_clusters_backups_does_not_count(self, started, tmp_path):
        saved, other = started(), started()
        domain = Domain(saved, tmp_path)
        fill(saved)
        domain.create()
        grant = other.command("backup", "grant", "vault", "--out", tmp_path / "other")["profile"]
        domain.settings.write_text(domain.settings.read_text().replace(domain.source, grant))
        assert not domain.run("drill")["reported"]

    def test_a_backup_that_skips_the_changes_needs_no_room_for_deleted_data(self, started, tmp_path):
        cluster = started()
        domain = Domain(cluster, tmp_path)
        s3 = fill(cluster)
        domain.create()
        s3.put("photos", "0", os.urandom(3_000_000))
        for key in "01234":
            s3.delete("photos", key)
        assert domain.create("--skip-changes")["written_bytes"] < 100_000
        assert domain.run("prune", "--keep-last", 1, "--confirm", "local")["freed_bytes"] > 1_500_000
        s3.put("photos", "later", b"in an incremental backup")
        assert not domain.create()["full"]
        domain.restore(cluster, "bucket", "photos", "--as", "again")
        assert {key: s3.get("again", key) for key in s3.keys("again")} == {key: s3.get("photos", key) for key in s3.keys("photos")}

    def test_data_that_is_lost_without_parity_stops_no_backup_and_is_not_claimed(self, started, tmp_path):
        cluster = started()
        domain = with_routine(Domain(cluster, tmp_path))
        s3 = fill(cluster)
        domain.create()
        s3.put("photos", "lost", os.urandom(12 << 20))
        cluster.stop_all()
        for file in cluster.disk_folders()[0].glob("*.seg"):
            with file.open("r+b") as segment:
                segment.seek((10 << 20) + 300_000)
                if any(segment.read(4096)):
                    segment.write(bytes(4096))
        cluster.start(cluster.nodes)
        assert domain.run("create", wanted=9)["lost_stripes"] == 1
        assert cluster.command("status")["backup_coverage"]["lacks_lost_data"]
        domain.run("copy", "--to", "far")
        assert not domain.run("copies", wanted=8)["met"]
        assert domain.run("prune", "--keep-last", 1, "--confirm", "local")["items"][0]["kept"], "the last backup that lacks nothing"
        domain.repository.rename(tmp_path / "unmounted")
        domain.run("create", wanted=8)
        assert cluster.command("status")["backup_coverage"]["lacks_lost_data"]

    def test_a_cluster_is_restored_from_a_repository_that_takes_no_writes(self, started, tmp_path):
        old = started()
        domain = Domain(old, tmp_path)
        body = fill(old).get("photos", "3")
        domain.create()
        old.kill_all()
        # Permissions don't bind root, but no file can be written without this folder.
        (domain.repository / "drafts").rmdir()
        (domain.repository / "drafts").touch()
        new = started()
        assert any("has not recorded" in note for note in domain.restore(new, "cluster")["notes"])
        assert client(new).get("photos", "3") == body

    def test_what_is_decided_during_a_restore_stays(self, started, tmp_path):
        old = started()
        domain = Domain(old, tmp_path)
        set_rule(fill(old), "older")
        old.command("account", "create", "sales")
        revoked, kept = (old.command("key", "create") for _ in range(2))
        domain.create()
        old.kill_all()
        new = started()
        slow = domain.start("restore", "cluster", "--rate", "10KiB", "--no-read-first", *domain.to(new))
        try:
            until(lambda: new.command("bucket", "list")["items"], "the bucket is created")
        finally:
            slow.kill()
            slow.communicate()
        new.command("account", "suspend", "sales")
        new.command("key", "revoke", revoked["access_key"])
        set_rule(client(new), "newer")

        assert domain.restore(new, "cluster")["resumed"]
        keys = str(new.command("key", "list"))
        found = {
            "suspended": "suspended" in str(new.command("account", "show", "sales")).lower(),
            "revoked": revoked["access_key"] not in keys and kept["access_key"] in keys,
            "rule": b"newer" in client(new).request("GET", "/photos", {"lifecycle": ""})[-1],
        }
        assert all(found.values()), found
        new.command("backup", "revoke", "restorer")
        domain.targets.clear()
        domain.restore(new, "account", "sales", "--confirm", "sales")
        assert "suspended" in str(new.command("account", "show", "sales")).lower()

    def test_the_status_counts_no_backup_that_a_verification_has_found_damaged(self, started, tmp_path):
        cluster = started()
        domain = Domain(cluster, tmp_path)
        fill(cluster)
        domain.create()
        pack = max((domain.repository / "packs").iterdir(), key=lambda file: file.stat().st_size)
        damaged = bytearray(pack.read_bytes())
        damaged[len(damaged) // 2] ^= 1
        pack.write_bytes(damaged)
        domain.create("--full")
        assert cluster.command("status")["backup_coverage"]["restorable_to"]

        domain.run("verify", wanted=8)
        status = cluster.command("status")
        assert status["backup_coverage"]["restorable_to"] is None
        assert "B802" in [reason["code"] for reason in status["reasons"]]
        domain.create()
        status = cluster.command("status")
        assert status["backup_coverage"]["restorable_to"]
        assert "B802" not in [reason["code"] for reason in status["reasons"]]


ROUTINE = """
[routine]
keep_within = "12s"
copy_to = ["far"]
every = "2s"
verify_every = "3s"
"""


def with_routine(domain):
    domain.run("init", "--repository", "far", "--folder", domain.folder / "far", "--offsite", "--medium", "tape")
    domain.settings.write_text(domain.settings.read_text() + ROUTINE)
    return domain


@contextlib.contextmanager
def scheduled(domains):
    line = ["backup", "schedule", "--every", "1s", "--full-every", "3s", "--no-drills", "--settings"]
    with contextlib.ExitStack() as stack:
        for domain in domains:
            log = stack.enter_context((domain.folder / "schedule.log").open("a"))
            process = stack.enter_context(subprocess.Popen([domain.plinth, *line, domain.settings], stdout=log, stderr=log))
            stack.callback(process.kill)
        yield


def routine_warnings(cluster):
    return [reason["text"] for reason in cluster.command("status")["reasons"] if reason["code"] == "B810"]


@pytest.mark.seconds(30)
class TestSchedule:
    client = "a schedule with a routine"

    def test_one_command_restores_the_cluster_from_the_copies_of_three_agents(self, started, tmp_path):
        old = started()
        s3 = fill(old)
        objects = {key: s3.get("photos", key) for key in s3.keys("photos")}
        second, third = (old.command("shard", "split", "--bucket", "photos", "--key", key, "--wait")["new_group"] for key in "36")
        ranges = {"a": f"..g{second}", "b": f"g{second}..g{third}", "c": f"g{third}.."}
        agents = [with_routine(Domain(old, tmp_path / name, name=name, grant=["--shards", shards])) for name, shards in ranges.items()]
        firsts = [agent.create()["id"] for agent in agents]

        def is_pruned():
            return not any(first in str(agent.run("list")) for agent, first in zip(agents, firsts, strict=True))

        with scheduled(agents):
            until(is_pruned, "the first backups are pruned", 90)
            assert not routine_warnings(old)
        old.kill_all()
        for agent in agents:
            shutil.rmtree(agent.repository)

        new = started()

        def restore(named, *options, wanted=0):
            settings = [word for agent in named for word in ("--settings", agent.settings)]
            words = ["backup", "restore", "cluster", *settings, "--repository", "far", *agents[0].to(new), *options]
            done = subprocess.run([new.plinth, "--output", "json", *words], capture_output=True, text=True, timeout=120, check=False)
            assert done.returncode == wanted, done.stdout + done.stderr
            return answer_of(new.plinth, done.stdout or done.stderr)

        assert ranges["c"] in restore(agents[:2], "--dry-run", wanted=5)["message"]
        assert "The latest time" in restore(agents, "--at", "2020-01-01T00:00:00Z", wanted=5)["message"]
        assert restore(agents, "--dry-run")["versions"] >= len(objects)
        assert not new.command("bucket", "list")["items"]
        assert restore(agents)["joint"]["complete"]
        assert {key: client(new).get("photos", key) for key in client(new).keys("photos")} == objects

        new = started()
        assert restore(agents[:2], "--accept-missing", wanted=9)["joint"]["ended"]
        assert client(new).keys("photos") == sorted(key for key in objects if key < "6")

    def test_the_last_time_of_an_agent_that_has_stopped_is_not_pruned(self, started, tmp_path):
        cluster = started()
        fill(cluster)
        second = cluster.command("shard", "split", "--bucket", "photos", "--key", "4", "--wait")["new_group"]
        ranges = {"a": f"..g{second}", "b": f"g{second}.."}
        domains = [Domain(cluster, tmp_path / name, name=name, grant=["--shards", shards]) for name, shards in ranges.items()]
        running, stopped = map(with_routine, domains)
        for agent in (running, stopped, running):
            agent.create()
        common = cluster.command("status")["backup_coverage"]["restorable_to"]
        with scheduled([running]):
            let_pass(4, "the schedule makes a full backup")
            later = running.run("show")["id"]
            until(lambda: later not in str(running.run("list")), "a later backup is pruned", 90)
        assert common and cluster.command("status")["backup_coverage"]["restorable_to"] == common
        assert restore_from([running, stopped], cluster, "bucket", "photos", "--as", "again")["versions"] == 8

    def test_copies_are_not_pruned_while_another_agent_makes_none(self, started, tmp_path):
        cluster = started()
        fill(cluster)
        second = cluster.command("shard", "split", "--bucket", "photos", "--key", "4", "--wait")["new_group"]
        ranges = {"a": f"..g{second}", "b": f"g{second}.."}
        agents = [with_routine(Domain(cluster, tmp_path / name, name=name, grant=["--shards", it])) for name, it in ranges.items()]
        words = ["bucket", "photos", "--as", "again", "--repository", "far"]
        with scheduled(agents):
            let_pass(6, "both agents copy some times")
            (tmp_path / "b/far").rename(tmp_path / "unmounted")
            later = agents[0].run("show")["id"]
            until(lambda: later not in str(agents[0].run("list")), "the retention has passed", 90)
            let_pass(6, "the copies would be pruned too")
        (tmp_path / "unmounted").rename(tmp_path / "b/far")
        assert restore_from(agents, cluster, *words)["versions"] == 8

    def test_a_copy_that_fails_is_in_the_status_until_it_succeeds_and_stops_no_backup(self, started, tmp_path):
        cluster = started()
        fill(cluster)
        domain = with_routine(Domain(cluster, tmp_path))
        (tmp_path / "far").rename(tmp_path / "unmounted")
        with scheduled([domain]):
            until(lambda: "the copy to far" in str(routine_warnings(cluster)), "the failed copy is reported", 60)
            assert str(tmp_path) not in str(routine_warnings(cluster))
            newest = domain.run("show")["id"]
            until(lambda: domain.run("show")["id"] != newest, "backups go on", 60)
        domain.create()
        assert routine_warnings(cluster)
        (tmp_path / "unmounted").rename(tmp_path / "far")
        with scheduled([domain]):
            until(lambda: not routine_warnings(cluster), "the warning ends", 60)
        assert domain.run("verify", "--repository", "far")["ok"]
