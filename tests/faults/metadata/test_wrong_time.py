"""A cluster whose metadata nodes have started with clocks that were ahead, and the correction of its time."""

import datetime
import re
import subprocess
import time

import pytest

import combined
from backups import Domain
from paired_sites import BUCKET, assert_equal_once_caught_up
from polling import let_pass, until
from test_certificates import CertificateTest
from test_machines import await_health, await_reasons
from test_packs import started

pytestmark = pytest.mark.seconds(40)

HOUR_MS = 3_600_000
YEAR_HOURS = 365 * 24
# Dates have whole seconds.
SLACK_SECONDS = 3


def set_clocks(cluster, nodes, hours):
    """Sets the clocks of some nodes ahead. The first call takes effect at their next start, and later ones at once."""
    offset = cluster.folder / "clock"
    offset.write_text(str(round(hours * HOUR_MS)))
    for node in nodes:
        node.settings["PLINTH__TEST__CLOCK_FILE"] = str(offset)


def boot_ahead(cluster, hours, late=()):
    """Has the voters start with clocks that are ahead, and then corrects the clocks. The `late` ones start only after that."""
    voters = cluster.of_role("meta") or cluster.nodes
    set_clocks(cluster, voters, hours)
    for node in voters:
        node.kill()
    let_pass(2, "the machines boot")
    for node in set(voters) - set(late):
        node.start()
    if hours == YEAR_HOURS:
        # The voters may renew their certificates at once, and then nobody else can ask them.
        until(lambda: any("time_gap" in node.log.read_text() for node in voters), "the time jumps", 30)
    elif gateways := cluster.of_role("gateway"):
        until(lambda: "S211" in str(gateways[0].readiness()), "the gateway's clock disagrees with all others", 30)
        assert "and of the metadata nodes" in str(gateways[0].readiness())
    else:
        cluster.wait_ready()
    # A shard whose leader comes only after the clocks are corrected misses the jump, and has no true dates until the correction.
    let_pass(4, "every shard takes its time from the wrong clocks")
    set_clocks(cluster, voters, 0)
    for node in late:
        node.start()
    renewed = [node for node in voters if "certificate_taken" in node.log.read_text()]
    until(lambda: all("renewal_taken_back" in node.log.read_text() for node in renewed), "early renewals are taken back", 10)
    cluster.wait_ready(seconds=120)
    await_reasons(cluster, ["M120"], ["S211", "G501", "M101", "M106"])


def correct(cluster, hours):
    advice = {it["next"] for it in cluster.command("status")["reasons"] if it["code"] in ("M120", "M111")}
    assert len(advice) == 1 and advice.pop().endswith(" clock correct")
    done = cluster.command("clock", "correct")
    assert abs(done["corrected_ms"] - hours * HOUR_MS) < 5_000 and done["ahead_ms"] == 0, done
    await_reasons(cluster, absent=["M120", "M111"])
    assert cluster.command("clock", "correct")["corrected_ms"] == 0


def put(s3, body, bucket="records", **more):
    """Writes a version, and returns its id and its true time."""
    return s3.put_object(Bucket=bucket, Key="k", Body=body, **more)["VersionId"], time.time()


