"""The time of a refusal does not tell another account whether a key exists."""

import random
import statistics
import time

import pytest

import wire
from faults import FaultTest

PAIRS = 300
RATIO_MAX = 1.2


@pytest.mark.alone
class TestRefusalTime(FaultTest):
    client = "refusals across accounts"

    def test_present_and_absent_keys_are_refused_equally_fast(self):
        owner = wire.S3(self.cluster.endpoint, self.cluster.access_key, self.cluster.secret_key)
        owner.make_bucket("private")
        owner.put("private", "here", bytes(100_000))
        key = self.cluster.command("key", "create", "--account", "other")
        other = wire.S3(self.cluster.endpoint, key["access_key"], key["secret_key"])
        other.make_bucket("theirs")
        asks = {method: lambda path, method=method: other.request(method, path) for method in ["GET", "HEAD", "PUT", "DELETE"]}
        asks["ACL"] = lambda path: other.request("GET", path, {"acl": ""})
        asks["copy"] = lambda path: other.request("PUT", "/theirs/copy", headers={"x-amz-copy-source": path})
        ratios = {name: compare(ask) for name, ask in asks.items()}
        print(f"    time for a present key over that for an absent one: {ratios}", flush=True)
        assert all(1 / RATIO_MAX <= ratio <= RATIO_MAX for ratio in ratios.values()), ratios


def compare(ask):
    """Returns the ratio of the lower quartiles, which other processes disturb least."""
    here, gone = (statistics.quantiles(times)[0] for times in zip(*(pair(ask) for _ in range(PAIRS)), strict=True))
    return round(here / gone, 3)


def pair(ask):
    seconds = {}
    for key in random.sample(["here", "gone"], 2):
        began = time.perf_counter()
        with pytest.raises(wire.Refused, match="403"):
            ask(f"/private/{key}")
        seconds[key] = time.perf_counter() - began
    return seconds["here"], seconds["gone"]
