"""Fills an archive with packs of small objects: with live, released and just deleted members, and one that is not yet switched."""

from archives import ArchivedCluster, Json
from contents import Contents
from outage import WIDE
from polling import watch

BUCKET, LATE_BUCKET = "photos", "photos-late"
# By the folder of their keys, the headers of objects that share a pack. The codes are 1+2 and 4+2.
FOLDERS: dict[str, Json] = {"copies": {}, "coded": WIDE}
# The members of each pack. Less than a quarter of their bytes is deleted, so the daily job rewrites nothing.
SIZES = {"a": 4097, "b-released": 4200, "c": 9000, "d-deleted": 4300, "e": 8000, "f-hidden": 7000, "g": 4500}
# A member of two frames, which lies in several fragments.
LARGE, LARGE_BYTES = "coded/large", 70_000
RELEASED, DELETED = ([f"{folder}/{name}" for folder in FOLDERS] for name in ["b-released", "d-deleted"])
LATE_KEYS = "abcd"
SHORT_RETENTION = {"PLINTH__META__RETENTION_SECONDS": "1", "PLINTH__GATEWAY__DEFERRED_DELETE_SECONDS": "1"}
# The figures of `pack status` that only packing and deleting members change.
FIGURES = ["packs", "unswitched_packs", "packed_objects", "packed_bytes", "released_bytes"]


def figures(cluster: ArchivedCluster) -> Json:
    packing = watch(lambda: cluster.command("pack", "status")["packing"], lambda it: it["complete"], "all shards are counted", 60)
    return {name: packing[name] for name in FIGURES}


def restart_with(cluster: ArchivedCluster, settings: dict[str, str]) -> None:
    """The gateway has a retention period of its own. It keeps its other settings."""
    gateway = cluster.node("g1")
    gateway.settings = {name: value for name, value in gateway.settings.items() if name not in SHORT_RETENTION} | settings
    cluster.restart_with(settings)


def await_job(cluster: ArchivedCluster, job: str) -> None:
    ended = watch(lambda: cluster.command("job", "show", job), lambda it: it["result"], "the pack job ends", 120, every=0.3)
    assert ended["state"] == "done", ended


def add_packs(contents: Contents) -> None:
    """Runs before the first backup, because an agent holds releases back. Meanwhile deleted data is kept for a second."""
    cluster = contents.cluster
    contents.versioned_bucket(BUCKET)
    objects = {f"{folder}/{name}": (size, headers) for folder, headers in FOLDERS.items() for name, size in SIZES.items()}
    objects[LARGE] = (LARGE_BYTES, WIDE)
    versions = {key: contents.put(f"/{BUCKET}/{key}", size, headers) for key, (size, headers) in objects.items()}
    restart_with(cluster, SHORT_RETENTION)
    await_job(cluster, cluster.command("job", "start", "pack", "--bucket", BUCKET)["id"])
    packed = figures(cluster)
    assert (packed["packs"], packed["packed_objects"]) == (len(FOLDERS), len(objects)), packed
    for key in RELEASED:
        contents.send("DELETE", f"/{BUCKET}/{key}", {"versionId": versions[key]})
    released_bytes = sum(objects[key][0] for key in RELEASED)
    watch(lambda: figures(cluster), lambda it: it["released_bytes"] >= released_bytes, "the members are released", 60, every=0.3)
    restart_with(cluster, {})
    # Their releases stay in the queue of deferred deletes.
    for key in DELETED:
        contents.send("DELETE", f"/{BUCKET}/{key}", {"versionId": versions[key]})
    for folder in FOLDERS:
        contents.send("DELETE", f"/{BUCKET}/{folder}/f-hidden")
        contents.read(f"/{BUCKET}/{folder}/f-hidden")
    for key in RELEASED + DELETED:
        contents.read(f"/{BUCKET}/{key}")
    contents.read(f"/{BUCKET}/{LARGE}", headers={"range": "bytes=15000-66000"})
    contents.read(f"/{BUCKET}", {"versions": ""})
    contents.bucket(LATE_BUCKET)
    for key in LATE_KEYS:
        contents.put(f"/{LATE_BUCKET}/{key}", 5000, WIDE)


def add_unswitched_pack(cluster: ArchivedCluster) -> Json:
    """Leaves a job that waits for the retention period of the pack that it has written. Returns the job and the figures."""
    job = cluster.command("job", "start", "pack", "--bucket", LATE_BUCKET)["id"]
    found = watch(lambda: figures(cluster), lambda it: it["unswitched_packs"] == 1, "the job has written its pack", 90, every=0.3)
    live = len(FOLDERS) * len(SIZES) + 1 - len(RELEASED + DELETED)
    assert found["packed_objects"] == live and found["released_bytes"] > 0, found
    return {"job": job, "figures": found}
