"""Far more uploads than the cluster can take: memory stays bounded, what is accepted is kept, and service is normal afterwards."""

import pathlib
import re
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import wire
from faults import FaultTest
from load import MIB, body

# Together more than a gateway may keep in memory.
CLIENTS = 200
BODY = body("overload", 0, 5 * MIB)
PEAK_MIB_MAX = {"gateway": 768, "storage": 300}
# A gateway's budgets follow its memory. That bound is the one of a gateway on a small machine.
SMALL_MACHINE = {"PLINTH__TEST__MEMORY_BYTES": "1536MiB"}
NORMAL_SECONDS_MAX = 30


@pytest.mark.alone
class TestOverload(FaultTest):
    client = "a gibibyte of uploads at once"

    def connect(self, attempts):
        return wire.S3(self.cluster.endpoint, self.cluster.access_key, self.cluster.secret_key, attempts=attempts)

    def upload(self, number):
        """Returns whether it was accepted."""
        s3 = self.connect(1)
        try:
            s3.put("flood", str(number), BODY)
        except wire.Unknown:
            return False
        finally:
            s3.close()
        return True

    def test_queues_are_bounded_and_drain(self):
        restart_as(self.cluster, "g1", SMALL_MACHINE)
        s3 = self.connect(wire.ATTEMPTS_MAX)
        s3.make_bucket("flood")
        with ThreadPoolExecutor(CLIENTS) as pool:
            accepted = [number for number, is_taken in enumerate(pool.map(self.upload, range(CLIENTS))) if is_taken]
        deadline = time.monotonic() + NORMAL_SECONDS_MAX
        while not all(self.upload(CLIENTS + number) for number in range(3)):
            assert time.monotonic() < deadline, "uploads are still refused"
        peaks = {role: max(map(peak_mib, self.cluster.of_role(role))) for role in PEAK_MIB_MAX}
        print(f"    {len(accepted)} of {CLIENTS} accepted; most MiB: {peaks}", flush=True)
        assert all(peaks[role] <= most for role, most in PEAK_MIB_MAX.items()), peaks
        assert accepted and all(s3.get("flood", str(number)) == BODY for number in accepted)


def restart_as(cluster, name, settings):
    node = cluster.node(name)
    node.stop()
    node.settings |= settings
    cluster.start([node])


def peak_mib(node):
    return int(re.search(r"VmHWM:\s*(\d+)", pathlib.Path(f"/proc/{node.pid}/status").read_text())[1]) // 1024
