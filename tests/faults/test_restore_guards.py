"""Restores say what they leave out, undo no newer decision, and take the settings of several agents for any scope."""

import os
import subprocess

import pytest

import combined
from backups import Domain, restore_from, time_text
from polling import let_pass, until
from test_backup_routine import client, fill, set_rule, started  # noqa: F401

# ruff: noqa: F811

pytestmark = pytest.mark.seconds(12)

KEYS = [f"{letter}/{number:02}" for letter in "am" for number in range(10)]


def reasons(cluster):
    return {reason["code"]: reason for reason in cluster.command("status")["reasons"]}


def set_versioning(s3, status):
    s3.put_bucket_versioning(Bucket="photos", VersioningConfiguration={"Status": status})


def bodies(s3):
    listed = s3.list_object_versions(Bucket="photos").get("Versions", [])
    return sorted(s3.get_object(Bucket="photos", Key=it["Key"], VersionId=it["VersionId"])["Body"].read() for it in listed)


def interrupt(domain, cluster, is_begun, *words):
    """Starts a slow restore, and kills it once it writes objects."""
    slow = domain.start("restore", *words, "--rate", "10KiB", "--no-read-first", *domain.to(cluster))
    try:
        until(is_begun, "the restore has begun", 60)
        with pytest.raises(subprocess.TimeoutExpired):
            slow.wait(timeout=2)
    finally:
        slow.kill()
        slow.communicate()


def has_no_rules(s3):
    return combined.outcome(s3.get_bucket_lifecycle_configuration, Bucket="photos") == 404


