"""Runs the commands for tables, and reads what they leave, for the tests of checks, clean-ups, recoveries and erasures."""

import datetime
import gzip
import io
import subprocess
from typing import Any

from cluster import Cluster
from polling import let_pass

COMMAND_SECONDS_MAX = 300


def run(cluster: Cluster, *words: object) -> tuple[int, str]:
    """Returns the exit code of a command, and all that it has printed for people."""
    command = [cluster.plinth, "--profile", cluster.profile, *map(str, words)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=COMMAND_SECONDS_MAX)
    return done.returncode, done.stdout + done.stderr


def moment() -> str:
    """Returns a time that is after all writes so far, and before all later ones."""
    let_pass(0.05, "the time lies between two commits")
    now = datetime.datetime.now(datetime.UTC).isoformat(timespec="milliseconds")
    let_pass(0.05, "the time lies between two commits")
    return now


def versions(s3: Any, bucket: str, prefix: str = "") -> list[Any]:
    """Returns all versions and delete markers."""
    pages = s3.get_paginator("list_object_versions").paginate(Bucket=bucket, Prefix=prefix)
    return [it for page in pages for kind in ("Versions", "DeleteMarkers") for it in page.get(kind, [])]


def expire_noncurrent(s3: Any, bucket: str, prefix: str = "") -> None:
    """Does what a lifecycle rule for noncurrent versions does in time."""
    for version in versions(s3, bucket, prefix):
        if not version["IsLatest"]:
            s3.delete_object(Bucket=bucket, Key=version["Key"], VersionId=version["VersionId"])


def plain_content(key: str, content: bytes) -> bytes:
    """Returns the bytes of a table's file together with all that it holds in compressed form."""
    if key.endswith(".parquet"):
        import pyarrow.parquet

        return content + str(pyarrow.parquet.read_table(io.BytesIO(content)).to_pylist()).encode()
    if key.endswith(".avro"):
        from pyiceberg.avro.codecs import KNOWN_CODECS
        from pyiceberg.avro.decoder import new_decoder

        # The sync marker ends the header and each block. A block has its count and its length before its bytes.
        header, *blocks, _ = content.split(content[-16:])
        codecs = [it for name, it in KNOWN_CODECS.items() if b"avro.codec" + bytes([2 * len(name)]) + name.encode() in header]
        codec = codecs[0] if codecs else None
        for block in blocks:
            decoder = new_decoder(block)
            decoder.read_int()
            packed = decoder.read_bytes()
            content += codec.decompress(packed) if codec else packed
    return gzip.decompress(content) if content.startswith(b"\x1f\x8b") else content


def holders(s3: Any, bucket: str, *texts: str) -> set[str]:
    """Returns the keys of which some version holds one of the texts."""
    found = set()
    for version in (it for it in versions(s3, bucket) if "Size" in it):
        content = s3.get_object(Bucket=bucket, Key=version["Key"], VersionId=version["VersionId"])["Body"].read()
        if any(text.encode() in plain_content(version["Key"], content) for text in texts):
            found.add(version["Key"])
    return found
