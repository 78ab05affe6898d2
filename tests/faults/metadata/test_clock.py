"""Wall clocks that are wrong: one voter's 20 minutes ahead under load with retries, a gateway's an hour."""

import email.utils
import http.client
import time
import urllib.error
import urllib.request

import pytest

import wire
from cluster import url_of
from faults import FAULT_SECONDS, RESUME_SECONDS_MAX, FaultTest
from load import BUCKET, MIB, Load
from polling import let_pass, until

MINUTES_20_MS = 20 * 60 * 1000
HOUR_MS = 60 * 60 * 1000
ACKS_MIN = 50
# A paused leader is given up after two seconds; requests that reached it are repeated elsewhere before it goes on.
PAUSE_SECONDS = 2.5
# How far the time of a new object may be from real time: the bound, and what a busy machine adds.
NEAR_SECONDS = 10
# More than sockets and read-ahead hold.
OBJECT_BYTES = 96 * MIB


@pytest.mark.seconds(60)
class TestFastVoter(FaultTest):
    client = "one voter 20 minutes ahead"

    def make_lead(self, node):
        for _ in range(10):
            leader = self.cluster.leader_of(BUCKET)
            if leader is node:
                return
            leader.stop()
            leader.start()
            self.cluster.wait_ready([leader])
        pytest.fail(f"{node.name} does not come to lead")

    def assert_near_real_time(self, load, when):
        """A new object carries real time, whoever leads."""
        s3 = load.connect()
        s3.put(BUCKET, "stamp", when.encode())
        _, headers, _ = s3.request("GET", f"/{BUCKET}/stamp")
        stamped = email.utils.parsedate_to_datetime(headers["last-modified"]).timestamp()
        off = stamped - time.time()
        print(f"    {when}: stamped {off:+.1f} s from real time", flush=True)
        assert abs(off) < NEAR_SECONDS, when
        s3.delete(BUCKET, "stamp")

    def test_nothing_is_lost_and_nothing_comes_back(self):
        fast = self.cluster.node("m2")
        with Load(self.cluster) as load:
            assert load.wait_for_acks(ACKS_MIN), f"no load: {load.problems()}"
            # Its clock goes wrong while the others run: they hold the time, also when it leads.
            fast.kill()
            fast.settings = {"PLINTH__TEST__CLOCK_OFFSET_MS": str(MINUTES_20_MS)}
            fast.start()
            self.cluster.wait_ready([fast])
            self.make_lead(fast)
            self.assert_near_real_time(load, "the fast one leads")
            for _ in range(2):
                leader = self.cluster.leader_of(BUCKET)
                leader.pause()
                let_pass(PAUSE_SECONDS, "the others give the leader up")
                leader.resume()
                assert load.wait_for_acks(ACKS_MIN), f"no load after {leader.name} paused: {load.problems()}"
                self.make_lead(fast)
            let_pass(FAULT_SECONDS, "the load runs under the fast leader")
            # Nobody knows the time any more: the voters' clocks are all there is, and two of them are right.
            for node in self.cluster.of_role("meta"):
                node.kill()
            killed = time.monotonic()
            fast.start()
            for node in self.cluster.of_role("meta"):
                if node is not fast:
                    node.start()
            self.cluster.wait_ready(self.cluster.of_role("meta"))
            resumed = load.wait_for_write_since(killed, RESUME_SECONDS_MAX + 20)
            assert resumed is not None, "no write after all voters started again"
            self.make_lead(fast)
            self.assert_near_real_time(load, "all voters started again")
            assert load.wait_for_acks(ACKS_MIN), f"no load at the end: {load.problems()}"
            offset = max(fast.metric("plinth_clock_offset_seconds"))
            assert abs(offset - MINUTES_20_MS / 1000) <= NEAR_SECONDS, "the node tells its own error"
            assert max(map(abs, self.cluster.node("m1").metric("plinth_clock_offset_seconds"))) < NEAR_SECONDS
            assert "clock_off" in fast.log.read_text(errors="replace")
        problems = [problem for problem in load.problems() if "could not be read" not in problem or "503" not in problem]
        self.assert_holds(problems)
        problems, count = load.check_everything()
        print(f"    {len(load.acks())} writes acknowledged, {count} keys read back", flush=True)
        self.assert_holds(problems)


