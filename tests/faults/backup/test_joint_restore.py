"""Three agents back up a cluster that splits under load. The cluster is destroyed, and they restore it together."""

import concurrent.futures
import json
import random
import shutil
import threading

import deltalake
import pyarrow
import pytest

import combined
import test_packs
from backups import Domain
from cluster import answer_of
from polling import until
from replicated_tables import options_of
from test_tables import column

BUCKET = "lake"
# The first agent has the table's log, and the second one its data files.
BOUNDS = ["delta/p", "load/5"]
TABLE = f"s3://{BUCKET}/delta"


def connect(cluster, keys):
    return combined.connect(cluster, attempts=5, key=(keys.access_key, keys.secret_key))


def table_options(cluster, keys):
    return options_of(cluster.endpoint, keys.access_key, keys.secret_key)


def split(cluster, key):
    return int(cluster.command("shard", "split", "--bucket", BUCKET, "--key", key, "--wait")["new_group"])


def versions(s3):
    """Returns every version and delete marker, with all its bytes."""
    found = {}
    for page in s3.get_paginator("list_object_versions").paginate(Bucket=BUCKET):
        for item in page.get("Versions", []):
            body = s3.get_object(Bucket=BUCKET, Key=item["Key"], VersionId=item["VersionId"])["Body"].read()
            found[item["Key"], item["VersionId"]] = (item["IsLatest"], item["LastModified"], item["ETag"], body)
        for item in page.get("DeleteMarkers", []):
            found[item["Key"], item["VersionId"]] = (item["IsLatest"], item["LastModified"])
    return found


def write_until(ends, s3, written):
    chance = random.Random(1)
    while not ends.is_set():
        key = f"load/{chance.randrange(100):02}"
        if chance.random() < 0.15:
            s3.delete_object(Bucket=BUCKET, Key=key)
        else:
            s3.put_object(Bucket=BUCKET, Key=key, Body=chance.randbytes(chance.choice([10, 5000, 70_000])))
        written.append(key)


def back_up(agents):
    with concurrent.futures.ThreadPoolExecutor() as pool:
        list(pool.map(Domain.create, agents))


def unfinished_restores(cluster):
    return [reason for reason in cluster.command("status")["reasons"] if reason["code"] == "B805"]


def back_up_under_load(old, agents):
    s3 = connect(old, old)
    ends = threading.Event()
    written = []
    with concurrent.futures.ThreadPoolExecutor() as pool:
        load = pool.submit(write_until, ends, connect(old, old), written)
        try:
            for number, key in enumerate(["load/2", "load/7", "delta/_delta_log/00000000000000000001"]):
                splitting = pool.submit(split, old, key)
                back_up(agents)
                splitting.result()
                row = pyarrow.table({"number": [number]})
                deltalake.write_deltalake(TABLE, row, mode="append", storage_options=table_options(old, old))
            until(lambda: len(written) > 300 or load.done(), "the load has written enough")
        finally:
            ends.set()
        load.result()
    wanted = versions(s3)
    back_up(agents)
    return wanted


@pytest.mark.seconds(60)
class TestJointRestore:
    client = "a restore by three agents"

    def test_every_version_comes_back_although_an_agent_is_killed(self, new_cluster, tmp_path):
        old = new_cluster(meta=1, storage=3)
        old.start(old.nodes)
        s3 = connect(old, old)
        s3.create_bucket(Bucket=BUCKET)
        s3.put_bucket_versioning(Bucket=BUCKET, VersioningConfiguration={"Status": "Enabled"})
        second, third = (split(old, key) for key in BOUNDS)
        ranges = {"a": f"..g{second}", "b": f"g{second}..g{third}", "c": f"g{third}.."}
        agents = [Domain(old, tmp_path / name, name=name, grant=["--shards", shards]) for name, shards in ranges.items()]
        wanted = back_up_under_load(old, agents)
        assert agents[1].run("drill")["shards"] == ranges["b"]
        old.kill_all()
        shutil.rmtree(old.folder)

        # The repositories alone tell the time.
        files = [agent.folder / "coverage.json" for agent in agents]
        for agent, file in zip(agents, files, strict=True):
            file.write_text(json.dumps(agent.run("coverage")))
        assert agents[0].run("coverage", *files[:2], wanted=8)["missing"] == [ranges["c"]]
        words = ["cluster", "--at", agents[0].run("coverage", *files)["latest"]]

        new = new_cluster(meta=1, storage=4)
        new.start(new.nodes)
        to = agents[0].to(new)
        assert "the same --at" in agents[0].run("restore", "cluster", *to, wanted=2)["message"]
        running = [agent.start("restore", *words, *to) for agent in agents[:2]]
        slow = agents[2].start("restore", *words, *to, "--rate", "200KiB", "--no-read-first")
        try:
            for process in running:
                out, err = process.communicate(timeout=300)
                assert process.returncode == 9, out + err
                assert not answer_of(new.plinth, out)["joint"]["complete"]
            restored = connect(new, old)
            until(lambda: restored.list_object_versions(Bucket=BUCKET, KeyMarker=BOUNDS[1]).get("Versions"), "it has written some")
            assert slow.poll() is None, "the third agent has finished before it could be killed"
        finally:
            for process in [*running, slow]:
                process.kill()
                process.wait()
        (reason,) = unfinished_restores(new)
        assert f"the agent c with {ranges['c']}" in reason["text"], reason
        assert len(versions(restored)) < len(wanted)

        done = agents[2].run("restore", *words, *to)
        assert done["joint"]["complete"] and done["resumed"]
        assert not unfinished_restores(new)
        assert versions(restored) == wanted
        table = deltalake.DeltaTable(TABLE, storage_options=table_options(new, old))
        assert sorted(column(table, "number")) == [0, 1, 2]

    def test_packs_that_span_the_ranges_of_two_agents_come_back_as_objects(self, new_cluster, tmp_path):
        old, s3 = test_packs.started(new_cluster)
        combined.make_bucket(s3, BUCKET, {f"load/{number:02}": random.randbytes(20_000) for number in range(40)})
        assert test_packs.pack(old)["packs"] == 1
        second = split(old, "load/2")
        ranges = {"a": f"..g{second}", "b": f"g{second}.."}
        agents = [Domain(old, tmp_path / name, name=name, grant=["--shards", shards]) for name, shards in ranges.items()]
        back_up(agents)
        # The next backups meet a rewrite, and objects that were written and packed since the first ones.
        for item in s3.list_object_versions(Bucket=BUCKET)["Versions"][::2]:
            s3.delete_object(Bucket=BUCKET, Key=item["Key"], VersionId=item["VersionId"])
            s3.put_object(Bucket=BUCKET, Key=item["Key"], Body=random.randbytes(70_000))
        combined.run_job(old, "job", "start", "pack", "--rewrite")
        combined.run_job(old, "job", "start", "pack")
        assert test_packs.packing(old)["packed_objects"] == 40
        wanted = versions(s3)
        back_up(agents)
        old.kill_all()

        files = [agent.folder / "coverage.json" for agent in agents]
        for agent, file in zip(agents, files, strict=True):
            agent.run("verify")
            file.write_text(json.dumps(agent.run("coverage")))
        new = new_cluster(single=True)
        new.start(new.nodes)
        words = ["cluster", "--at", agents[0].run("coverage", *files)["latest"], *agents[0].to(new)]
        agents[0].run("restore", *words, wanted=9)
        assert agents[1].run("restore", *words)["joint"]["complete"]
        restored = connect(new, old)
        until(lambda: combined.outcome(restored.list_buckets) == 200, "the gateway knows the restored key")
        assert versions(restored) == wanted
