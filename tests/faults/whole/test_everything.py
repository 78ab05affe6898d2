"""Everything at once, on real processes, against a model: each seed takes all steps in another order, with writes between them.

PLINTH_SEEDS=21-40 runs other seeds, PLINTH_ROUNDS=5 longer ones, and PLINTH_STEPS=split,snapshot only some steps.
"""

import copy
import itertools
import json
import os
import random
from concurrent.futures import ThreadPoolExecutor

import pytest

import combined
from backups import Domain
from catalogs import Catalog, append_of, table
from combined import COLD, MIB, SMALL_DISKS, connect, contents, empty, keys_of, make_bucket, moment, outcome, run_job
from polling import until, watch
from test_rekey import SETTINGS

STEPS = """
    split split move snapshot snapshot clone recover touch transition rotate erase back_up restore fill stop_set kill tables tables
    pack pack
"""
STEPS = os.environ.get("PLINTH_STEPS", STEPS).replace(",", " ").split()
FIRST, LAST = map(int, os.environ.get("PLINTH_SEEDS", "1-3").split("-"))
VERSIONED, FOLDERS = ["lake", "people"], "abcdef"
AGREEMENT_SECONDS_MAX = 15


class World:
    def __init__(self, cluster, folder, seed):
        self.cluster, self.draw, self.numbers = cluster, random.Random(seed), itertools.count()
        cluster.set_retention(1)
        cluster.node("m1").settings |= SETTINGS
        cluster.start(cluster.nodes)
        self.second = cluster.admit("m2", "meta")
        self.second.settings = cluster.node("m1").settings
        cluster.start([self.second])
        cluster.command("raft", "add", "m2", "--set", 2)
        cluster.command("pool", "map", "STANDARD_IA", "nvme")
        self.s3, self.impatient = connect(cluster, attempts=8), connect(cluster, seconds=3)
        # Current objects by bucket; snapshots and clones each with the bucket that it descends from.
        self.buckets, self.snapshots, self.clones = {name: {} for name in [*VERSIONED, "plain"]}, {}, {}
        # Earlier states by time. None stands for an erased key of which a snapshot has kept some version.
        self.past = {}
        # The copies that erasures have named, such as `snapshot:NAME`.
        self.copies = set()
        # By snapshot, the keys that have been erased in its source since.
        self.erased = {}
        self.uploads, self.probe_sets = [], itertools.cycle([1, 2])
        for name in [*self.buckets, "probe"]:
            make_bucket(self.s3, name, {"stays": b"s"}, name in VERSIONED)
            self.buckets.get(name, {})["stays"] = b"s"
            self.uploads.append({"Bucket": name, "Key": "a", "UploadId": self.s3.create_multipart_upload(Bucket=name, Key="a")["UploadId"]})
        self.probe_id = next(it["id"] for it in cluster.command("bucket", "list")["items"] if it["name"] == "probe")
        self.domain = Domain(cluster, folder)
        self.back_up()

    def name(self, kind):
        return f"{kind}-{next(self.numbers)}"

    def write(self):
        bucket = self.draw.choice([name for name in self.buckets if name not in self.snapshots])
        key, objects = f"{self.draw.choice(FOLDERS)}/{self.draw.randrange(2)}", self.buckets[bucket]
        where, body = {"Bucket": bucket, "Key": key}, self.draw.randbytes(self.draw.choice([0, 100, 5000, 300_000]))
        match self.draw.choice(["put", "put", "parts", "copy", "delete"]):
            case "delete":
                self.s3.delete_object(**where)
                objects.pop(key, None)
                return
            case "copy":
                source = self.draw.choice(sorted(objects.keys() - {key}))
                self.s3.copy_object(**where, CopySource=f"{bucket}/{source}")
                body = objects[source]
            case "parts":
                where["UploadId"] = self.s3.create_multipart_upload(**where)["UploadId"]
                part = {"PartNumber": 1, "ETag": self.s3.upload_part(**where, PartNumber=1, Body=body)["ETag"]}
                self.s3.complete_multipart_upload(**where, MultipartUpload={"Parts": [part]})
            case _:
                self.s3.put_object(**where, Body=body)
        objects[key] = body

    def shards(self):
        def is_at_rest(shards):
            return all(it["leader"] and it["moves_to"] is None for it in shards)
        return watch(lambda: self.cluster.command("shard", "list")["items"], is_at_rest, "no shard moves", 60)

    def probes_shard(self):
        return [it for it in self.cluster.command("shard", "list")["items"] if it["first_bucket"] <= self.probe_id][-1]

    def split(self):
        self.shards()
        key = self.name(self.draw.choice(FOLDERS))
        self.cluster.command("shard", "split", "--bucket", self.draw.choice([*self.buckets]), "--key", key)

    def move(self):
        shard = self.draw.choice(self.shards())
        self.cluster.command("shard", "move", shard["group"], "--to", 3 - shard["set"])

    def snapshot(self):
        source, name = self.draw.choice(VERSIONED), self.name("snapshot")
        self.cluster.command("bucket", "snapshot", "create", source, name)
        self.buckets[name], self.snapshots[name] = dict(self.buckets[source]), source
        return name

    def any_snapshot(self):
        return self.draw.choice([*self.snapshots] or [self.snapshot()])

    def clone(self):
        snapshot, name = self.any_snapshot(), self.name("clone")
        if f"snapshot:{snapshot}" in self.copies:
            self.cluster.command("bucket", "clone", snapshot, name, wanted=6)
            snapshot = self.snapshot()
        run_job(self.cluster, "bucket", "clone", snapshot, name)
        self.buckets[name], self.clones[name] = dict(self.buckets[snapshot]), self.snapshots[snapshot]

    def recover(self):
        snapshot = self.any_snapshot()
        run_job(self.cluster, "bucket", "recover", self.snapshots[snapshot], "--snapshot", snapshot)
        # A key whose version of then has been erased stays as it is.
        then, now, erased = self.buckets[snapshot], self.buckets[self.snapshots[snapshot]], self.erased.get(snapshot, set())
        kept = {key: now[key] for key in erased if key in now}
        self.buckets[self.snapshots[snapshot]] = {key: body for key, body in then.items() if key not in erased} | kept

    def touch(self):
        """Gives the objects of the bucket without versions new metadata. One of them is sure to keep its stripes."""
        key, objects = f"{self.draw.choice(FOLDERS)}/0", self.buckets["plain"]
        objects[key] = self.draw.randbytes(300_000)
        self.s3.put_object(Bucket="plain", Key=key, Body=objects[key])
        for key in objects:
            where, metadata = {"Bucket": "plain", "Key": key}, {"mode": self.name("mode")}
            self.s3.copy_object(**where, CopySource=where, MetadataDirective="REPLACE", Metadata=metadata)
            assert self.s3.head_object(**where)["Metadata"] == metadata

    def catalog(self):
        return Catalog(self.cluster.endpoint, "lake", (self.cluster.access_key, self.cluster.secret_key))

    def tables(self):
        """Creates, changes, renames and purges tables. Their objects join the model, so that all copies must have them."""
        catalog, name = self.catalog(), self.name("table")
        if "~catalog" not in self.buckets["lake"]:
            catalog.begin()
        before = catalog.names()
        catalog.create(name)
        assert catalog.rename(name, f"{name}-renamed") == 204
        for each in catalog.names():
            catalog.ok("POST", table(each), append_of(catalog.load(each), self.name("list")))
        for purged in before[1:]:
            catalog.ok("DELETE", table(purged) + "?purgeRequested=true")
        assert catalog.names() == sorted([*before[:1], f"{name}-renamed"])
        own = ("sales/", "~catalog")
        others = {key: body for key, body in self.buckets["lake"].items() if not key.startswith(own)}
        self.buckets["lake"] = others | {key: body for key, body in contents(self.s3, "lake").items() if key.startswith(own)}

    def check_tables(self):
        """The catalog serves what the model's objects say, also after a recovery has replaced them."""
        catalog, objects = self.catalog(), self.buckets["lake"]
        entries = json.loads(objects["~catalog"])["namespaces"]["sales"]["entries"]
        assert catalog.names() == sorted(entries)
        for name, entry in entries.items():
            file = objects[f"{entry['location']}/metadata/version-hint.text"].decode()
            assert catalog.load(name) == json.loads(objects[f"{entry['location']}/metadata/{file}.metadata.json"])

    def transition(self):
        combined.set_rule(self.s3, self.draw.choice([*VERSIONED, "plain"]), Transitions=[COLD])
        run_job(self.cluster, "job", "start", "lifecycle")

    def pack(self):
        """Packs all small objects, and rewrites the packs that earlier steps have made sparse."""
        # The job waits for a backup agent that holds back much deleted data.
        self.back_up()
        for key in "pack/0", "pack/1":
            self.buckets["plain"][key] = self.draw.randbytes(5000)
            self.s3.put_object(Bucket="plain", Key=key, Body=self.buckets["plain"][key])
        run_job(self.cluster, "job", "start", "pack")
        watch(lambda: self.cluster.command("pack", "status")["packing"], lambda it: it["packed_objects"] >= 2, "objects are packed", 30)

    def rotate(self):
        run_job(self.cluster, "rekey", "--bucket", self.draw.choice([*VERSIONED, "plain"]))

    def erase(self):
        bucket, prefix = self.draw.choice([*VERSIONED, "plain"]), f"{self.draw.choice(FOLDERS)}/"
        copies = combined.erase(self.cluster, bucket, prefix)["copies"]
        self.copies |= {it["name"] for it in copies}
        for snapshot in (name for name, source in self.snapshots.items() if source == bucket):
            self.erased.setdefault(snapshot, set()).update(key for key in self.buckets[snapshot] if key.startswith(prefix))
        kept = str(copies)
        names = [bucket, *(clone for clone, source in self.clones.items() if source == bucket)]
        for state, name, key in itertools.product([self.buckets, *self.past.values()], names, [f"{prefix}0", f"{prefix}1"]):
            state.get(name, {}).pop(key, None)
            if state is not self.buckets and f"version:{name}/{key}?" in kept:
                state[name][key] = None

    def note_state(self):
        self.past[moment()] = copy.deepcopy({name: it for name, it in self.buckets.items() if name not in self.snapshots})

    def back_up(self):
        self.domain.create(*self.draw.choice([[], ["--full"]]))

    def restore(self, at=None):
        if not at:
            self.back_up()
            at = self.draw.choice([*self.past])
        source, name = self.draw.choice([*self.past[at]]), self.name("restored")
        self.domain.restore(self.cluster, "bucket", source, "--as", name, "--at", at)
        found, wanted = contents(self.s3, name), self.past[at][source]
        differs = [key for key in found | wanted if wanted.get(key, b"") is not None and found.get(key) != wanted.get(key)]
        assert not differs, (source, at)
        self.delete(name)

    def fill(self):
        # The agent is dropped over the filler, and begins anew. It must hold nothing back in other shards, and a pack whose
        # last object one backup has let go waits for another one.
        self.back_up()
        until(lambda: self.domain.create() and not self.cluster.command("status")["deferred_deletes"], "no delete waits", 90, every=2)
        self.s3.create_bucket(Bucket="filler")
        combined.fill_disks(connect(self.cluster), "filler")
        self.check()
        self.delete("filler")
        watch(lambda: self.cluster.command("status"), lambda it: it["writes"] and not it["deferred_deletes"], "space", 90, every=1)
        self.back_up()

    def stop_set(self):
        # The probe is never cut. It lies beside the stopped set and on it, in turn.
        self.split()
        own, place = self.probes_shard()["group"], next(self.probe_sets)
        other = self.draw.choice([it["group"] for it in self.shards() if it["group"] != own])
        for group, number in (own, place), (other, 3 - place):
            self.cluster.command("shard", "move", group, "--to", number, "--wait")
        # No object keeps the shards from closing this bucket.
        self.s3.create_bucket(Bucket="unfinished")
        self.unfinished = self.s3.create_multipart_upload(Bucket="unfinished", Key="k")["UploadId"]
        self.second.kill()
        full = [*VERSIONED, "plain", "probe", "unfinished"]
        with ThreadPoolExecutor(16) as pool:
            agreement = pool.submit(self.check_status)
            assert set(pool.map(lambda name: outcome(self.impatient.delete_bucket, Bucket=name), full)) <= {409, 503}
            assert set(pool.map(lambda name: outcome(self.impatient.get_object, Bucket=name, Key="stays"), self.buckets)) <= {200, 503}
        agreement.result()
        assert {it["Name"] for it in self.s3.list_buckets()["Buckets"]} == {*self.buckets, "probe", "unfinished"}
        self.start([self.second])

    def end_round(self):
        """A deletion that was refused with a set down has not been carried out since."""
        self.s3.upload_part(Bucket="unfinished", Key="k", UploadId=self.unfinished, PartNumber=1, Body=b"p")
        self.s3.delete_bucket(Bucket="unfinished")

    def kill(self):
        victims = self.draw.sample(self.cluster.nodes, self.draw.choice([1, 1, len(self.cluster.nodes)]))
        for node in victims:
            node.kill()
        if self.cluster.node("m1").is_running():
            self.check_status()
        self.start(victims)

    def start(self, nodes):
        self.cluster.start(nodes)
        watch(lambda: self.cluster.command("status"), lambda it: it["writes"] and not it["silent_shards"], "service", 60, every=0.3)

    def check_status(self):
        def look():
            with ThreadPoolExecutor() as pool:
                get = pool.submit(outcome, self.impatient.get_object, Bucket="probe", Key="stays")
                put = pool.submit(outcome, self.impatient.put_object, Bucket="probe", Key="put", Body=os.urandom(MIB // 2))
                status = self.cluster.command("status")
            said, got = [status["reads"], status["writes"]], [get.result() == 200, put.result() == 200]
            if status["silent_shards"]:
                # "In part": the probe has service unless its own shard is silent.
                own = self.probes_shard()
                said = [it and own["objects"] is not None for it in said]
            return said, got, status["reasons"]
        watch(look, lambda it: it[0] == it[1], "status agrees with a GET and a PUT", AGREEMENT_SECONDS_MAX)

    def check(self):
        self.check_status()
        for name, objects in self.buckets.items():
            assert keys_of(self.s3, name) == sorted(objects), name
        self.assert_has(self.s3, self.draw.choice([*self.buckets]))
        if "~catalog" in self.buckets["lake"]:
            self.check_tables()

    def assert_has(self, s3, name):
        found, wanted = contents(s3, name), self.buckets[name]
        assert not [key for key in found | wanted if found.get(key) != wanted.get(key)], name

    def delete(self, bucket):
        empty(self.s3, bucket)
        self.s3.delete_bucket(Bucket=bucket)

    def restore_all(self, new):
        self.back_up()
        self.domain.run("verify")
        for at in self.past:
            self.restore(at)
        new.start(new.nodes)
        self.domain.restore(new, "cluster", "--beside")
        s3 = connect(new, key=(self.cluster.access_key, self.cluster.secret_key))
        until(lambda: outcome(s3.list_buckets) == 200, "the gateway knows the restored key")
        for name in self.buckets:
            self.assert_has(self.s3, name)
            if name not in self.snapshots:
                self.assert_has(s3, name)
        new.kill_all()

    def delete_all(self):
        cluster = self.cluster
        assert {outcome(self.s3.list_parts, **upload) for upload in self.uploads} == {200}
        for grant in "vault", "restorer":
            cluster.command("backup", "revoke", grant)
        for name in reversed(["probe", *self.buckets]):
            if name in self.snapshots:
                cluster.command("bucket", "snapshot", "delete", name)
            else:
                self.delete(name)
        until(lambda: all(it["keys_destroyed"] for it in cluster.command("erasure", "list")["items"]), "all erasures end", every=1)

        def left():
            status, buckets = cluster.command("status"), cluster.command("bucket", "list")["items"]
            others = status["objects"] - sum(it["objects"] for it in buckets)
            return [it["name"] for it in buckets if it["name"] != "_audit"], others, status["deferred_deletes"], status["reasons"]

        watch(left, lambda it: not any(it), "nothing is left but the audit trail", 90, every=1)


@pytest.mark.seconds(80)
@pytest.mark.parametrize(("seed", "rounds"), [pytest.param(0, 1, id="short"), *((it, 2) for it in range(FIRST, LAST + 1))])
def test_everything_at_once(new_cluster, tmp_path, seed, rounds):
    world = World(new_cluster(meta=1, storage=3, options=[*SMALL_DISKS, "--nvme-disks", 1]), tmp_path, seed)
    for _ in range(int(os.environ.get("PLINTH_ROUNDS", rounds))):
        for step in world.draw.sample(STEPS, len(STEPS)):
            print(step)
            for _ in range(6):
                world.write()
            world.note_state()
            getattr(world, step)()
            world.check()
        if "stop_set" in STEPS:
            world.end_round()
    world.restore_all(new_cluster(single=True))
    world.delete_all()