@pytest.mark.seconds(20)
class TestFastGateway(FaultTest):
    client = "a gateway an hour ahead"

    def test_it_calls_itself_not_ready_and_destroys_nothing(self):
        gateway = self.cluster.node("g1")
        s3 = wire.S3(self.cluster.endpoint, self.cluster.access_key, self.cluster.secret_key)
        s3.make_bucket(BUCKET)
        s3.put(BUCKET, "large", bytes(200_000))
        s3.delete(BUCKET, "large")
        gateway.stop()
        gateway.settings = {"PLINTH__TEST__CLOCK_OFFSET_MS": str(HOUR_MS)}
        gateway.start()
        until(lambda: "S211" in readiness(gateway), lambda: f"it tells of its clock: {readiness(gateway)}", 15)
        assert not gateway.is_ready()
        let_pass(12, "several rounds of its maintenance, to which the deletion would seem an hour old")
        waiting = self.cluster.command("status")["deferred_deletes"]
        assert waiting == 1, "deleted data is kept by the cluster's time"
        gateway.stop()
        gateway.settings = {}
        gateway.start()
        self.cluster.wait_ready([gateway])


@pytest.mark.seconds(25)
class TestSlowReader(FaultTest):
    client = "a GET of an object that is deleted meanwhile"

    @pytest.fixture(autouse=True)
    def cluster_of_its_own(self, new_cluster):
        self.cluster = new_cluster()
        self.cluster.set_retention(4)
        self.cluster.start(self.cluster.nodes)

    def read_slowly(self, s3, key, seconds):
        """Reads an object that is deleted after its first MiB, in steps over so many seconds.

        Returns how many bytes came, and what `gc status` said near the end.
        """
        content = bytes(OBJECT_BYTES)
        s3.put(BUCKET, key, content)
        with urllib.request.urlopen(self.url(s3, key), timeout=60) as answer:
            got = len(answer.read(MIB))
            s3.delete(BUCKET, key)
            steps = 2 * seconds
            for _ in range(steps):
                let_pass(0.5, "the reader is slow")
                piece = answer.read(OBJECT_BYTES // (steps * 4))
                got += len(piece)
            status = self.cluster.command("gc", "status")
            try:
                while piece := answer.read(MIB):
                    got += len(piece)
            except (http.client.IncompleteRead, OSError) as error:
                print(f"    {key}: cut after {got} bytes: {error!r}", flush=True)
        return got, status

    def url(self, s3, key):
        return self.cluster.endpoint.rstrip("/") + s3.presigned("GET", f"/{BUCKET}/{key}")

    def test_r4_it_reads_on_far_beyond_the_retention(self):
        s3 = wire.S3(self.cluster.endpoint, self.cluster.access_key, self.cluster.secret_key)
        s3.make_bucket(BUCKET)
        got, status = self.read_slowly(s3, "kept", 15)
        assert got == OBJECT_BYTES
        assert (status["retention_seconds"], status["holds"], status["pending_bytes"]) == (4, 1, OBJECT_BYTES)
        assert 'g1 reads "kept"' in status["held_back"][0]
        until(lambda: self.cluster.command("gc", "status")["pending_bytes"] == 0, "it is destroyed once the read has ended", 30)
        assert self.cluster.command("gc", "condemned", "list")["items"] == []
        self.cluster.command("job", "pause", "buckets", "--reason", "a test")
        assert self.cluster.command("job", "show", "buckets")["state"] == "paused"


def readiness(node):
    try:
        with urllib.request.urlopen(url_of(node.health) + "/health/ready", timeout=2) as answer:
            return answer.read().decode()
    except urllib.error.HTTPError as error:
        return error.read().decode()
    except OSError as error:
        return str(error)
