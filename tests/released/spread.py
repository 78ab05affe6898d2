"""Spreads an archive's data over pools, split shards and a second set of metadata nodes."""

from archives import SHARD_LIST
from contents import Contents
from polling import until

COLD = {"x-amz-storage-class": "STANDARD_IA"}
# Low, so that each pool gets objects and the archive stays small.
SMALL_BYTES_MAX = 16_384
# By pool, the size and the headers of an object that goes there.
OBJECT_OF_POOL = {"nvme": (5000, {}), "default": (20_000, {}), "cold": (20_000, COLD)}


def add_pools(contents: Contents) -> None:
    """Adds a pool with another code to the two that the cluster was founded with."""
    cluster = contents.cluster
    cluster.command("pool", "map", "STANDARD", "default", "--small", "nvme", "--small-size", SMALL_BYTES_MAX)
    cluster.command("pool", "create", "cold", "--code", "2+1", "--device", "hdd", "--split-size", SMALL_BYTES_MAX)
    for name in ["s4", "s5", "s6"]:
        cluster.start([cluster.admit(name, "storage", options=["--create", "--hdd-disk", cluster.folder / "disks" / name])])
    until(lambda: [pool["disks_up"] for pool in cluster.command("pool", "list")["items"]] == [3, 3, 3], "each pool has its disks")
    cluster.command("layout", "plan", "--pool", "cold", "--apply")
    cluster.command("pool", "map", "STANDARD_IA", "cold")
    contents.bucket("pools")
    probe = {"method": "PUT", "path": "/pools/inline", "body": b"cold", "headers": COLD}
    until(lambda: contents.callers.answer(probe)["status"] == 200, "the gateway knows the class")
    contents.read("/pools/inline")
    for pool, (size, headers) in OBJECT_OF_POOL.items():
        contents.put(f"/pools/{pool}", size, headers)
        assert cluster.pools_of(f"pools/{pool}") == {pool}
    contents.ask("pool", "list", without=["disks_up", "writes", "usable_bytes", "used_bytes", "authoritative"])


def add_shards(contents: Contents) -> None:
    """Cuts a bucket that has a snapshot, a clone and an open upload, moves one half, and then changes both halves."""
    cluster = contents.cluster
    contents.versioned_bucket("tables")
    for key, size in {"a": 10, "b": 5000, "c": 5000, "n": 10, "o": 5000, "x": 5000, "y": 10}.items():
        contents.put(f"/tables/{key}", size)
    contents.uploads.append(contents.begin_upload("/tables/open", [6000]))
    cluster.command("bucket", "snapshot", "create", "tables", "tables-unsplit")
    cluster.command("bucket", "clone", "tables-unsplit", "tables-clone")
    contents.await_status("/tables-clone/y", 200)
    for name in ["m4", "m5", "m6"]:
        cluster.join(name, "meta")
        cluster.command("raft", "add", name, "--set", 2)
    group = cluster.command("shard", "split", "--bucket", "tables", "--key", "m", "--wait")["new_group"]
    assert cluster.command("shard", "move", group, "--to", 2, "--wait")["moved"]
    for key in "bxz":
        contents.put(f"/tables/{key}", 6000)
    for key in "co":
        contents.send("DELETE", f"/tables/{key}")
    for bucket in ["tables", "tables-unsplit", "tables-clone"]:
        for path in ["", "/b", "/c", "/o", "/x", "/z"]:
            contents.read(f"/{bucket}{path}", restored=bucket != "tables-unsplit")
    contents.read("/tables", {"versions": ""})
    contents.read("/tables", {"marker": "a", "max-keys": 2})
    contents.ask("bucket", "snapshot", "list", "tables")


def add_last_split(contents: Contents) -> None:
    """Splits the moved shard on its new set. No orderly stop follows."""
    contents.cluster.command("shard", "split", "--bucket", "tables", "--key", "w", "--wait")
    passing = ["leader", "buckets", "objects", "bytes", "indexed", "indexed_rows", "trimmed_rows", "authoritative"]
    contents.ask(*SHARD_LIST, without=passing)
