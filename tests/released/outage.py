"""Gives an archive a pool with a wide code, and narrow stripes that were written to it while a third of its disks was down."""

from archives import ArchivedCluster, Json
from contents import Contents
from polling import until, watch
from spread import SMALL_BYTES_MAX

# Only a code with at least three data fragments has narrow stripes.
POOL, CODE = "wide", "4+2"
CLASS = "ONEZONE_IA"
WIDE = {"x-amz-storage-class": CLASS}
BUCKET = "outage"
# Each has two disks of the pool, and is a failure domain.
NODES = ["s7", "s8", "s9"]
# An object with narrow stripes, and one that skips the disks but fits into the others.
NARROW, SHORT = "narrow", "short"
# Three frames would take three data fragments.
NARROW_BYTES, SHORT_BYTES = 132_000, 5000


def add_pool(contents: Contents) -> None:
    """The disks come with new nodes, because `disk add` would write their paths into the audit trail."""
    cluster = contents.cluster
    cluster.command("pool", "create", POOL, "--code", CODE, "--split-size", SMALL_BYTES_MAX)

    def disks() -> set[str]:
        return {disk["name"] for disk in cluster.command("disk", "list")["items"] if disk["state"] == "UP"}

    before = disks()
    for name in NODES:
        options = [word for disk in "ab" for word in ("--disk", cluster.folder / "disks" / f"{name}{disk}")]
        cluster.start([cluster.admit(name, "storage", options=["--create", *options])])
    added = watch(lambda: disks() - before, lambda new: len(new) == 2 * len(NODES), "the new disks serve", 60)
    cluster.command("pool", "add", POOL, *sorted(added))
    cluster.command("layout", "plan", "--pool", POOL, "--apply")
    cluster.command("pool", "map", CLASS, POOL)
    contents.bucket(BUCKET)
    probe = {"method": "PUT", "path": f"/{BUCKET}/inline", "body": b"wide", "headers": WIDE}
    until(lambda: contents.callers.answer(probe)["status"] == 200, "the gateway knows the class")


def widths(cluster: ArchivedCluster, key: str) -> list[int]:
    """Returns the number of fragments of each stripe of an object."""
    return [len(stripe["fragments"]) for stripe in cluster.command("placement", "show", f"{BUCKET}/{key}")["items"]]


def add_narrow_stripes(contents: Contents) -> None:
    """Leaves relocation paused, so that the stripes stay narrow although the node is back."""
    cluster = contents.cluster
    cluster.restrain("job", "pause", "relocation", "--reason", "narrow stripes stay")
    down = cluster.node(NODES[-1])
    down.stop()
    for key, size in {NARROW: NARROW_BYTES, SHORT: SHORT_BYTES}.items():
        contents.put(f"/{BUCKET}/{key}", size, WIDE)
    contents.read(f"/{BUCKET}/{NARROW}", headers={"range": "bytes=60000-131500"})
    cluster.start([down])
    assert_narrow(describe(cluster))


def describe(cluster: ArchivedCluster) -> Json:
    """Returns the length of the queue for widening, and the widths of the object's stripes."""
    status = cluster.command("status")
    return {"objects": status["narrow_objects"], "bytes": status["narrow_bytes"], "widths": widths(cluster, NARROW)}


def assert_narrow(described: Json) -> None:
    """The object is queued. Its three data fragments are in two stripes, each with its own parity."""
    assert (described["objects"], described["widths"]) == (1, [2 + 2, 1 + 2]), described
