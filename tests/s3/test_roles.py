"""Operators are persons with roles, and grave acts take two of them."""

import base64
import json
import shutil
import time

import pytest

import wire
from cluster import Cluster
from people import approved, attempt, by, enforce_roles, is_admitted, records
from polling import until

ROLES = {"kim": "auditor", "long": "operator", "mai": "account-administrator", "sealed": "emergency", "console": "console"}
EVERYBODY = "an kim long mai console"
# A command, and who may give it beside the emergency certificate. Some are refused later, for another reason.
PERMITTED = [
    *[(words, EVERYBODY) for words in ["status", "node list", "disk list", "bucket list", "job list", "raft status", "doctor"]],
    *[(words, EVERYBODY) for words in ["cert list", "kms show", "access list", "access proposals", "audit status", "events", "ca status"]],
    *[(words, "an kim mai") for words in ["account list", "key list", "access review"]],
    *[(words, "an kim") for words in ["audit search", "audit verify"]],
    *[(words, "long") for words in ["node uncordon s1", "clock confirm", "layout plan --rebalance", "census run"]],
    *[(words, "long") for words in ["cluster token create --roles storage", "raft add s1"]],
    *[(words, "an long") for words in ["gc resume", "node undeny s1", "audit archive"]],
    *[(words, "mai") for words in ["account create NAME", "user create NAME --account root", "key create --account root"]],
    *[
        (words, "mai")
        for words in ["bucket snapshot create lake NAME", "quota set --bucket lake --bytes 1TB", "account revoke-sessions spare"]
    ],
    *[(words, "an") for words in ["cert revoke 00000000000000000000000000000001", "session-key rotate", "audit exempt lake"]],
    *[(words, "an") for words in ["access approve 999", "access add NAME --role auditor --dir FOLDER", "compliance enforce none"]],
    *[(words, "an") for words in ["shred bucket lake --reason test --confirm lake", "backup grant NAME --dir FOLDER"]],
    *[(words, "an") for words in ["ca request --to FOLDER", "ca deny m1"]],
]


@pytest.fixture(scope="module")
def people(plinth):
    with Cluster(plinth, meta=1, storage=1, options=["--segment-mib", 16]) as cluster:
        wire.S3(cluster.endpoint, cluster.access_key, cluster.secret_key).make_bucket("lake")
        cluster.command("account", "create", "spare")
        old = by(cluster, cluster.command("cert", "operator", "veteran", "--dir", cluster.folder / "veteran")["profile"])
        assert {it["name"]: it["role"] for it in cluster.command("access", "list")["items"]} == {"admin": None, "veteran": None}
        name = cluster.command("status")["cluster"]
        assert "two security officers" in cluster.command("access", "enforce", "--confirm", name, wanted=4)["message"]
        assert not cluster.command("access", "enforce")["has_roles"]
        yield enforce_roles(cluster, **ROLES) | {"veteran": old}


@pytest.mark.seconds(30)
def test_each_role_may_do_its_own_work_and_nothing_else(people):
    wrong = []
    for line, (words, allowed) in enumerate(PERMITTED):
        for name in ["an", *ROLES]:
            folder = people["an"].folder / f"made-{line}-{name}"
            command = words.replace("NAME", f"made-{line}-{name}").replace("FOLDER", str(folder))
            code, answer = attempt(people[name], *command.split())
            is_refused = code == 4 and "has the role" in answer["message"]
            if is_refused == (name in ["sealed", *allowed.split()]) or answer.get("code") == "E2000":
                wrong.append((name, words, code, answer.get("message")))
    assert not wrong, "\n".join(map(str, wrong))
    assert any(it["outcome"] == "denied" and "auditor" in it["error"] for it in records(people["kim"], actor="operator/kim"))
    assert "A904" in [it["code"] for it in people["kim"].command("status")["reasons"]]
    assert {it["actor"] for it in records(people["kim"], action="EmergencyAccess")} == {"operator/sealed"}


def test_no_certificate_gains_another(people, tmp_path):
    assert not is_admitted(people["veteran"])
    for name in ("an", "console", "sealed"):
        for wanted in ("nobody", "binh", "admin", name):
            people[name].command("cert", "operator", wanted, "--dir", tmp_path / f"{name}-{wanted}", wanted=4)
    for name, words in [
        ("long", "cluster token create --roles meta"),
        ("mai", "key create --account root"),
        ("sealed", "session-key rotate"),
    ]:
        assert "--because" in people[name].command(*words.split(), wanted=4)["message"]


