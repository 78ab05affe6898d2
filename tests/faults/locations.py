"""Clusters that replicate to each other, and the link between them."""

import contextlib
import os
import re
import socket
import threading
import xml.etree.ElementTree as xml

import pytest

import wire
from clients import FULL, MIB
from cluster import level_of
from polling import until

BUCKET = "orders"
ERRORS = pytest.importorskip("botocore.exceptions")
UNAVAILABLE = b"HTTP/1.1 503 Service Unavailable\r\ncontent-length: 0\r\n\r\n"


class Link:
    """Forwards connections to an S3 endpoint. While it is cut their bytes are lost: they break, or in the long run hang."""

    def __init__(self, endpoint, hides_plinth=False):
        host, port = endpoint.removeprefix("http://").split(":")
        self.address, self.hides_plinth, self.is_cut, self.sockets = (host, int(port)), hides_plinth, False, set()
        # A pattern of keys whose PUT, which must have no body, gets a 503.
        self.unavailable = None
        self.listener = socket.create_server(("127.0.0.1", 0), backlog=256)
        self.url = f"http://127.0.0.1:{self.listener.getsockname()[1]}"
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        while True:
            near, _ = self.listener.accept()
            try:
                far = socket.create_connection(self.address)
            except OSError:
                near.close()
                continue
            self.sockets |= {near, far}
            for pair in (near, far), (far, near):
                pair[0].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                threading.Thread(target=self.forward, args=pair, daemon=True).start()

    def forward(self, source, sink):
        with source, contextlib.suppress(OSError):
            while (data := source.recv(MIB)) and (FULL or not self.is_cut):
                if (keys := self.unavailable) and re.match(f"PUT /{BUCKET}/(?:{keys}) HTTP".encode(), data):
                    source.sendall(UNAVAILABLE)
                elif not self.is_cut:
                    sink.sendall(data.replace(b"x-plinth-location", b"x-hidden-location") if self.hides_plinth else data)
        self.sockets.discard(source)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)

    def heal(self):
        for one in list(self.sockets):
            with contextlib.suppress(OSError):
                one.shutdown(socket.SHUT_RDWR)
        self.is_cut = False


