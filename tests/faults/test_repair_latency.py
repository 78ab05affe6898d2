"""What clients notice of a repair at the default rate.

The same cluster is measured in turn while repair runs and while it is paused. The measured objects are written after the
loss, so they are whole: with repair paused they are served as by a healthy cluster.
"""

import os
import statistics
import time
from concurrent.futures import ThreadPoolExecutor

import wire
from faults import FaultTest

FULL = bool(os.environ.get("PLINTH_FULL"))
PAIRS = 7 if FULL else 3
# Enough that repair outlasts the measurements.
OBJECTS = 2_000 * PAIRS
BODY = os.urandom(100_000)
CLIENTS = 4
SAMPLE_SECONDS = 2.5
# With no fragment written for so long, repair rests.
QUIET_SECONDS = 1.2
ORDER_SECONDS_MAX = 60
P99_RATIO_MAX = 2.0


class TestRepairLatency(FaultTest):
    client = "latency of clients during a repair"

    def test_p99_is_at_most_twice_that_without_repair(self):
        clients = [wire.S3(self.cluster.endpoint, self.cluster.access_key, self.cluster.secret_key) for _ in range(CLIENTS)]
        clients[0].make_bucket("paced")
        with ThreadPoolExecutor(CLIENTS) as pool:
            list(pool.map(fill, clients, range(CLIENTS)))
            self.cluster.command("job", "pause", "repair", "--reason", "a test")
            self.cluster.node("s1").stop()
            self.cluster.command("disk", "replace", "s1/d0")
            ratios, rates = [], []
            for _ in range(PAIRS):
                self.order(pool, clients, "resume")
                before = self.repaired()
                during = sample(pool, clients, SAMPLE_SECONDS)
                rates.append(round((self.repaired() - before) / SAMPLE_SECONDS))
                assert rates[-1] > 0 and self.cluster.command("status")["owed_stripes"], f"repair ran throughout: {rates}"
                self.order(pool, clients, "pause", "--reason", "a test")
                without = sample(pool, clients, SAMPLE_SECONDS)
                ratios.append([round(slow / usual, 2) for slow, usual in zip(during, without, strict=True)])
        put, get = (statistics.median(column) for column in zip(*ratios, strict=True))
        print(f"    p99 during repair: PUT {put} x, GET {get} x of {ratios}; fragments a second: {rates}", flush=True)
        assert max(put, get) <= P99_RATIO_MAX
        assert self.repaired("by_workers") > 0.9 * self.repaired(), "storage nodes rebuild, not the gateway"

    def repaired(self, kind="fragments"):
        return sum(self.cluster.node("g1").metric(f"plinth_fill_in_{kind}_total"))

    def order(self, pool, clients, verb, *more):
        """Gives the order, and keeps up the load until it has taken effect."""
        self.cluster.command("job", verb, "repair", *more)
        deadline = time.monotonic() + ORDER_SECONDS_MAX
        while True:
            before = self.repaired()
            sample(pool, clients, QUIET_SECONDS)
            if (self.repaired() > before) == (verb == "resume"):
                return
            assert time.monotonic() < deadline, f"repair does not {verb}"


def fill(s3, first):
    for index in range(first, OBJECTS, CLIENTS):
        s3.put("paced", f"old/{index}", BODY)


def sample(pool, clients, seconds):
    """Returns the 99th percentiles of PUT and GET."""
    until = time.monotonic() + seconds

    def run(s3, number):
        times = []
        while time.monotonic() < until or not times:
            began = time.monotonic()
            s3.put("paced", f"new/{number}", BODY)
            stored = time.monotonic()
            assert s3.get("paced", f"new/{number}") == BODY
            times.append((stored - began, time.monotonic() - stored))
        return times

    times = [pair for one in pool.map(run, clients, range(CLIENTS)) for pair in one]
    return [sorted(column)[len(column) * 99 // 100] for column in zip(*times, strict=True)]
