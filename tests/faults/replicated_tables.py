"""A Delta table that delta-rs writes in one location, and reads in another while it is replicated."""

import os
import types
from collections.abc import Callable
from typing import Any, Self

import deltalake
import pyarrow

from clients import FULL, MIB
from locations import BUCKET, Location
from polling import until
from test_tables import column, store_options

SLOW_LINK = "bytes_per_second_max = 262144"
# Over 1 MiB, so that small objects pass it on the link.
LARGE_BYTES = 16 * MIB if FULL else 5 * MIB // 4


def options_of(endpoint: str, access_key: str, secret_key: str) -> Any:
    return store_options(types.SimpleNamespace(endpoint=endpoint, access_key=access_key, secret_key=secret_key, region="us-east-1"))


class Table:
    """A table in one place. Each row has a number, and random bytes."""

    def __init__(self, s3: Any, options: dict[str, str], name: str, bucket: str = BUCKET) -> None:
        self.s3, self.options, self.name, self.bucket, self.url = s3, options, name, bucket, f"s3://{bucket}/{name}"

    @classmethod
    def at(cls, location: Location, name: str) -> Self:
        cluster = location.cluster
        return cls(location.s3, options_of(cluster.endpoint, cluster.access_key, cluster.secret_key), name)

    def open(self) -> deltalake.DeltaTable:
        return deltalake.DeltaTable(self.url, storage_options=self.options)

    def write(self, number: int, size: int = 10, mode: Any = "append") -> None:
        row = pyarrow.table({"number": [number], "filling": [os.urandom(size)]})
        # Statistics would copy the bytes into the commit.
        deltalake.write_deltalake(
            self.url, row, mode=mode, storage_options=self.options, configuration={"delta.dataSkippingNumIndexedCols": "1"},
        )

    def vacuum(self) -> None:
        assert self.open().vacuum(retention_hours=0, enforce_retention_duration=False, dry_run=False)

    def numbers(self) -> list[int]:
        return sorted(column(self.open(), "number"))

    def keys(self, below: str = "") -> set[str]:
        return {item["Key"] for item in self.s3.list_objects_v2(Bucket=self.bucket, Prefix=f"{self.name}/{below}").get("Contents", [])}

    def whole_version(self) -> int:
        """Returns its version, or -1 before the first. Fails if it lacks a commit or a file."""
        while commits := sorted(self.keys("_delta_log/0")):
            assert commits == [f"{self.name}/_delta_log/{number:020}.json" for number in range(len(commits))]
            table = self.open()
            missing = {uri.removeprefix(f"s3://{self.bucket}/") for uri in table.file_uris()} - self.keys()
            # A later commit may have arrived meanwhile, and its vacuum.
            if len(self.keys("_delta_log/0")) == len(commits):
                assert not missing, f"version {table.version()} lacks {missing}"
                return table.version()
        return -1

    def follow(self, source: "Table") -> None:
        """Checks that it is whole at every look, until it has all that its source has."""
        version, keys = source.open().version(), source.keys()
        until(
            lambda: self.whole_version() == version and self.keys() == keys,
            lambda: f"{self.name} has version {version}; it differs in {self.keys() ^ keys}", seconds=240 if FULL else 60,
        )
        assert self.numbers() == source.numbers()


def append_overwrite_and_vacuum(source: Table, replica: Table, meanwhile: Callable[[], object] = lambda: None) -> None:
    """Commits overtake no large file, and no vacuum overtakes them."""
    source.write(0)
    replica.follow(source)
    source.write(1, LARGE_BYTES)
    source.write(2)
    meanwhile()
    replica.follow(source)
    source.write(3, LARGE_BYTES, mode="overwrite")
    source.vacuum()
    replica.follow(source)
