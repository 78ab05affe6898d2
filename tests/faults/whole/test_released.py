"""What the programs of earlier releases have stored opens, is upgraded and is restored (tests/released/README.md)."""

import datetime
import hashlib
import json
import pathlib
import subprocess
import tarfile
import time
import tomllib
from concurrent.futures import ThreadPoolExecutor

import pytest

import agents
import archives
import cleaned
import controls
import loopback
import moved
import outage
import packs
import pairs
import trails
import warehouses
from agencies import anonymously
from archives import ADMINISTRATOR, AUDITOR, OFFICER, OPERATOR, SECOND_OFFICER, SHARD_LIST, ArchivedCluster, Callers, narrowed, stripped
from backups import Domain
from catalogs import append_of, ask_token, table
from cluster import level_of
from contents import body
from metering import METERED_BYTES, usage_of
from people import archive, attempt, by, records
from polling import until, watch
from ports import PORTS_MAX, free_ports, turn_at
from spread import OBJECT_OF_POOL
from test_rekey import is_signed
from test_sets import add_second_set

# The clock of the test begins so long after the archive was made.
LATER_SECONDS = 60
SPLITS = 4
# Objects on both sides of the border between the backup agents.
NEW_IN_EACH_RANGE = ["/tables/a-new", "/tables/z-new"]
# By subresource, elements that only 02a86df has shown: a checksum that the upload has not asked for, and an empty prefix.
SHOWN_BY_LEVEL_ONE = {"uploadId": ["ChecksumAlgorithm", "ChecksumType", "Part/ChecksumCRC64NVME"], "uploads": ["Prefix"]}


class ArchivedDomain(Domain):
    def __init__(self, plinth, folder):
        self.plinth, self.folder, self.settings = plinth, folder, folder / "backup.toml"
        self.targets, self.numbers = {}, iter([0])


def set_clock(seconds, folder, monkeypatch):
    """Has the processes that start from now on begin at this time; returns their offset."""
    offset, library = seconds - int(time.time()), folder / "clock.so"
    subprocess.run(["cc", "-shared", "-fPIC", f"-DOFFSET_SECONDS={offset}L", "-o", library, archives.FOLDER / "clock.c"], check=True)
    monkeypatch.setenv("LD_PRELOAD", str(library))
    return offset


def recorded_of(name):
    recorded = archives.description(name)
    for read in recorded["reads"] if recorded["level"] == 1 else []:
        for subresource in read["request"]["query"] or {}:
            for element in SHOWN_BY_LEVEL_ONE.get(subresource, []):
                del read["answer"]["document"][element]
    # How far a version is on its way to the standby changes with an upgrade, and is not restored.
    for headers in [read["answer"].get("headers", {}) for read in recorded["reads"]]:
        if headers.get("x-amz-replication-status") in ("PENDING", "COMPLETED", "FAILED"):
            del headers["x-amz-replication-status"]
    # The cluster writes into its own buckets when it likes.
    for bucket in answer_to(recorded, "bucket", "list")["items"]:
        if bucket["name"].startswith("_"):
            del bucket["objects"], bucket["bytes"]
    return recorded


def answer_to(recorded, *words):
    return next(command["answer"] for command in recorded["commands"] if command["words"] == list(words))


def assert_answers(callers, reads):
    for read in reads:
        assert narrowed(callers.answer(read["request"]), read["answer"]) == read["answer"], read["request"]


def assert_all_is_there(cluster, callers, recorded):
    assert_answers(callers, recorded["reads"])
    for command in recorded["commands"]:
        assert narrowed(cluster.by(AUDITOR).command(*command["words"]), command["answer"]) == command["answer"], command["words"]
    assert_tables_load(callers, recorded)
    assert_moved_versions_are_as_at_their_source(callers, recorded)
    assert_cleaned_table_is_whole(cluster, callers, recorded)
    if "narrow" in recorded:
        watch(lambda: outage.describe(cluster), recorded["narrow"].__eq__, "the stripes are still narrow", 30)
    if "packs" in recorded:
        watch(lambda: packs.figures(cluster), recorded["packs"]["figures"].__eq__, "the packs are as the release has left them", 30)
    if "agents" in recorded:
        assert agents.ranges(cluster) == recorded["agents"]["ranges"]


