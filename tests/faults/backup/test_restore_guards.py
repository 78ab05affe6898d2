"""Restores say what they leave out, undo no newer decision, and take the settings of several agents for any scope."""

import contextlib
import os
import signal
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


@contextlib.contextmanager
def checking(agents, cluster, *words):
    """Holds a restore while it checks the backup, before it has written anything."""
    others = [word for agent in agents[1:] for word in ("--settings", agent.settings)]
    slow = agents[0].start(*others, "restore", *words, "--rate", "100KiB", *agents[0].to(cluster))
    try:
        assert any(line.startswith("checking the backup") for line in slow.stderr)
        slow.send_signal(signal.SIGSTOP)
        assert "is unfinished" not in str(reasons(cluster).get("B805"))
        yield slow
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

    def test_only_tags_that_were_deleted_before_the_command_come_back(self, started, tmp_path):
        cluster = started()
        domain = Domain(cluster, tmp_path)
        s3 = combined.connect(cluster)
        s3.create_bucket(Bucket="photos")
        for key in KEYS:
            s3.put_object(Bucket="photos", Key=key, Body=os.urandom(70_000))
        for key in ("before", "during"):
            s3.put_object(Bucket="photos", Key=key, Body=b"text", Tagging="expires=yes")
        domain.create()
        s3.delete_object_tagging(Bucket="photos", Key="before")
        words = ["bucket", "photos", "--at", "now", "--confirm", "photos"]
        with checking([domain], cluster, *words) as slow:
            s3.delete_object_tagging(Bucket="photos", Key="during")
            slow.send_signal(signal.SIGCONT)
            assert slow.wait(timeout=120) == 0
        assert [len(s3.get_object_tagging(Bucket="photos", Key=key)["TagSet"]) for key in ("before", "during")] == [1, 0]

    def test_lifecycle_rules_that_are_deleted_during_a_restore_do_not_come_back(self, started, tmp_path):
        cluster = started()
        domain = Domain(cluster, tmp_path)
        s3 = fill(cluster)
        set_rule(s3, "older")
        domain.create()
        for key in s3.keys("photos"):
            s3.delete("photos", key)
        boto = combined.connect(cluster)
        words = ["bucket", "photos", "--at", "now", "--confirm", "photos"]
        interrupt(domain, cluster, lambda: has_no_rules(boto), *words)
        boto.delete_bucket_lifecycle(Bucket="photos")
        assert domain.restore(cluster, *words)["resumed"]
        assert s3.keys("photos") and has_no_rules(boto)

    def test_a_user_who_was_disabled_since_stays_disabled(self, started, tmp_path):
        cluster = started()
        domain = Domain(cluster, tmp_path)
        cluster.command("account", "create", "sales")
        cluster.command("user", "create", "lan", "--account", "sales")
        domain.create()
        cluster.command("user", "disable", "lan", "--account", "sales")
        before = cluster.command("user", "list", "--account", "sales")
        done = domain.restore(cluster, "account", "sales", "--at", "now", "--confirm", "sales")
        assert cluster.command("user", "list", "--account", "sales") == before
        assert "1 users stay disabled until plinth user enable: lan" in done["notes"]

    def test_a_drill_that_meets_a_rotten_pack_ends_the_claim_and_a_copy_repairs_all_backups(self, started, tmp_path):
        cluster = started()
        domain = Domain(cluster, tmp_path)
        domain.run("init", "--repository", "far", "--folder", tmp_path / "far")
        s3 = fill(cluster)
        domain.create()
        domain.run("copy", "--to", "far")
        pack = max((domain.repository / "packs").iterdir(), key=lambda file: file.stat().st_size)
        s3.put("photos", "later", b"after the copy")
        domain.create()
        data = bytearray(pack.read_bytes())
        data[len(data) // 2] ^= 1
        pack.write_bytes(data)
        domain.run("drill", wanted=8)
        assert cluster.command("status")["backup_coverage"]["restorable_to"] is None
        assert len(domain.run("copy", "--all", "--repository", "far", "--to", "local")["repaired"]) == 1
        assert domain.run("verify")["ok"]
        domain.restore(cluster, "bucket", "photos", "--as", "again")
        assert all(s3.get("again", key) == s3.get("photos", key) for key in s3.keys("photos"))

    def test_an_object_whose_public_access_was_withdrawn_stays_private(self, started, tmp_path):
        cluster = started()
        domain = Domain(cluster, tmp_path)
        s3 = combined.connect(cluster)
        s3.create_bucket(Bucket="photos", ObjectOwnership="ObjectWriter")
        s3.delete_public_access_block(Bucket="photos")
        for key in ("closed", "deleted"):
            s3.put_object(Bucket="photos", Key=key, Body=b"public", ACL="public-read")
        domain.create()
        s3.put_object_acl(Bucket="photos", Key="closed", ACL="private")
        s3.delete_object(Bucket="photos", Key="deleted")
        assert "2 versions of photos have a public ACL" in domain.restore(cluster, "bucket", "photos", "--at", "now", wanted=6)["message"]
        done = domain.restore(cluster, "bucket", "photos", "--at", "now", "--confirm", "photos")
        assert ["AllUsers" in str(s3.get_object_acl(Bucket="photos", Key=key)) for key in ("closed", "deleted")] == [False, True]
        assert "ACL stays on 1 object" in str(done["notes"])

    def test_the_limit_on_buckets_refuses_a_restore_and_its_dry_run_before_anything_is_written(self, started, tmp_path):
        cluster = started()
        domain = Domain(cluster, tmp_path)
        fill(cluster)
        domain.create()
        cluster.command("quota", "set", "--account", "root", "--buckets", 1)
        words = ["bucket", "photos", "--as", "again"]
        refusals = {domain.restore(cluster, *words, *options, wanted=6)["message"] for options in (["--dry-run"], [])}
        assert len(refusals) == 1 and "B805" not in reasons(cluster)
        cluster.command(*refusals.pop().split("plinth ")[1].split())
        domain.restore(cluster, *words)

    def test_a_target_that_is_too_small_is_refused_before_anything_is_written(self, started, new_cluster, tmp_path):
        old = started()
        domain = Domain(old, tmp_path)
        s3 = fill(old)
        for key in "abcdefghijklmnop":
            s3.put("photos", key, os.urandom(16 << 20))
        domain.create()
        new = new_cluster(meta=1, storage=1, options=["--segment-mib", 16, "--capacity-mib", 256])
        new.start(new.nodes)
        until(lambda: new.command("status")["usable_bytes"], "the disk has reported its size")
        words = ["cluster", "--beside", "--no-read-first"]
        refusal = domain.restore(new, *words, wanted=6)["message"]
        assert "add disks" in refusal and domain.restore(new, *words, "--dry-run", wanted=6)["refusal"] == refusal
        assert not new.command("bucket", "list")["items"]
        domain.restore(new, "prefix", "photos/a", "--no-read-first")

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

    @pytest.mark.parametrize("finder", ["verify", "drill"])
    @pytest.mark.parametrize("folder", ["manifests", "keks"])
    def test_the_status_counts_no_backup_with_a_refused_file(self, started, tmp_path, folder, finder):
        cluster = started()
        domain = Domain(cluster, tmp_path)
        fill(cluster)
        domain.create()
        for file in (domain.repository / folder).iterdir():
            file.write_bytes(file.read_bytes()[:-1])
        domain.run(finder, wanted=8)
        assert cluster.command("status")["backup_coverage"]["restorable_to"] is None
        assert "B802" in reasons(cluster)


@pytest.mark.seconds(40)
@pytest.mark.parametrize("count", [1, 2], ids=["one agent, resumed", "two agents"])
def test_what_is_changed_while_a_restore_checks_the_backup_stays(started, tmp_path, count):
    cluster = started()
    cluster.command("account", "create", "sales")
    own, revoked = (cluster.command("key", "create", "--account", "sales") for _ in range(2))
    s3 = combined.connect(cluster, key=(own["access_key"], own["secret_key"]))
    s3.create_bucket(Bucket="photos")
    set_rule(client(cluster, own), "older")
    second = cluster.command("shard", "split", "--bucket", "photos", "--key", "m", "--wait")["new_group"]
    ranges = {"a": f"..g{second}", "b": f"g{second}.."} if count == 2 else {"a": "all"}
    agents = [Domain(cluster, tmp_path / name, name=name, grant=["--shards", shards]) for name, shards in ranges.items()]
    back_up(agents)
    for key in KEYS:
        s3.put_object(Bucket="photos", Key=key, Body=os.urandom(70_000))
    back_up(agents)
    s3.delete_objects(Bucket="photos", Delete={"Objects": [{"Key": key} for key in KEYS]})
    words = ["account", "sales", "--at", "now", "--confirm", "sales"]
    written = ["a/00", "a/new", "m/00", "m/new"]
    with checking(agents, cluster, *words) as slow:
        for key in written:
            s3.put_object(Bucket="photos", Key=key, Body=b"meanwhile")
        cluster.command("key", "revoke", revoked["access_key"])
        s3.put_bucket_tagging(Bucket="photos", Tagging={"TagSet": [{"Key": "set", "Value": "meanwhile"}]})
        set_rule(client(cluster, own), "newer")
        slow.send_signal(signal.SIGCONT)
        if count == 2:
            report = slow.communicate(timeout=120)[0]
            assert slow.returncode == 0
            assert f"NOT ROLLED BACK in any part: Key {revoked['access_key']}" in report
        else:
            assert any(line.rstrip().endswith(" written") for line in slow.stderr)
    if count == 1:
        assert restore_from(agents, cluster, *words)["resumed"]
    assert [s3.get_object(Bucket="photos", Key=key)["Body"].read() for key in written] == [b"meanwhile"] * 4
    assert s3.list_objects_v2(Bucket="photos")["KeyCount"] == len(KEYS) + 2
    assert revoked["access_key"] not in str(cluster.command("key", "list", "--account", "sales"))
    assert s3.get_bucket_tagging(Bucket="photos")["TagSet"][0]["Value"] == "meanwhile"
    assert s3.get_bucket_lifecycle_configuration(Bucket="photos")["Rules"][0]["ID"] == "newer"


@pytest.mark.seconds(30)
@pytest.mark.parametrize("count", [1, 2], ids=["the same agent", "another agent"])
def test_a_restore_counts_from_a_command_that_was_killed_during_its_check(started, tmp_path, count):
    cluster = started()
    cluster.command("account", "create", "sales")
    own, revoked = (cluster.command("key", "create", "--account", "sales") for _ in range(2))
    s3 = combined.connect(cluster, key=(own["access_key"], own["secret_key"]))
    s3.create_bucket(Bucket="photos")
    second = cluster.command("shard", "split", "--bucket", "photos", "--key", "m", "--wait")["new_group"]
    ranges = {"a": f"..g{second}", "b": f"g{second}.."} if count == 2 else {"a": "all"}
    agents = [Domain(cluster, tmp_path / name, name=name, grant=["--shards", shards]) for name, shards in ranges.items()]
    back_up(agents)
    for key in KEYS:
        s3.put_object(Bucket="photos", Key=key, Body=os.urandom(140_000))
    back_up(agents)
    at = time_text(min(made["latest_ms"] for made in back_up(agents)) / 1000)
    s3.put_object(Bucket="photos", Key="m/01", Body=b"damage")
    words = ["account", "sales", "--at", at, "--confirm", "sales"]
    with checking(agents[:1], cluster, *words):
        pass
    written = ["a/00", "m/00", "m/new"]
    for key in written:
        s3.put_object(Bucket="photos", Key=key, Body=b"meanwhile")
    cluster.command("key", "revoke", revoked["access_key"])
    s3.put_bucket_tagging(Bucket="photos", Tagging={"TagSet": [{"Key": "set", "Value": "meanwhile"}]})
    done = [agent.restore(cluster, *words, wanted=0 if agent is agents[0] else 9) for agent in reversed(agents)]
    assert s3.list_objects_v2(Bucket="photos")["KeyCount"] == len(KEYS) + 1
    assert [s3.get_object(Bucket="photos", Key=key)["Body"].read() for key in written] == [b"meanwhile"] * 3
    assert s3.head_object(Bucket="photos", Key="m/01")["ContentLength"] == 140_000
    assert revoked["access_key"] not in str(cluster.command("key", "list", "--account", "sales"))
    assert s3.get_bucket_tagging(Bucket="photos")["TagSet"][0]["Value"] == "meanwhile"
    assert "an earlier command has started" in str(done[0]["notes"]) and "B805" not in reasons(cluster)


@pytest.mark.seconds(20)
def test_a_refused_or_abandoned_command_leaves_no_start_behind(started, tmp_path):
    cluster = started()
    domain = Domain(cluster, tmp_path)
    s3 = fill(cluster)
    domain.create()
    words = ["bucket", "photos", "--at", "now", "--confirm", "photos"]
    domain.restore(cluster, *words, "--dry-run")
    domain.restore(cluster, *words[:2], *words[4:], wanted=6)
    domain.restore(cluster, "object", "photos/absent", *words[2:], wanted=5)
    assert "B805" not in reasons(cluster)
    with checking([domain], cluster, *words):
        pass
    s3.put("photos", "0", b"damage")
    assert cluster.command("backup", "abandon", reasons(cluster)["B805"]["next"].split()[-1])["without_lifecycle"] == []
    domain.restore(cluster, *words)
    assert len(s3.get("photos", "0")) == 300_000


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

    def test_the_dry_run_of_one_agent_says_that_it_has_not_counted_the_room_for_the_others(self, divided):
        cluster, _, agents = divided
        at = time_text(min(made["latest_ms"] for made in back_up(agents)) / 1000)
        words = ["bucket", "photos", "--as", "again", "--at", at, "--dry-run"]
        assert "NOT COUNTED" in str(agents[0].restore(cluster, *words)["notes"])
        assert "NOT COUNTED" not in str(restore_from(agents, cluster, *words)["notes"])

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
