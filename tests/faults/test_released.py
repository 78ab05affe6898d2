"""What the programs of earlier releases have stored opens, is upgraded and is restored (tests/released/README.md)."""

import hashlib
import json
import pathlib
import subprocess
import tarfile
import time
import tomllib

import pytest

import archives
import loopback
from archives import ArchivedCluster, Callers, narrowed
from backups import Domain
from cluster import level_of
from polling import until
from ports import PORTS_MAX, free_ports, turn_at
from test_sets import add_second_set

# The clock of the test begins so long after the archive was made.
LATER_SECONDS = 60
SPLITS = 4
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
    return recorded


def assert_answers(callers, reads):
    for read in reads:
        assert narrowed(callers.answer(read["request"]), read["answer"]) == read["answer"], read["request"]


def assert_all_is_there(cluster, callers, recorded):
    assert_answers(callers, recorded["reads"])
    for command in recorded["commands"]:
        assert narrowed(cluster.command(*command["words"]), command["answer"]) == command["answer"], command["words"]


def split(cluster, recorded):
    """Splits the largest shard a few times. Of the recorded answers, only the shard of a bucket may change."""
    for _ in range(SPLITS):
        largest = max(cluster.command("shard", "list")["items"], key=lambda shard: shard["objects"])
        cluster.command("shard", "split", largest["group"], "--wait")
    for command in recorded["commands"]:
        for bucket in command["answer"]["items"] if command["words"] == ["bucket", "list"] else []:
            bucket.pop("shard", None)


def move(cluster):
    """Moves the largest shard to a new set of metadata nodes."""
    cluster.host, cluster.base_port, cluster.ports_given = "127.0.0.1", free_ports("127.0.0.1"), 0
    add_second_set(cluster)
    largest = max(cluster.command("shard", "list")["items"], key=lambda shard: shard["objects"])
    assert cluster.command("shard", "move", largest["group"], "--to", 2, "--wait")["moved"]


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
            if recorded["level"] < level_of(plinth):
                until(lambda: cluster.command("upgrade", "status")["can_finalize"], "all nodes answer")
                finalized = cluster.command("upgrade", "finalize", "--confirm", cluster.command("status")["cluster"])
                assert finalized["feature_level"] == level_of(plinth)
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
            stripes = cluster.command("census", "run", "--wait")["stripes"]
            assert stripes.pop("whole") and not any(stripes.values()), stripes
            cluster.kill_all()

            if (root / "backup").exists():
                domain, new = ArchivedDomain(plinth, root / "backup"), new_cluster(single=True)
                new.start(new.nodes)
                domain.run("verify")
                domain.restore(new, "cluster")
                assert_answers(Callers(new.endpoint, credentials, offset), [read for read in recorded["reads"] if read["restored"]])

    def test_no_key_is_in_an_archive_and_none_is_packaged(self):
        assert {"02a86df", "8861f64b"} <= set(archives.names())
        for name in archives.names():
            with tarfile.open(archives.FOLDER / f"{name}.tar.xz") as archive:
                assert not [file for file in archive.getnames() if file.endswith((".key", archives.CREDENTIALS))]
        crate = pathlib.Path(__file__).parents[2] / "crates/plinth"
        assets = tomllib.loads((crate / "Cargo.toml").read_text())["package"]["metadata"]["deb"]["assets"]
        packaged = [file.resolve() for source, *_ in assets for file in crate.glob(source)]
        assert packaged and not [file for file in packaged if file.is_relative_to(archives.FOLDER.resolve())]