def assert_cleaned_table_is_whole(cluster, callers, recorded):
    if "cleaned" in recorded:
        assert narrowed(cleaned.describe(cluster, callers), recorded["cleaned"]) == recorded["cleaned"]


def assert_tables_load(callers, recorded):
    if "warehouse" in recorded:
        found = warehouses.loaded(warehouses.catalog_of(callers, warehouses.WAREHOUSE, warehouses.OWNER))
        assert found.keys() == recorded["warehouse"].keys() and narrowed(found, recorded["warehouse"]) == recorded["warehouse"]


def assert_moved_versions_are_as_at_their_source(callers, recorded):
    if "moved" in recorded:
        listing = callers.answer({"method": "GET", "path": f"/{moved.MOVED}", "query": {"versions": ""}})["document"]
        assert recorded["moved"] == [
            {"key": key, "id": version, "time": datetime.datetime.fromisoformat(modified).timestamp(), "is_marker": kind != "Version"}
            for kind in ["Version", "DeleteMarker"]
            for key, version, modified in zip(*(listing[f"{kind}/{name}"] for name in ["Key", "VersionId", "LastModified"]), strict=True)
        ]


def finalize(cluster):
    until(lambda: cluster.command("upgrade", "status")["can_finalize"], "all nodes answer")
    finalized = cluster.command("upgrade", "finalize", "--confirm", cluster.command("status")["cluster"])
    assert finalized["feature_level"] == level_of(cluster.plinth)


def split(cluster, recorded):
    """Splits the largest shard a few times. Of the recorded answers, only the shards may change."""
    for _ in range(SPLITS if recorded["level"] < 18 else 1):
        largest = max(cluster.command("shard", "list")["items"], key=lambda shard: shard["objects"])
        cluster.command("shard", "split", largest["group"], "--wait")
    buckets = answer_to(recorded, "bucket", "list")
    buckets["items"] = stripped(buckets["items"], ["shard", "shards"])
    recorded["commands"] = [command for command in recorded["commands"] if command["words"] != SHARD_LIST]


def move(cluster):
    """Moves the largest shard to a new set of metadata nodes. If the release has moved shards, one of those goes back instead."""
    shards = cluster.command("shard", "list")["items"]
    on_second_set = [shard for shard in shards if shard["set"] == 2]
    if not on_second_set:
        cluster.give_ports_from(free_ports("127.0.0.1"))
        add_second_set(cluster)
    largest = max(on_second_set or shards, key=lambda shard: shard["objects"])
    assert cluster.command("shard", "move", largest["group"], "--to", 1 if on_second_set else 2, "--wait")["moved"]


def assert_roles_hold(cluster):
    refused = [by(cluster, cluster.founder / "profile.toml"), cluster.by(controls.REVOKED_PERSON)]
    # Each of these refusals takes two seconds.
    with ThreadPoolExecutor() as pool:
        assert list(pool.map(lambda person: attempt(person, "job", "list")[0], refused)) == [4, 4]
    persons = [OFFICER, AUDITOR, OPERATOR, ADMINISTRATOR]
    for words, allowed in [
        ("audit search --limit 1", [OFFICER, AUDITOR]),
        ("gc resume", [OFFICER, OPERATOR]),
        ("quota set --bucket empty --objects 5", [ADMINISTRATOR]),
    ]:
        codes = {person: attempt(cluster.by(person), *words.split())[0] for person in persons}
        assert codes == {person: 0 if person in allowed else 4 for person in persons}, words


def assert_open_data_is_public(cluster, recorded):
    [sha256] = [read["answer"]["sha256"] for read in recorded["reads"] if read["request"]["path"] == controls.PUBLISHED]
    assert hashlib.sha256(anonymously(cluster.endpoint + controls.PUBLISHED)[1]).hexdigest() == sha256
    until(lambda: sha256.encode() in anonymously(cluster.endpoint + controls.CATALOGUE)[1], "the catalogue has the checksum")
    assert [anonymously(cluster.endpoint + path)[0] for path in ["/rain/days.csv", "/labelled/file"]] == [403, 403]


