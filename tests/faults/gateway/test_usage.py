"""Usage, held against what a load has sent while gateways and leaders are killed."""

import collections
import contextlib
import csv
import datetime
import http.client
import shutil
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import wire
from agencies import Agency, anonymously
from polling import let_pass, until

BODY = bytes(4096)
FIGURES = ("reads", "writes", "bytes_in", "bytes_out")
# A month that begins during a test would halve its figures. One of these zones is far from that.
ZONE = ["--utc-offset", "12" if datetime.datetime.now(datetime.UTC).hour not in range(6, 18) else "0"]
LOAD_SECONDS_MAX = 600


def lines(cluster, bucket, *options):
    return [it for it in cluster.command("usage", *ZONE, *options)["items"] if it["bucket"] == bucket]


def counted(cluster, bucket):
    found = lines(cluster, bucket)
    return collections.Counter({name: sum(it[name] for it in found) for name in FIGURES})


class Sender:
    """Sends to one gateway. It counts what was answered, and apart from that what a kill has left without an answer."""

    def __init__(self, endpoint, key):
        self.s3, self.answered, self.unknown = wire.S3(endpoint, *key), collections.Counter(), collections.Counter()

    def send(self, method):
        cost = {"reads": 1, "bytes_out": len(BODY)} if method == "GET" else {"writes": 1, "bytes_in": len(BODY)}
        try:
            status = self.s3.once(method, "/load/key", "", BODY * (method == "PUT"), {})[0]
        except (OSError, http.client.HTTPException) as error:
            self.s3.close()
            self.unknown.update({} if isinstance(error, ConnectionRefusedError) else cost)
            return let_pass(0.05, "the gateway is down")
        assert status in (200, 503)
        self.answered.update(cost if status == 200 else {})

    def run(self, stop):
        end = time.monotonic() + LOAD_SECONDS_MAX
        with contextlib.closing(self.s3):
            while not stop.is_set() and time.monotonic() < end:
                for method in "PUT", "GET", "GET":
                    self.send(method)


@pytest.mark.seconds(40)
class TestUsage:
    client = "usage"

    def test_every_answered_request_counts_once_while_gateways_and_leaders_are_killed(self, new_cluster, tmp_path):
        cluster = new_cluster(meta=3, storage=3, gateway=2)
        cluster.start(cluster.nodes)
        tax, gateways, stop = Agency(cluster, "tax"), cluster.of_role("gateway"), threading.Event()
        tax.s3.create_bucket(Bucket="load")
        senders = [Sender(node.endpoint, tax.key) for node in gateways]

        def total(of):
            return sum((getattr(sender, of).copy() for sender in senders), collections.Counter())

        def await_more():
            wanted = [sender.answered["writes"] + 100 for sender in senders]
            until(lambda: all(it.answered["writes"] >= count for it, count in zip(senders, wanted, strict=True)), "the load goes on")

        with ThreadPoolExecutor() as pool:
            running = [pool.submit(sender.run, stop) for sender in senders]
            try:
                await_more()
                assert "tax" in [it["name"] for it in cluster.command("top", "--by", "account", "--once")["items"]]
                for gateway in gateways:
                    victims = [gateway, cluster.leader_of_group(0)]
                    for node in victims:
                        node.kill()
                    [sheets] = gateway.folder.rglob("usage")
                    shutil.copytree(sheets, tmp_path / gateway.name)
                    cluster.start(victims)
                    await_more()
            finally:
                stop.set()
        for one in running:
            one.result()
        until(lambda: counted(cluster, "load") >= total("answered"), lambda: (counted(cluster, "load"), total("answered")))

        # As after a crash between the report of a sheet and its removal.
        gateway.stop()
        shutil.copytree(tmp_path / gateway.name, sheets, dirs_exist_ok=True)
        cluster.start([gateway])
        until(lambda: len(list(sheets.rglob("*.sheet1"))) == 1, "the old sheets are reported")
        found = counted(cluster, "load")
        print(f"    answered {dict(total('answered'))}, counted beyond that {dict(found - total('answered'))}")
        assert total("answered") <= found <= total("answered") + total("unknown")

    def test_bytes_count_by_class_and_time_across_a_split_and_refusals_add_nothing(self, new_cluster):
        cluster = new_cluster(single=True)
        cluster.start(cluster.nodes)
        cluster.command("pool", "map", "STANDARD_IA", "default")
        tax, other = Agency(cluster, "tax"), Agency(cluster, "other")
        tax.s3.create_bucket(Bucket="lake")
        began, sizes = time.time(), {"STANDARD": 1_000_000, "STANDARD_IA": 3_000_000}
        with contextlib.closing(wire.S3(cluster.endpoint, *tax.key)) as s3:
            cold = {"x-amz-storage-class": "STANDARD_IA"}
            until(lambda: s3.once("PUT", "/lake/z", "", b"z" * 5000, cold)[0] == 200, "the gateway knows the class")
            s3.put("lake", "a", bytes(sizes["STANDARD"]))
            s3.put("lake", "y", bytes(sizes["STANDARD_IA"]), cold)
            cluster.command("shard", "split", "--bucket", "lake", "--key", "m")
            s3.delete("lake", "z")
            s3.get("lake", "y")
        assert other.reads("lake", "y") == anonymously(f"{cluster.endpoint}/lake/y")[0] == 403

        def next_sample():
            def hours():
                return {it["class"]: it["byte_hours"] for it in lines(cluster, "lake") if it["byte_hours"]}

            before = hours()
            until(lambda: hours() != before, "the bytes are sampled", every=0.5)
            return hours()

        first, second = next_sample(), next_sample()
        warm, cool = ((second[name] - first.get(name, 0)) * 3600 / size for name, size in sizes.items())
        assert warm == pytest.approx(cool, rel=1e-4) and 9 < warm < time.time() - began
        words = [cluster.plinth, "--profile", cluster.profile, "usage", *ZONE, "--account", "tax", "--output", "csv"]
        rows = list(csv.DictReader(subprocess.check_output(words, text=True).splitlines()))
        assert [(it["bucket"], it["class"], it["reads"]) for it in rows] == [
            ("", "STANDARD", "0"), ("lake", "STANDARD", "0"), ("lake", "STANDARD_IA", "1"),
        ]
        assert [rows[2][name] for name in FIGURES] == ["1", "2", "3005000", "3000000"]
        for by in "day", "hour":
            assert sum(it["bytes_in"] for it in lines(cluster, "lake", "--by", by)) == 4_005_000
        assert subprocess.check_output([*words, "--month", "2020-01"], text=True).strip() == ",".join(rows[0])
        assert "2027-01" in cluster.command("usage", "--month", "01/2027", wanted=2)["message"]
        cluster.command("usage", "--account", "nobody", wanted=5)
