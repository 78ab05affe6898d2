"""Small clusters and steps for the tests of features in combination."""

import datetime
import itertools
import os
import time
from typing import Any

import boto3
from botocore.config import Config
from botocore.exceptions import ConnectionClosedError, EndpointConnectionError, ReadTimeoutError

from agencies import status_of
from backups import time_text
from cluster import Cluster, Node
from polling import let_pass, until, watch

MIB = 1 << 20
SMALL_DISKS = ["--segment-mib", 16, "--capacity-mib", 160]
COLD = {"Date": datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC), "StorageClass": "STANDARD_IA"}


def connect(cluster: Cluster, attempts: int = 1, seconds: int = 60, key: tuple[str, str] | None = None) -> Any:
    config = Config(retries={"total_max_attempts": attempts}, read_timeout=seconds)
    name, secret = key or (cluster.access_key, cluster.secret_key)
    credentials = {"aws_access_key_id": name, "aws_secret_access_key": secret}
    return boto3.client("s3", "us-east-1", endpoint_url=cluster.endpoint, config=config, **credentials)


def outcome(call: Any, **arguments: object) -> int:
    """As `status_of`. No answer counts as 503."""
    try:
        return status_of(call, **arguments)
    except (ReadTimeoutError, ConnectionClosedError, EndpointConnectionError):
        return 503


def make_bucket(s3: Any, name: str, objects: dict[str, bytes], has_versions: bool = True) -> None:
    s3.create_bucket(Bucket=name)
    if has_versions:
        s3.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})
    for key, body in objects.items():
        s3.put_object(Bucket=name, Key=key, Body=body)


def keys_of(s3: Any, bucket: str) -> list[str]:
    pages = s3.get_paginator("list_objects_v2").paginate(Bucket=bucket, PaginationConfig={"PageSize": 7})
    return [it["Key"] for page in pages for it in page.get("Contents", [])]


def contents(s3: Any, bucket: str) -> dict[str, bytes]:
    return {key: s3.get_object(Bucket=bucket, Key=key)["Body"].read() for key in keys_of(s3, bucket)}


def empty(s3: Any, bucket: str) -> None:
    for page in s3.get_paginator("list_object_versions").paginate(Bucket=bucket):
        for it in page.get("Versions", []) + page.get("DeleteMarkers", []):
            s3.delete_object(Bucket=bucket, Key=it["Key"], VersionId=it["VersionId"])


def fill_disks(s3: Any, bucket: str, sizes: tuple[int, ...] = (4 * MIB, MIB // 2)) -> None:
    numbers = itertools.count()
    for body in map(os.urandom, sizes):
        while (status := outcome(s3.put_object, Bucket=bucket, Key=f"filler/{next(numbers)}", Body=body)) == 200:
            pass
        assert status in (503, 507)


def reasons(cluster: Cluster) -> dict[str, Any]:
    found = {it["code"]: it for it in cluster.command("status")["reasons"]}
    # `status` shows this command in place of a node's advice that it does not know.
    unknown = [it for it in found.values() if " says: " in it["text"] and " node show " in it["next"]]
    if unknown:
        raise AssertionError(f"advice of an unknown form: {unknown}")
    return found


def split(cluster: Cluster, bucket: str, key: str) -> int:
    return int(cluster.command("shard", "split", "--bucket", bucket, "--key", key, "--wait")["new_group"])


def second_set(cluster: Cluster) -> Node:
    """Adds a set of one node, which is enough beside a first set of one."""
    node: Node = cluster.join("m2", "meta")
    cluster.command("raft", "add", "m2", "--set", 2)
    return node


def erase(cluster: Cluster, bucket: str, prefix: str, field: str = "deleted") -> Any:
    number = cluster.command("erasure", "start", bucket, "--prefix", prefix, "--confirm", bucket, "--reason", "a request")["id"]
    return watch(lambda: cluster.command("erasure", "show", number), lambda it: it[field], field, 120, every=0.3)


def set_rule(s3: Any, bucket: str, **actions: object) -> None:
    rules = {"Rules": [{"ID": "cold", "Status": "Enabled", "Filter": {"Prefix": ""}, **actions}]}
    until(lambda: outcome(s3.put_bucket_lifecycle_configuration, Bucket=bucket, LifecycleConfiguration=rules) == 200, "the class is known")


def run_job(cluster: Cluster, *words: object) -> None:
    """Runs a job to its end, after one of its kind that the cluster has begun by itself."""
    code, job = watch(lambda: cluster.offline("--profile", cluster.profile, *words), lambda it: it[0] != 6, "no such job runs", 90)
    assert code == 0, job
    ended = watch(lambda: cluster.command("job", "show", job["id"]), lambda it: it["result"], "the job ends", 90, every=0.3)
    assert ended["state"] == "done", ended


def moment() -> str:
    """A time after all earlier requests and before all later ones, as `--at` takes it."""
    let_pass(0.1, "the groups' times differ a little from this clock")
    now = time.time()
    let_pass(0.1, "the same")
    return str(time_text(now))