class TestOneAgent:
    client = "restores over existing buckets and accounts"

    def test_old_versions_that_a_bucket_without_versioning_cannot_take_are_named_first(self, started, tmp_path):
        cluster = started()
        domain = Domain(cluster, tmp_path)
        s3 = combined.connect(cluster)
        s3.create_bucket(Bucket="photos")
        set_versioning(s3, "Enabled")
        made = [s3.put_object(Bucket="photos", Key=key, Body=body) | {"Key": key} for key in "abc" for body in (b"1", b"2")]
        at = ["--at", time_text(domain.create()["latest_ms"] / 1000)]
        for version in made:
            s3.delete_object(Bucket="photos", Key=version["Key"], VersionId=version["VersionId"])
        s3.delete_bucket(Bucket="photos")
        s3.create_bucket(Bucket="photos")
        assert "3 versions of photos" in domain.restore(cluster, "bucket", "photos", *at, wanted=6)["message"]
        done = domain.restore(cluster, "bucket", "photos", *at, "--confirm", "photos", wanted=9)
        assert (done["versions"], done["dropped"], bodies(s3)) == (3, 3, [b"2"] * 3)

    def test_an_old_null_version_that_was_overwritten_comes_back_once(self, started, tmp_path):
        cluster = started()
        domain = Domain(cluster, tmp_path)
        s3 = combined.connect(cluster)
        s3.create_bucket(Bucket="photos")
        s3.put_object(Bucket="photos", Key="k", Body=b"first")
        set_versioning(s3, "Enabled")
        s3.put_object(Bucket="photos", Key="k", Body=b"second")
        domain.create()
        set_versioning(s3, "Suspended")
        s3.put_object(Bucket="photos", Key="k", Body=b"third")
        for _ in range(2):
            domain.restore(cluster, "bucket", "photos", "--at", "now", "--confirm", "photos")
            assert bodies(s3) == [b"first", b"second", b"second", b"third"]
            assert s3.get_object(Bucket="photos", Key="k")["Body"].read() == b"second"

    def test_what_is_changed_during_a_restore_over_an_account_stays(self, started, tmp_path):
        cluster = started()
        domain = Domain(cluster, tmp_path)
        cluster.command("account", "create", "sales")
        own, revoked, earlier = (cluster.command("key", "create", "--account", "sales") for _ in range(3))
        s3 = combined.connect(cluster, key=(own["access_key"], own["secret_key"]))
        s3.create_bucket(Bucket="photos")
        set_rule(client(cluster, own), "older")
        s3.put_bucket_tagging(Bucket="photos", Tagging={"TagSet": [{"Key": "set", "Value": "before the backup"}]})
        s3.put_object(Bucket="photos", Key="k", Body=os.urandom(900_000))
        s3.put_object(Bucket="photos", Key="l", Body=os.urandom(900_000))
        domain.create()
        s3.delete_objects(Bucket="photos", Delete={"Objects": [{"Key": "k"}, {"Key": "l"}]})
        s3.delete_bucket_tagging(Bucket="photos")
        cluster.command("key", "revoke", earlier["access_key"])
        words = ["account", "sales", "--at", "now"]
        assert f"WORK AGAIN: {earlier['access_key']}" in domain.restore(cluster, *words, wanted=6)["message"]

        interrupt(domain, cluster, lambda: has_no_rules(s3), *words, "--confirm", "sales")
        assert s3.get_bucket_tagging(Bucket="photos")["TagSet"][0]["Value"] == "before the backup"
        s3.put_bucket_tagging(Bucket="photos", Tagging={"TagSet": [{"Key": "set", "Value": "meanwhile"}]})
        cluster.command("key", "revoke", revoked["access_key"])
        added = cluster.command("key", "create", "--account", "sales")
        assert domain.restore(cluster, *words, "--confirm", "sales")["resumed"]
        keys = str(cluster.command("key", "list", "--account", "sales"))
        assert [key["access_key"] in keys for key in (revoked, added, earlier)] == [False, True, True]
        assert s3.get_bucket_tagging(Bucket="photos")["TagSet"][0]["Value"] == "meanwhile"
        assert not has_no_rules(s3) and len(bodies(s3)) == 2

    def test_an_abandoned_restore_names_the_bucket_that_has_lost_its_lifecycle_rules(self, started, tmp_path):
        cluster = started()
        domain = Domain(cluster, tmp_path)
        s3 = fill(cluster)
        set_rule(s3, "older")
        domain.create()
        for key in s3.keys("photos"):
            s3.delete("photos", key)
        words = ["bucket", "photos", "--at", "now", "--confirm", "photos"]
        interrupt(domain, cluster, lambda: has_no_rules(combined.connect(cluster)), *words)
        restore = reasons(cluster)["B805"]["next"].split()[-1]
        assert cluster.command("backup", "abandon", restore)["without_lifecycle"] == ["photos"]

    def test_a_dry_run_fails_if_the_same_line_would_be_refused(self, started, tmp_path):
        cluster = started()
        domain = Domain(cluster, tmp_path)
        fill(cluster)
        domain.create()
        assert domain.restore(cluster, "bucket", "photos", "--dry-run")["over"] == "photos"
        for options in (["--confirm", "photos"], ["--confirm", "other", "--at", "now"]):
            refusal = domain.restore(cluster, "bucket", "photos", *options, wanted=6)["message"]
            assert domain.restore(cluster, "bucket", "photos", *options, "--dry-run", wanted=6)["refusal"] == refusal

    @pytest.mark.parametrize("folder", ["manifests", "keks"])
    def test_the_status_counts_no_backup_with_a_refused_file(self, started, tmp_path, folder):
        cluster = started()
        domain = Domain(cluster, tmp_path)
        fill(cluster)
        domain.create()
        for file in (domain.repository / folder).iterdir():
            file.write_bytes(file.read_bytes()[:-1])
        domain.run("verify", wanted=8)
        assert cluster.command("status")["backup_coverage"]["restorable_to"] is None
        assert "B802" in reasons(cluster)


@pytest.fixture
def divided(started, tmp_path):
    """A cluster whose bucket lies in the ranges of two agents, each with ten keys."""
    cluster = started()
    s3 = client(cluster)
    s3.make_bucket("photos")
    second = cluster.command("shard", "split", "--bucket", "photos", "--key", "m", "--wait")["new_group"]
    ranges = {"a": f"..g{second}", "b": f"g{second}.."}
    agents = [Domain(cluster, tmp_path / name, name=name, grant=["--shards", shards]) for name, shards in ranges.items()]
    back_up(agents)
    for key in KEYS:
        s3.put("photos", key, key.encode() * 2000)
    back_up(agents)
    return cluster, s3, agents


def back_up(agents):
    return [agent.create() for agent in agents]


