"""The audit trail of an archive, in a short form that shows whether a later program finds the same records."""

import hashlib
import json

from archives import AUDITOR, OFFICER, ArchivedCluster, Json
from people import archive, records

# In the archive's folder.
EXPORT = "trail.zst"


def add_segments_and_export(cluster: ArchivedCluster) -> None:
    """Later records stay in the nodes' spools and the groups' rows."""
    archive(cluster.by(OFFICER))
    cluster.by(AUDITOR).command("audit", "export", "--to", cluster.folder / EXPORT)


def digest(trail: list[Json], stream: Json) -> str:
    """Covers the records and the fields that a stream had when it was described."""
    own = sorted((it for it in trail if it["stream"] == stream["stream"] and it["number"] <= stream["last"]), key=lambda it: it["number"])
    return hashlib.sha256(json.dumps([[it.get(field) for field in stream["fields"]] for it in own]).encode()).hexdigest()


def describe(cluster: ArchivedCluster) -> list[Json]:
    """Returns a line for each stream."""
    trail, streams = records(cluster.by(AUDITOR)), []
    for name in sorted({it["stream"] for it in trail}):
        own = [it for it in trail if it["stream"] == name]
        stream = {"stream": name, "last": max(it["number"] for it in own), "fields": sorted({field for it in own for field in it})}
        assert stream["last"] == len(own), f"the search has missed records of {name}"
        streams.append({**stream, "sha256": digest(trail, stream)})
    return streams
