"""A cluster is destroyed under load, and restored elsewhere to a chosen second. The history checker judges what is there.

PLINTH_BACKUP_OBJECTS: how many objects are at rest beside the load (200; 200,000 with PLINTH_FULL=1).
"""

import concurrent.futures
import itertools
import json
import os
import random
import shutil
import threading
import time

import pytest

import wire
from backups import Domain, time_text
from cluster import Cluster
from history import READS, History, RecordedS3
from load import ANSWERED_MIN, BUCKET, Load, body
from polling import until

OBJECTS = int(os.environ.get("PLINTH_BACKUP_OBJECTS", 200_000 if os.environ.get("PLINTH_FULL") == "1" else 200))
SIZES, WEIGHTS = [0, 100, 4000, 5000, 70_000, 1 << 20], [2, 300, 400, 250, 45, 3]
CLIENTS = 8
# How far the cluster's time may be from this process's. All clocks are one machine's.
CLOCK_DOUBT_NS = 100_000_000


def connect(cluster, keys):
    return wire.S3(cluster.endpoint, keys.access_key, keys.secret_key)


def at_rest(number):
    return body("rest", number, random.Random(number).choices(SIZES, WEIGHTS)[0])


def for_all_at_rest(cluster, keys, work):
    def share(first):
        s3 = connect(cluster, keys)
        for number in range(first, OBJECTS, CLIENTS):
            work(s3, f"{number:07}", at_rest(number))

    with concurrent.futures.ThreadPoolExecutor(CLIENTS) as pool:
        list(pool.map(share, range(CLIENTS)))


def cut(history, moment_ns):
    """The history of a cluster that has stopped at a moment: a write that was under way may have taken effect or not."""
    before = History()
    for record in map(json.loads, history.lines[1:]):
        if record["t1"] is not None and record["t1"] < moment_ns - CLOCK_DOUBT_NS:
            before.add(record)
        elif record["t0"] < moment_ns + CLOCK_DOUBT_NS and record["op"] not in READS and record["res"] != "fail":
            before.add({**record, "t1": None, "out": {"error": "cut off"}, "res": "info"})
    before.numbers = history.numbers
    return before


class Session(threading.Thread):
    """One client that writes rising numbers, each into the next shard."""

    def __init__(self, cluster):
        super().__init__(daemon=True)
        self.s3, self.ends, self.written = connect(cluster, cluster), threading.Event(), 0
        by_shard = {}
        for number in range(40):
            self.s3.make_bucket(f"session-{number}")
            by_shard = {row["shard"]: row["name"] for row in cluster.command("bucket", "list")["items"]}
            if len(by_shard) > 1:
                break
        self.buckets = list(by_shard.values())
        assert len(self.buckets) > 1

    def run(self):
        for bucket in itertools.cycle(self.buckets):
            if self.ends.is_set():
                return
            self.s3.put(bucket, f"{self.written:07}", b"")
            self.written += 1


@pytest.mark.seconds(50)
class TestPointInTime:
    client = "a cluster restored to a second"

    def test_it_has_what_the_history_had_at_that_second(self, new_cluster, tmp_path):
        shards = [] if Cluster.shards > 1 else ["--shards", 2]
        old = new_cluster(meta=3, storage=5, options=["--segment-mib", 64, *shards])
        old.start(old.nodes)
        session, domain = Session(old), Domain(old, tmp_path)
        connect(old, old).make_bucket("rest")
        for_all_at_rest(old, old, lambda s3, key, content: s3.put("rest", key, content))
        with Load(old, clients=4) as load:
            session.start()
            full = domain.create()
            load.wait_for_answers()
            second, offset_ns = int(time.time()) + 2, time.time_ns() - time.monotonic_ns()
            until(lambda: time.time() > second + 1, "the second has passed")
            assert load.wait_for_acks(50)
            domain.create()
            session.ends.set()
            session.join()
        assert not load.problems()
        old.kill_all()
        shutil.rmtree(old.folder)

        new = new_cluster(meta=1, storage=4)
        new.start(new.nodes)
        done = domain.restore(new, "cluster", "--at", time_text(second))
        print(f"    {done['versions']} versions, {done['bytes'] >> 20} MiB: backed up in {full['seconds']:.1f} s", flush=True)
        print(f"    RPO {done['rpo_seconds']} s, RTO {done['rto_seconds']} s", flush=True)

        def compare(s3, key, content):
            assert s3.get("rest", key) == content, key

        for_all_at_rest(new, old, compare)
        numbers = sorted(int(key) for bucket in session.buckets for key in connect(new, old).keys(bucket))
        assert numbers == list(range(len(numbers))) and 0 < len(numbers) < session.written
        moment_ns = second * 10**9 - offset_ns
        passes, report = self.judge(new, old, load.history, moment_ns)
        print(f"    {report.splitlines()[-1]}", flush=True)
        assert passes, report
        # A second away; more where a busy machine has acknowledged hardly any write in that second.
        acks = [(int(began * 1e9), int(ended * 1e9)) for began, ended, _ in load.acks()]
        earlier = [began for began, ended in acks if ended < moment_ns - CLOCK_DOUBT_NS][-5] - CLOCK_DOUBT_NS
        later = [ended for began, ended in acks if began > moment_ns + CLOCK_DOUBT_NS][5] + CLOCK_DOUBT_NS
        for other_ns in (min(moment_ns - 10**9, earlier), max(moment_ns + 10**9, later)):
            assert "BROKEN" in self.judge(new, old, load.history, other_ns)[1], "it would pass for another second too"

    def judge(self, new, old, history, moment_ns):
        """Reads every key that was ever written, as the continuation of the history up to a moment."""
        before = cut(history, moment_ns)
        s3 = RecordedS3(before, new.endpoint, old.access_key, old.secret_key)
        for key in history.keys:
            s3.get_or_none(BUCKET, key)
        s3.keys(BUCKET)
        checker = os.path.join(os.path.dirname(new.plinth), "plinth-history")
        return before.check(checker, new.folder / "history.jsonl", ANSWERED_MIN // 2)
