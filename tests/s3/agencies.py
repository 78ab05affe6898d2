"""An account with its own S3 client, for the tests of shares, open data, usage and erasures."""

import urllib.error
import urllib.request
from collections.abc import Callable
from typing import Any

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError

from cluster import Cluster


class Agency:
    """A new account with a root key. Its client does not retry."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        self.name, self.id = name, cluster.command("account", "create", name)["id"]
        made = cluster.command("key", "create", "--account", name)
        self.key: tuple[str, str] = made["access_key"], made["secret_key"]
        self.s3 = client_of(cluster, self.key)

    def bucket(self, name: str, objects: dict[str, bytes], **options: object) -> str:
        """Makes a bucket with versioning."""
        self.s3.create_bucket(Bucket=name, **options)
        self.s3.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})
        for key, body in objects.items():
            self.s3.put_object(Bucket=name, Key=key, Body=body)
        return name

    def reads(self, bucket: str, key: str) -> int:
        return status_of(self.s3.get_object, Bucket=bucket, Key=key)


def client_of(cluster: Cluster, key: tuple[str, str]) -> Any:
    config = Config(retries={"total_max_attempts": 1}, signature_version="s3v4")
    return boto3.client(
        "s3", endpoint_url=cluster.endpoint, region_name="us-east-1", config=config, aws_access_key_id=key[0], aws_secret_access_key=key[1],
    )


def status_of(call: Callable[..., Any], **arguments: object) -> int:
    """The HTTP status of a call of boto3."""
    try:
        answer = call(**arguments)
    except ClientError as error:
        answer = error.response
    if "Body" in answer:
        answer["Body"].read()
    return int(answer["ResponseMetadata"]["HTTPStatusCode"])


def anonymously(url: str, method: str = "GET") -> tuple[int, bytes]:
    try:
        with urllib.request.urlopen(urllib.request.Request(url, method=method), timeout=30) as answer:
            return answer.status, answer.read()
    except urllib.error.HTTPError as error:
        return error.code, error.read()


def label(bucket: str, kind: str = "internal", personal: str = "no") -> list[str]:
    """The words of the command that labels a bucket."""
    return ["label", "set", bucket, "--class", kind, "--agency", "Cục Thống kê", "--personal", personal]


def share(bucket: str, prefix: str, to: str, until: str = "30d", purpose: str = "Đối chiếu") -> list[str]:
    """The words of the command that gives a share."""
    return ["share", "create", bucket, "--prefix", prefix, "--to", to, "--purpose", purpose, "--legal-basis", "Law 1", "--until", until]
