"""Guards against those who are already inside: later rules bind earlier credentials, four eyes hold, and erasures count."""

import json
import time
import unicodedata

import pytest

import archives
import loopback
from agencies import Agency, anonymously, label, share
from combined import MIB, SMALL_DISKS, connect, contents, empty, fill_disks, make_bucket, reasons, run_job, split
from people import add, approved, attempt, by, enforce_roles, is_admitted, records
from polling import until
from ports import PORTS_MAX, turn_at
from test_erasure import copies, reached, start
from test_open_data import publish
from test_released import LATER_SECONDS, set_clock

DAY = 86_400
TYPED = "hồ-sơ/7/"
STORED = unicodedata.normalize("NFD", TYPED)


@pytest.fixture
def cluster(new_cluster):
    cluster = new_cluster(single=True)
    cluster.start(cluster.nodes)
    return cluster


@pytest.fixture
def at_level_18(plinth, tmp_path, monkeypatch):
    """The archived cluster of that level, which enforces roles."""
    name, root = "cffff54d", tmp_path / "archive"
    recorded = archives.description(name)
    ports = range(recorded["port"], recorded["port"] + PORTS_MAX)
    with turn_at(f"the archive {name}"):
        archives.unpack(name, root)
        set_clock(recorded["made"] + LATER_SECONDS, tmp_path, monkeypatch)
        for setting, value in archives.BEHIND_PROXY.items():
            monkeypatch.setenv(setting, value)
        until(lambda: all(loopback.can_bind("127.0.0.1", port) for port in ports), "the archive's ports are free")
        with archives.ArchivedCluster(plinth, root, recorded["nodes"]) as cluster:
            yield cluster


