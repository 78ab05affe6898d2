"""Versions, conditions and commits of many keys over several gateways, while processes die and disks are lost."""

import base64
import concurrent.futures
import contextlib
import hashlib
import itertools
import pathlib
import random
import threading
import time
import xml.etree.ElementTree as xml

import pytest

import wire
from faults import FaultTest
from history import History, RecordedS3, described
from load import ANSWERED_MIN, MIB, body
from polling import until
from test_heal import HEALED_SECONDS_MAX, TOLD_SECONDS_MAX, HealTest, codes, is_whole

ENABLED = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
# The keys that every commit replaces together, each with the size of its objects: in the row, and in stripes.
TABLE = {"table/a": 100, "table/b": 70_000, "table/c": 5_000}
# Commits that are acknowledged before and after each kill.
COMMITS_BETWEEN = 5


def send_document(s3, method, path, subresource, document, headers=None):
    md5 = base64.b64encode(hashlib.md5(document.encode()).digest()).decode()
    return s3.request(method, path, {subresource: ""}, document.encode(), {"content-md5": md5, **(headers or {})})


def versioned(s3, bucket):
    s3.make_bucket(bucket)
    send_document(s3, "PUT", f"/{bucket}", "versioning", ENABLED)


def put_version(s3, bucket, key, content=b""):
    return s3.request("PUT", f"/{bucket}/{key}", body=content)[1]["x-amz-version-id"]


def texts(document, name):
    return [element.text for element in xml.fromstring(document).iter() if element.tag.split("}")[-1] == name]


def versions(s3, bucket, page_size=1000):
    """Key and id of all versions and delete markers, in the order of the listing."""
    found, markers = [], {}
    while True:
        page = s3.request("GET", f"/{bucket}", {"versions": "", "max-keys": page_size, **markers})[2]
        found += zip(texts(page, "Key"), texts(page, "VersionId"), strict=True)
        if wire.find(page, "IsTruncated") == "false":
            return found
        markers = {"key-marker": wire.find(page, "NextKeyMarker"), "version-id-marker": wire.find(page, "NextVersionIdMarker")}


@contextlib.contextmanager
def repeating(*steps):
    """Repeats each step in a thread of its own until the block ends. Gives a function that raises what they have raised."""
    ends = threading.Event()

    def repeat(step):
        while not ends.is_set():
            step()

    with concurrent.futures.ThreadPoolExecutor(len(steps)) as pool:
        running = [pool.submit(repeat, step) for step in steps]
        try:
            yield lambda: [work.result() for work in running if work.done()]
        finally:
            ends.set()
    for work in running:
        work.result()


class OverThreeGateways(FaultTest):
    @pytest.fixture(autouse=True)
    def cluster_of_its_own(self, new_cluster):
        self.cluster = new_cluster(gateway=3)
        self.cluster.start(self.cluster.nodes)

    def connection(self, number):
        return self.cluster.of_role("gateway")[number % 3].endpoint, self.cluster.access_key, self.cluster.secret_key


@pytest.mark.seconds(60)
class TestRaces(OverThreeGateways):
    client = "races over three gateways"

    def test_c2_of_32_conditional_writers_one_wins_each_key_and_listings_of_versions_are_complete(self):
        s3 = wire.S3(*self.connection(0))
        versioned(s3, "races")
        self.race(s3)
        self.list_under_churn(s3)

    def race(self, s3):
        keys, line = [f"k{number:03}" for number in range(200)], threading.Barrier(32, timeout=60)

        def write(writer):
            own, won = wire.S3(*self.connection(writer)), []
            for key in keys:
                line.wait()
                try:
                    own.put("races", key, b"%d" % writer, {"if-none-match": "*"})
                    won.append((key, b"%d" % writer))
                except wire.Refused as refused:
                    assert refused.status == 412, refused
            return won

        with concurrent.futures.ThreadPoolExecutor(32) as pool:
            winners = sorted(itertools.chain(*pool.map(write, range(32))))
        assert winners == [(key, s3.get("races", key)) for key in keys]
        assert [key for key, _ in versions(s3, "races")] == keys, "a refused write leaves no version"

    def list_under_churn(self, s3):
        versioned(s3, "churn")
        keys = [f"k{number}" for number in range(4)]
        written = [(key, put_version(s3, "churn", key)) for key in reversed(keys) for _ in range(40)][::-1]
        # Every other version stays. The others go during the listings, while new versions and markers come and go.
        stable, doomed = written[::2], written[1::2]
        random.Random(1).shuffle(doomed)

        def churn(own, chance):
            key = chance.choice(keys)
            answer = own.request(chance.choice(["PUT", "DELETE"]), f"/churn/{key}")
            doomed.append((key, answer[1]["x-amz-version-id"]))
            key, version = doomed.pop(0)
            own.request("DELETE", f"/churn/{key}", {"versionId": version})

        clients = [(wire.S3(*self.connection(number)), random.Random(number)) for number in (1, 2)]
        with repeating(*(lambda client=client: churn(*client) for client in clients)):
            for _ in range(15):
                listed = versions(s3, "churn", page_size=3)
                assert [version for version in listed if version in stable] == stable
        assert not set(doomed) >= set(written[1::2]), "versions were deleted meanwhile"


