"""The console under roles: it acts with each person's role, records sign-ins, and is the second factor of `plinth login`."""

import json
import subprocess
import time

import pytest

from cluster import Cluster
from consoles import done, s3_of
from people import add, approved, attempt, by, enforce_roles, is_admitted, records
from polling import until


@pytest.fixture
def cluster(plinth):
    with Cluster(plinth, single=True) as cluster:
        yield cluster


def test_the_page_filters_an_accounts_records(cluster, console, tab):
    s3_of(cluster).make_bucket("lake")
    s3_of(cluster).put("lake", "<script>alert(1)</script>", b"x")
    console.start()
    tab.enter()
    tab.go("/audit")
    tab.submit("Search", {"Account": "root", "Action": "PutObject"})
    assert "lake/<script>alert(1)</script>" in tab.text and "CreateBucket" not in tab.text
    tab.look("audit")
    tab.go("/audit?account=nobody")
    assert "PutObject" not in tab.text
    tab.go("/audit?since=last+week")
    assert "expected a time" in tab.text


def test_a_sign_in_is_recorded_although_the_cluster_is_down_and_the_console_dies(cluster, console):
    console.start()
    cluster.stop_all()
    console.session("technical", "kim")
    console.process.kill()
    console.process.wait()
    cluster.start(cluster.nodes)
    console.start()
    until(lambda: records(cluster, actor="operator/kim", action="Console:SignIn"), "the sign-in is on the trail", 20)


@pytest.mark.seconds(25)
def test_an_idle_console_follows_the_replacement_of_the_ca(cluster, console, tmp_path):
    console.start()
    _, client = console.session("administrator", "mai")
    assert cluster.command("ca", "rotate", "--root", tmp_path / "root", "--new-root", "--patience", "40s")["step"] == "DONE"
    done(client.post("/accounts/lake", json={}))


def test_a_review_lists_the_consoles_accounts_and_the_users_policies(cluster, console):
    cluster.command("access", "add", "console", "--role", "console", "--dir", console.folder / "profile")
    cluster.command("user", "create", "etl")
    cluster.command("policy", "attach", "AmazonS3FullAccess", "--user", "etl")
    an = enforce_roles(cluster)["an"]
    console.start().add("mai", "--role", "administrator")

    def listed(what):
        return {it["name"]: it["rights"] for it in an.command("access", "review")["items"] if it["what"] == what}

    assert listed("user") == {"root/etl": "arn:aws:iam::aws:policy/AmazonS3FullAccess"}
    until(lambda: listed("console-account") == {f"mai at {console.url}": "administrator"}, "her account is listed", 20)
    console.user("remove", "mai")
    until(lambda: not listed("console-account"), "it is gone", 20)


def test_the_consoles_key_serves_only_active_operators(cluster, console):
    cluster.command("access", "add", "console", "--role", "console", "--dir", console.folder / "profile")
    people = enforce_roles(cluster, mai="account-administrator")
    console.start(s3=console.s3_settings())
    mai, nobody = (console.session("administrator", name)[1] for name in ("mai", "nobody"))

    def link(client):
        return client.post("/buckets/residents/links", json={"key": "a", "method": "GET"}).status_code

    assert [link(mai), link(nobody)] == [200, 403]
    people["an"].command("access", "revoke", "mai")
    until(lambda: link(mai) == 403, "her open session gets no more links", 5)


def test_each_person_acts_with_an_own_role_and_signs_in_for_a_certificate(cluster, console, tab):
    cluster.command("access", "add", "console", "--role", "console", "--dir", console.folder / "profile")
    add(cluster, "mai", "account-administrator", "--with-login")
    people = enforce_roles(cluster, kim="auditor")
    console.start()
    (mai, as_mai), (_, as_kim), (_, as_nobody) = [
        console.session(role, name) for role, name in [("administrator", "mai"), ("technical", "kim"), ("administrator", "nobody")]
    ]
    done(as_mai.post("/accounts/lake", json={}))
    assert [client.get("/audit").status_code for client in (as_mai, as_kim, as_nobody)] == [403, 200, 403]
    assert as_nobody.post("/accounts/pond", json={}).status_code == 403
    [made] = [it for it in records(people["kim"], account="lake") if it["stream"] == "group-0"]
    assert (made["actor"], made["via"]) == ("operator/mai", "console")

    own = by(cluster, cluster.folder / "people/mai/profile.toml")
    assert "plinth login" in own.command("status", wanted=2)["message"]

    def login(operator, code):
        command = [
            cluster.plinth,
            "--profile",
            operator.profile,
            "--output",
            "json",
            "login",
            "mai",
            "--console",
            console.url,
            "--ca",
            console.authority,
        ]
        return subprocess.run(command, input=f"{mai.password}\n{code}\n", capture_output=True, text=True)

    assert login(own, mai.wrong_code()).returncode == 4
    ends = json.loads(login(own, mai.code()).stdout)["ends"]
    assert time.strftime("%Y-%m-%dT%H:%M", time.gmtime(time.time() + 7.9 * 3600)) < ends
    assert ends < time.strftime("%Y-%m-%dT%H:%M", time.gmtime(time.time() + 8.1 * 3600)) and is_admitted(own)
    # Neither a session with another key, nor another officer, nor the certificate itself gets one in her name.
    _, request = cluster.offline("access", "request", "--dir", cluster.folder / "other")
    with open(request["request"]) as file:
        assert as_mai.post("/session/certificate", json={"request": file.read()}).status_code == 403
    for operator in (own, people["an"]):
        assert attempt(operator, "cert", "operator", "mai", "--dir", cluster.folder / "again")[0] == 4
    # The change of her password has begun a session too.
    until(lambda: len(records(people["kim"], actor="operator/mai", action="Console:SignIn")) == 4, "all sign-ins are recorded", 10)
    assert len(records(people["kim"], action="Console:SignIn", outcome="denied")) == 1
    assert len(records(people["kim"], action="Console:AddUser")) == 3

    second = cluster.folder / "second"
    approved(people["an"], people["binh"], "access", "add", "console-2", "--role", "console", "--dir", second / "profile")
    cluster.command("console", "init", "--dir", second, "--url", console.url)

    people["an"].command("session-key", "rotate", "--because", "<b>it is old", wanted=4)
    tab.enter("technical", "binh")
    tab.go("/approvals")
    tab.look("approvals")
    people["binh"].command(*tab.row("<b>it is old").locator("code").inner_text().split()[1:])
    tab.go("/approvals")
    assert "APPROVED" in tab.row("<b>it is old").inner_text()
    tab.press("Reject", within=tab.row("<b>it is old"))
    assert "REJECTED" in tab.row("<b>it is old").inner_text()
    assert "second person" in people["an"].command("session-key", "rotate", wanted=4)["message"]

    people["an"].command("session-key", "rotate", "--because", "again", wanted=4)
    assert as_mai.post("/keys", json={"account": "lake", "confirm": "lake", "because": "it is lost"}).status_code == 403
    others, hers = (f"/proposals/{it['id']}/reject" for it in done(as_mai.get("/proposals"))["items"][-2:])
    for client, path in (as_mai, others), (as_kim, hers), (as_nobody, hers):
        assert client.post(path, json={}).status_code == 403
    [withdrawn] = done(as_mai.post(hers, json={}))["items"]
    assert (withdrawn["state"], withdrawn["decided_by"]) == ("REJECTED", "mai")
