"""Features where they meet: splits, stopped sets, restores, erasures, transitions and full disks, each pair on real processes."""

import contextlib
import os
import pathlib
import re
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import sinks
import wire
from backups import Domain
from combined import (
    COLD,
    MIB,
    SMALL_DISKS,
    connect,
    contents,
    empty,
    erase,
    fill_disks,
    make_bucket,
    moment,
    outcome,
    reasons,
    run_job,
    second_set,
    set_rule,
    split,
)
from people import archive, attempt, enforce_roles
from polling import let_pass, until, watch
from test_erasure import copies
from test_events import cluster_with, drain, objects
from test_released import set_clock

FAST_KEYS = {"TEST__KEY_DAY_SECONDS": 1, "KMS__CACHE_SECONDS": 4}
NO_RETENTION = {"META__RETENTION_SECONDS": 1, "GATEWAY__DEFERRED_DELETE_SECONDS": 1}
PEOPLE = {"people/1/a": b"1" * 20_000, "people/2/a": b"2", "other": b"o" * 20_000}
ALIVE = {key: body for key, body in PEOPLE.items() if "/1/" not in key}


@pytest.fixture
def running(new_cluster):
    def start(settings=None, **shape):
        cluster = new_cluster(**{"meta": 1, "storage": 3, **shape})
        for node in cluster.nodes:
            node.settings = {f"PLINTH__{name}": str(value) for name, value in (settings or {}).items()}
        cluster.start(cluster.nodes)
        return cluster, connect(cluster)
    return start


def successor(running, domain, old, *options, settings=None):
    new, _ = running(settings)
    done = domain.restore(new, "cluster", "--replace-source", *options)
    s3 = connect(new, key=(old.access_key, old.secret_key))
    until(lambda: outcome(s3.list_buckets) == 200, "the gateway knows the restored key")
    return new, s3, done


