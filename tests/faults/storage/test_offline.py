"""What can be done with the folders of a stopped cluster: a census, and the way back after all metadata nodes are lost."""

import hashlib
import json
import os
import shutil
import zlib

import wire
from faults import FaultTest
from load import MIB
from polling import until
from test_lifecycle import connect

SIZES = [4097, 65_492, 200_000, 600_000, MIB]


def client_of(cluster, bucket):
    s3 = wire.S3(cluster.endpoint, cluster.access_key, cluster.secret_key)
    s3.make_bucket(bucket)
    return s3


def forge(file, add=(), drop=(), head=lambda line: line):
    """Changes a list of fragments as somebody does who knows its format."""
    first, *lines, _ = file.read_text().splitlines()
    lines = sorted({*lines, *add} - {*drop})
    text = "\n".join([head(first), *lines, ""])
    file.write_text(f"{text}end {len(lines)} {zlib.crc32(text.encode()):08x}\n")


class TestOfflineCensus(FaultTest):
    client = "the census of a stopped cluster"

    def test_it_counts_what_disks_hold_and_refuses_wrong_files(self):
        cluster, s3 = self.cluster, client_of(self.cluster, "counted")
        for index in range(30):
            s3.put("counted", f"o{index}", os.urandom(SIZES[index % len(SIZES)]))
        s3.delete("counted", "o0")
        cluster.node("m1").kill()
        code, refusal = cluster.offline("fsck", cluster.node("m1").meta_folder, "--stripes", cluster.folder / "stale")
        assert code == 2 and "behind the log" in refusal["message"], refusal
        until(lambda: cluster.command("status")["owed_stripes"] == 0, "nothing is owed")
        report = cluster.offline_census(restart=False)
        assert report["whole"] and report["stripes"]["whole"] == 29 and report["deleted"] > 0, report
        self.key = cluster.folder / "secret"
        self.key.touch(0o600)
        self.key.write_bytes(os.urandom(32))
        self.stripes, self.lists = cluster.census_files(cluster.node("m3"), "--key-file", self.key)
        assert self.compare(*self.lists, "--key-file", self.key)[0] == 0
        self.changed_lists_are_refused_or_named()
        self.wrong_files_are_refused()

    def compare(self, *words):
        return self.cluster.offline("census", "compare", "--stripes", self.stripes, *words)

    def assert_refused(self, why, *words):
        code, error = self.compare(*words)
        assert (code, error.get("code")) == (2, "E2040") and why in error["message"], error

    def changed_lists_are_refused_or_named(self):
        one, two = self.lists[:2]
        gone, moved, copied = one.read_text().splitlines()[-4:-1]
        orphan = f"{'f' * 32}.0 4096"
        forge(one, drop=[gone, moved])
        forge(two, add=[moved, copied, orphan])
        self.assert_refused("signature does not match", *self.lists, "--key-file", self.key)
        self.assert_refused("--key-file", *self.lists)
        for signature in one.parent.glob("*.hmac"):
            signature.unlink()
        self.assert_refused("signature can't be read", *self.lists, "--key-file", self.key)
        code, report = self.compare(*self.lists)
        named = {(kind, found["id"], found["disk"]) for kind, findings in report["named"].items() for found in findings}
        for kind, line, disk in [
            ("missing", gone, "s1/d0"), ("missing", moved, "s1/d0"), ("misplaced", moved, "s2/d0"),
            ("doubled", copied, "s2/d0"), ("orphaned", orphan, "s2/d0"),
        ]:
            assert (kind, line.split()[0], disk) in named, report
        assert (code, report["fragments"]["missing"], report["misplaced"], report["doubled"]) == (8, 2, 1, 1), report
        assert report["named"]["missing"][0]["object"].startswith("counted/o")

    def wrong_files_are_refused(self):
        code, report = self.compare(*self.lists[2:])
        assert (code, sorted(report["disks_not_counted"])) == (8, ["s1/d0", "s2/d0"]), report
        self.assert_refused("the same disk", *self.lists, self.lists[0])
        for file in (self.stripes, self.lists[3]):
            whole = file.read_bytes()
            for why, content in [("cut short", whole[:-3]), ("checksum", whole[:-2] + bytes([whole[-2] ^ 1]) + whole[-1:])]:
                file.write_bytes(content)
                self.assert_refused(why, *self.lists)
            file.write_bytes(whole)
        forge(self.lists[0], head=lambda line: line.replace(line.split()[2], "1" * 32))
        self.assert_refused("another cluster", *self.lists)