def assert_erasure_is_certified(cluster):
    """The release's certificate is valid, and a new one states the same."""
    files = [cluster.folder / controls.CERTIFICATE, cluster.folder / "certified-again.json"]
    cluster.by(OFFICER).command("erasure", "certificate", 1, "--to", files[1])
    assert [is_signed(cluster, file) for file in files] == [True, True]
    old, new = (stripped(json.loads(file.read_text()), ["issued", "statement", "why"]) for file in files)
    assert narrowed(new, old) == old and old["erasure"]["state"] == "COMPLETE"


def assert_pools_hold_old_and_new_objects(cluster, callers):
    for pool, (size, headers) in OBJECT_OF_POOL.items():
        callers.send("PUT", f"/pools/{pool}-new", body=body(pool, size), headers=headers)
        assert callers.send("GET", f"/pools/{pool}-new")[2] == body(pool, size)
        assert cluster.pools_of(f"pools/{pool}") == cluster.pools_of(f"pools/{pool}-new") == {pool}


def assert_open_acts_go_on(cluster, callers, recorded):
    """Carries out the release's two proposals, and ends its share."""
    officer, administrator = cluster.by(OFFICER), cluster.by(ADMINISTRATOR)

    def statuses():
        reads = {"/residents/people/3/file": "police", "/labelled/file": "tax", "/residents/shared/file": "tax"}
        return [callers.status(path, who) for path, who in reads.items()]

    assert statuses() == [200, 403, 200]
    assert officer.command(*controls.APPROVED_ACT)["id"] == 3
    [waiting] = [it["id"] for it in answer_to(recorded, "access", "proposals")["items"] if not it["decided_by"]]
    administrator.command(*controls.WAITING_ACT, wanted=4)
    officer.command("access", "approve", waiting)
    administrator.command(*controls.WAITING_ACT)
    [share] = answer_to(recorded, "share", "list", "--account", "tax")["items"]
    administrator.command("share", "end", share["id"])
    watch(statuses, lambda seen: seen == [404, 200, 403], "the person is erased, the label is gone and the share has ended", 60)


def assert_trail_goes_on(cluster, recorded):
    auditor = cluster.by(AUDITOR)
    archive(cluster)
    assert auditor.command("audit", "verify")["is_whole"]
    assert auditor.command("audit", "verify", cluster.folder / trails.EXPORT, "--ca", cluster.founder / "admin.crt")["is_whole"]
    trail, last = records(auditor), {stream["stream"]: stream["last"] for stream in recorded["trail"]}
    for stream in recorded["trail"]:
        assert trails.digest(trail, stream) == stream["sha256"], stream["stream"]
    appended = [it for it in trail if it["stream"] in last and it["number"] > last[it["stream"]]]
    assert (f"operator/{OFFICER}", SECOND_OFFICER) in {(it["actor"], it.get("approved_by")) for it in appended}
    assert ("PutObject", "pools/cold-new") in {(it["action"], it.get("resource")) for it in appended}


def assert_usage_goes_on(cluster, recorded):
    """Two reads have come to the reported usage: one that the release has left in its gateway's sheet, and the test's."""
    old = recorded["usage"]
    added = {"reads": 2, "bytes_out": 2 * METERED_BYTES, "writes": 0, "bytes_in": 0}

    def has_grown(new):
        has_paid_for_the_gap = new["byte_hours"] - old["byte_hours"] >= METERED_BYTES * LATER_SECONDS / 3600
        return has_paid_for_the_gap and {name: new[name] - old[name] for name in added} == added

    watch(lambda: usage_of(cluster, "metered"), has_grown, f"the usage has grown from {old} by {added}", 60, every=0.5)


def assert_tables_take_commits(callers):
    catalog = warehouses.catalog_of(callers, warehouses.WAREHOUSE, warehouses.OWNER)
    before, commit = catalog.load("orders"), append_of(catalog.load("orders"), "s3://nowhere/list")
    commit["updates"][0]["snapshot"]["timestamp-ms"] += callers.offset_seconds * 1000
    catalog.ok("POST", table("orders"), commit)
    assert catalog.load("orders")["snapshots"][:-1] == before["snapshots"]


