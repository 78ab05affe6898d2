"""One site of a pair as its clients and its operator reach it, and the link by which the other site does."""

import contextlib
import dataclasses
import datetime
import hashlib
import json
import re
import socket
import subprocess
import time
import types
import xml.etree.ElementTree as xml
from typing import Any

import wire
from agencies import client_of
from cluster import Cluster
from locations import Link
from polling import let_pass
from test_tables import append, column, store_options

COMMAND_SECONDS_MAX = 120
LINK_DELAY_SECONDS = 0.005
# The first bytes of a request that writes a replica. The calls of the pair go to `/_site`.
REPLICA = re.compile(rb"(PUT|POST|DELETE) /[^_]")
# A standby answers so until it has got the key, the bucket or the account.
ABSENT = {"NoSuchKey", "NoSuchVersion", "NoSuchBucket", "InvalidAccessKeyId"}


class FragileLink(Link):
    """A slow link. While it is choked, replicas wait in it and the calls of the pair pass."""

    is_choked = False

    def forward(self, source: socket.socket, sink: socket.socket) -> None:
        with source, contextlib.suppress(OSError):
            while data := source.recv(64 << 10):
                let_pass(LINK_DELAY_SECONDS, "the link is slow")
                while self.is_choked and not self.is_cut and REPLICA.match(data):
                    let_pass(0.05, "the link is choked")
                if self.is_cut:
                    break
                sink.sendall(data)
        self.sockets.discard(source)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)

    def accept(self) -> None:
        # `close` ends it by an error.
        with contextlib.suppress(OSError):
            super().accept()

    def break_connections(self) -> None:
        for one in list(self.sockets):
            with contextlib.suppress(OSError):
                one.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        self.is_cut = True
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()
        self.break_connections()


@dataclasses.dataclass(frozen=True)
class Bucket:
    name: str
    # The access key and the secret of its account.
    key: tuple[str, str] = dataclasses.field(repr=False)
    # One of `files`, `locked`, `lake` and `limited`. It decides which steps use the bucket.
    kind: str
    # The name of its account.
    account: str = dataclasses.field(repr=False)


@dataclasses.dataclass(frozen=True)
class Answer:
    """What a GET shows of an object. The id is not compared, because a `null` version gets one at the other site."""

    digest: str
    tags: tuple[tuple[str, str], ...]
    retention: tuple[str, float] | None
    is_held: bool
    version: str = dataclasses.field(compare=False)


def digest_of(body: bytes) -> str:
    return hashlib.sha256(body).hexdigest()[:12]


def seconds_of(text: str) -> float:
    return datetime.datetime.fromisoformat(text).timestamp()


