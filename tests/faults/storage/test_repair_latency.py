"""What clients notice of a repair at the default rate.

The same cluster is measured in turn while repair runs and while it is paused. The measured objects are written after the
loss, so they are whole: with repair paused they are served as by a healthy cluster.
"""

import os
import shutil
import statistics
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import wire
from faults import FaultTest
from polling import until

PAIRS = 9
# A median above the bound may be the machine's noise: it is taken over more pairs then, none of which is left out.
PAIRS_MAX = 15
# Enough for several pairs. If the repair ends before the last one, another disk is lost.
OBJECTS = 8_000
BODY = os.urandom(100_000)
CLIENTS = 4
NODES = ["s1", "s2", "s3", "s4", "s5", "s6"]
SAMPLE_SECONDS = 2.5
# With no fragment written for so long, repair rests.
QUIET_SECONDS = 1.2
ORDER_SECONDS_MAX = 60
P99_RATIO_MAX = 2.0


@pytest.mark.alone
@pytest.mark.system
class TestRepairLatency(FaultTest):
    client = "latency of clients during a repair"

    def test_p99_is_at_most_twice_that_without_repair(self):
        clients = [wire.S3(self.cluster.endpoint, self.cluster.access_key, self.cluster.secret_key) for _ in range(CLIENTS)]
        clients[0].make_bucket("paced")
        with ThreadPoolExecutor(CLIENTS) as pool:
            list(pool.map(fill, clients, range(CLIENTS), [0] * CLIENTS))
            self.cluster.command("job", "pause", "repair", "--reason", "a test")
            ratios, rates, lost = [], [], 0
            while len(ratios) < PAIRS or (len(ratios) < PAIRS_MAX and max(medians(ratios)) > P99_RATIO_MAX):
                if not self.owed():
                    assert lost < len(NODES), f"repairs end too soon to be measured: {rates}"
                    # A fast machine needs more objects for a repair that lasts.
                    if lost and len(ratios) <= lost:
                        list(pool.map(fill, clients, range(CLIENTS), [lost] * CLIENTS))
                    self.lose_disk(NODES[lost], is_first=lost == 0)
                    lost += 1
                self.order(pool, clients, "resume")
                before = self.repaired()
                during = sample(pool, clients, SAMPLE_SECONDS)
                rate, has_lasted = round((self.repaired() - before) / SAMPLE_SECONDS), self.owed()
                self.order(pool, clients, "pause", "--reason", "a test")
                if rate and has_lasted:
                    without = sample(pool, clients, SAMPLE_SECONDS)
                    ratios.append([round(slow / usual, 2) for slow, usual in zip(during, without, strict=True)])
                    rates.append(rate)
        put, get = medians(ratios)
        print(f"    p99 during repair: PUT {put} x, GET {get} x of {ratios}; fragments a second: {rates}", flush=True)
        assert max(put, get) <= P99_RATIO_MAX
        assert self.repaired("by_workers") > 0.9 * self.repaired(), "storage nodes rebuild, not the gateway"

    def owed(self):
        """Whether more is owed than hedged writes leave."""
        return self.cluster.command("status")["owed_stripes"] > OBJECTS // 50

    def lose_disk(self, name, is_first):
        """The first disk's slots go to all other nodes. After that, only a new disk of the same node is free."""
        if not is_first:
            self.cluster.command("disk", "add", "--create", name, self.cluster.node(name).folder / "new")
        node = self.cluster.node(name)
        node.stop()
        shutil.rmtree(node.folder / "d0")
        (node.folder / "d0").mkdir()
        node.start()
        until(lambda: self.is_missed(name), "the loss is known")
        self.cluster.command("disk", "replace", f"{name}/d0")
        until(self.owed, "the shard has counted")

    def is_missed(self, name):
        items = self.cluster.command("node", "list")["items"] + self.cluster.command("disk", "list")["items"]
        states = {item["name"]: item["state"] for item in items}
        return states[name] == "UP" and states[f"{name}/d0"] != "UP"

    def repaired(self, kind="fragments"):
        return sum(self.cluster.node("g1").metric(f"plinth_fill_in_{kind}_total"))

    def order(self, pool, clients, verb, *more):
        """Gives the order, and keeps up the load until it has taken effect."""
        self.cluster.command("job", verb, "repair", *more)
        deadline = time.monotonic() + ORDER_SECONDS_MAX
        while True:
            before = self.repaired()
            sample(pool, clients, QUIET_SECONDS)
            if (self.repaired() > before) == (verb == "resume") or (verb == "resume" and not self.owed()):
                return
            assert time.monotonic() < deadline, f"repair does not {verb}"


def medians(ratios):
    return [statistics.median(column) for column in zip(*ratios, strict=True)]


def fill(s3, first, batch):
    for index in range(first, OBJECTS, CLIENTS):
        s3.put("paced", f"old/{batch}/{index}", BODY)


def sample(pool, clients, seconds):
    """Returns the 99th percentiles of PUT and GET."""
    end = time.monotonic() + seconds

    def run(s3, number):
        times = []
        while time.monotonic() < end or not times:
            began = time.monotonic()
            s3.put("paced", f"new/{number}", BODY)
            stored = time.monotonic()
            assert s3.get("paced", f"new/{number}") == BODY
            times.append((stored - began, time.monotonic() - stored))
        return times

    times = [pair for one in pool.map(run, clients, range(CLIENTS)) for pair in one]
    return [sorted(column)[len(column) * 99 // 100] for column in zip(*times, strict=True)]
