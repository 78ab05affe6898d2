"""The requests of clients to either site of a pair. Each tells the model what the site has acknowledged."""

import datetime
import itertools
import json
import random
from typing import Any

from moving import put_parts
from site_access import Bucket, Site, digest_of
from site_model import POINTERS, Model, Name, require

# Few keys, so that writes meet.
KEYS = ["a/0", "a/1", "b/0", "b/1"]
BODY_BYTES = [16, 100, 5000, 100_000]
WRITES = {
    "files": "put put put put_in_parts copy tag delete delete",
    "locked": "put put put_in_parts copy tag retain hold delete",
    "lake": "commit commit point put",
}
# Above every default retention of the steps, so that no retention is ever shortened.
RETENTION_DAYS_MIN = 400


class Clients:
    def __init__(self, model: Model, draw: random.Random) -> None:
        self.model, self.draw, self.numbers = model, draw, itertools.count(1)
        # What was asked since the caller last emptied it.
        self.requests: list[str] = []

    def log(self, site: Site, verb: str, name: Name, detail: str = "") -> None:
        self.requests.append(f"{verb} {site}:{name[0].name}/{name[1]} {detail}".rstrip())

    def write(self, site: Site, bucket: Bucket) -> None:
        """Makes any write that suits the bucket."""
        getattr(self, self.draw.choice(WRITES[bucket.kind].split()))(site, (bucket, self.draw.choice(KEYS)))

    def note_object(self, site: Site, verb: str, name: Name, version: str, digest: str) -> None:
        self.log(site, verb, name, version)
        self.model.note_version(site, name, version, digest)
        self.model.note_write(site, name)

    def put(self, site: Site, name: Name, body: bytes | None = None) -> str:
        bucket, key = name
        more = self.draw.choice([{}, {}, {"Tagging": f"born={next(self.numbers)}"}])
        body = body or self.draw.randbytes(self.draw.choice(BODY_BYTES))
        version = str(site.s3(bucket).put_object(Bucket=bucket.name, Key=key, Body=body, **more).get("VersionId", "null"))
        self.note_object(site, "put", name, version, digest_of(body))
        return version

    def put_in_parts(self, site: Site, name: Name) -> None:
        bucket, key = name
        before = site.listed(bucket, key)
        parts = [self.draw.randbytes(size) for size in self.draw.choice([[3000], [3000], [3000], [5 << 20, 10]])]
        put_parts(site.s3(bucket), bucket.name, key, list(enumerate(parts, 1)))
        [version] = {it["VersionId"] for it in site.listed(bucket, key)} - {it["VersionId"] for it in before}
        self.note_object(site, "put in parts", name, version, digest_of(b"".join(parts)))

    def existing(self, site: Site, name: Name) -> str:
        """Returns the id of a key's current version, which it writes if there is none."""
        answer = site.answer(*name)
        return answer.version if answer else self.put(site, name)

    def copy(self, site: Site, name: Name) -> None:
        bucket, key = name
        source = self.draw.choice([it for it in KEYS if it != key])
        digest = site.digest(bucket, source, self.existing(site, (bucket, source)))
        version = site.s3(bucket).copy_object(Bucket=bucket.name, Key=key, CopySource=f"{bucket.name}/{source}")["VersionId"]
        self.note_object(site, f"copy {source} to", name, version, str(digest))

    def change(self, site: Site, name: Name, call: str, version: str, **arguments: Any) -> None:
        bucket, key = name
        getattr(site.s3(bucket), call)(Bucket=bucket.name, Key=key, VersionId=version, **arguments)
        self.log(site, call, name, version)
        self.model.note_write(site, name)

    def tag(self, site: Site, name: Name) -> None:
        tags = self.draw.choice([[], *[[{"Key": "turn", "Value": str(next(self.numbers))}]] * 3])
        self.change(site, name, "put_object_tagging", self.existing(site, name), Tagging={"TagSet": tags})

    def retain(self, site: Site, name: Name) -> None:
        end = datetime.datetime.now(datetime.UTC).replace(microsecond=0) + datetime.timedelta(RETENTION_DAYS_MIN + next(self.numbers))
        self.change(site, name, "put_object_retention", self.existing(site, name), Retention={"Mode": "GOVERNANCE", "RetainUntilDate": end})

    def hold(self, site: Site, name: Name, version: str | None = None) -> str:
        version = version or self.existing(site, name)
        self.change(site, name, "put_object_legal_hold", version, LegalHold={"Status": "ON"})
        return version

    def lift_hold(self, site: Site, name: Name, version: str) -> None:
        self.change(site, name, "put_object_legal_hold", version, LegalHold={"Status": "OFF"})
        self.model.lifted[name].add(version)

    def delete(self, site: Site, name: Name) -> str:
        bucket, key = name
        marker = str(site.s3(bucket).delete_object(Bucket=bucket.name, Key=key)["VersionId"])
        self.log(site, "delete", name, marker)
        self.model.note_write(site, name)
        return marker

    def delete_by_id(self, site: Site, name: Name, version: str) -> None:
        bucket, key = name
        site.s3(bucket).delete_object(Bucket=bucket.name, Key=key, VersionId=version)
        self.log(site, "delete by id", name, version)
        self.model.note_deletion(site, name, version)
        self.model.note_write(site, name)

    def commit(self, site: Site, name: Name) -> None:
        """Appends a row to the Delta table of the bucket, whatever the key is."""
        bucket, row = name[0], next(self.numbers)
        if bucket in self.model.tables and self.model.tables[bucket].is_partial and site is self.model.active:
            return
        before = site.listed(bucket, "delta/")
        site.append(bucket, row)
        self.log(site, "commit", (bucket, "delta"), f"row {row}")
        self.model.note_commit(site, bucket, row)
        self.model.note_listing(site, bucket, before, "delta/")
        require(site.listed(bucket, "delta/") != before, f"{site} has acknowledged a commit, and lists nothing new")

    def point(self, site: Site, name: Name) -> None:
        """Writes a file of metadata, and a pointer to it, as an Iceberg writer does."""
        bucket, file = name[0], f"{next(self.numbers):05}-{self.draw.getrandbits(32):08x}"
        self.put(site, (bucket, f"iceberg/metadata/{file}.metadata.json"), b"{}")
        self.put(site, (bucket, self.draw.choice(POINTERS)), json.dumps({"file": file}).encode())