@pytest.mark.seconds(25)
class TestAfterSplits:
    client = "splits with snapshots, deletions, grants and events"

    def test_an_older_snapshot_and_its_source_can_be_deleted(self, running):
        cluster, s3 = running()
        for name in "sales", "other":
            make_bucket(s3, name, {"a": b"a"})
        cluster.command("bucket", "snapshot", "create", "sales", "then")
        group = split(cluster, "other", "m")
        cluster.command("bucket", "snapshot", "delete", "then")
        empty(s3, "sales")
        s3.delete_bucket(Bucket="sales")
        assert [it["Name"] for it in s3.list_buckets()["Buckets"]] == ["other"] and not reasons(cluster)
        cluster.command("shard", "reindex", 99, wanted=5)
        cluster.command("shard", "reindex", group)
        until(lambda: all(it["indexed"] for it in cluster.command("shard", "list")["items"]), "the index is rebuilt")

    def test_a_deletion_while_a_set_is_down_changes_nothing(self, running):
        cluster, s3 = running()
        for name in "one", "two", "six":
            s3.create_bucket(Bucket=name)
        full, bare, cut = (it["name"] for it in sorted(cluster.command("bucket", "list")["items"], key=lambda it: it["id"]))
        for name in full, cut:
            s3.put_object(Bucket=name, Key="z", Body=b"z")
        upload = {"Bucket": cut, "Key": "a", "UploadId": s3.create_multipart_upload(Bucket=cut, Key="a")["UploadId"]}
        node = second_set(cluster)
        cluster.command("shard", "move", split(cluster, cut, "m"), "--to", 2, "--wait")
        node.kill()
        with ThreadPoolExecutor() as pool:
            listing = pool.submit(cluster.offline, "--profile", cluster.profile, "bucket", "list")
            answers = list(pool.map(lambda name: outcome(s3.delete_bucket, Bucket=name), (full, bare, cut)))
        assert [outcome(s3.get_object, Bucket=full, Key="z"), outcome(s3.put_object, Bucket=bare, Key="a")] == [200, 200]
        assert answers == [409, 503, 503] and len(s3.list_buckets()["Buckets"]) == 3
        code, listed = listing.result()
        assert code == 9 and {it["name"]: it["counted"] for it in listed["items"]} == {full: True, bare: True, cut: False}
        cluster.start([node])
        assert outcome(s3.list_parts, **upload) == 200 and contents(s3, cut) == {"z": b"z"}

    def test_the_cluster_finishes_a_revocation_that_missed_a_set(self, running, tmp_path):
        cluster, s3 = running(NO_RETENTION)
        make_bucket(s3, "lake", {"z": bytes(MIB)})
        node = second_set(cluster)
        node.settings = cluster.node("m1").settings
        cluster.command("shard", "move", split(cluster, "lake", "m"), "--to", 2, "--wait")
        Domain(cluster, tmp_path).create()
        empty(s3, "lake")
        node.kill()
        cluster.command("backup", "revoke", "vault")
        cluster.start([node])
        watch(lambda: cluster.command("status"), lambda it: not it["silent_shards"] + it["deferred_deletes"], "no garbage", 60, every=1)

    def test_a_dead_agent_holds_a_tenth_of_the_disks_over_all_shards(self, running, tmp_path):
        cluster, s3 = running(NO_RETENTION, options=SMALL_DISKS)
        s3.create_bucket(Bucket="lake")
        Domain(cluster, tmp_path).create()
        for key in "bcd":
            split(cluster, "lake", key)
        for key in "abcd":
            s3.put_object(Bucket="lake", Key=key, Body=os.urandom(10 * MIB))
        empty(s3, "lake")
        until(lambda: "B803" in reasons(cluster), "the agent is dropped", 30, every=1)
        until(lambda: cluster.command("status")["deferred_deletes"] == 0, "the garbage has gone", every=1)

    def test_a_replay_keeps_the_order_of_a_key(self, plinth, tmp_path):
        with contextlib.closing(sinks.Webhook()) as hook, cluster_with(plinth, tmp_path, {"hook": hook.settings}) as cluster:
            for size, border in enumerate("abcde", 1):
                split(cluster, "hook", border)
                cluster.s3().put("hook", "z", bytes(size))
            drain(cluster, "hook")
            hook.received.clear()
            cluster.command("event", "replay", "hook", "--since", "1h")
            drain(cluster, "hook")
            assert [it["size"] for it in objects(hook.received)] == [1, 2, 3, 4, 5]