class TestFourEyes:
    client = "operators' guards"

    def test_a_second_factor_and_a_revocation_end_earlier_certificates_with_one_sentence(self, cluster):
        people = enforce_roles(cluster, mai="account-administrator", kim="auditor")
        an, mai, kim = people["an"], people["mai"], people["kim"]
        assert is_admitted(mai)
        again = ["access", "add", "mai", "--role", "account-administrator", "--dir", cluster.folder / "people/mai"]
        approved(an, people["binh"], *again, "--with-login")
        an.command("access", "revoke", "kim")
        until(lambda: not is_admitted(mai) and not is_admitted(kim), "both are refused", 5)
        for person, remedy in (mai, "plinth login"), (kim, "plinth access add"):
            message = person.command("account", "list", wanted=4)["message"]
            assert remedy in message and len(message) < 120

    def test_an_upgrade_names_who_must_sign_in_and_spares_the_emergency_certificate(self, at_level_18):
        cluster = at_level_18
        for name, *role in ("sealed", "emergency"), ("mai", "account-administrator", "--with-login"):
            folder = cluster.folder / "people" / name
            approved(cluster.by("an"), cluster.by("binh"), "access", "add", name, "--dir", folder, "--role", *role)
        until(lambda: cluster.command("upgrade", "status")["can_finalize"], "all nodes answer")
        texts = [it["text"] for it in attempt(cluster, "upgrade", "check")[1]["items"]]
        assert [it.split(": ")[-1] for it in texts if "plinth login" in it] == ["mai"]
        assert is_admitted(cluster.by("mai"))
        cluster.command("upgrade", "finalize", "--confirm", cluster.command("status")["cluster"])
        until(lambda: not is_admitted(cluster.by("mai")), "her old certificate ends", 5)
        cluster.by("sealed").command("account", "create", "after-the-upgrade")
        assert "plinth login" not in str(attempt(cluster, "upgrade", "check"))

    @pytest.mark.seconds(40)
    def test_officers_work_with_full_disks_and_a_stopped_node(self, new_cluster, tmp_path, monkeypatch):
        with monkeypatch.context() as past:
            set_clock(int(time.time()) - 2 * DAY, tmp_path, past)
            cluster = new_cluster(meta=1, storage=3, options=SMALL_DISKS)
            cluster.start(cluster.nodes)
            add(cluster, "gone", "security-officer", "--days", 1)
            an, kim = add(cluster, "an", "security-officer"), add(cluster, "kim", "auditor")
            cluster.command("access", "enforce", "--confirm", cluster.command("status")["cluster"])
            cluster.stop_all()
        cluster.start(cluster.nodes)
        s3 = connect(cluster)
        make_bucket(s3, "residents", {"person": b"p" * MIB})
        fill_disks(s3, "residents", (4 * MIB, MIB // 2, 20_000))
        cluster.node("s1").stop()
        until(lambda: "s1" in str(reasons(an)), "status names the node")

        recover = ["access", "recover", "chi", "--dir", tmp_path / "chi", "--config", cluster.node("m1").config]
        chi = by(cluster, an.command(*recover)["profile"])
        until(lambda: is_admitted(chi), "the new officer is admitted", 5)
        an.command("access", "revoke", "kim")
        until(lambda: not is_admitted(kim), "the auditor is refused", 5)
        erasure = reached(an, approved(an, chi, *start("residents", "--key", "person")), "deleted")
        assert (erasure["versions"], erasure["entries"][0]["result"]) == (1, "DELETED")
        an.command("erasure", "verify", erasure["id"])
        items = {it["id"]: it for it in an.command("compliance", "report", "--out", tmp_path / "report", wanted=8)["items"]}
        assert items["C41"]["result"] == "fail" and "s1" in str(items)
        assert attempt(an, "audit", "search", "--action", "RevokeOperator")[1]["items"]

    def test_only_an_account_administrator_creates_and_deletes_a_bucket_also_a_split_one(self, cluster):
        people, s3 = enforce_roles(cluster, mai="account-administrator", long="operator", kim="auditor"), connect(cluster)
        mai = people.pop("mai")
        for other in people.values():
            other.command("bucket", "create", "lake", wanted=4)
        mai.command("bucket", "create", "lake", "--versioning")
        for key in "az":
            s3.put_object(Bucket="lake", Key=key, Body=b"p")
        split(people["long"], "lake", "m")
        for person in mai, *people.values():
            shown = person.command("bucket", "show", "lake")
            assert (shown["objects"], len(shown["shards"])) == (2, 2)
        mai.command("bucket", "delete", "lake", wanted=6)
        empty(s3, "lake")
        for other in people.values():
            other.command("bucket", "delete", "lake", wanted=4)
        mai.command("bucket", "delete", "lake")
        mai.command("bucket", "show", "lake", wanted=5)
        assert mai.command("bucket", "create", "lake")["objects"] == 0

    def test_one_of_two_officers_who_has_lost_the_key_can_be_replaced(self, cluster, tmp_path):
        an = enforce_roles(cluster)["an"]
        recover = ["access", "recover", "chi", "--dir", tmp_path / "chi", "--config", cluster.nodes[0].config]
        assert "no approver is lacking" in an.command(*recover, wanted=4)["message"]
        assert "A907" in an.command("access", "revoke", "binh", wanted=4)["message"]
        (serial,) = [it["serial"] for it in an.command("cert", "list")["items"] if "binh" in it["owner"]]
        an.command("cert", "revoke", serial)
        chi = by(cluster, an.command(*recover)["profile"])
        until(lambda: is_admitted(chi) and "A908" in reasons(chi), "the alarm", 5)
        an.command("access", "revoke", "binh")
        approved(an, chi, "access", "add", "kim", "--role", "security-officer", "--dir", tmp_path / "kim")

    @pytest.mark.parametrize("way", ["files", "emergency"])
    def test_without_approvers_a_new_officer_needs_more_than_an_officer_and_raises_an_alarm(self, new_cluster, tmp_path, monkeypatch, way):
        with monkeypatch.context() as past:
            set_clock(time.time() - 2 * DAY, tmp_path, past)
            cluster = new_cluster(single=True)
            cluster.start(cluster.nodes)
            for name in "an", "binh":
                add(cluster, name, "security-officer", "--days", 1)
            last = add(cluster, "last", "emergency" if way == "emergency" else "security-officer")
            cluster.command("access", "enforce", "--confirm", cluster.command("status")["cluster"])
            cluster.stop_all()
        cluster.start(cluster.nodes)
        appoint = ["access", "add", "chi", "--dir", tmp_path / "chi", "--because", "nobody is left", "--role"]
        recover = ["access", "recover", "chi", "--dir", tmp_path / "chi", "--config", cluster.nodes[0].config]
        assert "access recover" in last.command(*appoint, "auditor" if way == "emergency" else "security-officer", wanted=4)["message"]
        assert reasons(last)["A907"]["text"].endswith("fewer than two persons can approve")
        chi = by(cluster, last.command(*([*appoint, "security-officer"] if way == "emergency" else recover))["profile"])
        until(lambda: is_admitted(chi) and "A908" in reasons(chi), "the alarm", 5)
        assert ("within 30 days" in str(reasons(chi).get("A907"))) == (way == "files")
        assert "done" in [it["outcome"] for it in records(chi, resource="operator:chi")]
        assert "no approver is lacking" in last.command(*recover, wanted=4)["message"]
        review = ["access", "review", "--confirm", chi.command("access", "review")["digest"]]
        chi.command(*review)
        cluster.start(cluster.stop_all())
        until(lambda: "A908" in reasons(chi), "neither her own review nor a restart ends the alarm", 5)
        last.command(*review)
        until(lambda: "A908" not in reasons(chi), "another person's review does", 5)

    def test_shares_of_personal_data_take_two_persons_and_approvals_have_the_lifetime(self, cluster):
        police, _ = Agency(cluster, "police"), Agency(cluster, "tax")
        for name, is_personal in ("residents", "yes"), ("stations", "no"):
            cluster.command(*label(police.bucket(name, {}), "internal", is_personal))
        people = enforce_roles(cluster, mai="account-administrator")
        mai, an, key = people["mai"], people["an"], ["key", "create", "--account", "tax", "--expires-in"]
        mai.command(*share("stations", prefix="", to="tax"))
        mai.command("share", "end", approved(mai, an, *share("residents", prefix="", to="tax"))["id"])
        an.command("access", "approve", mai.command(*key, "30d", "--because", "it is lost", wanted=4)["message"].split()[1])
        assert "89 days" in mai.command(*key, "89d", wanted=4)["message"]
        mai.command(*key, "30d")
        assert "plinth account create new" in mai.command("key", "create", "--account", "new", "--expires-in", "9d", wanted=5)["message"]

    def test_the_report_passes_no_single_node_no_short_lockout_and_no_empty_attestation(self, cluster, tmp_path):
        (tmp_path / "plan").write_text("whom to call")
        (tmp_path / "empty").touch()

        def attest(person, control="C40", file="plan", days=30, wanted=2):
            end = time.strftime("%Y-%m-%dT%H:%MZ", time.gmtime(time.time() + days * DAY))
            options = ["--file", tmp_path / file, "--until", end, "--out", tmp_path / "signed"]
            return person.command("compliance", "attest", control, *options, wanted=wanted).get("message")

        attest(cluster, "C48", wanted=0)
        people = enforce_roles(cluster, long="operator")
        an = people["an"]
        assert "officer" in attest(people["long"]) and "empty" in attest(an, file="empty")
        assert "a year" in attest(an, days=400)
        attest(an, wanted=0)
        report = an.command("compliance", "report", "--out", tmp_path / "report", "--attestations", tmp_path / "signed", wanted=8)
        items = {it["id"]: it for it in report["items"]}
        assert [items[it]["result"] for it in ("C07", "C40", "C48")] == ["fail", "attested", "fail"]
        assert "would stop with" in str(items["C41"]["evidence"])


class TestErasedEntries:
    client = "erasures of lists"

    def test_each_entry_is_counted_and_other_spellings_are_named(self, cluster, tmp_path):
        s3, file = connect(cluster), tmp_path / "keys.txt"
        make_bucket(s3, "residents", dict.fromkeys(["index/7", "index/70", "index/8", f"{STORED}a", f"{STORED}z"], b"p"))
        split(cluster, "residents", f"{STORED}m")
        people = enforce_roles(cluster, long="operator")
        an = people["an"]
        erasure = approved(an, people["binh"], *start("residents", "--key", "index/7", "--key", "index/8\r", "--prefix", TYPED))
        assert {f"spelling:residents/{STORED}", "spelling:residents/index/8"} < set(copies(reached(an, erasure, "deleted")))
        assert an.command("access", "proposals")["items"][0]["findings"] == "entries that match nothing: 2; versions of each: 0 1 0"
        an.command("erasure", "certificate", 1, "--to", tmp_path / "signed.json")
        signed = json.loads((tmp_path / "signed.json").read_text())["erasure"]
        assert [it["result"] for it in signed["entries"]] == ["NOTHING FOUND", "DELETED", "NOTHING FOUND"]
        assert signed["approved_by"] == "binh"
        assert [it["other_spellings"] for it in an.command("erasure", "verify", 1, wanted=8)["entries"]] == [[STORED], [], ["index/8"]]

        rest = ["--file", file, "--prefix", STORED]
        for text, encoding in ("\nindex/8\r\n\r\n", "utf-8-sig"), ('"index/8"\r\n', "utf-16"), (" index/8 ", "utf-8"):
            file.write_bytes(text.encode(encoding))
            entries = an.command("erasure", "start", "residents", *rest)["entries"]
            assert [(it["key"], it["versions"]) for it in entries] == [(STORED, 2), ("index/8", 1)]
        people["long"].command("erasure", "start", "residents", *rest, wanted=4)
        reached(an, approved(an, people["binh"], *start("residents", *rest)), "deleted")
        an.command("erasure", "verify", 1)
        assert [*contents(s3, "residents")] == ["index/70"]
        s3.put_object(Bucket="residents", Key="index/7")
        an.command("erasure", "verify", 1, wanted=8)

    def test_a_publication_closes_and_a_recovery_leaves_erased_versions(self, cluster):
        weather = Agency(cluster, "weather")
        cluster.command(*label(weather.bucket("rain", {"person": b"p", "other": b"o"}), "public"))
        cluster.command("bucket", "snapshot", "create", "rain", "rain-1")
        people = enforce_roles(cluster, mai="account-administrator")
        an, mai, url = people["an"], people["mai"], f"{cluster.endpoint}/rain-1/person"
        approved(mai, an, *publish(cluster, "rain-1"))
        until(lambda: anonymously(url)[0] == 200, "it is public")
        erasure = reached(an, approved(an, people["binh"], *start("rain", "--key", "person")), "deleted")
        weather.s3.delete_object(Bucket="rain", Key="other")
        run_job(mai, "bucket", "recover", "rain", "--snapshot", "rain-1")
        assert contents(weather.s3, "rain") == {"other": b"o"}
        until(lambda: anonymously(url)[0] == 403, "it is closed", 5)
        assert "OPEN DATA" in str(erasure["copies"]) and erasure["entries"][0]["result"] == "KEPT"
        assert records(an, action="RecoverBucket", resource="rain")

    def test_a_snapshot_with_erased_data_is_not_cloned_shared_or_published(self, cluster):
        weather, _ = Agency(cluster, "weather"), Agency(cluster, "tax")
        cluster.command(*label(weather.bucket("rain", {"other": b"o"}), "public"))
        cluster.command("bucket", "snapshot", "create", "rain", "before")
        weather.s3.put_object(Bucket="rain", Key="person", Body=b"p")
        cluster.command("bucket", "snapshot", "create", "rain", "rain-1")
        people = enforce_roles(cluster, mai="account-administrator")
        an, mai = people["an"], people["mai"]
        earlier = mai.command(*share("rain-1", prefix="", to="tax"))
        reached(an, approved(an, people["binh"], *start("rain", "--key", "person")), "deleted")
        for words in ["bucket", "clone", "rain-1", "back"], share("rain-1", prefix="p", to="tax"), publish(cluster, "rain-1"):
            code, answer = attempt(mai, *words)
            assert code != 0 and "erasure 1 has found erased data" in answer["message"], words
        mai.command("share", "end", earlier["id"])
        mai.command("bucket", "snapshot", "delete", "rain-1")
        mai.command("bucket", "snapshot", "create", "rain", "rain-1")
        for snapshot in "before", "rain-1":
            run_job(mai, "bucket", "clone", snapshot, f"of-{snapshot}")
            assert contents(weather.s3, f"of-{snapshot}") == {"other": b"o"}
