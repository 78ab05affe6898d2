"""`plinth table check`, `clean` and `recover`, judged by scans of the tables."""

import concurrent.futures
import contextlib
import decimal
import os
import random
import select
import socket
import socketserver
import subprocess
import threading
import time
import urllib.parse

import pyarrow
from pyiceberg.exceptions import CommitFailedException
from pyiceberg.manifest import DataFile, DataFileContent, FileFormat
from pyiceberg.typedef import Record

import wire
from clients import MIB
from polling import let_pass
from table_commands import expire_noncurrent, moment, run, versions
from test_catalog import POINTER, WithWarehouse, ids, rows

RETAINED = {
    "history.expire.max-snapshot-age-ms": "1", "history.expire.min-snapshots-to-keep": "10", "write.metadata.previous-versions-max": "10",
}


@contextlib.contextmanager
def relay(endpoint, start, action):
    """Yields an endpoint that runs `action` before it passes on the first request that begins with `start`."""
    target = urllib.parse.urlsplit(endpoint)
    actions = [action]

    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            with socket.create_connection((target.hostname, target.port)) as server:
                other = {self.request: server, server: self.request}
                while data := (source := select.select(list(other), [], [])[0][0]).recv(MIB):
                    if data.startswith(start) and actions:
                        actions.pop()()
                    other[source].sendall(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield f"http://127.0.0.1:{server.server_address[1]}"
        finally:
            server.shutdown()
    assert not actions


class WithTables(WithWarehouse):
    def table_of(self, name, commits, **properties):
        made = self.catalog.pyiceberg(own_key=True).create_table(f"sales.{name}", rows(0, 1).schema, properties=properties)
        for first in range(commits):
            made.append(rows(first, 1))
        return made

    def load(self, name):
        return self.catalog.pyiceberg(own_key=True).load_table(f"sales.{name}")

    def prefix(self, made):
        return self.catalog.key_of(made.location()) + "/"

    def clean(self, *words, wanted=0):
        return self.cluster.command("table", "clean", self.name, *words, "--confirm", self.name, wanted=wanted)

    def assert_every_snapshot_reads(self, loaded):
        for snapshot in loaded.snapshots():
            assert len(loaded.scan(snapshot_id=snapshot.snapshot_id).to_arrow()) == int(snapshot.summary["total-records"])


class TestClean(WithTables):
    client = "clean-ups of tables"

    def test_it_plans_spares_young_files_and_keeps_what_branches_and_tags_reach(self):
        only_one = {"history.expire.min-snapshots-to-keep": "1", "write.metadata.previous-versions-max": "1"}
        made = self.table_of("t", 2, **RETAINED | only_one)
        first, second = (it.snapshot_id for it in made.snapshots())
        made.manage_snapshots().create_tag(first, "tag").create_branch(second, "branch").commit()
        for number in 10, 20:
            made.overwrite(rows(number, 1))
        kept = self.table_of("kept", 2, **RETAINED | {"gc.enabled": "false"})
        for key in "data/orphan.parquet", "_hidden":
            for owner in made, kept:
                self.put(self.prefix(owner) + key, b"12345")
        before = self.objects()
        plan = self.cluster.command("table", "clean", self.name, "--older-than", "0s")["items"]
        assert [it["state"] for it in plan] == ["SKIPPED", "PLANNED"] and plan[1]["expired_snapshots"] == 3 and self.objects() == before
        self.cluster.command("table", "clean", self.name, "--confirm", "other", wanted=2)

        assert self.clean("sales.t")["items"][0]["files"] == 0 and before.keys() < self.objects().keys()
        unused = self.cluster.command("table", "check", self.name, "sales.t")["items"][0]
        done = self.clean("--older-than", "0s")["items"][1]
        assert (done["files"], done["bytes"]) == (unused["unused_files"] - 1, unused["unused_bytes"] - 5)
        loaded = self.load("t")
        assert ids(loaded) == [20] and len(loaded.snapshots()) == 3 and len(self.objects(self.prefix(made) + "data/")) == 3
        self.assert_every_snapshot_reads(loaded)
        assert self.objects(self.prefix(kept)) == {key: etag for key, etag in before.items() if key.startswith(self.prefix(kept))}

    def test_files_that_another_table_uses_stay(self):
        source, borrower, then = self.table_of("source", 0), self.table_of("borrower", 0), moment()
        source.append(rows(0, 1))
        borrower.add_files([source.scan().plan_files()[0].file.file_path])
        assert run(self.cluster, "table", "recover", self.name, "sales.source", "--at", then)[0] == 6
        erasure = ["erasure", "start", self.name, "--confirm", self.name, "--reason", "a request"]
        assert "sales.borrower" in self.cluster.command(*erasure, "--prefix", self.prefix(source), wanted=6)["message"]
        source.overwrite(rows(5, 1))
        done = self.clean("sales.source", "--keep-snapshots", 1, "--older-than", "0s")["items"][0]
        assert done["files"] > 0 and "sales.borrower" in done["notes"][0] and ids(self.load("borrower")) == [0]
        borrowed, own = (self.catalog.key_of(it.scan().plan_files()[0].file.file_path) for it in (borrower, source))
        self.owner.s3.delete_object(Bucket=self.name, Key=borrowed)
        listed = self.clean("sales.source", "--older-than", "0s", "--erasure-list", self.folder / "list")["items"][0]
        assert "1 unused file not listed" in str(listed["notes"])
        self.owner.s3.delete_object(Bucket=self.name, Key=own)
        self.cluster.command(*erasure, "--key", own, wanted=6)

    def test_a_file_stays_that_another_table_borrows_during_the_run(self):
        archive = self.table_of("archive", 0)
        hot = self.table_of("hot", 1, **RETAINED | {"history.expire.min-snapshots-to-keep": "1"})

        def move():
            archive.add_files([hot.scan().plan_files()[0].file.file_path])
            hot.delete()

        # The command asks for the time before it cleans a table.
        with relay(self.endpoint, b"HEAD ", move) as endpoint:
            done = self.clean("--older-than", "0s", "--endpoint", endpoint)["items"][1]
        assert ids(self.load("archive")) == [0] and done["files"] > 0

    def test_nothing_is_deleted_while_a_table_that_may_borrow_files_is_unreadable(self):
        source = self.table_of("source", 1)
        borrower = self.table_of("borrower", 0)
        borrower.add_files([source.scan().plan_files()[0].file.file_path])
        source.overwrite(rows(5, 1))
        listing = self.catalog.key_of(borrower.current_snapshot().manifest_list)
        sound = self.get(listing)
        files = self.objects(self.prefix(source) + "data/")
        self.put(listing, b"damaged")
        words = ["sales.source", "--keep-snapshots", 1, "--older-than", "0s"]
        for more in [], ["--erasure-list", self.folder / "unproved"]:
            (failed,) = self.clean(*words, *more, wanted=8)["items"]
            assert (failed["state"], failed["files"]) == ("FAILED", 0) and "sales.borrower" in failed["notes"][0]
        assert self.objects(self.prefix(source) + "data/") == files and not (self.folder / "unproved").exists()
        self.put("unused", b"1")
        erasure = ["erasure", "start", self.name, "--key", "unused", "--reason", "a request"]
        assert "sales.borrower can't be read" in run(self.cluster, *erasure)[1]

        self.put(listing, sound)
        self.clean(*words)
        assert ids(self.load("borrower")) == [0]
        self.put(listing, b"damaged")
        assert self.clean(*words, "--ignore-unreadable")["items"][0]["files"] == 1

    def test_a_table_with_a_log_of_delta_among_its_data_files_is_skipped(self):
        # The quickest tier reads this file too, and does not install delta-rs.
        import deltalake

        url = self.table_of("t", 2).location() + "/data"
        options = self.variables | {"AWS_ENDPOINT_URL": self.endpoint, "AWS_REGION": "us-east-1", "AWS_ALLOW_HTTP": "true"}
        deltalake.convert_to_deltalake(url, storage_options=options)
        (done,) = self.clean("--older-than", "0s")["items"]
        assert len(deltalake.DeltaTable(url, storage_options=options).file_uris()) == 2
        assert done["state"] == "SKIPPED" and "data/_delta_log/" in done["notes"][0]

    def test_the_list_for_an_erasure_has_open_uploads_and_warns_of_manifests_that_were_elsewhere(self):
        made = self.table_of("t", 1, **{"write.metadata.path": f"s3://{self.name}/elsewhere"})
        made.transaction().remove_properties("write.metadata.path").commit_transaction().delete()
        made.append(rows(1, 1))
        self.owner.s3.create_multipart_upload(Bucket=self.name, Key=self.prefix(made) + "data/crashed")
        listed = self.clean("sales.t", "--keep-snapshots", 1, "--older-than", "0s", "--erasure-list", self.folder / "list")
        assert "outside" in str(listed["items"][0]["notes"]) and "data/crashed\n" in (self.folder / "list").read_text()

    def test_a_table_with_a_damaged_or_missing_file_is_reported_and_left_alone(self):
        made = self.table_of("t", 3, **RETAINED | {"history.expire.min-snapshots-to-keep": "2"})
        self.put(self.prefix(made) + "data/orphan", b"o")
        snapshot = made.current_snapshot()
        listing, manifest, data = map(self.catalog.key_of, (
            snapshot.manifest_list, snapshot.manifests(made.io)[0].manifest_path, made.scan().plan_files()[0].file.file_path,
        ))
        metadata, sound = self.catalog.key_of(made.metadata_location), self.get(listing)
        for key, content, state in [
            (data, None, "BROKEN"), (manifest, None, "BROKEN"), (manifest, self.get(manifest)[:-1], "UNKNOWN"),
            (listing, sound[:sound.index(sound[-16:]) + 16], "UNKNOWN"), (listing, b"Obj\x01" + b"\xff" * 64 * MIB, "UNKNOWN"),
            (metadata, b"[" * MIB, "UNKNOWN"), (self.prefix(made) + POINTER, b"../x", "UNKNOWN"),
        ]:
            original = self.get(key)
            self.owner.s3.delete_object(Bucket=self.name, Key=key) if content is None else self.put(key, content)
            before = self.objects()
            checked = self.cluster.command("table", "check", self.name, wanted=8)["items"][0]
            assert checked["state"] == state and key in checked["problem"], checked
            assert self.clean("--older-than", "0s", wanted=8)["items"][0]["state"] == "FAILED" and self.objects() == before
            self.put(key, original)

        self.owner.s3.delete_object(Bucket=self.name, Key=self.catalog.key_of(made.snapshots()[1].manifest_list))
        problem = self.cluster.command("table", "check", self.name, wanted=8)["items"][0]["problem"]
        self.cluster.command(*problem.split("expire them: plinth ")[1].split(". ")[0].split(), "--confirm", self.name)
        assert self.cluster.command("table", "check", self.name)["items"][0]["state"] == "WHOLE" and ids(self.load("t")) == [0, 1, 2]


class TestCheck(WithTables):
    client = "checks of tables"

    def check(self, wanted=0):
        (item,) = self.cluster.command("table", "check", self.name, wanted=wanted)["items"]
        return item

    def test_a_data_file_of_another_size_breaks_its_table(self):
        key = self.catalog.key_of(self.table_of("t", 2).scan().plan_files()[0].file.file_path)
        self.put(key, b"")
        checked = self.check(wanted=8)
        assert checked["state"] == "BROKEN" and f'"{key}" has 0 bytes' in checked["problem"]

    def test_two_partition_columns_may_have_the_same_decimal_type(self):
        values = pyarrow.array([decimal.Decimal("1.50")], pyarrow.decimal128(9, 2))
        data = pyarrow.table({"net": values, "gross": values})
        made = self.catalog.pyiceberg(own_key=True).create_table("sales.t", data.schema)
        made.update_spec().add_identity("net").add_identity("gross").commit()
        made.append(data)
        assert self.check()["state"] == "WHOLE"

    def test_a_table_is_registered_from_a_file_whose_name_is_a_number(self):
        made = self.table_of("t", 1)
        lake = self.catalog.pyiceberg(own_key=True)
        lake.drop_table("sales.t")
        self.put(self.prefix(made) + "metadata/00001.metadata.json", self.get(self.catalog.key_of(made.metadata_location)))
        lake.register_table("sales.t", made.location() + "/metadata/00001.metadata.json")
        assert self.check()["state"] == "WHOLE"
        self.load("t").append(rows(1, 1))
        assert ids(self.load("t")) == [0, 1]

    def test_a_folder_for_data_outside_the_location_is_named(self):
        self.table_of("t", 0, **{"write.data.path": f"s3://{self.name}/elsewhere"})
        code, text = run(self.cluster, "table", "check", self.name)
        assert code == 0 and "write.data.path" in text and "vended credentials" in text


class TestRecover(WithTables):
    client = "recoveries of tables"

    def test_no_recovery_to_any_time_reports_success_and_leaves_the_table_unreadable(self):
        times = [moment()]
        made = self.table_of("t", 0)
        for number in range(5):
            made.overwrite(rows(number, 1))
            times.append(moment())
            if number == 1:
                self.clean("sales.t", "--keep-snapshots", 1, "--older-than", "0s")
                expire_noncurrent(self.owner.s3, self.name)
        before = versions(self.owner.s3, self.name)
        for time_ in times[:3]:
            code, text = run(self.cluster, "table", "recover", self.name, "sales.t", "--at", time_, "--wait")
            assert code == 6 and versions(self.owner.s3, self.name) == before, text
        for time_, wanted in (times[4], [3]), (text.split("--at ")[1].split()[0], [1]):
            code, text = run(self.cluster, "table", "recover", self.name, "sales.t", "--at", time_, "--wait")
            assert code == 0 and ids(self.load("t")) == wanted, text

    def test_a_table_goes_back_to_a_snapshot_of_its_bucket(self):
        made, snapshot = self.table_of("t", 1), f"{self.name}-then"
        self.cluster.command("bucket", "snapshot", "create", self.name, snapshot)
        made.append(rows(1, 1))
        code, text = run(self.cluster, "table", "recover", self.name, "sales.t", "--snapshot", snapshot, "--wait")
        assert code == 0 and ids(self.load("t")) == [0], text
        self.cluster.command("bucket", "snapshot", "delete", snapshot)

    def test_a_recovery_of_the_bucket_names_its_tables_and_fails_unless_they_are_checked(self, monkeypatch):
        made, _ = self.table_of("t", 1), self.table_of("idle", 1)
        early = moment()
        made.append(rows(1, 1))
        expire_noncurrent(self.owner.s3, self.name)
        late = moment()
        made.append(rows(2, 1))
        recover = ["bucket", "recover", self.name, "--wait", "--at"]
        code, text = run(self.cluster, *recover, late)
        assert code == 0 and "sales.t" in text and ids(self.load("t")) == [0, 1], text
        for words in [early, "--dry-run"], [early, "--prefix", self.prefix(made) + "data/", "--dry-run"]:
            code, text = run(self.cluster, *recover, *words)
            assert code == 9 and "sales.t can't be read" in text and "idle" not in text, text
        monkeypatch.delenv("AWS_SECRET_ACCESS_KEY")
        for words in [early, "--prefix", self.prefix(made) + "data/"], [early]:
            code, text = run(self.cluster, *recover, *words)
            assert code == 9 and "sales.t" in text and "plinth table check" in text and "idle" not in text, text

    def test_a_recovery_without_a_key_names_a_table_whose_pointer_stays(self, monkeypatch):
        file = self.catalog.key_of(self.table_of("t", 1).scan().plan_files()[0].file.file_path)
        content = self.get(file)
        self.owner.s3.delete_object(Bucket=self.name, Key=file)
        then = moment()
        self.put(file, content)
        monkeypatch.delenv("AWS_SECRET_ACCESS_KEY")
        assert run(self.cluster, "bucket", "recover", self.name, "--at", then, "--wait")[0] == 9

    def test_a_recovery_that_hides_the_index_says_so(self, monkeypatch):
        self.table_of("t", 1)
        recover = ["bucket", "recover", self.name, "--wait", "--at", moment()]
        self.table_of("later", 0)
        expire_noncurrent(self.owner.s3, self.name, "~catalog")
        assert run(self.cluster, *recover, "--dry-run")[0] == 9
        monkeypatch.delenv("AWS_SECRET_ACCESS_KEY")
        code, text = run(self.cluster, *recover)
        assert code == 9 and "~catalog is hidden" in text, text

    def test_files_outside_the_location_and_other_data_in_it_are_never_passed_over(self):
        made = self.table_of("t", 1, **{"write.data.path": f"s3://{self.name}/elsewhere"})
        self.catalog.create("placed", location=f"s3://{self.name}/department")
        then = moment()
        made.overwrite(rows(5, 1))
        self.put("department/data/report", b"report")
        code, text = run(self.cluster, "table", "recover", self.name, "sales.t", "--at", then, "--wait")
        assert code == 9 and "outside its location" in text, text
        assert run(self.cluster, "table", "recover", self.name, "sales.placed", "--at", then)[0] == 6 and self.get("department/data/report")
        assert run(self.cluster, "bucket", "recover", self.name, "--prefix", "elsewhere/", "--at", then, "--dry-run")[0] == 9
        self.load("t").delete()
        listed = self.clean("sales.t", "--keep-snapshots", 1, "--older-than", "0s", "--erasure-list", self.folder / "list")
        assert f"s3://{self.name}/elsewhere/" in str(listed["items"][0]["notes"])


class TestAtVolume(WithTables):
    client = "large and busy tables"

    def metadata_after_300_commits(self, **properties):
        made = self.table_of("t", 300, **RETAINED | properties)
        self.clean("--older-than", "0s")
        loaded = self.load("t")
        assert ids(loaded) == list(range(300)) and len(loaded.snapshots()) == 10
        listed = self.owner.s3.list_objects_v2(Bucket=self.name, Prefix=self.prefix(made) + "metadata/")["Contents"]
        sizes = {it["Key"]: it["Size"] for it in listed}
        print(f"bytes of metadata: {sum(sizes.values())}")
        return sizes

    def test_300_commits_leave_under_3_mb_of_metadata(self):
        # Iceberg's default, which Spark and Trino follow. PyIceberg merges manifests only if the table says so.
        assert sum(self.metadata_after_300_commits(**{"commit.manifest-merge.enabled": "true"}).values()) < 3_000_000

    def test_300_commits_without_merges_leave_only_the_manifests_in_use(self):
        sizes = self.metadata_after_300_commits()
        # The current snapshot needs the manifest of each commit, and each of the ten snapshots has a list.
        assert sum(key.endswith(".avro") for key in sizes) == 300 + 10
        assert sum(size for key, size in sizes.items() if not key.endswith(".avro")) < 3_000_000

    def test_killed_and_repeated_beside_eight_writers_it_deletes_no_file_in_use(self):
        self.table_of("t", 1, **RETAINED | {"commit.retry.num-retries": "0"})
        seconds_max, ends = 10, threading.Event()

        def write(writer):
            written, longest = [], 0
            while not ends.is_set():
                number, began = random.getrandbits(60), time.monotonic()
                try:
                    with self.load("t").transaction() as transaction:
                        transaction.append(pyarrow.table({"id": [number]}))
                    written.append(number)
                except CommitFailedException:
                    let_pass(random.random(), "a writer backs off")
                longest = max(longest, time.monotonic() - began)
            return written, longest

        command = [self.plinth, "--profile", self.cluster.profile, "table", "clean", self.name, "--confirm", self.name]
        with concurrent.futures.ThreadPoolExecutor(8) as pool:
            writers, codes, end = [pool.submit(write, number) for number in range(8)], [], time.monotonic() + 4 * seconds_max
            while time.monotonic() < end:
                with subprocess.Popen([*command, "--older-than", f"{seconds_max}s"], stdout=subprocess.DEVNULL) as cleaning:
                    try:
                        cleaning.wait(random.choice([60, random.random()]))
                    except subprocess.TimeoutExpired:
                        cleaning.kill()
                codes.append(cleaning.returncode)
            ends.set()
            written, longest = zip(*(writer.result() for writer in writers), strict=True)
        deleted = sum("Size" not in it for it in versions(self.owner.s3, self.name))
        assert set(codes) == {0, -9} and max(longest) < seconds_max and deleted > 20, (codes, longest, deleted)
        loaded = self.load("t")
        assert ids(loaded) == sorted([0, *sum(written, [])])
        self.assert_every_snapshot_reads(loaded)

    def test_100000_files_are_checked_within_256_mib(self):
        made = self.table_of("t", 0)
        keys = [f"{self.prefix(made)}data/00000-0-{number:036}.parquet" for number in range(100_000)]

        def put(some):
            s3 = wire.S3(self.endpoint, *self.owner.key)
            for key in some:
                s3.put(self.name, key, b"")

        with concurrent.futures.ThreadPoolExecutor(32) as pool:
            list(pool.map(put, (keys[first::32] for first in range(32))))
        with made.transaction() as transaction, transaction.update_snapshot().fast_append() as append:
            for key in keys[1:]:
                append.append_data_file(DataFile.from_args(
                    content=DataFileContent.DATA, file_path=f"s3://{self.name}/{key}", file_format=FileFormat.PARQUET,
                    partition=Record(), record_count=1, file_size_in_bytes=0, lower_bounds={1: bytes(8)}, upper_bounds={1: bytes(8)},
                ))
        # A shell stands between, because a child's peak begins at the size of the process that has forked it.
        words = ["table", "clean", self.name, "--older-than", "0s", "--confirm", self.name]
        script = f'"$@" >/dev/null & while grep VmHWM /proc/$!/status; do sleep 0.05; done 2>{os.devnull}; wait $!'
        command = ["sh", "-c", script, "sh", self.plinth, "--profile", self.cluster.profile, *words]
        peaks = subprocess.run(command, capture_output=True, check=True)
        peak_kib = int(peaks.stdout.split()[-2])
        print(f"peak memory: {peak_kib // 1024} MiB")
        checked = self.cluster.command("table", "check", self.name)["items"][0]
        assert peak_kib < 256 * 1024 and (checked["files"], checked["unused_files"]) == (99_999 + 4, 0)
        assert self.owner.reads(self.name, keys[0]) == 404