@pytest.mark.seconds(20)
class TestErasuresAndRestores:
    client = "erasures with backups and restores"

    def test_a_restore_omits_erased_versions_and_its_copies_are_named(self, running, tmp_path):
        cluster, s3 = running()
        make_bucket(s3, "residents", PEOPLE)
        domain = Domain(cluster, tmp_path)
        domain.create()
        domain.restore(cluster, "bucket", "residents", "--as", "copy")
        before, erasure = moment(), erase(cluster, "residents", "people/1/")
        empty(s3, "residents")
        domain.create()
        done = domain.restore(cluster, "bucket", "residents", "--confirm", "residents")
        assert contents(s3, "residents") == ALIVE and done["erased"] == 1 and "open uploads" in done["not_restored"]
        s3.put_object(Bucket="residents", Key="people/1/a", Body=b"a later write")
        domain.create()
        domain.restore(cluster, "bucket", "residents", "--as", "later")
        assert contents(s3, "later") == ALIVE | {"people/1/a": b"a later write"}
        assert copies(cluster.command("erasure", "show", 1)) == copies(erasure) == ["backup:vault", "kek:residents", "restored:copy"]

        domain.restore(cluster, "bucket", "residents", "--confirm", "residents", "--at", before, "--include-erased")
        assert contents(s3, "residents") == PEOPLE
        (back,) = set(copies(cluster.command("erasure", "show", 1))) - set(copies(erasure))
        assert back.startswith("restored:residents@")
        assert back not in copies(cluster.command("erasure", "confirm", 1, back, "--reason", "erased again"))

    def test_a_restored_cluster_has_its_controls_or_warns_of_them(self, running, tmp_path):
        old, s3 = running()
        for name in "residents", "doomed", "spare":
            make_bucket(s3, name, PEOPLE)
        domain, veto = Domain(old, tmp_path), ["court", "--secret-file", tmp_path / "veto"]
        old.command("kms", "veto", *veto, "--bucket", "residents", "--reason", "a case")
        domain.create()
        before, predecessor = moment(), f"cluster-{old.command('status')['id']}"
        erase(old, "residents", "people/1/")
        old.command("shred", "bucket", "doomed", "--confirm", "doomed", "--reason", "its time is over")
        enforce_roles(old)
        domain.create()
        old.kill_all()

        new, s3, done = successor(running, domain, old, "--at", before, settings=FAST_KEYS)
        assert all(what in reasons(new)["B806"]["text"] and what in str(done["notes"]) for what in ("roles", "shred of doomed"))
        assert contents(s3, "residents") == ALIVE and new.command("shred", "list")["items"] == []
        assert new.command("erasure", "show", 1)["restored_from"] == predecessor
        second = erase(new, "residents", "people/2/")
        assert f"backup:{predecessor}" in copies(second) and "the veto court" in str(second["copies"])
        new.command("kms", "lift", *veto)
        shred = new.command("shred", "bucket", "spare", "--confirm", "spare", "--reason", "a request")["id"]
        until(lambda: new.command("shred", "show", shred)["backup_domains"] == [predecessor], "the shred names it", every=0.5)
        officer = enforce_roles(new)["an"]
        warning = reasons(officer)["B806"]
        assert "roles" not in warning["text"]
        officer.command(*warning["next"].split("plinth ")[-1].split())
        assert "B806" not in reasons(officer)

    def test_old_keys_wait_for_the_backup_that_needs_them(self, running, tmp_path):
        cluster, s3 = running(FAST_KEYS)
        make_bucket(s3, "residents", PEOPLE)
        domain = Domain(cluster, tmp_path)
        domain.create()
        erase(cluster, "residents", "people/1/", "keys_destroyed")
        between = moment()
        erase(cluster, "residents", "people/2/")
        let_pass(12, "six times the wait of the old keys")
        waiting = cluster.command("erasure", "show", 2)
        domain.create()
        domain.run("verify")
        domain.restore(cluster, "bucket", "residents", "--as", "then", "--at", between)
        assert contents(s3, "then") == {"other": PEOPLE["other"]} and "wait for a backup" in str(waiting["copies"])
        until(lambda: cluster.command("erasure", "show", 2)["keys_destroyed"], "the keys go after the backup", every=0.5)

    def test_a_restored_trail_expires(self, running, tmp_path, monkeypatch):
        with monkeypatch.context() as past:
            set_clock(time.time() - 403 * 86_400, tmp_path, past)
            old, _ = running(single=True)
            archive(old)
            domain = Domain(old, tmp_path)
            domain.create()
            old.kill_all()
        new, _ = running(single=True)
        domain.restore(new, "cluster")

        def trails():
            return [it for it in new.command("bucket", "list")["items"] if it["name"].startswith("_audit-")]

        assert trails()[0]["objects"]
        new.start(new.stop_all())
        until(lambda: not trails(), "the first round after a start deletes it", 30, every=1)