def served(callers, bucket):
    """The SHA-256 of each current object in a bucket of the pair."""

    def get(path, query=None):
        return callers.answer({"method": "GET", "path": path, "query": query, "who": pairs.ACCOUNT})

    keys = get(f"/{bucket}", {"list-type": "2"})["document"].get("Contents/Key", [])
    return {key: get(f"/{bucket}/{key}").get("sha256") for key in keys}


def assert_standby_catches_up(cluster, callers, recorded):
    """The standby has been down since the release has killed it. It gets the backlog, and then what the release has never sent."""
    with pairs.Standby(cluster.plinth, cluster.folder, recorded["standby"]) as standby:
        there = Callers(standby.endpoint, callers.credentials, callers.offset_seconds)
        backlog = {f"/{pairs.FILES}/backlog/{key}": 200 for key in ["inline", "striped", "tail"]} | {f"/{pairs.FILES}/deleted": 404}
        watch(lambda: {path: there.status(path, pairs.ACCOUNT) for path in backlog}, backlog.__eq__, "the backlog arrives", 90, every=0.3)
        if recorded["level"] < level_of(cluster.plinth):
            finalize(standby)
        pairs.await_copy(standby, callers.offset_seconds)
        tables = [warehouses.loaded(warehouses.catalog_of(site, pairs.TABLES, pairs.ACCOUNT)) for site in (callers, there)]
        assert tables[0] == tables[1] and len(tables[1][table("ships")]["snapshots"]) == 2
        assert served(there, pairs.TABLES) == served(callers, pairs.TABLES)
        # The sites compare everything once they both know of the other's level.
        for bucket in pairs.FILES, pairs.MOVED:
            watch(lambda bucket=bucket: served(there, bucket), served(callers, bucket).__eq__, f"{bucket} is repaired", 90, every=0.3)
        assert "undeleted" in served(there, pairs.FILES) and served(there, pairs.SEALED) == {}

        def losses():
            gaps = pairs.await_copy(standby, callers.offset_seconds)["gaps"]
            return [(gap["subject"], gap["kind"], gap["count"]) for gap in gaps if gap["is_loss"]]

        watch(losses, [(pairs.SEALED, "abandoned", len(pairs.GIVEN_UP))].__eq__, "only what was given up is a loss", 60)


def reads_of(recorded, *buckets):
    return [read for read in recorded["reads"] if read["request"]["path"].split("/")[1] in buckets]


def object_reads_of(recorded, *buckets):
    return [read for read in reads_of(recorded, *buckets) if read["request"]["path"].count("/") > 1]


def agents_in(plinth, root):
    return [ArchivedDomain(plinth, root / folder) for folder in agents.FOLDERS.values()]


def assert_stripes_are_widened(cluster, callers, recorded):
    assert outage.describe(cluster) == recorded["narrow"]
    cluster.command("job", "resume", "relocation")
    watch(lambda: outage.describe(cluster), lambda it: it["objects"] == 0, "the queue for widening is empty", 120, every=0.5)
    assert outage.widths(cluster, outage.NARROW) == [3 + 2]
    assert_answers(callers, object_reads_of(recorded, outage.BUCKET))


