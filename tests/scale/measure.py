"""Measures how the work over one bucket grows with its objects, on real processes. docs/scale.md has the figures.

    python3 tests/scale/measure.py PLINTH PLINTH_BENCH 1000000 10000000

One node holds the bucket, and its objects have 64 bytes, so they are rows alone. Memory is the peak of what a process has
outside mapped files. The last size is also split under load.
"""

import base64
import concurrent.futures
import hashlib
import json
import pathlib
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable

TESTS = pathlib.Path(__file__).resolve().parents[1]
sys.path[:0] = [str(TESTS / "s3"), str(TESTS / "faults"), str(TESTS / "tiers"), str(TESTS)]

import wire  # noqa: E402
from backups import Domain  # noqa: E402
from cluster import Cluster  # noqa: E402
from polling import let_pass, until  # noqa: E402

BUCKET = "bench"
TRIM_SECONDS_MAX = 3600
RULE = (
    b"<LifecycleConfiguration><Rule><ID>old</ID><Filter/><Status>Enabled</Status>"
    b"<Expiration><Days>30</Days></Expiration></Rule></LifecycleConfiguration>"
)


def bench(program: str, cluster: Cluster, operation: str, prefix: str, keys: int, *options: object) -> object:
    line: list[object] = [program, "run", operation, "--endpoint", cluster.endpoint, "--access-key", cluster.access_key]
    line += ["--secret-key", cluster.secret_key, "--prefix", prefix, "--keys", keys, "--size", 64, "--json", *options]
    return json.loads(subprocess.run(list(map(str, line)), capture_output=True, text=True, check=True).stdout)


def usage(pid: int) -> tuple[float, int]:
    """Returns a process's seconds of processor time and its MiB of memory."""
    fields = pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    lines = pathlib.Path(f"/proc/{pid}/status").read_text().splitlines()
    return (int(fields[11]) + int(fields[12])) / 100, sum(int(line.split()[1]) for line in lines if "RssAnon" in line) // 1024


def measure(what: str, pids: dict[str, int], is_over: Callable[[], bool]) -> None:
    began, first = time.monotonic(), {name: usage(pid)[0] for name, pid in pids.items()}
    last: dict[str, tuple[float, int]] = {}
    while True:
        for name, pid in pids.items():
            seconds, memory = usage(pid)
            last[name] = (seconds - first[name], max(memory, last.get(name, (0, 0))[1]))
        if is_over():
            break
        let_pass(0.2, "between two samples")
    figures = "; ".join(f"{name} {seconds:.1f} s of processor, {memory} MiB" for name, (seconds, memory) in last.items())
    print(f"  {what}: {time.monotonic() - began:.1f} s; {figures}", flush=True)


def measure_agent(what: str, cluster: Cluster, process: subprocess.Popen[str]) -> None:
    measure(what, {"node": cluster.nodes[0].pid, "agent": process.pid}, lambda: process.poll() is not None)
    assert process.returncode == 0, process.communicate()


def measure_lifecycle(cluster: Cluster) -> None:
    # The daily job may be under way.
    cluster.offline("--profile", cluster.profile, "job", "cancel", "lifecycle", "--reason", "a measurement")
    job = cluster.command("job", "start", "lifecycle")["id"]
    until(lambda: cluster.command("job", "show", job)["state"] != "queued", "a gateway takes the job")
    measure("lifecycle", {"node": cluster.nodes[0].pid}, lambda: cluster.command("job", "show", job)["state"] == "done")


def measure_backup(cluster: Cluster, objects: int) -> None:
    # A new repository for each size: a second backup would also copy every change since the first.
    with tempfile.TemporaryDirectory() as folder:
        domain = Domain(cluster, folder)
        measure_agent("a full backup", cluster, domain.start("create", "--full"))
        cluster.command("backup", "revoke", "vault")
        with Cluster(cluster.plinth, single=True) as target:
            measure_agent("a restore", target, domain.start("restore", "bucket", BUCKET, "--as", "copy", *domain.to(target)))
            assert sum(shard["objects"] for shard in target.command("shard", "list")["items"]) >= objects


def measure_split(program: str, cluster: Cluster, prefix: str, keys: int) -> None:
    def load() -> object:
        return bench(program, cluster, "mixed", prefix, keys, "--clients", 8, "--seconds", 15)

    def is_trimmed() -> bool:
        return all(shard["trimmed_rows"] is None for shard in cluster.command("shard", "list")["items"])

    def split() -> str:
        let_pass(2, "the load begins first")
        began, shard = time.monotonic(), max(cluster.command("shard", "list")["items"], key=lambda shard: shard["objects"])
        cluster.command("shard", "split", shard["group"])
        served = time.monotonic() - began
        until(is_trimmed, "both halves are trimmed", TRIM_SECONDS_MAX, every=1)
        return f"{shard['objects']} objects: split after {served:.1f} s, trimmed after {time.monotonic() - began:.0f} s"

    for _ in range(2):
        print("  before the split:", load(), flush=True)
    with concurrent.futures.ThreadPoolExecutor() as threads:
        splitting = threads.submit(split)
        while not splitting.done():
            print("  during the split:", load(), flush=True)
        print(" ", splitting.result())


def main(plinth: str, program: str, *sizes: str) -> None:
    with Cluster(plinth, single=True) as cluster:
        s3, have = wire.S3(cluster.endpoint, cluster.access_key, cluster.secret_key), 0
        s3.make_bucket(BUCKET)
        s3.request("PUT", f"/{BUCKET}", {"lifecycle": ""}, RULE, {"content-md5": base64.b64encode(hashlib.md5(RULE).digest()).decode()})
        for size in map(int, sizes):
            began, prefix, keys, have = time.monotonic(), f"{size}/", size - have, size
            bench(program, cluster, "fill", prefix, keys, "--clients", 256)
            print(f"{size} objects, filled in {time.monotonic() - began:.0f} s", flush=True)
            measure_lifecycle(cluster)
            measure_backup(cluster, size)
        measure_split(program, cluster, prefix, keys)


if __name__ == "__main__":
    main(*sys.argv[1:])
