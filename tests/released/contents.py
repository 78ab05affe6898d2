"""What an archive's cluster is filled with, and which requests read all of it. Bodies repeat, so that archives stay small."""

import base64
import hashlib
import json
import os
import zlib
from collections.abc import Collection

import wire
from archives import ArchivedCluster, Callers, Json
from polling import until

MIB = 1 << 20
SSE = "x-amz-server-side-encryption"
VERSIONING = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"


def body(label: str, size: int) -> bytes:
    """Bytes that differ from one block of 4 KiB to the next, and compress well."""
    return b"".join(f"{label} {block:06}".encode().ljust(4096, b".") for block in range(size // 4096 + 1))[:size]


class Contents:
    """Fills a cluster, and collects the reads."""

    def __init__(self, cluster: ArchivedCluster, callers: Callers) -> None:
        self.cluster, self.callers, self.send = cluster, callers, callers.send
        self.reads: list[Json] = []
        self.commands: list[tuple[list[str], Collection[str]]] = []
        self.uploads: list[Json] = []
        self.moved: list[Json] = []

    def read(self, path: str, query: Json | None = None, restored: bool = True, **more: object) -> None:
        """`restored`: whether a cluster that is restored from the backup answers the same."""
        self.reads.append({"request": {"method": "GET", "path": path, "query": query, **more}, "restored": restored})

    def ask(self, *words: str, without: Collection[str] = ()) -> None:
        """Has a command's answer recorded. `without`: its fields that change by themselves, or by being read."""
        self.commands.append((list(words), without))

    def await_status(self, path: str, status: int, who: str = "root") -> None:
        until(lambda: self.callers.status(path, who) == status, f"{path} answers {who} with {status}")

    def bucket(self, name: str, headers: Json | None = None, who: str = "root") -> None:
        self.send("PUT", f"/{name}", headers=headers, who=who)
        self.read(f"/{name}", {"list-type": "2"}, who=who)

    def versioned_bucket(self, name: str, who: str = "root") -> None:
        self.bucket(name, who=who)
        self.configure(f"/{name}", "versioning", VERSIONING, who)

    def configure(self, path: str, subresource: str, document: str, who: str = "root") -> None:
        md5 = base64.b64encode(hashlib.md5(document.encode()).digest()).decode()
        self.send("PUT", path, {subresource: ""}, document.encode(), {"content-md5": md5}, who)
        self.read(path, {subresource: ""}, who=who)

    def put(self, path: str, size: int, headers: Json | None = None, who: str = "root") -> str | None:
        """Returns the id of the version."""
        content = body(f"{path} {size}", size)
        md5 = base64.b64encode(hashlib.md5(content).digest()).decode()
        version = self.send("PUT", path, None, content, {"content-md5": md5, **(headers or {})}, who)[1].get("x-amz-version-id")
        assert self.send("GET", path, who=who)[2] == content
        self.read(path, version and {"versionId": version}, headers={"x-amz-checksum-mode": "ENABLED"}, who=who)
        return version

    def begin_upload(self, path: str, sizes: list[int]) -> Json:
        upload = wire.find(self.send("POST", path, {"uploads": ""}, headers={"x-amz-meta-made": "of parts"})[2], "UploadId")
        parts = [body(f"{path} part {number}", size) for number, size in enumerate(sizes)]
        rows = ""
        for number, part in enumerate(parts, start=1):
            etag = self.send("PUT", path, {"partNumber": number, "uploadId": upload}, part)[1]["etag"]
            rows += f"<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>"
        document = f"<CompleteMultipartUpload>{rows}</CompleteMultipartUpload>"
        return {"path": path, "id": upload, "document": document, "sha256": hashlib.sha256(b"".join(parts)).hexdigest()}

    def add_objects(self, level: int) -> None:
        """What every release has."""
        self.bucket("objects")
        self.bucket("empty")
        self.bucket("large")
        if level >= 10:
            # Encrypted bytes would not shrink in the archive.
            self.configure("/large", "tagging", tagging("plinth:compression", "zstd"))
        for name, size in {"empty": 0, "inline": 100, "largest-inline": 4096, "striped": 4097, "two-frames": 70_000}.items():
            self.put(f"/objects/{name}", size)
        self.read("/objects/two-frames", headers={"range": "bytes=65000-66000"})
        self.put("/objects/thư mục/a b+c%.txt", 10)
        described = {"content-type": "text/csv", "cache-control": "no-cache", "content-language": "vi", "x-amz-meta-owner": "mai"}
        self.put("/objects/described", 5000, described)
        crc32 = zlib.crc32(body("/objects/checksummed 5000", 5000)).to_bytes(4, "big")
        self.put("/objects/checksummed", 5000, {"x-amz-checksum-crc32": base64.b64encode(crc32).decode()})
        self.send("PUT", "/objects/copy", headers={"x-amz-copy-source": "/objects/described"})
        self.read("/objects/copy")
        for size in [6000, 7000]:
            self.put("/objects/overwritten", size)
        self.put("/objects/deleted", 6000)
        self.send("DELETE", "/objects/deleted")
        self.put("/large/stripes", 9 * MIB)
        parts = self.begin_upload("/large/parts", [5 * MIB, 1000])
        self.send("POST", parts["path"], {"uploadId": parts["id"]}, parts["document"].encode())
        self.read("/large/parts")
        self.read("/large/parts", {"partNumber": 2})
        self.read("/large/parts", {"attributes": ""}, headers={"x-amz-object-attributes": "ETag,ObjectParts,ObjectSize"})
        for path, sizes in {"/objects/open": [6000], "/large/open": [5 * MIB, 100]}.items():
            self.uploads.append(self.begin_upload(path, sizes))
            self.read(path, {"uploadId": self.uploads[-1]["id"]}, restored=False)
            self.read(path.removesuffix("/open"), {"uploads": ""}, restored=False)
        self.read("/", restored=False)
        self.ask("bucket", "list")

    def add_encrypted(self) -> None:
        self.put("/objects/sse-kms", 5000, {SSE: "aws:kms", f"{SSE}-aws-kms-key-id": "reports"})
        credentials = self.callers.credentials
        credentials["customer"] = {**credentials["root"], "customer_key": base64.b64encode(os.urandom(32)).decode()}
        self.put("/objects/sse-c", 5000, who="customer")
        self.read("/objects/sse-c")

    def add_versions(self) -> None:
        self.bucket("versions")
        self.put("/versions/key", 5000)
        self.configure("/versions", "versioning", VERSIONING)
        self.read("/versions/key", {"versionId": "null"})
        self.put("/versions/key", 50, {"x-amz-tagging": "state=draft"})
        self.put("/versions/marked", 6000)
        self.cluster.command("bucket", "snapshot", "create", "versions", "snapshot")
        self.put("/versions/key", 7000)
        self.configure("/versions/key", "tagging", tagging("state", "final"))
        self.send("DELETE", "/versions/marked")
        self.read("/versions/marked")
        self.read("/versions", {"versions": ""})
        for path in ["/snapshot", "/snapshot/key", "/snapshot/marked"]:
            self.read(path, restored=False)
        rule = "<Filter><Prefix>old/</Prefix></Filter><Status>Enabled</Status><Expiration><Days>30</Days></Expiration>"
        self.configure("/versions", "lifecycle", f"<LifecycleConfiguration><Rule><ID>old</ID>{rule}</Rule></LifecycleConfiguration>")
        rule = "<AllowedOrigin>*</AllowedOrigin><AllowedMethod>GET</AllowedMethod>"
        self.configure("/versions", "cors", f"<CORSConfiguration><CORSRule>{rule}</CORSRule></CORSConfiguration>")

    def add_locks(self) -> None:
        self.bucket("locked", {"x-amz-bucket-object-lock-enabled": "true"})
        term = {"x-amz-object-lock-mode": "COMPLIANCE", "x-amz-object-lock-retain-until-date": "2099-01-01T00:00:00Z"}
        for key, headers, subresource in [("kept", term, "retention"), ("held", {"x-amz-object-lock-legal-hold": "ON"}, "legal-hold")]:
            version = self.put(f"/locked/{key}", 5000, headers)
            self.read(f"/locked/{key}", {subresource: ""})
            self.read(f"/locked/{key}", {"versionId": version}, method="DELETE")
        rule = "<Rule><DefaultRetention><Mode>GOVERNANCE</Mode><Days>7</Days></DefaultRetention></Rule>"
        enabled = "<ObjectLockEnabled>Enabled</ObjectLockEnabled>"
        self.configure("/locked", "object-lock", f"<ObjectLockConfiguration>{enabled}{rule}</ObjectLockConfiguration>")
        self.put("/locked/by-default", 10)

    def add_users(self) -> None:
        command, account = self.cluster.command, ["--account", "sales"]
        self.add_key("sales", *account)
        self.bucket("sales", who="sales")
        file = self.cluster.folder / "policy.json"
        file.write_text(policy(Effect="Allow", Resource="arn:aws:s3:::sales/open/*"))
        command("policy", "create", "readers", *account, "--file", file)
        file.unlink()
        command("group", "create", "analysts", *account)
        command("policy", "attach", "readers", *account, "--group", "analysts")
        command("user", "create", "ann", *account, "--tag", "team=emea")
        command("group", "add", "analysts", *account, "--user", "ann")
        self.add_key("ann", *account, "--user", "ann")
        self.add_key("revoked", *account, "--user", "ann")
        command("key", "revoke", self.callers.credentials["revoked"]["access_key"])
        command("quota", "set", *account, "--objects", 1000)
        for key in ["open/report", "open/denied", "closed"]:
            self.put(f"/sales/{key}", 10, who="sales")
            for who in ["ann", "revoked", "root"]:
                self.read(f"/sales/{key}", who=who)
        self.configure("/sales", "policy", policy(Effect="Deny", Principal="*", Resource="arn:aws:s3:::sales/open/denied"), "sales")
        self.read("/sales/closed", {"acl": ""}, who="sales")
        self.ask("user", "show", "ann", *account)
        self.ask("group", "list", *account)
        self.ask("quota", "show", *account, without=["shards", "overshoot"])
        self.ask("bucket", "snapshot", "list", "versions")

    def add_key(self, who: str, *options: str) -> None:
        key = self.cluster.command("key", "create", *options)
        self.callers.credentials[who] = {name: key[name] for name in ["access_key", "secret_key"]}

    def add_tail(self) -> None:
        """What is written just before the kill, and so is only in the logs."""
        self.bucket("tail")
        self.put("/tail/inline", 10)
        self.put("/tail/striped", 5000)


def tagging(key: str, value: str) -> str:
    return f"<Tagging><TagSet><Tag><Key>{key}</Key><Value>{value}</Value></Tag></TagSet></Tagging>"


def policy(**statement: str) -> str:
    return json.dumps({"Version": "2012-10-17", "Statement": [{"Action": "s3:GetObject", **statement}]})