class Location:
    """A cluster, a client of it, and the link by which the other location reaches it."""

    def __init__(self, name, cluster, hides_plinth=False):
        self.name, self.cluster, self.link = name, cluster, Link(cluster.endpoint, hides_plinth)
        config = pytest.importorskip("botocore.config").Config(retries={"total_max_attempts": 1})
        self.s3 = pytest.importorskip("boto3").client(
            "s3", endpoint_url=cluster.endpoint, region_name="us-east-1", config=config,
            aws_access_key_id=cluster.access_key, aws_secret_access_key=cluster.secret_key,
        )

    def start(self, other=None, settings=""):
        """Starts it, with the other location as its target, which may have more settings."""
        for node in [node for node in self.cluster.nodes if node.endpoint and other]:
            secret = node.folder / "other.secret"
            secret.touch(mode=0o600)
            secret.write_text(other.cluster.secret_key)
            with open(node.config, "a") as config:
                config.write(f"""
                    [location]
                    name = "{self.name}"
                    place = "VN/{self.name}"
                    allowed_places = ["VN"]

                    [[gateway.replication_targets]]
                    name = "{other.name}"
                    url = "{other.link.url}"
                    place = "VN/{other.name}"
                    access_key = "{other.cluster.access_key}"
                    secret_file = "other.secret"
                    buckets = {{ root = ["{BUCKET}*"] }}
                    {settings}
                """)
        self.cluster.start(self.cluster.nodes)

    def connect(self, **more):
        return contextlib.closing(wire.S3(self.cluster.endpoint, self.cluster.access_key, self.cluster.secret_key, **more))

    def create(self, bucket=BUCKET):
        self.s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
        if level_of(self.cluster.plinth) >= 11:
            self.cluster.command("replication", "accept", bucket, "--from", "root")

    def replicate_to(self, other, bucket=BUCKET, existing="Disabled"):
        on = {"Status": "Enabled"}
        rule = {
            "Status": "Enabled", "Priority": 1, "Filter": {}, "DeleteMarkerReplication": on,
            "ExistingObjectReplication": {"Status": existing},
            "SourceSelectionCriteria": {"ReplicaModifications": on, "SseKmsEncryptedObjects": on},
            "Destination": {"Bucket": f"arn:aws:s3:::{bucket}", "EncryptionConfiguration": {"ReplicaKmsKeyID": "copies"}},
        }
        configuration = {"Role": f"arn:aws:iam::000000000000:role/{other.name}", "Rules": [rule]}
        self.s3.put_bucket_replication(Bucket=bucket, ReplicationConfiguration=configuration)

    def put(self, key, body=b"", **more):
        return self.s3.put_object(Bucket=BUCKET, Key=key, Body=body, **more)["VersionId"]

    def takes_writes(self):
        try:
            self.put("probe")
        except ERRORS.ClientError as error:
            assert error.response["Error"]["Code"] == "InvalidBucketState"
            return False
        return True

    def show(self):
        return self.cluster.command("replication", "show", BUCKET)

    def backlog(self):
        return self.show()["destinations"][0]

    def settle(self):
        until(lambda: not self.show()["resync"] and self.backlog()["pending"] == 0, f"{self.name} has sent all")

    def warnings(self):
        return {reason["code"] for reason in self.cluster.command("status")["reasons"]}

    def versions(self):
        """All versions and delete markers, as listings show them."""
        rows = []
        for page in self.s3.get_paginator("list_object_versions").paginate(Bucket=BUCKET):
            for row in page.get("Versions", []) + page.get("DeleteMarkers", []):
                rows.append(tuple(row.get(name) for name in ("Key", "VersionId", "IsLatest", "ETag", "LastModified")))
        return sorted(rows, key=lambda row: (row[0], row[3] is None))

    def histories(self, prefix=""):
        """For each key its versions and delete markers in their order, newest first: id, time, and the ETag of an object."""
        found, query = {}, {"versions": "", "prefix": prefix}
        with self.connect() as s3:
            while True:
                page = xml.fromstring(s3.request("GET", f"/{BUCKET}", query)[2])
                for row in page:
                    if row.tag.endswith(("}Version", "}DeleteMarker")):
                        facts = tuple(row.findtext("{*}" + name) for name in ("VersionId", "LastModified", "ETag"))
                        found.setdefault(row.findtext("{*}Key"), []).append(facts)
                if page.findtext("{*}IsTruncated") != "true":
                    return found
                query["key-marker"] = page.findtext("{*}NextKeyMarker")
                query["version-id-marker"] = page.findtext("{*}NextVersionIdMarker")

    def describe(self, key):
        """All that a reader can learn of a key's current object, but for its id and its time."""
        got = self.s3.get_object(Bucket=BUCKET, Key=key)
        names = ["ContentType", "ObjectLockMode", "ObjectLockRetainUntilDate", "ObjectLockLegalHoldStatus", "ServerSideEncryption"]
        metadata = {name: value for name, value in got["Metadata"].items() if name != "plinth-source"}
        tags = self.s3.get_object_tagging(Bucket=BUCKET, Key=key)["TagSet"]
        return got["Body"].read(), metadata, tags, [got.get(name) for name in names]


def two_ways(new_cluster, settings="", **shape):
    """Starts two locations of which each is a target of the other."""
    north, south = (Location(name, new_cluster(**shape)) for name in ("north", "south"))
    for one, other in (north, south), (south, north):
        one.start(other, settings)
        one.create()
    return north, south


def to_plain(new_cluster, settings=""):
    """Starts a source, and a target that knows no replicas: PLINTH_OLD if it is that old, or this program in disguise."""
    old = os.environ.get("PLINTH_OLD")
    old = old if old and level_of(old) < 8 else None
    north = Location("north", new_cluster(single=True))
    south = Location("south", new_cluster(single=True, **({"program": old} if old else {})), hides_plinth=not old)
    for location, other in (north, south), (south, None):
        location.start(other, settings)
        location.create()
    return north, south
