"""What one account notices of another one's flood, with no limit configured. Quiet and flooded periods alternate."""

import json
import os
import pathlib
import statistics
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import wire
from faults import FaultTest
from polling import until
from test_overload import PEAK_MIB_MAX, peak_mib

FULL = bool(os.environ.get("PLINTH_FULL"))
PAIRS = int(os.environ.get("PLINTH_PAIRS", "5" if FULL else "3"))
SAMPLE_SECONDS = 3 if FULL else 1.5
# The verdict is the median of all pairs. The 99th percentile needs a quiet machine, so a short run compares the medians of
# the latencies, which a flood raises more than tenfold without protection.
PERCENTILE, RATIO_MAX = (99, 2.0) if FULL else (50, 3.0)
SETTLE_SECONDS = 2
SMALL, LARGE = 4 << 10, 1 << 20
BODY = os.urandom(SMALL)
# Method, path, bytes of the body, connections, expected status.
FLOODS = {
    "small PUT": ("PUT", "/flood/put", SMALL, 300, "200"),
    "large GET": ("GET", "/flood/large", 0, 100, "200"),
    "LIST": ("GET", "/flood", 0, 100, "200"),
} | ({
    "small GET": ("GET", "/flood/0", 0, 300, "200"),
    "large PUT": ("PUT", "/flood/put", LARGE, 100, "200"),
    "denied": ("GET", "/light/key", 0, 300, "403"),
} if FULL else {})


@pytest.mark.alone
class TestFlood(FaultTest):
    client = "latency of one account while another one floods"

    def test_latency_and_memory_stay_bounded(self):
        self.cluster.command("account", "create", "light")
        key = self.cluster.command("key", "create", "--account", "light")
        light = wire.S3(self.cluster.endpoint, key["access_key"], key["secret_key"])
        light.make_bucket("light")
        busy = self.connect()
        busy.make_bucket("flood")
        busy.put("flood", "large", os.urandom(LARGE))
        with ThreadPoolExecutor(16) as pool:
            list(pool.map(self.fill, range(16)))
        missed = [name for name in FLOODS if not self.holds(light, busy, name)]
        peaks = {role: max(map(peak_mib, self.cluster.of_role(role))) for role in PEAK_MIB_MAX}
        print(f"    most MiB: {peaks}", flush=True)
        assert all(peaks[role] <= most for role, most in PEAK_MIB_MAX.items()), peaks
        assert not missed

    def connect(self):
        return wire.S3(self.cluster.endpoint, self.cluster.access_key, self.cluster.secret_key)

    def fill(self, first):
        s3 = self.connect()
        for number in range(first, 1000, 16):
            s3.put("flood", str(number), BODY)

    def holds(self, light, busy, name):
        pairs = [self.pair(light, busy, *FLOODS[name]) for _ in range(PAIRS)]
        put, get, rate = (statistics.median(column) for column in zip(*pairs, strict=True))
        print(f"    {name}, {rate} a second: p{PERCENTILE} of PUT {put} x, GET {get} x; pairs: {pairs}", flush=True)
        return rate > 0 and max(put, get) <= RATIO_MAX

    def pair(self, light, busy, method, path, size, connections, status):
        """Returns the ratios for PUT and GET, and the flood's answers in a second."""
        until(lambda: self.cluster.node("g1").metric("plinth_s3_in_flight_requests") == [0], "the last flood has ended")
        quiet = sample(light, SAMPLE_SECONDS)
        words = [pathlib.Path(__file__).parents[1] / "flood.py", busy.host, method, busy.presigned(method, path, 600), size, connections]
        with subprocess.Popen([sys.executable, *map(str, words)], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as flood:
            until(lambda: answers(flood), "the flood has begun")
            sample(light, SETTLE_SECONDS)
            answers(flood)
            flooded = sample(light, SAMPLE_SECONDS)
            answered = answers(flood)
        assert set(answered) <= {status, "503"}, answered
        ratios = [round(slow / usual, 2) for slow, usual in zip(flooded, quiet, strict=True)]
        return *ratios, round(answered.get(status, 0) / SAMPLE_SECONDS)


def answers(flood):
    print(file=flood.stdin, flush=True)
    return json.loads(flood.stdout.readline())


def sample(s3, seconds):
    """Returns the percentiles of PUT and GET."""
    end, times = time.monotonic() + seconds, []
    while time.monotonic() < end or not times:
        began = time.monotonic()
        s3.put("light", "key", BODY)
        stored = time.monotonic()
        assert s3.get("light", "key") == BODY
        times.append((stored - began, time.monotonic() - stored))
    return [sorted(column)[len(column) * PERCENTILE // 100] for column in zip(*times, strict=True)]