def assert_packs_are_rewritten(cluster, callers, recorded):
    """The release's job switches its pack, its queued releases are carried out, and a rewrite drops the deleted members."""
    old, reads = recorded["packs"]["figures"], reads_of(recorded, packs.BUCKET, packs.LATE_BUCKET)

    def after_backups():
        """Garbage collection waits for them."""
        for agent in agents_in(cluster.plinth, cluster.folder):
            agent.create()
        return packs.figures(cluster)

    packs.restart_with(cluster, packs.SHORT_RETENTION)
    packs.await_job(cluster, recorded["packs"]["job"])
    released_bytes = old["released_bytes"] + len(packs.DELETED) * packs.SIZES["d-deleted"]
    switched = watch(after_backups, lambda it: it["released_bytes"] >= released_bytes, "the deleted members are released", 90, every=1)
    assert (switched["unswitched_packs"], switched["packed_objects"]) == (0, old["packed_objects"] + len(packs.LATE_KEYS))
    assert_answers(callers, reads)
    rewrite = ["job", "start", "pack", "--rewrite", "--bucket", packs.BUCKET]
    _, job = watch(lambda: attempt(cluster, *rewrite), lambda it: it[0] == 0, "the daily pack job is not in the way", 60, every=0.3)
    packs.await_job(cluster, job["id"])
    watch(after_backups, (switched | {"released_bytes": 0}).__eq__, "the old packs are gone", 90, every=1)
    assert_answers(callers, reads)


def restore_jointly(domains, target, at):
    """Both repositories are sound. The first agent alone can't complete the restore."""
    assert [domain.run("verify")["ok"] for domain in domains] == [True, True]
    words = ["restore", "cluster", "--replace-source", "--at", at, *domains[0].to(target)]
    assert [domain.run(*words, wanted=code)["joint"]["complete"] for domain, code in zip(domains, [9, 0], strict=True)] == [False, True]


def assert_backups_go_on(cluster, callers, recorded):
    """Each agent continues the release's backups with a new object."""
    for key in NEW_IN_EACH_RANGE:
        callers.send("PUT", key, body=body(key, 5000))
    made = [agent.create() for agent in agents_in(cluster.plinth, cluster.folder)]
    assert [it["shards"] for it in made] == list(recorded["agents"]["ranges"].values()) and all(it["stripes"] for it in made)
    assert [it["why_full"] for it in made if it["full"]] == []
    assert agents.ranges(cluster) == recorded["agents"]["ranges"]


def assert_later_backups_restore(cluster, new, callers, recorded, at):
    restore_jointly(agents_in(cluster.plinth, cluster.folder), new, at)
    restored = Callers(new.endpoint, callers.credentials, callers.offset_seconds)
    assert_answers(restored, object_reads_of(recorded, outage.BUCKET, packs.BUCKET, packs.LATE_BUCKET))
    assert [restored.send("GET", key)[2] == body(key, 5000) for key in NEW_IN_EACH_RANGE] == [True, True]


def restore(name, plinth, root, new, recorded):
    """Restores what the release has backed up."""
    if "agents" not in recorded:
        domain = ArchivedDomain(plinth, root / "backup")
        domain.run("verify")
        domain.restore(new, "cluster", "--replace-source")
        return
    # The repositories in `root` have later backups by now, and with them a later erasure.
    archives.unpack(name, untouched := root.with_name("untouched"))
    domains = agents_in(plinth, untouched)
    assert [agents.backups_of(domain) for domain in domains] == recorded["agents"]["backups"]
    files = [untouched / f"{folder}.json" for folder in agents.FOLDERS.values()]
    for domain, file in zip(domains, files, strict=True):
        file.write_text(json.dumps(domain.run("coverage")))
    assert domains[0].run("coverage", *files)["latest"] == recorded["agents"]["latest"]
    restore_jointly(domains, new, recorded["agents"]["latest"])


