"""A Lance table in a replica: a manifest never arrives without its files."""

import json
import os
import pathlib

import pyarrow
import pytest

from locations import BUCKET, to_plain, two_ways
from polling import until
from replicated_tables import LARGE_BYTES, SLOW_LINK

URL = f"s3://{BUCKET}/t.lance"


@pytest.fixture
def lance(request, monkeypatch):
    folder = pathlib.Path(request.config.getoption("tools") or "", "lance")
    if not (folder / "lance").exists():
        pytest.skip("tests/requirements/lance.txt: not unpacked; `make faults` does that")
    monkeypatch.syspath_prepend(folder)
    import lance

    return lance


def options_at(location):
    cluster = location.cluster
    keys = {"aws_access_key_id": cluster.access_key, "aws_secret_access_key": cluster.secret_key}
    return {"aws_endpoint": cluster.endpoint, "aws_region": "us-east-1", "allow_http": "true", **keys}


@pytest.mark.seconds(20)
class TestReplicatedLance:
    client = "Lance 15.0.0 in replicas"

    def test_a_table_is_whole_behind_a_slow_link(self, new_cluster, lance):
        north, south = two_ways(new_cluster, SLOW_LINK, single=True)
        north.replicate_to(south)

        def write(number, size, mode):
            row = pyarrow.table({"number": [number], "filling": [os.urandom(size)]})
            lance.write_dataset(row, URL, mode=mode, storage_options=options_at(north))

        def replicated_numbers():
            """Scans the newest version that has arrived, which fails if a file is missing."""
            listed = south.s3.list_objects_v2(Bucket=BUCKET, Prefix="t.lance/_versions/").get("Contents", [])
            if not any(it["Key"].endswith(".manifest") for it in listed):
                return []
            return sorted(lance.dataset(URL, storage_options=options_at(south)).to_table()["number"].to_pylist())

        write(0, 10, "create")
        until(lambda: replicated_numbers() == [0], "the first version arrives", 60)
        write(1, LARGE_BYTES, "append")
        write(2, 10, "append")
        until(lambda: replicated_numbers() == [0, 1, 2], "the appends arrive", 60)
        write(3, LARGE_BYTES, "overwrite")
        until(lambda: replicated_numbers() == [3], "the overwrite arrives", 60)

    def test_branches_and_tags_wait_for_the_files_of_their_table(self, new_cluster, lance):
        north, south = to_plain(new_cluster)
        north.replicate_to(south)
        files = [f"arn:aws:s3:::{BUCKET}/{folder}/*" for folder in ("t.lance/data", "paimon/bucket-0")]
        denied = {"Effect": "Deny", "Principal": "*", "Action": "s3:PutObject", "Resource": files}
        south.s3.put_bucket_policy(Bucket=BUCKET, Policy=json.dumps({"Version": "2012-10-17", "Statement": [denied]}))
        table = lance.write_dataset(pyarrow.table({"number": [0]}), URL, storage_options=options_at(north))
        table.tags.create("first", 1)
        table.create_branch("fix")
        for key in "bucket-0/data-0.parquet", "tag/tag-first", "branch/branch-fix/snapshot/snapshot-1":
            north.put(f"paimon/{key}", b"{}")

        def states(location):
            keys = [it["Key"] for it in location.s3.list_objects_v2(Bucket=BUCKET).get("Contents", [])]
            return [key for key in keys if any(part in key for part in ("/_refs/", "/_versions/", "/tag/", "/snapshot/"))]

        until(lambda: north.backlog()["failed"] == 2 and north.backlog()["pending"] == north.backlog()["held"], north.show)
        assert states(south) == [] and any("/tree/fix/" in key for key in states(north))
        south.s3.delete_bucket_policy(Bucket=BUCKET)
        north.cluster.command("replication", "retry", BUCKET)
        north.settle()
        assert states(south) == states(north)
        replica = lance.dataset(URL, storage_options=options_at(south))
        assert [replica.checkout_version(it).to_table().num_rows for it in ("first", ("fix", None))] == [1, 1]
