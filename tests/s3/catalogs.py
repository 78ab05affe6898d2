"""A client of the Iceberg REST catalog by the standard library. It never retries, so a test sees every status."""

import contextlib
import http.client
import json
import random
import time
import urllib.parse
from typing import Any

import wire

SCHEMA = {"type": "struct", "fields": [{"id": 1, "name": "id", "type": "long", "required": False}]}
VENDED = {"X-Iceberg-Access-Delegation": "vended-credentials"}
EXCHANGE = "urn:ietf:params:oauth:grant-type:token-exchange"
REQUEST_SECONDS_MAX = 60


def send(endpoint: str, method: str, path: str, body: bytes | None, headers: dict[str, str]) -> tuple[int, Any]:
    """Returns the status and the JSON of an answer."""
    with contextlib.closing(http.client.HTTPConnection(urllib.parse.urlsplit(endpoint).netloc, timeout=REQUEST_SECONDS_MAX)) as connection:
        connection.request(method, f"/_iceberg/v1/{path}", body, headers)
        answer = connection.getresponse()
        content = answer.read()
    if answer.status == 500:
        raise wire.InternalError(f"{method} {path}: {content[:500]!r}")
    assert "retry-after" not in answer.headers, "Java would repeat a commit"
    return answer.status, json.loads(content) if content else None


def ask_token(endpoint: str, **form: str) -> tuple[int, Any]:
    body = urllib.parse.urlencode({"grant_type": "client_credentials"} | form).encode()
    return send(endpoint, "POST", "oauth/tokens", body, {"Content-Type": "application/x-www-form-urlencoded"})


def append_of(metadata: Any, file: str) -> dict[str, Any]:
    """The commit of a snapshot whose manifest list is a file, which the catalog never reads."""
    parent, number = metadata["refs"].get("main", {}).get("snapshot-id"), random.getrandbits(62)
    snapshot = {
        "snapshot-id": number, "parent-snapshot-id": parent, "sequence-number": metadata["last-sequence-number"] + 1,
        "timestamp-ms": int(time.time() * 1000), "manifest-list": file, "summary": {"operation": "append"},
    }
    if "next-row-id" in metadata:
        snapshot |= {"first-row-id": metadata["next-row-id"], "added-rows": 1}
    return {
        "requirements": [{"type": "assert-ref-snapshot-id", "ref": "main", "snapshot-id": parent}],
        "updates": [
            {"action": "add-snapshot", "snapshot": snapshot},
            {"action": "set-snapshot-ref", "ref-name": "main", "type": "branch", "snapshot-id": number},
        ],
    }


class Catalog:
    """One warehouse, as the holder of a key sees it. Tables are in the namespace `sales`."""

    def __init__(self, endpoint: str, bucket: str, key: tuple[str, str]) -> None:
        self.endpoint, self.bucket, self.key = endpoint, bucket, key
        status, answer = ask_token(endpoint, client_id=key[0], client_secret=key[1])
        assert status == 200, answer
        self.token: str = answer["access_token"]

    def call(self, method: str, path: str, body: Any = None, headers: dict[str, str] | None = None) -> tuple[int, Any]:
        content = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        return send(self.endpoint, method, f"{self.bucket}/{path}", content, {"Authorization": f"Bearer {self.token}"} | (headers or {}))

    def status(self, method: str, path: str, body: Any = None) -> int:
        return self.call(method, path, body)[0]

    def ok(self, method: str, path: str, body: Any = None, headers: dict[str, str] | None = None) -> Any:
        status, answer = self.call(method, path, body, headers)
        assert status in (200, 204), f"{method} {path}: {status} {answer}"
        return answer

    def begin(self) -> None:
        """Makes the bucket a warehouse with the namespace."""
        with contextlib.closing(wire.S3(self.endpoint, *self.key)) as s3:
            s3.put(self.bucket, "~catalog", b"{}")
        self.ok("POST", "namespaces", {"namespace": ["sales"]})

    def create(self, name: str, **more: Any) -> Any:
        return self.ok("POST", table(), {"name": name, "schema": SCHEMA} | more)["metadata"]

    def load(self, name: str) -> Any:
        return self.ok("GET", table(name))["metadata"]

    def names(self) -> list[str]:
        return [it["name"] for it in self.ok("GET", table())["identifiers"]]

    def rename(self, old: str, new: str) -> int:
        source, destination = ({"namespace": ["sales"], "name": name} for name in (old, new))
        return self.status("POST", "tables/rename", {"source": source, "destination": destination})

    def key_of(self, url: str) -> str:
        return url.removeprefix(f"s3://{self.bucket}/")

    def pyiceberg(self, own_key: bool = False) -> Any:
        """Vended credentials reach only a table's location. With `own_key`, its files are written with the caller's key."""
        from pyiceberg.catalog.rest import RestCatalog

        keys = {"header.X-Iceberg-Access-Delegation": "none", "s3.access-key-id": self.key[0], "s3.secret-access-key": self.key[1]}
        return RestCatalog("lake", uri=f"{self.endpoint}/_iceberg", warehouse=self.bucket, token=self.token, **(keys if own_key else {}))


def table(name: str = "") -> str:
    """The path of a table, or of all tables."""
    return f"namespaces/sales/tables/{name}".rstrip("/")
