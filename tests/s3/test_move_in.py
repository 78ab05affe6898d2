"""`plinth move-in` with another cluster as its source. tests/minio/test_moving_in.py has MinIO."""

import contextlib
import http.server
import pathlib
import re
import subprocess
import threading
import time
import types
import urllib.parse

import pytest

import wire
from cluster import Cluster
from moving import Mover, assert_equal_buckets, fill_versions, listed, write_side
from polling import polls
from test_accounts import connect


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