class TestReleased:
    client = "data of a release"

    @pytest.fixture(params=archives.names())
    def name(self, request):
        with turn_at(f"the archive {request.param}"):
            yield request.param

    @pytest.mark.seconds(25)
    def test_it_opens_is_upgraded_is_split_is_moved_and_is_restored(self, name, plinth, new_cluster, tmp_path, monkeypatch):
        recorded, root = recorded_of(name), tmp_path / "archive"
        archives.unpack(name, root)
        credentials = json.loads((root / archives.CREDENTIALS).read_text())
        offset = set_clock(recorded["made"] + LATER_SECONDS, tmp_path, monkeypatch)
        for setting, value in archives.BEHIND_PROXY.items():
            monkeypatch.setenv(setting, value)
        ports = range(recorded["port"], recorded["port"] + PORTS_MAX)
        until(lambda: all(loopback.can_bind("127.0.0.1", port) for port in ports), "the archive's ports are free")

        with ArchivedCluster(plinth, root, recorded["nodes"]) as cluster:
            callers = Callers(cluster.endpoint, credentials, offset)
            assert_all_is_there(cluster, callers, recorded)
            assert cluster.command("upgrade", "status")["feature_level"] == recorded["level"]
            if recorded["level"] >= 18:
                callers.send("GET", "/metered/file", who="metered")
            if recorded["level"] < 19:
                status, refusal = ask_token(cluster.endpoint, client_id="any", client_secret="any")
                assert status == 503 and "upgrade is finalized" in str(refusal), "older nodes could not read the catalog's sessions"
            if recorded["level"] < level_of(plinth):
                finalize(cluster)
            cluster.kill_all()
            cluster.start(cluster.nodes)
            assert_all_is_there(cluster, callers, recorded)
            split(cluster, recorded)
            assert_all_is_there(cluster, callers, recorded)
            move(cluster)
            assert_answers(callers, recorded["reads"])
            for upload in recorded["uploads"]:
                callers.send("POST", upload["path"], {"uploadId": upload["id"]}, upload["document"].encode())
                assert hashlib.sha256(callers.send("GET", upload["path"])[2]).hexdigest() == upload["sha256"]
            until(lambda: all(shard["indexed"] for shard in cluster.command("shard", "list")["items"]), "the older rows are indexed")
            # The census mostly waits, so the checks that change no object run beside it.
            with ThreadPoolExecutor() as pool:
                census = pool.submit(cluster.command, "census", "run", "--wait")
                if recorded["level"] >= 18:
                    assert_roles_hold(cluster)
                    assert_open_data_is_public(cluster, recorded)
                    assert_erasure_is_certified(cluster)
            stripes = census.result()["stripes"]
            assert stripes.pop("whole") and not any(stripes.values()), stripes
            if recorded["level"] >= 18:
                assert_pools_hold_old_and_new_objects(cluster, callers)
                assert_open_acts_go_on(cluster, callers, recorded)
                assert_trail_goes_on(cluster, recorded)
                assert_usage_goes_on(cluster, recorded)
            if recorded["level"] >= 19:
                assert_tables_take_commits(callers)
                assert_standby_catches_up(cluster, callers, recorded)
            if recorded["level"] >= 20:
                assert_backups_go_on(cluster, callers, recorded)
                assert_stripes_are_widened(cluster, callers, recorded)
            if recorded["level"] >= 21:
                assert_packs_are_rewritten(cluster, callers, recorded)
            latest = recorded["level"] >= 20 and cluster.command("status")["backup_coverage"]["restorable_to"]
            cluster.kill_all()

            if recorded["level"] >= 10:
                new = new_cluster(single=True)
                new.start(new.nodes)
                restore(name, plinth, root, new, recorded)
                restored = Callers(new.endpoint, credentials, offset)
                assert_answers(restored, [read for read in recorded["reads"] if read["restored"]])
                assert_tables_load(restored, recorded)
                assert_moved_versions_are_as_at_their_source(restored, recorded)
                assert_cleaned_table_is_whole(new, restored, recorded)
            if latest:
                new = new_cluster(single=True)
                new.start(new.nodes)
                assert_later_backups_restore(cluster, new, callers, recorded, latest)

    def test_no_key_is_in_an_archive_and_none_is_packaged(self):
        assert {"02a86df", "8861f64b", "cffff54d", "81e98c62", "2dff9f30"} <= set(archives.names())
        for name in archives.names():
            with tarfile.open(archives.FOLDER / f"{name}.tar.xz") as archive:
                assert not [file for file in archive.getnames() if file.endswith((".key", ".token", archives.CREDENTIALS))]
        crate = pathlib.Path(__file__).parents[3] / "crates/plinth"
        assets = tomllib.loads((crate / "Cargo.toml").read_text())["package"]["metadata"]["deb"]["assets"]
        packaged = [file.resolve() for source, *_ in assets for file in crate.glob(source)]
        assert packaged and not [file for file in packaged if file.is_relative_to(archives.FOLDER.resolve())]
