"""A Lance table in a replica: a manifest never arrives without its files."""

import os
import pathlib

import pyarrow
import pytest

from locations import BUCKET, two_ways
from polling import until
from replicated_tables import LARGE_BYTES, SLOW_LINK

URL = f"s3://{BUCKET}/t.lance"


@pytest.fixture
def lance(request, monkeypatch):
    folder = pathlib.Path(request.config.getoption("tools") or "", "lance")
    if not (folder / "lance").exists():
        pytest.skip("tests/requirements-lance.txt: not unpacked; `make faults` does that")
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