@pytest.mark.seconds(25)
class TestAfterTransitions:
    client = "transitions with clones and restores"

    @pytest.fixture(autouse=True)
    def with_two_pools(self, running):
        self.cluster, self.s3 = running(options=[*SMALL_DISKS, "--nvme-disks", 1])
        self.cluster.command("pool", "map", "STANDARD_IA", "nvme")
        self.bodies = {"a": os.urandom(MIB)}
        make_bucket(self.s3, "lake", self.bodies)

    def transition(self):
        set_rule(self.s3, "lake", Transitions=[COLD])
        run_job(self.cluster, "job", "start", "lifecycle")
        return [it["StorageClass"] for it in self.s3.list_objects_v2(Bucket="lake")["Contents"]]

    def test_shared_bytes_stay_until_nothing_shares_them(self):
        cluster, s3 = self.cluster, self.s3
        cluster.command("bucket", "snapshot", "create", "lake", "then")
        run_job(cluster, "bucket", "clone", "then", "clone")
        s3.put_object(Bucket="lake", Key="b", Body=os.urandom(MIB))
        assert self.transition() == ["STANDARD", "STANDARD_IA"]
        empty(s3, "clone")
        s3.delete_bucket(Bucket="clone")
        cluster.command("bucket", "snapshot", "delete", "then")
        assert self.transition() == ["STANDARD_IA"] * 2

    def test_a_repair_uses_the_backup_from_before_the_transition(self, tmp_path):
        cluster, domain = self.cluster, Domain(self.cluster, tmp_path)
        first = domain.create()["id"]
        assert self.transition() == ["STANDARD_IA"]
        for segment in (file for node in cluster.of_role("storage") for file in (node.folder / "d1").glob("*.seg")):
            if any(segment.read_bytes()[MIB // 2:][:100]):
                with segment.open("r+b") as file:
                    file.seek(MIB // 2)
                    file.write(bytes(100))
                    os.fsync(file)
        domain.run("create", wanted=9)
        done = domain.restore(cluster, "cluster", "--only-lost")
        assert (done["repaired"], done["unrepaired"]) == (1, 0) and contents(self.s3, "lake") == self.bodies
        assert [it["sound"] for it in domain.run("verify", wanted=8)["items"]] == [True, False]
        assert f"--backup {first}" in domain.restore(cluster, "bucket", "lake", "--as", "copy", wanted=8)["message"]
        assert "create --full" in reasons(cluster)["B802"]["next"]
        domain.run("verify", domain.create("--full")["id"])

    def test_a_restore_without_the_pool_keeps_the_class_and_failing_transitions_warn(self, running, tmp_path):
        self.transition()
        self.s3.put_object(Bucket="lake", Key="b", Body=os.urandom(MIB))
        domain = Domain(self.cluster, tmp_path)
        domain.create()
        new, s3, done = successor(running, domain, self.cluster)
        assert s3.head_object(Bucket="lake", Key="a").get("StorageClass") == "STANDARD_IA" and "no pool" in str(done["notes"])
        s3.put_object(Bucket="lake", Key="c", Body=os.urandom(MIB))
        for _ in range(2):
            run_job(new, "job", "start", "lifecycle")
        new.kill_all()
        new.start(new.nodes)
        until(lambda: "J602" in reasons(new), "the warning outlasts a restart", 15)
        s3.delete_bucket_lifecycle(Bucket="lake")
        run_job(new, "job", "start", "lifecycle")
        assert "J602" not in reasons(new)


@pytest.mark.seconds(40)
def test_full_disks_leave_room_for_the_audit_trail_and_so_for_deletes(running):
    cluster, s3 = running(NO_RETENTION | {"AUDIT__SPOOL_BYTES": "1MiB"}, options=SMALL_DISKS)
    s3.create_bucket(Bucket="lake")
    fill_disks(s3, "lake", (4 * MIB, MIB // 2, 20_000))
    quick = wire.S3(cluster.endpoint, cluster.access_key, cluster.secret_key)
    for _ in range(2000):
        until(lambda: quick.once("GET", f"/lake/{os.urandom(450).hex()}", "", b"", {})[0] == 404, "the spool has room", 30)
    empty(connect(cluster, attempts=10), "lake")
    until(lambda: outcome(s3.put_object, Bucket="lake", Key="again", Body=os.urandom(MIB)) == 200, "the space is back", every=1)


@pytest.mark.seconds(60)
@pytest.mark.parametrize("late_ms", [900, 5000])
def test_tables_are_whole_at_any_time_although_a_set_is_late(running, tmp_path, late_ms):
    deltalake, pyarrow = pytest.importorskip("deltalake"), pytest.importorskip("pyarrow")
    cluster, s3 = running()
    make_bucket(s3, "lake", {})
    node = second_set(cluster)
    split(cluster, "lake", "t/a")
    (log, _) = next(it["shards"] for it in cluster.command("bucket", "list")["items"] if it["name"] == "lake")
    cluster.command("shard", "move", log, "--to", 2, "--wait")
    node.kill()
    node.settings["PLINTH__TEST__CLOCK_OFFSET_MS"] = str(-late_ms)
    let_pass(late_ms / 1000, "the late clock passes the last time in the shard's log")
    cluster.start([node])
    until(lambda: not reasons(cluster), "no warning")
    domain, times = Domain(cluster, tmp_path), []
    domain.create()
    options = {
        "AWS_ENDPOINT_URL": cluster.endpoint, "AWS_ACCESS_KEY_ID": cluster.access_key, "AWS_SECRET_ACCESS_KEY": cluster.secret_key,
        "AWS_REGION": "us-east-1", "AWS_ALLOW_HTTP": "true", "aws_conditional_put": "etag",
    }
    for number in range(10):
        deltalake.write_deltalake("s3://lake/t", pyarrow.table({"n": [number]}), mode="append", storage_options=options)
        times.append(moment())
    domain.create()
    for number, at in enumerate(times):
        domain.restore(cluster, "bucket", "lake", "--as", f"copy{number}", "--at", at)
        run_job(cluster, "bucket", "recover", "lake", "--at", at)
        for bucket in f"copy{number}", "lake":
            table = deltalake.DeltaTable(f"s3://{bucket}/t", storage_options=options).to_pyarrow_table()
            assert sorted(table["n"].to_pylist()) == [*range(number + 1)], bucket


@pytest.mark.alone
@pytest.mark.seconds(90)
def test_a_set_carries_its_most_shards_and_refuses_one_more(running):
    cluster, s3 = running()
    node = cluster.node("m1")
    s3.create_bucket(Bucket="lake")

    def written():
        return int(re.search(r"\nwrite_bytes: (\d+)", pathlib.Path(f"/proc/{node.pid}/io").read_text())[1])

    def flushes():
        return sum(file.read_text().count("flush_started") for file in node.meta_folder.rglob("LOG"))

    def put_all(keys):
        with contextlib.closing(wire.S3(cluster.endpoint, cluster.access_key, cluster.secret_key, attempts=1)) as client:
            for key in keys:
                client.put("lake", key, bytes(64))

    # Enough to fill several segments of the Raft log, each of which is first written with zeros.
    puts = 24_000
    costs, count = [], len(cluster.command("shard", "list")["items"])
    for shards in 32, 128:
        for number in range(count, shards):
            cluster.command("shard", "split", "--bucket", "lake", "--key", f"{number:03}/")
        count, before = shards, written()
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(put_all, ([f"{number % shards:03}/{number}" for number in range(first, puts, 8)] for first in range(8))))
        costs.append((written() - before) // puts)
    before = flushes()
    put_all(f"007/one-{number}" for number in range(100))
    flushed = flushes() - before
    print(f"bytes for a PUT with 32 and 128 shards: {costs}; flushes: {flushed}")
    assert costs[1] <= 2 * costs[0] and flushed <= 2 and not reasons(cluster)
    assert "carries at most 128" in attempt(cluster, "shard", "split", "--bucket", "lake", "--key", "x")[1]["message"]
    assert node.stop() == 0
    cluster.start([node])
    until(lambda: cluster.command("status")["objects"] >= puts + 100, "all shards are back")
