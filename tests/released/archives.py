"""The archive of a release: its files, the cluster in them, and the answers that the release has given. See README.md."""

import base64
import hashlib
import json
import pathlib
import shutil
import subprocess
import time
import xml.etree.ElementTree as xml
from collections.abc import Collection, Iterator
from typing import Any

import people
import wire
from cluster import Cluster, Node

FOLDER = pathlib.Path(__file__).parent
KEYS = FOLDER / "test-keys"
CREDENTIALS = "credentials.json"
# Stands in settings for the folder that the archive is unpacked into.
ROOT = "@ROOT@"
# SSE-C needs TLS, so callers with a customer's key act as a proxy that has ended it.
BEHIND_PROXY = {"PLINTH__GATEWAY__TRUSTED_PROXIES": '["127.0.0.1"]'}
# Headers of answers that say nothing of what is stored.
PASSING_HEADERS = {"date", "server", "connection", "x-amz-request-id", "x-amz-id-2"}
# The persons of an archive with roles. `people.enforce_roles` names the officers.
OFFICER, SECOND_OFFICER, AUDITOR, OPERATOR, ADMINISTRATOR = "an", "binh", "kim", "long", "mai"
SHARD_LIST = ["shard", "list"]

Json = dict[str, Any]


def names() -> list[str]:
    return sorted(file.name.removesuffix(".tar.xz") for file in FOLDER.glob("*.tar.xz"))


def description(name: str) -> Json:
    return json.loads((FOLDER / f"{name}.json").read_text())


def unpack(name: str, root: pathlib.Path) -> None:
    """Lays out the archive with its keys in a new folder."""
    root.mkdir()
    subprocess.run(["tar", "--extract", "--xz", "--no-same-owner", "--file", FOLDER / f"{name}.tar.xz"], cwd=root, check=True)
    for key in filter(pathlib.Path.is_file, (KEYS / name).rglob("*")):
        pathlib.Path(shutil.copyfile(key, root / key.relative_to(KEYS / name))).chmod(0o600)
    for file in root.rglob("*.toml"):
        file.write_text(file.read_text().replace(ROOT, str(root)))


class ArchivedCluster(Cluster):
    """The cluster in the folder of an archive, run by some program. Its ports are those that it was founded with."""

    def __init__(self, plinth: str, root: pathlib.Path, nodes: list[Json]) -> None:
        self.plinth, self.folder, self.keep = plinth, root, False
        self.nodes = [Node(plinth, root, {**node, "config": str(root / "nodes" / node["name"] / "plinth.toml")}) for node in nodes]
        self.endpoint = next(node.endpoint for node in self.nodes if node.endpoint)
        self.founder = root / "nodes" / "admin"
        self.profile = self.by(OPERATOR).profile

    def by(self, person: str) -> Cluster:
        """The cluster as a person commands it. Where there are no roles, the founder does everything."""
        persons = self.folder / "people"
        return people.by(self, (persons / person if persons.exists() else self.founder) / "profile.toml")

    def give_ports_from(self, base_port: int) -> None:
        """Lets nodes join."""
        self.host, self.base_port, self.ports_given = "127.0.0.1", base_port, 0

    def restart_with(self, meta_settings: dict[str, str]) -> None:
        for node in self.of_role("meta"):
            node.settings = meta_settings
        self.start(self.stop_all())

    def pools_of(self, name: str) -> set[str]:
        """The pools that hold fragments of BUCKET/KEY."""
        pools = {disk["name"]: disk["pool"] for disk in self.command("disk", "list")["items"]}
        return {pools[it["disk"]] for stripe in self.command("placement", "show", name)["items"] for it in stripe["fragments"]}


class Callers:
    """Sends requests under the names in an archive's credentials, by a clock that is shifted by some seconds."""

    def __init__(self, endpoint: str, credentials: Json, offset_seconds: int = 0) -> None:
        self.endpoint, self.credentials, self.offset_seconds = endpoint, credentials, offset_seconds

    def send(
        self, method: str, path: str, query: Json | None = None, body: bytes = b"", headers: Json | None = None, who: str = "root"
    ) -> tuple[int, Any, bytes]:
        """As `wire.S3.request`. A caller with a customer's key sends that too."""
        known = self.credentials[who]
        headers = {"x-amz-date": time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(time.time() + self.offset_seconds)), **(headers or {})}
        if key := known.get("customer_key"):
            md5 = base64.b64encode(hashlib.md5(base64.b64decode(key)).digest()).decode()
            prefix = "x-amz-server-side-encryption-customer-"
            headers |= {f"{prefix}algorithm": "AES256", f"{prefix}key": key, f"{prefix}key-md5": md5, "x-forwarded-proto": "https"}
        s3 = wire.S3(self.endpoint, known["access_key"], known["secret_key"], attempts=20)
        try:
            return s3.request(method, path, query, body, headers)
        finally:
            s3.close()

    def status(self, path: str, who: str) -> int:
        return int(self.answer({"method": "GET", "path": path, "who": who})["status"])

    def answer(self, request: Json) -> Json:
        """Returns what is compared of the answer to a request, which has the arguments of `send`."""
        try:
            status, headers, body = self.send(**request)
        except wire.Refused as refused:
            return {"status": refused.status, "code": refused.code}
        found: Json = {"status": status}
        if "last-modified" in headers:
            found["headers"] = {name.lower(): value for name, value in headers.items() if name.lower() not in PASSING_HEADERS}
        if body.startswith(b"<?xml"):
            found["document"] = {}
            for path, text in leaves(xml.fromstring(body)):
                found["document"].setdefault(path, []).append(text)
        else:
            found["sha256"] = hashlib.sha256(body).hexdigest()
        return found


def leaves(element: xml.Element, path: str = "") -> Iterator[tuple[str, str]]:
    for child in element:
        name = path + child.tag.split("}")[-1]
        yield from leaves(child, name + "/") if len(child) else [(name, child.text or "")]


def stripped(answer: Any, fields: Collection[str]) -> Any:
    """Returns an answer without these fields, at any depth."""
    if isinstance(answer, dict):
        return {name: stripped(value, fields) for name, value in answer.items() if name not in fields}
    return [stripped(item, fields) for item in answer] if isinstance(answer, list) else answer


def narrowed(found: Any, recorded: Any) -> Any:
    """Returns an answer without the fields that a later version has added."""
    if isinstance(found, dict) and isinstance(recorded, dict):
        return {name: narrowed(value, recorded[name]) for name, value in found.items() if name in recorded}
    if isinstance(found, list) and isinstance(recorded, list) and len(found) == len(recorded):
        return [narrowed(*pair) for pair in zip(found, recorded, strict=True)]
    return found
