"""`plinth move-in` with another cluster or a mock of Ceph RGW as its source. tests/minio/test_moving_in.py has MinIO."""

import contextlib
import http.server
import pathlib
import re
import subprocess
import threading
import time
import types
import urllib.parse
import uuid

import pytest

import mock_rgw
import wire
from backups import Domain
from cluster import Cluster
from mock_rgw import PAGE_ENTRIES, error, proxy_page
from moving import Mover, assert_equal_buckets, fill_versions, listed, reasons, write_side
from polling import polls
from test_accounts import connect

UNLISTED = "the source has it but does not list it"
KEY_UNLISTED = "the source has a version of its key that it does not list"


def client_of(cluster):
    return connect(cluster, {"access_key": cluster.access_key, "secret_key": cluster.secret_key})


@pytest.fixture(scope="module")
def sides(plinth):
    with Cluster(plinth, single=True) as old, Cluster(plinth, single=True) as new:
        mover = Mover(new, client_of(new), old.endpoint, old.access_key, old.secret_key)
        yield types.SimpleNamespace(source=old, old=client_of(old), new=mover.s3, mover=mover)


class EndlessListing(http.server.BaseHTTPRequestHandler):
    """A bucket of `server.pages` thousand delete markers."""

    def do_GET(self):
        page = int(urllib.parse.parse_qs(urllib.parse.urlsplit(self.path).query).get("key-marker", ["0"])[0][:5])
        rest = "<VersionId>v</VersionId><LastModified>2020-01-01T00:00:00Z</LastModified>"
        rows = "".join(f"<DeleteMarker><Key>{page:05}{number:0200}</Key>{rest}</DeleteMarker>" for number in range(1000))
        more = f"<IsTruncated>{str(page + 1 < self.server.pages).lower()}</IsTruncated><NextKeyMarker>{page + 1:05}</NextKeyMarker>"
        body = f"<ListVersionsResult>{more}{rows}</ListVersionsResult>".encode()
        self.send_response(200)
        self.send_header("content-length", str(len(body)))
        self.send_header("connection", "close")
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


class TestMoveIn:
    client = "move-in"

    def test_a_history_arrives_once_and_what_can_not_move_is_named(self, sides):
        old, mover = sides.old, sides.mover
        fill_versions(old, "history", 60)
        assert "Plinth: " in mover.run("history", wanted=5)["message"]
        mover.prepare("history")
        first = mover.run("history")
        assert first["moved"] == first["source_versions"] > 60
        assert_equal_buckets(old, sides.new, "history", mover.report)
        again = mover.run("history")
        assert (again["present"], again["read_bytes"]) == (first["moved"], 0)
        assert mover.run("history", "--check", "--bytes")["read_bytes"] == first["read_bytes"]

        # The bucket in Plinth has no object lock.
        old.create_bucket(Bucket="held", ObjectLockEnabledForBucket=True)
        old.put_object(Bucket="held", Key="free", Body=b"1")
        old.put_object(Bucket="held", Key="held", Body=b"2", ObjectLockLegalHoldStatus="ON")
        mover.prepare("held")
        partly = mover.run("held", wanted=9)
        assert (partly["moved"], [problem["key"] for problem in partly["problems"]]) == (1, ["held"])

    def test_remove_spares_the_replicas_of_another_sender(self, sides):
        old, mover = sides.old, sides.mover
        old.create_bucket(Bucket="shared")
        for key in "stays", "goes":
            old.put_object(Bucket="shared", Key=key, Body=b"1")
        mover.prepare("shared")
        mover.run("shared")
        old.delete_object(Bucket="shared", Key="goes")
        replica = {"x-plinth-replica": f"1,{'a' * 32},{int(time.time() * 1000) << 16},saigon,0,,,"}
        with contextlib.closing(wire.S3(mover.cluster.endpoint, mover.cluster.access_key, mover.cluster.secret_key)) as s3:
            assert s3.once("PUT", "/shared/of-saigon", "", b"2", replica)[0] == 200
        done = mover.run("shared", "--remove", "--confirm", "shared")
        assert (done["removed"], done["only_in_plinth"]) == (1, 1)
        assert [it["Key"] for it in listed(sides.new, "shared")] == ["of-saigon", "stays"]

    def test_memory_does_not_grow_with_the_keys(self, sides, tmp_path):
        sides.mover.prepare("endless")

        def peak_kib(server, pages):
            server.pages, words, sizes = pages, sides.mover.words("endless", "--check"), []
            source = write_side(tmp_path, "endless", f"http://127.0.0.1:{server.server_port}", "id", "unused")
            words[words.index("--from") + 1] = str(source)
            with subprocess.Popen(words, stdout=subprocess.DEVNULL) as process:
                for _ in polls(120, 0.02):
                    with contextlib.suppress(OSError, TypeError):
                        sizes.append(int(re.search(r"RssAnon:\s*(\d+)", pathlib.Path(f"/proc/{process.pid}/status").read_text())[1]))
                    if process.poll() is not None:
                        break
            assert process.returncode == 8
            return max(sizes)

        with http.server.ThreadingHTTPServer(("127.0.0.1", 0), EndlessListing) as server:
            threading.Thread(target=server.serve_forever, daemon=True).start()
            few, many = peak_kib(server, 10), peak_kib(server, 80)
            server.shutdown()
        assert many - few < 10 << 10, "the further keys alone have 14 MB"

    @pytest.mark.warehouse
    def test_an_iceberg_table_opens_after_the_move(self, sides, tmp_path):
        import pyarrow
        from pyiceberg.catalog.sql import SqlCatalog
        from pyiceberg.table import StaticTable

        def store(cluster):
            keys = {"s3.access-key-id": cluster.access_key, "s3.secret-access-key": cluster.secret_key}
            return {"s3.endpoint": cluster.endpoint, "s3.region": "us-east-1", **keys}

        sides.old.create_bucket(Bucket="iceberg")
        catalog = SqlCatalog("lake", uri=f"sqlite:///{tmp_path}/catalog.db", warehouse="s3://iceberg/lake", **store(sides.source))
        catalog.create_namespace("d")
        rows = pyarrow.table({"id": range(7)})
        catalog.create_table("d.t", rows.schema).append(rows)
        sides.mover.prepare("iceberg")
        sides.mover.run("iceberg")
        moved = StaticTable.from_metadata(catalog.load_table("d.t").metadata_location, store(sides.mover.cluster))
        assert moved.scan().to_arrow()["id"].to_pylist() == list(range(7))