class Site:
    """A cluster of one node."""

    def __init__(self, name: str, cluster: Cluster) -> None:
        self.name, self.cluster, self.link = name, cluster, FragileLink(cluster.endpoint)
        self.writers: dict[tuple[str, str], Any] = {}
        self.readers: dict[tuple[str, str], wire.S3] = {}

    def __repr__(self) -> str:
        return self.name

    def is_running(self) -> bool:
        return bool(self.cluster.nodes[0].is_running())

    def start(self) -> None:
        if not self.is_running():
            self.cluster.start(self.cluster.nodes)

    def kill(self) -> None:
        self.cluster.kill_all()
        self.disconnect()

    def disconnect(self) -> None:
        for client in [*self.readers.values(), *self.writers.values()]:
            client.close()

    def words(self, *words: object) -> list[str]:
        return [self.cluster.plinth, "--profile", self.cluster.profile, "--output", "json", *map(str, words)]

    def attempt(self, *words: object) -> tuple[int, Any]:
        """Returns a command's exit code and its JSON. That is not held against the schema, so that earlier releases can be tested too."""
        done = subprocess.run(self.words(*words), capture_output=True, text=True, timeout=COMMAND_SECONDS_MAX)
        return done.returncode, json.loads(done.stdout or done.stderr.splitlines()[-1])

    def command(self, *words: object) -> Any:
        code, answer = self.attempt(*words)
        if code:
            raise AssertionError(f"at {self}, plinth {' '.join(map(str, words))} exits with {code}: {answer}")
        return answer

    def status(self) -> Any:
        """Returns None without a pair."""
        return self.command("site", "status", "--keys")["pair"]

    def s3(self, bucket: Bucket) -> Any:
        if bucket.key not in self.writers:
            self.writers[bucket.key] = client_of(self.cluster, bucket.key)
        return self.writers[bucket.key]

    def read(self, bucket: Bucket, key: str, query: dict[str, str]) -> tuple[Any, bytes] | None:
        """Returns the headers and the body of a GET. The checks make thousands, for which boto3 is too slow."""
        if bucket.key not in self.readers:
            self.readers[bucket.key] = wire.S3(self.cluster.endpoint, *bucket.key)
        try:
            _, headers, body = self.readers[bucket.key].request("GET", f"/{bucket.name}/{key}", query)
        except wire.Refused as refusal:
            if refusal.code in ABSENT:
                return None
            raise AssertionError(f"at {self}, GET {bucket.name}/{key} {query} answers {refusal}") from None
        return headers, body

    def has(self, bucket: Bucket) -> bool:
        return self.read(bucket, "", {"versioning": ""}) is not None

    def digest(self, bucket: Bucket, key: str, version: str) -> str | None:
        got = self.read(bucket, key, {"versionId": version})
        return digest_of(got[1]) if got else None

    def answer(self, bucket: Bucket, key: str, version: str | None = None) -> Answer | None:
        if not (got := self.read(bucket, key, {"versionId": version} if version else {})):
            return None
        headers, body = got
        found, tags, retention = headers.get("x-amz-version-id", "null"), [], None
        if int(headers.get("x-amz-tagging-count", 0)):
            if not (tagging := self.read(bucket, key, {"tagging": "", "versionId": found})):
                # The version has gone between the two requests.
                return self.answer(bucket, key, version)
            rows = xml.fromstring(tagging[1]).iterfind(".//{*}Tag")
            tags = sorted((it.findtext("{*}Key", ""), it.findtext("{*}Value", "")) for it in rows)
        if (end := headers.get("x-amz-object-lock-retain-until-date")) and seconds_of(end) > time.time():
            retention = headers["x-amz-object-lock-mode"], seconds_of(end)
        return Answer(digest_of(body), tuple(tags), retention, headers.get("x-amz-object-lock-legal-hold") == "ON", found)

    def listed(self, bucket: Bucket, prefix: str = "") -> list[Any]:
        """Returns the versions, and then the delete markers, which have no `ETag`."""
        pages = list(self.s3(bucket).get_paginator("list_object_versions").paginate(Bucket=bucket.name, Prefix=prefix))
        return [row for kind in ("Versions", "DeleteMarkers") for page in pages for row in page.get(kind, [])]

    def table_options(self, bucket: Bucket) -> Any:
        key, secret = bucket.key
        return store_options(types.SimpleNamespace(endpoint=self.cluster.endpoint, access_key=key, secret_key=secret, region="us-east-1"))

    def append(self, bucket: Bucket, row: int) -> None:
        append(f"s3://{bucket.name}/delta", self.table_options(bucket), [row], 1)

    def rows(self, bucket: Bucket) -> set[int] | str:
        """Scans the bucket's Delta table. Returns no rows if there is none, and the error if it can't be read."""
        import deltalake
        from deltalake.exceptions import DeltaError, TableNotFoundError

        if not self.has(bucket):
            return set()
        try:
            return set(column(deltalake.DeltaTable(f"s3://{bucket.name}/delta", storage_options=self.table_options(bucket)), "value"))
        except TableNotFoundError:
            return set()
        except (DeltaError, OSError) as error:
            return repr(error)
