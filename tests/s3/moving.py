"""`plinth move-in` between two endpoints, and what boto3 sees on each side."""

import datetime
import hashlib
import json
import random
import subprocess
from pathlib import Path
from typing import Any

from clients import MIB
from cluster import Cluster, answer_of

ODD_KEYS = ["Hà Nội +%&?#", "a b/c+d/é", "folder/", "folder-b", "folder/x", "quote\"<&>'", "x" * 200]


def write_side(folder: Path, name: str, url: str, access_key: str, secret: str) -> Path:
    """Writes a file for --from or --to, and returns its path."""
    (folder / f"{name}.secret").touch(mode=0o600)
    (folder / f"{name}.secret").write_text(secret)
    (folder / f"{name}.toml").write_text(f'url = "{url}"\naccess_key = "{access_key}"\nsecret_file = "{name}.secret"\n')
    return folder / f"{name}.toml"


class Mover:
    """Moves buckets from an endpoint into the root account of a cluster."""

    def __init__(self, cluster: Cluster, s3: Any, url: str, access_key: str, secret: str, name: str = "old") -> None:
        self.cluster, self.s3, self.secrets = cluster, s3, [secret, cluster.secret_key]
        self.old = write_side(cluster.folder, name, url, access_key, secret)
        self.new = write_side(cluster.folder, "new", cluster.endpoint, cluster.access_key, cluster.secret_key)
        self.report = cluster.folder / "report.jsonl"

    def prepare(self, bucket: str, locked: bool = False) -> None:
        self.s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=locked)
        self.s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
        self.cluster.command("replication", "accept", bucket, "--from", "root")

    def words(self, bucket: str, *options: str) -> list[str]:
        return [self.cluster.plinth, "move-in", bucket, "--from", str(self.old), "--to", str(self.new), "--output", "json", *options]

    def run(self, bucket: str, *options: str, wanted: int = 0, seconds: int = 900) -> Any:
        """Returns the answer or the error. No output has a secret."""
        done = subprocess.run(self.words(bucket, "--report", str(self.report), *options), capture_output=True, text=True, timeout=seconds)
        printed = done.stdout + done.stderr
        assert done.returncode == wanted, printed
        written = self.report.read_text() if self.report.exists() else ""
        assert not any(secret in printed + written for secret in self.secrets)
        return answer_of(self.cluster.plinth, done.stdout or done.stderr)


def reasons(answer: Any) -> dict[str, str]:
    """Returns the problems of a run by their keys."""
    return {problem["key"]: problem["reason"] for problem in answer["problems"]}


def put_parts(s3: Any, bucket: str, key: str, parts: list[tuple[int, bytes]], **more: str) -> None:
    named = {"Bucket": bucket, "Key": key}
    named["UploadId"] = s3.create_multipart_upload(**named, **more)["UploadId"]
    listed = [{"PartNumber": number, "ETag": s3.upload_part(**named, PartNumber=number, Body=body)["ETag"]} for number, body in parts]
    s3.complete_multipart_upload(**named, MultipartUpload={"Parts": listed})


def fill_versions(s3: Any, bucket: str, count: int, locked: bool = False, size: int = 2000) -> None:
    """Creates a bucket with a history. Only one without object lock can have `null` versions."""
    rng, tomorrow = random.Random(count), datetime.datetime.now(datetime.UTC).replace(microsecond=0) + datetime.timedelta(days=1)
    s3.create_bucket(Bucket=bucket, **({"ObjectLockEnabledForBucket": True} if locked else {}))
    if not locked:
        for key in "only-null", "k0/0":
            s3.put_object(Bucket=bucket, Key=key, Body=b"null")
        s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    for key in ODD_KEYS:
        s3.put_object(Bucket=bucket, Key=key, Body=b"" if key.endswith("/") else key.encode(), ContentType="a/b", Metadata={"by": "ann"})
    put_parts(s3, bucket, "parts", [(1, rng.randbytes(5 * MIB + 1)), (2, rng.randbytes(6 * MIB)), (3, b"end")], Tagging="k=a%20b")
    put_parts(s3, bucket, "gap", [(1, rng.randbytes(5 * MIB)), (3, b"end")], CacheControl="no-cache")
    locks: list[Any] = [{"ObjectLockMode": "GOVERNANCE", "ObjectLockRetainUntilDate": tomorrow}, {"ObjectLockLegalHoldStatus": "ON"}]
    for number in range(count):
        key, more = f"k{rng.randrange(12)}/{rng.randrange(count // 50 + 1)}", rng.choice([{}, {"Tagging": f"n={number}"}, *locks * locked])
        if rng.random() < 0.2:
            s3.delete_object(Bucket=bucket, Key=key)
        else:
            s3.put_object(Bucket=bucket, Key=key, Body=rng.randbytes(rng.choice([0, size, size])), **more)


def listed(s3: Any, bucket: str) -> list[Any]:
    """The versions, and then the delete markers, each by key and newest first."""
    pages = list(s3.get_paginator("list_object_versions").paginate(Bucket=bucket))
    return [row for kind in ("Versions", "DeleteMarkers") for page in pages for row in page.get(kind, [])]


def seen(s3: Any, bucket: str, ids: dict[tuple[str, str], str] | None = None) -> list[Any]:
    """All that a client learns of each version. `ids` maps a key and an id to the id in Plinth."""
    rows = []
    for row in listed(s3, bucket):
        key, version = row["Key"], row["VersionId"]
        facts = [key, ids[key, version] if ids else version, row["IsLatest"], row["LastModified"].replace(microsecond=0)]
        if "ETag" in row:
            got = s3.get_object(Bucket=bucket, Key=key, VersionId=version)
            names = ["ETag", "ContentType", "CacheControl", "ObjectLockMode", "ObjectLockRetainUntilDate", "ObjectLockLegalHoldStatus"]
            facts += [hashlib.sha256(got["Body"].read()).hexdigest(), *map(got.get, names), got["Metadata"].get("by")]
            facts.append(s3.get_object_tagging(Bucket=bucket, Key=key, VersionId=version)["TagSet"])
        rows.append(facts)
    return rows


def assert_equal_buckets(old: Any, new: Any, bucket: str, report: Path) -> None:
    lines = [json.loads(line) for line in report.read_text().splitlines()]
    ids = {(line["key"], line["source_version"]): line["version"] for line in lines}
    assert all(moved == source.replace("-", "") for (_, source), moved in ids.items() if source not in ("null", None))
    assert seen(new, bucket) == seen(old, bucket, ids)