@pytest.fixture
def rgw(sides):
    """An empty bucket in the mock, its counterpart in Plinth, and the command between them."""
    name = f"rgw-{uuid.uuid4().hex}"
    with mock_rgw.serving() as bucket:
        mover = Mover(sides.mover.cluster, sides.new, bucket.url, "id", "not-checked", name="rgw")
        mover.prepare(name)

        def run(*options, wanted=0):
            return mover.run(name, *options, wanted=wanted, seconds=90)

        def remove(wanted=0):
            return run("--remove", "--confirm", name, wanted=wanted)

        def keys():
            return sorted(row["Key"] for row in listed(sides.new, name))

        yield types.SimpleNamespace(name=name, old=bucket, new=sides.new, run=run, remove=remove, keys=keys)


class TestListingsOfRgw:
    client = "move-in from RGW"

    @pytest.mark.parametrize("form", ["events/ts=2024-01-01 11%3A39%3A00/part-{}.parquet", "a+b {}", "Hà Nội%2F{}/x", "100%-%25-{}"])
    def test_all_keys_arrive_and_stay_when_the_pages_shift(self, rgw, form):
        for number in range(100, 125):
            rgw.old.put(form.format(number))
        assert rgw.run()["moved"] == 25
        for number in range(3):
            rgw.old.put(form.format(f"0{number}"))
        assert rgw.remove()["removed"] == 0
        assert rgw.keys() == sorted(rgw.old.keys)
        assert rgw.run("--check")["present"] == 28

    @pytest.mark.parametrize("is_raw", [True, False], ids=["raw", "encoded"])
    def test_folders_that_differ_only_in_their_encoding_all_arrive(self, rgw, is_raw):
        rgw.old.has_raw_folders = is_raw
        for folder in "11%3A39", "11%253A39", "11:39", "a+b", "c d", "c+d", "Hà Nội":
            rgw.old.put(f"{folder}/x")
        assert rgw.run()["moved"] == 7
        assert rgw.keys() == sorted(rgw.old.keys)

    def test_the_versions_below_a_null_marker_at_the_end_of_a_page_arrive(self, rgw):
        for number in range(PAGE_ENTRIES - 1):
            rgw.old.put(f"a{number}")
        rgw.old.put("b")
        rgw.old.put("b", None, null=True)
        rgw.old.put("c")
        assert rgw.run()["moved"] == PAGE_ENTRIES + 2

    def test_a_listing_that_goes_in_a_circle_ends_the_run(self, rgw):
        def circle(_key, query):
            marker = "b" if query.get("key-marker") == "a" else "a"
            return 200, f"<ListVersionsResult><IsTruncated>true</IsTruncated><NextKeyMarker>{marker}</NextKeyMarker></ListVersionsResult>"

        rgw.old.intercept = circle
        assert "does not advance" in rgw.run("--check", wanted=1)["message"]