def retained(seconds):
    until_date = datetime.datetime.now(datetime.UTC) + datetime.timedelta(seconds=seconds)
    return {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": until_date}


def assert_dated(s3, written, bucket="records"):
    """Asserts that the versions are listed newest first, each with its true date."""
    listed = s3.list_object_versions(Bucket=bucket)["Versions"]
    assert [it["VersionId"] for it in listed] == [version for version, _ in reversed(written)]
    for shown, (version, seconds) in zip(listed, reversed(written), strict=True):
        head = s3.head_object(Bucket=bucket, Key="k", VersionId=version)
        assert abs(shown["LastModified"].timestamp() - seconds) < SLACK_SECONDS, (shown, seconds)
        assert head["LastModified"] == shown["LastModified"]


@pytest.mark.parametrize("hours", [7, YEAR_HOURS])
class TestWrongClocks:
    client = "wrong clocks at boot"

    def test_locks_hold_and_dates_become_true(self, new_cluster, hours):
        cluster, s3 = started(new_cluster, meta=3)
        s3.create_bucket(Bucket="records", ObjectLockEnabledForBucket=True)
        combined.set_rule(s3, "records", NoncurrentVersionExpiration={"NoncurrentDays": 30})
        written = [put(s3, b"unlocked"), put(s3, b"before", **retained(3600))]
        boot_ahead(cluster, hours)
        status = cluster.command("status")
        assert status["reads"] and status["writes"] and re.search(f"({hours - 1}|{hours}) h .* ahead of", str(status["reasons"]))
        let_pass(2, "the shard notes how far its time is ahead")
        written.append(put(s3, b"between", **retained(3600)))

        def assert_locked():
            assert {combined.outcome(s3.delete_object, Bucket="records", Key="k", VersionId=it) for it, _ in written[1:]} == {403}

        assert_locked()
        cluster.command("clock", "confirm", wanted=6)
        assert cluster.command("clock", "correct", "--dry-run")["dry_run"] and "M120" in combined.reasons(cluster)
        correct(cluster, hours)
        written.append(put(s3, b"after", **retained(2 * 3600)))
        assert_locked()
        combined.run_job(cluster, "job", "start", "lifecycle")
        assert_dated(s3, written)
        short, _ = put(s3, b"short", **retained(4))
        until(lambda: combined.outcome(s3.delete_object, Bucket="records", Key="k", VersionId=short) == 204, "a lock ends in time", 10)

        cluster.kill_all()
        let_pass(2 * SLACK_SECONDS, "an outage that the time must make up")
        cluster.start(cluster.nodes)
        await_health(cluster)
        assert_dated(s3, [*written, put(s3, b"restarted")])

    def test_a_jump_that_every_shard_has_missed_is_corrected(self, new_cluster, hours):
        cluster, s3 = started(new_cluster)
        combined.make_bucket(s3, "records", {})
        written = [put(s3, b"before")]
        second = combined.second_set(cluster)
        cluster.command("shard", "move", 1, "--to", 2, "--wait")
        boot_ahead(cluster, hours, late=[second])
        correct(cluster, hours)
        assert_dated(s3, [*written, put(s3, b"after")])
        await_health(cluster)

    def test_backups_go_on_and_restores_to_a_time_are_right(self, new_cluster, tmp_path, hours):
        cluster, s3 = started(new_cluster)
        combined.make_bucket(s3, "records", {})
        domain, written, moments = Domain(cluster, tmp_path), [], {}

        def write(*bodies):
            for body in bodies:
                written.append(put(s3, body))
                moments[body] = combined.moment()

        write(b"first")
        domain.create()
        write(b"before")
        boot_ahead(cluster, hours)
        write(b"between", b"later")
        assert "ahead of" in str(domain.run("create", wanted=6))
        correct(cluster, hours)
        write(b"after", b"last")
        assert not domain.create()["full"]
        for body in b"before", b"between", b"after":
            domain.restore(cluster, "bucket", "records", "--as", body.decode(), "--at", moments[body])
            assert combined.contents(s3, body.decode()) == {"k": body}
        assert abs(datetime.datetime.fromisoformat(domain.run("list")["items"][-1]["latest"]).timestamp() - time.time()) < 60

        other, other_s3 = started(new_cluster)
        domain.restore(other, "bucket", "records")
        assert_dated(other_s3, [*written, put(other_s3, b"elsewhere")])
        combined.run_job(cluster, "bucket", "recover", "records", "--at", moments[b"between"])
        assert combined.contents(s3, "records") == {"k": b"between"}

    def test_a_standby_gets_the_true_dates_in_both_directions(self, new_pair, hours):
        hanoi, saigon = new_pair().begin({"k": b"before"})
        boot_ahead(hanoi.cluster, hours)
        boot_ahead(saigon.cluster, hours)
        hanoi.put("k", b"between")
        let_pass(3, "the version would be sent")
        assert datetime.datetime.fromisoformat(hanoi.status()["complete_until"]).timestamp() <= time.time()
        correct(hanoi.cluster, hours)
        hanoi.put("k", b"after")
        let_pass(3, "the versions would arrive before the standby's correction")
        correct(saigon.cluster, hours)
        assert_equal_once_caught_up(hanoi, saigon)
        saigon.fail_over()
        saigon.comes_to_take_writes()
        saigon.put("k", b"at the other site")
        hanoi.follow()
        assert_equal_once_caught_up(saigon, hanoi)
        hanoi.fail_back()
        hanoi.comes_to_take_writes()
        hanoi.put("k", b"back")
        assert_equal_once_caught_up(hanoi, saigon)
        own, theirs = (site.s3.list_object_versions(Bucket=BUCKET)["Versions"] for site in (hanoi, saigon))
        assert len({it["ETag"] for it in own if it["Key"] == "k"}) == 5
        assert [(it["VersionId"], it["LastModified"]) for it in own] == [(it["VersionId"], it["LastModified"]) for it in theirs]
        assert abs(own[0]["LastModified"].timestamp() - time.time()) < 60


class TestUncorrectedJumps:
    client = "uncorrected jumps of the time"

    def test_a_time_after_the_jump_is_refused_until_it_has_its_true_meaning(self, new_cluster, tmp_path):
        hours = 0.2
        cluster, s3 = started(new_cluster)
        combined.make_bucket(s3, "records", {})
        domain = Domain(cluster, tmp_path)
        put(s3, b"first")
        domain.create()
        first = combined.moment()
        let_pass(6, "the system group's gap begins a little before its last entry")
        put(s3, b"before")
        boot_ahead(cluster, hours)
        put(s3, b"between")
        between = combined.moment()
        put(s3, b"later")
        domain.create()

        def restore(moment, name, **more):
            return str(domain.restore(cluster, "bucket", "records", "--as", name, "--at", moment, **more))

        assert "plinth clock correct" in str(cluster.command("bucket", "recover", "records", "--at", between, wanted=6))
        assert "plinth clock correct" in restore(between, "between", wanted=6)
        restore(first, "first")
        assert [combined.contents(s3, name) for name in ("records", "first")] == [{"k": b"later"}, {"k": b"first"}]
        correct(cluster, hours)
        assert "plinth backup create" in restore(between, "between", wanted=6)
        domain.create()
        restore(between, "between")
        assert combined.contents(s3, "between") == {"k": b"between"}

    @pytest.mark.parametrize(("minutes", "wanted", "text"), [(3, 0, "WARNING: the cluster's time is 0 h 3 min"), (12, 6, "clock correct")])
    def test_the_operators_clock_is_a_witness_while_all_others_are_wrong(self, new_cluster, minutes, wanted, text):
        cluster, s3 = started(new_cluster)
        combined.make_bucket(s3, "records", {"k": b"before"})
        cluster.kill_all()
        set_clocks(cluster, cluster.nodes, minutes / 60)
        cluster.start(cluster.nodes)
        put(s3, b"between")
        let_pass(2, "the time lies after the start")
        line = [cluster.plinth, "--profile", cluster.profile, "bucket", "recover", "records", "--dry-run", "--at", combined.moment()]
        done = subprocess.run(line, capture_output=True, text=True, timeout=60, check=False)
        assert done.returncode == wanted and text in done.stderr, done

    def test_a_retention_holds_if_the_clocks_of_the_founding_return(self, new_cluster):
        cluster = new_cluster(meta=1, storage=3)
        voters = cluster.of_role("meta")
        set_clocks(cluster, voters, 7)
        for node in cluster.nodes:
            node.start()
        until(lambda: "S211" in str(cluster.of_role("gateway")[0].readiness()), "the cluster is founded", 30)
        let_pass(4, "every shard takes its time from the wrong clocks")
        set_clocks(cluster, voters, 0)
        cluster.wait_ready(seconds=120)
        await_reasons(cluster, ["M120"])
        s3 = combined.connect(cluster)
        s3.create_bucket(Bucket="records", ObjectLockEnabledForBucket=True)
        let_pass(4, "the shard notes how far its time is ahead")
        version, _ = put(s3, b"locked", **retained(2 * 3600))
        cluster.kill_all()
        set_clocks(cluster, voters, 7)
        for node in cluster.nodes:
            node.start()
        until(lambda: "S211" in str(cluster.of_role("gateway")[0].readiness()), "the cluster runs", 30)
        let_pass(8, "the shard no longer sees a lead")
        assert combined.outcome(s3.delete_object, Bucket="records", Key="k", VersionId=version) == 403

    def test_lifecycle_rules_go_by_the_clocks_while_the_time_is_known_to_be_ahead(self, new_cluster):
        cluster, s3 = started(new_cluster, settings={"PLINTH__TEST__LIFECYCLE_DAY_SECONDS": "3600"})
        combined.make_bucket(s3, "records", {})
        put(s3, b"young")
        boot_ahead(cluster, 7)
        combined.set_rule(s3, "records", Expiration={"Days": 2})
        combined.run_job(cluster, "job", "start", "lifecycle")
        assert combined.contents(s3, "records") == {"k": b"young"}


class TestLongJumps:
    client = "long jumps of the time"

    def test_an_outage_before_the_correction_lets_no_unsent_version_cover_a_newer_one(self, new_pair):
        hanoi, saigon = new_pair().begin({"k": b"before"})
        boot_ahead(hanoi.cluster, 7)
        hanoi.put("k", b"unsent")
        hanoi.put("new", b"unsent too")
        hanoi.cluster.kill_all()
        saigon.fail_over("--incomplete")
        saigon.comes_to_take_writes()
        saigon.put("k", b"newer")
        let_pass(15, "the outage makes the unsent versions seem so much later")
        hanoi.cluster.start(hanoi.cluster.nodes)
        await_reasons(hanoi.cluster, ["M120"])
        hanoi.cluster.command("clock", "correct")
        hanoi.follow()
        hanoi.fail_back()
        hanoi.comes_to_take_writes()
        saigon.comes_to_serve(hanoi.contents())
        assert (hanoi.get("k"), hanoi.get("new")) == (b"newer", b"unsent too")
        (hidden,) = hanoi.status("--keys")["unsent"]
        assert hanoi.get("k", VersionId=hidden.split("versionId=")[1]) == b"unsent"

    def test_no_certificate_is_forgotten_and_no_revocation_undone(self, new_cluster, tmp_path):
        cluster, _ = started(new_cluster)
        made = {name: cluster.command("cert", "operator", name, "--days", 30, "--out", tmp_path / name) for name in ("mai", "lan")}
        other = cluster.command("cert", "operator", "chi", "--days", 300, "--out", tmp_path / "chi")
        cluster.command("cert", "revoke", made["lan"]["serial"])
        boot_ahead(cluster, YEAR_HOURS)
        cluster.command("cert", "revoke", other["serial"])
        correct(cluster, YEAR_HOURS)
        states = {it["serial"]: it["state"] for it in cluster.command("cert", "list")["items"]}
        assert [states.get(it["serial"]) for it in made.values()] == ["VALID", "REVOKED"]

    def test_a_set_that_starts_first_with_wrong_clocks_does_not_jump_alone(self, new_cluster):
        cluster, s3 = started(new_cluster)
        combined.make_bucket(s3, "records", {})
        written = [put(s3, b"before")]
        second = combined.second_set(cluster)
        cluster.command("shard", "move", 1, "--to", 2, "--wait")
        cluster.kill_all()
        offset = cluster.folder / "clock"
        offset.write_text(str(40 * 24 * HOUR_MS))
        second.settings["PLINTH__TEST__CLOCK_FILE"] = str(offset)
        second.start()
        let_pass(4, "its shard would take the time from its clock")
        cluster.start([node for node in cluster.nodes if node is not second])
        offset.write_text("0")
        await_health(cluster)
        assert_dated(s3, [*written, put(s3, b"after")])


class TestEarlyRenewal(CertificateTest):
    client = "certificates renewed under wrong clocks"

    def test_nodes_return_to_their_earlier_certificates(self):
        cluster = self.cluster_of("10h", meta=1, storage=3)
        offset = cluster.folder / "clock"
        offset.write_text(str(7 * HOUR_MS))
        for node in cluster.nodes:
            node.settings["PLINTH__TEST__CLOCK_FILE"] = str(offset)
        cluster.start(cluster.nodes)
        until(lambda: all(self.renewals(node) for node in cluster.nodes), "all certificates are renewed", 30)
        cluster.node("s1").kill()
        offset.write_text("0")
        cluster.node("s1").start()
        until(lambda: all("renewal_taken_back" in node.log.read_text() for node in cluster.nodes), "all go back", 30)
        # The cluster was founded under the wrong clocks.
        await_reasons(cluster, ["M120"])
        cluster.command("clock", "correct")
        cluster.kill_all()
        cluster.start(cluster.nodes)
        await_health(cluster)
