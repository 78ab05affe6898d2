"""`plinth quota`, and what clients see of quotas and rates."""

import contextlib
import os
import time
from concurrent.futures import ThreadPoolExecutor, wait

import pytest

import wire
from clients import MIB, OfOurOwn
from polling import until


@contextlib.contextmanager
def refused(code="QuotaExceeded"):
    with pytest.raises(wire.Refused) as caught:
        yield
    assert caught.value.code == code


class TestQuotas(OfOurOwn):
    client = "quotas and rates"

    @pytest.fixture(autouse=True)
    def account_of_its_own(self):
        self.cluster, self.account = self.server.cluster, f"quota-{os.urandom(4).hex()}"
        self.cluster.command("account", "create", self.account)
        self.key = self.cluster.command("key", "create", "--account", self.account)

    def s3(self):
        return wire.S3(self.server.endpoint, self.key["access_key"], self.key["secret_key"])

    def quota(self, verb, *words, **more):
        return self.cluster.command("quota", verb, "--account", self.account, *words, **more)

    def status(self, method, path, body=b"", headers=None, query=""):
        with contextlib.closing(self.s3()) as s3:
            return s3.once(method, path, query, body, headers or {})[0]

    def test_concurrent_writers_fill_a_bucket_exactly(self):
        s3, bucket = self.s3(), self.bucket("exact")
        assert self.cluster.command("quota", "set", "--bucket", bucket, "--bytes", "100KiB")["overshoot"].startswith("none")

        def put(key):
            with contextlib.suppress(wire.Refused):
                self.s3().put(bucket, str(key), bytes(10 << 10))

        with ThreadPoolExecutor(30) as pool:
            list(pool.map(put, range(30)))
        first, *others = s3.keys(bucket)
        assert len(others) == 9
        with refused():
            s3.put(bucket, "copy", b"", {"x-amz-copy-source": f"{bucket}/{first}"})
        with refused():
            s3.put_parts(bucket, "parts", [b"x"])
        # The gateway learns of a newer key together with the quota.
        self.key = self.cluster.command("key", "create", "--account", self.account)
        # No body follows: only a refusal before it can be the answer.
        assert self.status("PUT", f"/{bucket}/large", headers={"content-length": str(100 * MIB), "expect": "100-continue"}) == 403
        [listed] = [item for item in self.cluster.command("quota", "list")["items"] if item["account"] == self.account]
        assert (listed["bucket"], listed["bytes"], listed["used_ratio"]) == (bucket, 100 << 10, 1)
        until(lambda: any(1 in node.metric("plinth_quota_used_ratio") for node in self.cluster.of_role("meta")), "the metric shows it")
        s3.put(bucket, first, b"smaller")
        for key in [first, *others]:
            s3.delete(bucket, key)
        s3.request("DELETE", f"/{bucket}")
        s3.make_bucket(bucket)
        with refused():
            s3.put(bucket, "again", bytes(101 << 10))
        self.quota("clear", "--bucket", bucket)
        s3.put(bucket, "again", bytes(101 << 10))

    def test_new_buckets_in_any_shard_count_for_their_account(self):
        s3, first = self.s3(), self.bucket("first")
        s3.put(first, "key", bytes(MIB))
        assert self.quota("set", "--objects", 1, "--buckets", 8)["objects"] == 1
        s3.put(first, "key", bytes(2 * MIB))
        for _ in range(7):
            last = self.bucket("new")
            with refused():
                s3.put(last, "key", b"")
        with refused("TooManyBuckets"):
            self.bucket("ninth")
        s3.delete(first, "key")
        until(lambda: self.status("PUT", f"/{last}/key") == 200, "there is room again")
        shown = self.quota("set", "--objects", "none")
        assert (shown["objects_max"], shown["buckets_max"]) == (None, 8)

    def test_denied_requests_use_up_the_rate(self):
        foreign = f"{self.account}-foreign"
        super().s3().make_bucket(foreign)
        self.quota("set", "--requests-per-second", 1)
        assert self.quota("show")["requests_per_second"] == 1
        with ThreadPoolExecutor(12) as pool:
            until(lambda: set(pool.map(self.status, ["GET"] * 12, [f"/{foreign}"] * 12)) == {403, 503}, "the rate is used up")
        assert self.cluster.node("g1").metric("plinth_s3_rejected_requests_total", reason="rate") > [0], "they are no fault of ours"

    def test_uploads_downloads_and_copies_keep_to_the_bandwidth(self):
        self.quota("set", "--bytes-per-second", "1MiB")
        # The gateway learns of a newer key together with the rate.
        self.key = self.cluster.command("key", "create", "--account", self.account)
        s3, bucket, body = self.s3(), self.bucket("paced"), os.urandom(3 * MIB // 2)
        began = time.monotonic()
        s3.put(bucket, "key", body)
        s3.put(bucket, "copy", b"", {"x-amz-copy-source": f"{bucket}/key"})
        assert s3.get(bucket, "copy") == body
        assert time.monotonic() - began > 3, "4.5 MiB, of which one may go at once"

    @pytest.mark.alone
    def test_a_throttled_upload_holds_no_stripe_buffer_while_it_waits(self):
        self.quota("set", "--bytes-per-second", "4MiB")
        self.key = self.cluster.command("key", "create", "--account", self.account)
        s3, bucket, body, gateway = self.s3(), self.bucket("paced"), os.urandom(20 * MIB), self.cluster.node("g1")

        def waited():
            return gateway.metric("plinth_s3_throttled_seconds_total")

        # Whether a buffer was held, at each look between two waits.
        held, looks = [], [waited()]
        with ThreadPoolExecutor(1) as pool:
            upload = pool.submit(s3.put, bucket, "key", body)
            while not wait([upload], timeout=0.1).done:
                held.append(any(gateway.metric("plinth_client_write_bytes_held")))
                looks.append(waited())
        upload.result()
        assert not all(is_held for is_held, look in zip(held[1:], looks[1:], strict=False) if looks[0] < look < looks[-1])
        self.quota("clear")
        assert s3.get(bucket, "key") == body

    def test_mistakes_are_refused(self):
        self.cluster.command("quota", "show", "--account", "nobody", wanted=5)
        self.cluster.command("quota", "set", "--bucket", "no-such-bucket", "--bytes", 1, wanted=5)
        self.cluster.command("quota", "set", "--account", "root", "--bucket", self.bucket("theirs"), "--bytes", 1, wanted=6)
        for words in [[], ["--bytes", "99999PiB"], ["--requests-per-second", 0], ["--bucket", "logs", "--buckets", 1]]:
            self.quota("set", *words, wanted=2)