class Committer:
    """Stages new objects for all keys of the table, and renames them over those that it has seen, in one commit."""

    def __init__(self, s3, generations, acknowledged):
        self.s3, self.generations, self.acknowledged = s3, generations, acknowledged
        self.serials = itertools.count()

    def step(self):
        with contextlib.suppress(wire.Unknown):
            seen, generation = snapshot(self.s3, self.generations), f"{self.s3.number}-{next(self.serials)}"
            objects = {key: described(body(key, generation, size)) for key, size in TABLE.items()}
            for key, size in TABLE.items():
                self.generations[objects[key]["etag"]] = generation
                self.s3.put("commits", f"staged/{generation}/{key}", body(key, generation, size))
            self.commit(generation, objects, seen)

    def commit(self, generation, objects, seen):
        entries, effects = "", []
        for key, new in objects.items():
            source = f"staged/{generation}/{key}"
            condition = f"<IfMatch>{seen[key]}</IfMatch>" if seen else "<IfNoneMatch>*</IfNoneMatch>"
            entries += f"<Rename><Key>{key}</Key><Source>{source}</Source>{condition}</Rename>"
            sent = {**new, **({"if_match": seen[key]} if seen else {"if_none_match": "*"})}
            effects += [("put", key, sent, {"status": 200, "etag": new["etag"]}), ("del", source, {}, {"status": 204})]
        began, headers = time.monotonic_ns(), {"x-plinth-commit-version": "1", "x-amz-client-token": generation}
        try:
            answer = send_document(self.s3, "POST", "/commits", "plinth-commit", f"<Commit>{entries}</Commit>", headers)
            result = "info" if wire.code_of(answer[2]) else "ok"
        except wire.Refused as refused:
            assert refused.status == 412, refused
            result = "fail"
        except wire.Unknown:
            result = "info"
        # The checker knows single keys: to it a commit is these writes, all within its time and with its outcome.
        for verb, key, sent, out in effects:
            record = {"t0": began, "p": self.s3.number, "op": verb, "b": "commits", "k": key, "in": sent}
            self.s3.ended(record, result, out if result == "ok" else {"error": "the commit's"})
        if result == "ok":
            self.acknowledged.append(generation)


def snapshot(s3, generations):
    """The ETags of the table's keys. One page of a listing is one moment, so all must be of one commit."""
    page = s3.request("GET", "/commits", {"list-type": "2", "prefix": "table/"})[2]
    seen = {key: etag.strip('"') for key, etag in zip(texts(page, "Key"), texts(page, "ETag"), strict=True)}
    assert not seen or seen.keys() == TABLE.keys() and len({generations[etag] for etag in seen.values()}) == 1, seen
    return seen


@pytest.mark.seconds(30)
class TestCommits(OverThreeGateways):
    client = "commits of many keys under kill -9"

    def test_z3_a_commit_is_whole_or_absent_whichever_process_dies(self):
        history, generations, acknowledged = History(), {}, []
        s3, *writers = (RecordedS3(history, *self.connection(number), tokens=True) for number in range(4))
        for client in [s3, *writers]:
            client.attempts = 20
        s3.request("PUT", "/commits", headers={"x-plinth-bucket-scope": "atomic"})
        with repeating(*(Committer(writer, generations, acknowledged).step for writer in writers)) as check:

            def go_on():
                wanted = len(acknowledged) + COMMITS_BETWEEN
                until(lambda: check() or len(acknowledged) >= wanted, "commits go on")

            for victim in ["leader", "g1", "s1", "leader", "g2", "all"]:
                go_on()
                if victim == "all":
                    self.cluster.kill_all()
                else:
                    (self.cluster.leader_of("commits") if victim == "leader" else self.cluster.node(victim)).kill()
                    go_on()
                self.cluster.start([node for node in self.cluster.nodes if not node.is_running()])
            go_on()
        snapshot(s3, generations)
        left = {key for key in sorted(history.keys) if s3.get_or_none("commits", key) is not None}
        for generation in set(generations.values()):
            staged = [f"staged/{generation}/{key}" for key in TABLE]
            # The last key is staged last: where it is there, so were all, and no commit has taken any.
            assert staged[-1] not in left or set(staged) <= left, generation
        program = pathlib.Path(self.cluster.plinth).with_name("plinth-history")
        passes, report = history.check(program, self.cluster.folder / "history.jsonl", ANSWERED_MIN)
        print(f"    {len(acknowledged)} commits acknowledged; {report.splitlines()[-1]}", flush=True)
        assert passes, report


class TestHealVersions(HealTest):
    client = "a lost disk under versions and renamed objects"

    def test_every_version_is_rebuilt_and_counted(self):
        s3, expected = self.connect(), {}
        s3.make_bucket("versions")
        s3.put("versions", "k0", expected.setdefault(("/versions/k0", "null"), body("null", 0, 70_000)))
        send_document(s3, "PUT", "/versions", "versioning", ENABLED)
        s3.request("PUT", "/atomic", headers={"x-plinth-bucket-scope": "atomic"})
        for number in range(24):
            key, content = f"k{number % 4}", body("version", number, [9_000, 70_000, MIB][number % 3])
            expected[f"/versions/{key}", put_version(s3, "versions", key, content)] = content
            s3.put("atomic", "staged", content)
            s3.request("PUT", f"/atomic/{number}", {"renameObject": ""}, headers={"x-amz-rename-source": "staged"})
            if number % 2:
                s3.put("atomic", str(number), content, {"x-amz-write-offset-bytes": str(len(content))})
            expected[f"/atomic/{number}", "null"] = content * (1 + number % 2)
        s3.delete("versions", "k1")

        self.lose_disk("s1")
        self.wait_for(lambda status: "D201" in codes(status), TOLD_SECONDS_MAX, "the loss is told")
        self.cluster.command("disk", "replace", "s1/d0")
        self.wait_for(is_whole, HEALED_SECONDS_MAX, "everything is rebuilt")
        stripes = self.cluster.command("census", "run", "--wait")["stripes"]
        assert stripes.pop("whole") >= len(expected) and not any(stripes.values()), stripes
        for name in ["s2", "s3"]:
            self.cluster.node(name).kill()
        for (path, version), content in expected.items():
            assert s3.request("GET", path, {"versionId": version})[2] == content, (path, version)