class TestAllMetadataLost(FaultTest):
    client = "all metadata nodes and two disks lost"

    def test_a_new_cluster_serves_what_the_disks_held(self, new_cluster):
        cluster, s3 = self.cluster, client_of(self.cluster, "old")
        hostile = ["../../../escaped", str(cluster.folder / "absolute"), "a//b", "folder/", "d/0/below", "x" * 300]
        objects = {f"d/{index}": os.urandom(size) for index, size in enumerate([*SIZES, *SIZES, 13 * MIB])}
        objects |= {key: os.urandom(5000) for key in [*hostile, "deleted", "grüße"]}
        s3.put("old", "d/1", os.urandom(9000))
        s3.put("old", "d/2", objects["d/2"])
        s3.put("old", "inline", b"only in the metadata")
        for key, content in objects.items():
            s3.put("old", key, content)
        s3.delete("old", "deleted")
        parts = [os.urandom(5 * MIB), os.urandom(70_000)]
        s3.put_parts("old", "parts", parts)
        objects["parts"] = b"".join(parts)
        s3.put_parts("old", "inline-end", [parts[0], b"only in the metadata"])
        boto = connect(cluster)
        boto.put_bucket_tagging(Bucket="old", Tagging={"TagSet": [{"Key": "plinth:compression", "Value": "zstd"}]})
        objects["compressed"] = os.urandom(300_000).hex().encode()
        boto.put_object(Bucket="old", Key="compressed", Body=objects["compressed"])
        until(lambda: cluster.command("status")["owed_stripes"] == 0, "nothing is owed")
        rescue, disks = cluster.folder / "rescue", cluster.disk_folders()[2:]
        assert "in use" in cluster.offline("recover", "scan", "--to", rescue, *disks)[1]["message"]
        cluster.kill_all()
        kms = ["--kms", shutil.copy(cluster.of_role("meta")[0].folder / "plinth.toml", cluster.folder / "kept.toml")]
        for node in cluster.of_role("meta"):
            shutil.rmtree(node.folder)

        before = {file: file.stat().st_mtime_ns for disk in disks for file in disk.iterdir()}
        assert cluster.offline("recover", "scan", "--to", disks[0] / "here", *disks)[0] == 6
        assert "--kms" in cluster.offline("recover", "scan", "--to", rescue, *disks)[1]["message"]
        code, report = cluster.offline("recover", "scan", "--to", rescue, *kms, *disks)
        assert (code, report["objects"], report["renamed"]) == (9, len(objects), len(hostile)), report
        assert cluster.offline("recover", "scan", "--to", rescue, *disks)[0] == 6, "nothing is overwritten"
        assert before == {file: file.stat().st_mtime_ns for disk in disks for file in disk.iterdir()}
        assert not (cluster.folder / "escaped").exists() and not (cluster.folder / "absolute").exists()
        lines = [json.loads(line) for line in (rescue / "manifest.jsonl").read_text().splitlines()]
        others = {(line["class"], line["key"]) for line in lines}
        assert {("older", "d/1"), ("doubtful", "inline-end")} <= others and ("older", "d/2") not in others, others

        fresh = new_cluster(single=True)
        foreign = fresh.offline("recover", "scan", "--to", fresh.folder / "mixed", *disks, *fresh.disk_folders())[1]
        assert "another cluster" in foreign["message"], foreign
        fresh.start(fresh.nodes)
        s3 = client_of(fresh, "new")
        for line in (line for line in lines if line["class"] == "objects"):
            content = (rescue / line["file"]).read_bytes()
            assert hashlib.sha256(content).hexdigest() == line["sha256"]
            assert line["key"] in hostile or line["file"] == f"objects/{line['bucket']}/{line['key']}"
            s3.put("new", line["key"], content)
        assert [key for key, content in objects.items() if s3.get("new", key) != content] == []

        # With too few disks there are fewer objects, and never wrong bytes.
        code, report = cluster.offline("recover", "scan", "--to", cluster.folder / "few", *kms, *disks[:2])
        assert code == 9 and report["unreadable"] > 0, report
        assert not list((cluster.folder / "few").glob("objects/*/parts"))

        # Disks without the KMS are of no use.
        for key in (cluster.folder / "kms").iterdir():
            key.unlink()
        report = cluster.offline("recover", "scan", "--to", cluster.folder / "stolen", *kms, *disks)[1]
        assert report["bytes"] == 0 and report["without_key"] == report["unreadable"] > 0, report


class TestScanAfterRepack:
    client = "recover scan after a repack"

    def test_the_repacked_copy_of_an_older_write_is_not_taken_for_the_newest(self, new_cluster):
        cluster = new_cluster(meta=1, storage=4)
        cluster.start(cluster.nodes)
        s3 = client_of(cluster, "old")
        connect(cluster).put_bucket_versioning(Bucket="old", VersioningConfiguration={"Status": "Enabled"})
        s3.put("old", "key", os.urandom(9000))
        # The newer version has the new code from its start, so only the older one is written again, and later.
        cluster.command("layout", "plan", "--code", "1+2", "--apply")
        newest = os.urandom(9000)
        cluster.node("g1").stop()
        cluster.start([cluster.node("g1")])
        s3.put("old", "key", newest)
        cluster.command("layout", "plan", "--repack", "--apply")
        until(lambda: cluster.command("job", "show", "repack")["state"] == "done", "the repack ends")
        cluster.stop_all()
        rescue = cluster.folder / "rescue"
        cluster.offline("recover", "scan", "--to", rescue, "--kms", cluster.node("m1").config, *cluster.disk_folders())
        assert [file.read_bytes() == newest for file in rescue.glob("objects/*/key")] == [True]
