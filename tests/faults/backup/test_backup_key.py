"""The rotation of the backup key, by the steps of docs/operations/backup-repository.md."""

import copy
import os
import shutil

from backups import Domain
from combined import MIB, connect, contents, make_bucket, moment, reasons, split


def test_all_times_restore_under_the_new_key_and_the_old_one_opens_nothing_new(new_cluster, tmp_path):
    cluster, first = new_cluster(single=True), {"a": os.urandom(MIB), "z": b"1"}
    cluster.start(cluster.nodes)
    s3, old = connect(cluster), Domain(cluster, tmp_path / "old")
    for name in "lake", "forgotten":
        make_bucket(s3, name, first, has_versions=False)
    old.create()
    old.run("forget", "bucket", "forgotten", "--confirm", "forgotten")
    new, then = copy.copy(old), moment()
    new.settings, new.repository = tmp_path / "new/backup.toml", tmp_path / "new/repository"
    recipient = new.run("init", "--folder", new.repository, "--source", old.source)["recipient"]
    reseal = ["copy", "--all", "--to", "local", "--to-settings", new.settings]
    old.run(*reseal)
    split(cluster, "lake", "m")
    s3.delete_object(Bucket="lake", Key="a")
    old.create()
    assert sum(it["moved_bytes"] for it in old.run(*reseal)["items"]) < MIB
    assert "--recipient" in new.run("create", wanted=4)["message"]
    cluster.command("backup", "grant", "vault", "--recipient", recipient)
    old.run("create", wanted=4)
    shutil.rmtree(old.repository)
    old.run("init", "--repository", "stolen", "--folder", new.repository, wanted=8)

    s3.put_object(Bucket="lake", Key="z", Body=b"2")
    for options in [], ["--full"]:
        new.create(*options)
    new.run("verify")
    for name, at, wanted in ("then", then, first), ("now", "now", {"z": b"2"}):
        new.restore(cluster, "bucket", "lake", "--as", name, "--at", at)
        assert contents(s3, name) == wanted
    forgotten = next(it["id"] for it in cluster.command("bucket", "list")["items"] if it["name"] == "forgotten")
    assert not [*new.repository.glob(f"keks/{forgotten}*")] and not reasons(cluster)