def test_a_new_person_takes_two_officers_and_is_refused_soon_after_the_revocation(people, tmp_path):
    an, binh, own, sent = people["an"], people["binh"], tmp_path / "own", tmp_path / "sent"
    code, request = an.offline("access", "request", "--dir", own)
    sent.mkdir()
    shutil.copy(request["request"], sent)
    words = ["access", "add", "nam", "--role", "operator", "--dir", sent, "--days", 30]
    number = an.command(*words, "--because", "joins the night shift", wanted=4)["message"].split()[1]
    [proposal] = [it for it in binh.command("access", "proposals")["items"] if it["id"] == int(number)]
    assert code == 0 and request["key"] in proposal["statement"] and proposal["by"] == "an"
    assert "another person" in an.command("access", "approve", number, wanted=4)["message"]
    binh.command("access", "approve", number)
    an.command(*words[:4], "security-officer", *words[5:], wanted=4)
    an.command(*words)
    assert not (sent / "admin.key").exists()
    shutil.copytree(sent, own, dirs_exist_ok=True)
    nam = by(an, own / "profile.toml")
    until(lambda: is_admitted(nam), "the nodes know the new person", 5)
    [added] = [it for it in records(people["kim"], resource="operator:nam", action="PutOperator") if it["outcome"] == "done"]
    assert (added["actor"], added["approved_by"], added["reason"]) == ("operator/an", "binh", "joins the night shift")
    [row] = [it for it in an.command("cert", "list")["items"] if "nam" in json.dumps(it)]
    assert row["ends"] < time.strftime("%Y-%m-%d", time.gmtime(time.time() + 32 * 86400))
    an.command("access", "revoke", "nam")
    until(lambda: not is_admitted(nam), "the revoked person is refused", 5)
    until(lambda: records(people["kim"], actor="operator/nam", outcome="denied"), "the refusal is recorded", 5)
    an.command("access", "revoke", "nobody", wanted=5)


def test_approved_acts_work_and_rejected_ones_do_not(people, tmp_path):
    key = approved(people["mai"], people["an"], "key", "create", "--account", "root")
    s3 = wire.S3(people["an"].endpoint, key["access_key"], key["secret_key"])
    until(lambda: s3.once("GET", "/lake", "", b"", {})[0] == 200, "the new key works", 10)
    assert approved(people["long"], people["an"], "cluster", "token", "create", "--roles", "storage")["token"]
    approved(people["an"], people["binh"], "backup", "grant", "north", "--dir", tmp_path / "north")
    words = ["audit", "exempt", "lake", "--because", "too many reads"]
    number = people["an"].command(*words, wanted=4)["message"].split()[1]
    assert people["binh"].command("access", "reject", number)["items"][0]["state"] == "REJECTED"
    people["binh"].command("access", "approve", number, wanted=4)
    people["an"].command(*words, wanted=4)


def test_a_review_is_of_one_list(people):
    review = people["kim"].command("access", "review")
    assert {("operator", "an"), ("key", people["an"].access_key)} <= {(it["what"], it["name"]) for it in review["items"]}
    people["kim"].command("access", "review", "--confirm", review["digest"], wanted=4)
    assert people["an"].command("access", "review", "--confirm", review["digest"])["confirmed_by"] == "an"
    people["mai"].command("user", "create", "later", "--account", "root")
    people["mai"].command("key", "create", "--account", "root", "--user", "later")
    assert not people["an"].command("access", "review")["is_confirmed"]
    people["an"].command("access", "review", "--confirm", review["digest"], wanted=6)


def test_less_parity_takes_four_eyes_and_more_does_not(plinth):
    with Cluster(plinth, meta=1, storage=3, options=["--segment-mib", 16, "--code", "2+1"]) as cluster:
        people = enforce_roles(cluster, long="operator")
        people["long"].command("layout", "plan", "--code", "1+2", "--apply")
        approved(people["long"], people["an"], "layout", "plan", "--code", "2+1", "--less-redundancy", "--apply")
        [used] = people["an"].command("access", "proposals")["items"]
        assert (used["statement"], used["state"]) == ("lower the code from 1+2 to 2+1", "USED")


def test_roles_hold_on_a_node_that_starts_without_a_majority(plinth):
    with Cluster(plinth, storage=1, options=["--segment-mib", 16]) as cluster:
        old = by(cluster, cluster.command("cert", "operator", "veteran", "--dir", cluster.folder / "veteran")["profile"])
        people = enforce_roles(cluster, long="operator", gone="operator")
        people["an"].command("access", "revoke", "admin")
        people["an"].command("access", "revoke", "gone")
        people["an"].command("access", "review", "--confirm", people["an"].command("access", "review")["digest"])
        digest = bytes.fromhex(people["an"].command("access", "review")["digest"])
        file = next(cluster.node("m1").folder.glob("**/denied"))
        until(lambda: digest in base64.b64decode(file.read_text().split()[-1]), "the last change is on the disk")
        cluster.stop_all()
        cluster.node("m1").start()
        until(lambda: attempt(people["long"], "raft", "status")[1].get("items"), "the node answers an operator")
        assert [attempt(operator, "raft", "status")[0] for operator in (cluster, old, people["gone"])] == [4, 4, 4]