class TestProofOfAbsence:
    client = "move-in from RGW"

    @pytest.mark.parametrize("is_null", [False, True], ids=["versioned", "unversioned"])
    def test_what_is_served_but_not_listed_is_kept_and_named(self, rgw, is_null):
        for key in "gone", "hidden", "replaced":
            rgw.old.put(key, null=is_null)
        rgw.run()
        del rgw.old.keys["gone"], rgw.old.keys["replaced"]
        rgw.old.put("replaced", "2", null=is_null)
        rgw.old.hides = lambda key, _prefix: key == "hidden"
        done = rgw.remove(wanted=9)
        assert (done["removed"], reasons(done)) == (2, {"hidden": UNLISTED})
        assert rgw.keys() == ["hidden", "replaced"]
        assert reasons(rgw.run("--check", wanted=8)) == {"hidden": UNLISTED}

    def test_an_old_version_is_kept_if_its_key_is_served_but_not_listed(self, rgw):
        for key in "hidden", "hidden", "other":
            rgw.old.put(key)
        rgw.run()
        rgw.old.hides = lambda key, _prefix: key == "hidden"
        assert sorted(problem["reason"] for problem in rgw.remove(wanted=9)["problems"]) == [KEY_UNLISTED, UNLISTED]
        assert rgw.keys() == ["hidden", "hidden", "other"]

    def test_a_deleted_key_is_kept_if_its_own_listing_has_it(self, rgw):
        rgw.old.put("other")
        for key in "gone", "skipped":
            rgw.old.put(key)
            rgw.old.put(key, None)
        rgw.run()
        del rgw.old.keys["gone"]
        rgw.old.hides = lambda key, prefix: key == "skipped" and prefix != key
        assert rgw.remove(wanted=9)["removed"] == 2
        assert rgw.keys() == ["other", "skipped", "skipped"]

    @pytest.mark.parametrize(("reply", "wanted"), [
        (error(403, "AccessDenied"), 9), (error(500, "InternalError"), 9), (error(400, "InvalidArgument"), 9),
        (error(405, "MethodNotAllowed"), 9), (proxy_page(404), 9), (error(404, "NoSuchBucket"), 5),
    ], ids=["denied", "failing", "invalid", "not allowed", "a proxy's 404", "no bucket"])
    def test_only_a_definite_answer_lets_a_copy_be_removed(self, rgw, reply, wanted):
        for key in "gone", "stays":
            rgw.old.put(key)
        rgw.run()
        del rgw.old.keys["gone"]
        rgw.old.intercept = lambda key, _query: reply if key == "gone" else None
        rgw.remove(wanted=wanted)
        assert rgw.keys() == ["gone", "stays"]
        rgw.old.intercept = lambda _key, _query: None
        assert rgw.remove()["removed"] == 1

    def test_a_marker_stays_over_a_copy_that_stays(self, rgw):
        rgw.old.put("other")
        rgw.old.put("secret")
        rgw.old.put("secret", None)
        rgw.run()
        [version] = rgw.new.list_object_versions(Bucket=rgw.name, Prefix="secret")["Versions"]
        rgw.new.put_object_lock_configuration(Bucket=rgw.name, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled"})
        where = {"Bucket": rgw.name, "Key": "secret", "VersionId": version["VersionId"]}
        rgw.new.put_object_legal_hold(**where, LegalHold={"Status": "ON"})
        del rgw.old.keys["secret"]
        assert rgw.remove(wanted=9)["removed"] == 0
        assert [it["Key"] for it in rgw.new.list_objects_v2(Bucket=rgw.name)["Contents"]] == ["other"]
        rgw.new.put_object_legal_hold(**where, LegalHold={"Status": "OFF"})
        assert rgw.remove()["removed"] == 2

    def test_a_copy_stays_while_its_replacement_can_not_be_moved(self, rgw):
        rgw.old.put("a")
        rgw.old.put("key", null=True)
        rgw.run()
        rgw.old.put("key", "2", null=True)
        rgw.old.headers = {"x-amz-meta-large": "x" * 30_000}
        assert rgw.remove(wanted=9)["removed"] == 0
        assert rgw.keys() == ["a", "key"]

    def test_a_copy_stays_while_its_replacement_keeps_changing(self, rgw):
        rgw.old.put("key", null=True)
        rgw.run()
        rgw.old.put("key", "2", null=True)
        # The listed version is gone by the time it is read.
        rgw.old.intercept = lambda _key, query: error(404, "NoSuchKey") if query == {"versionId": "null"} else None
        assert rgw.remove(wanted=9)["removed"] == 0
        assert rgw.keys() == ["key"]

    def test_the_markers_of_a_restore_are_spared(self, sides, rgw, tmp_path):
        rgw.old.put("moved")
        rgw.run()
        backups = Domain(sides.mover.cluster, tmp_path / "backups")
        backups.create()
        rgw.new.put_object(Bucket=rgw.name, Key="junk", Body=b"junk")
        backups.restore(sides.mover.cluster, "bucket", rgw.name, "--at", "now", "--confirm", rgw.name)
        assert rgw.remove()["removed"] == 0
        assert [it["Key"] for it in rgw.new.list_objects_v2(Bucket=rgw.name)["Contents"]] == ["moved"]

    def test_a_proxys_404_is_not_taken_for_a_change_at_the_source(self, rgw):
        replies = {"deleted": error(404, "NoSuchKey"), "misrouted": proxy_page(404)}
        for key in replies:
            rgw.old.put(key)
        rgw.old.intercept = lambda key, _query: replies.get(key)
        done = rgw.run(wanted=9)
        assert (done["changed_meanwhile"], list(reasons(done))) == (1, ["misrouted"])

    def test_a_proxy_that_refuses_the_question_about_locks_ends_the_run(self, rgw):
        rgw.old.put("key")
        rgw.old.intercept = lambda _key, query: proxy_page(403) if "retention" in query else None
        assert "tags and locks can't be read" in rgw.run(wanted=4)["message"]


class TestPropertiesInOtherStores:
    client = "move-in from RGW"

    def test_a_lock_that_the_key_may_not_read_is_named(self, rgw):
        def guard(key, query):
            if "retention" in query or "legal-hold" in query:
                return error(403, "AccessDenied") if key.startswith("legal/") else error(404, "NoSuchObjectLockConfiguration")
            return None

        for key in "a", "legal/case":
            rgw.old.put(key)
        rgw.run()
        rgw.old.put("legal/new")
        rgw.old.intercept = guard
        assert sorted(reasons(rgw.run("--properties", wanted=9))) == ["legal/case", "legal/new"]
        assert rgw.keys() == ["a", "legal/case"]

    @pytest.mark.parametrize("encoding", ["gzip,aws-chunked", "aws-chunked, gzip"])
    def test_the_encoding_of_an_upload_is_no_difference(self, rgw, encoding):
        rgw.old.put("key")
        rgw.old.headers = {"content-encoding": encoding}
        rgw.run()
        assert rgw.run("--check")["present"] == 1

    def test_an_empty_object_arrives_that_is_listed_without_an_etag_as_by_seaweedfs(self, rgw):
        rgw.old.put("_SUCCESS", "", null=True)
        rgw.old.keys["_SUCCESS"][0].is_etag_listed = False
        assert rgw.run()["moved"] == 1 and rgw.keys() == ["_SUCCESS"]
        assert rgw.run("--check")["present"] == 1

    def test_a_later_time_at_the_source_is_no_difference(self, rgw):
        rgw.old.put("key")
        rgw.run()
        rgw.old.keys["key"][0].second = next(rgw.old.seconds)
        rgw.old.put("key")
        rgw.run()
        assert rgw.run("--check")["present"] == 2

    def test_an_object_whose_tags_the_source_has_lost_passes_the_check(self, rgw):
        rgw.old.put("key")
        rgw.old.headers = {"x-amz-tagging-count": "0"}
        rgw.old.intercept = lambda _key, query: (200, "") if "tagging" in query else None
        rgw.run()
        assert rgw.run("--check")["present"] == 1

    @pytest.mark.parametrize(("owner", "grantee", "is_named"), [
        ("", "<Type>CanonicalUser</Type>", False),
        ("ann", "<ID>ann</ID>", False),
        ("ann", "<ID>bob</ID>", True),
        ("", "<URI>http://acs.amazonaws.com/groups/global/AllUsers</URI>", True),
    ], ids=["nobody", "the owner", "a user", "a group"])
    def test_only_a_grant_to_somebody_else_is_named(self, rgw, owner, grantee, is_named):
        rgw.old.put("key")
        rgw.old.acl = f"<Owner><ID>{owner}</ID></Owner><AccessControlList><Grant><Grantee>{grantee}</Grantee></Grant></AccessControlList>"
        assert reasons(rgw.run(wanted=9 if is_named else 0)) == ({"key": "it is moved without its ACL"} if is_named else {})
        assert rgw.keys() == ["key"]


class TestFileOfSettings:
    client = TestMoveIn.client

    @pytest.mark.parametrize("line, words", [('secret_file = ""', "secret_file must name the file"), ("secret_file = old", "line 3: ")])
    def test_a_mistake_is_named_with_its_setting_or_its_line(self, plinth, tmp_path, line, words):
        file = tmp_path / "old.toml"
        file.write_text(f'url = "https://127.0.0.1:1"\naccess_key = "A"\n{line}\n')
        done = subprocess.run([plinth, "move-in", "sales", "--from", file, "--to", file], capture_output=True, text=True, timeout=60)
        assert done.returncode != 0 and words in done.stderr, done.stderr