class TestSeveralAgents:
    client = "restores from the repositories of two agents"

    def test_the_time_before_an_accidental_deletion_is_found(self, divided):
        cluster, s3, agents = divided
        let_pass(0.01, "the deletions are later than the writes")
        for key in KEYS:
            s3.delete("photos", key)
        for key in ("a/new", "m/new"):
            s3.put("photos", key, b"written afterwards")
        back_up(agents)
        words = ["bucket", "photos", "--at", "before-deletes", "--confirm", "photos", "--keep-new"]
        for agent in agents:
            assert "LEFT OUT by those times: 10 keys" in agent.restore(cluster, *words, wanted=2)["message"]
        first = restore_from(agents, cluster, *words, wanted=9)
        assert first["left_out"] == len(KEYS)
        words[3] = first["left_out_at"]
        assert restore_from(agents, cluster, *words)["joint"]["complete"]
        assert s3.keys("photos") == sorted([*KEYS, "a/new", "m/new"])

    def test_a_deleted_bucket_and_one_key_come_back_without_a_time(self, divided):
        cluster, s3, agents = divided
        for key in KEYS:
            s3.delete("photos", key)
        back_up(agents)
        one = restore_from(agents, cluster, "object", "photos/m/03", "--as", "one")
        assert [part["settings"] for part in one["parts"]] == [str(agents[1].settings)] and s3.keys("one") == ["m/03"]
        s3.request("DELETE", "/photos")
        back_up(agents)
        assert restore_from(agents, cluster, "bucket", "photos")["versions"] == len(KEYS)
        assert {key: s3.get("photos", key) for key in s3.keys("photos")} == {key: key.encode() * 2000 for key in KEYS}

    def test_a_finished_joint_restore_is_repeated_only_on_request(self, divided):
        cluster, s3, agents = divided
        words = ["bucket", "photos", "--confirm", "photos", "--at", time_text(min(it["latest_ms"] for it in back_up(agents)) / 1000)]
        agents[0].restore(cluster, *words, wanted=9)
        agents[1].restore(cluster, *words)
        s3.put("photos", "m/newer", b"written after the restore")
        assert "--again" in agents[1].restore(cluster, *words, wanted=6)["message"]
        assert "--again" in restore_from(agents, cluster, *words, "--dry-run", wanted=6)["refusal"]
        assert "m/newer" in s3.keys("photos")
        restore_from(agents, cluster, *words, "--again")
        assert s3.keys("photos") == KEYS

    def test_the_keys_of_a_lost_repository_are_named_and_the_status_warns(self, divided, started):
        old, _, agents = divided
        old.kill_all()
        new = started()
        words = ["cluster", "--at", agents[0].run("coverage")["repositories"][0]["windows"][-1]["to"]]
        agents[0].restore(new, *words, wanted=9)
        done = agents[0].restore(new, *words, "--accept-missing", wanted=9)
        assert {"bucket": "photos", "from": "m", "before": None} in done["missing_keys"]
        assert client(new).keys("photos") == KEYS[:10]
        warning = reasons(new)["B806"]
        assert "photos" in warning["text"]
        new.command("backup", "settle", warning["next"].split()[-3], "--reason", "the tape has burnt")
        assert "B806" not in reasons(new)

    def test_repositories_without_a_common_time_restore_on_request(self, divided, started):
        old, s3, agents = divided
        for agent, key in zip(agents, ("a/late", "m/late"), strict=True):
            agent.create("--full")
            assert "WARNING" in agent.text("prune", "--keep-last", 1, "--dry-run")
            agent.run("prune", "--keep-last", 1, "--confirm", "local")
            s3.put("photos", key, b"after its own backup")
            s3.make_bucket(f"after-{key[0]}")
        old.kill_all()
        new = started()
        assert "--mix-times" in restore_from(agents, new, "cluster", wanted=5)["message"]
        done = restore_from(agents, new, "cluster", "--mix-times", wanted=9)
        assert done["joint"]["complete"] and len({part["at"] for part in done["parts"]}) == 2
        assert client(new).keys("photos") == KEYS and client(new).keys("after-a") == []
        assert "B805" not in reasons(new)
