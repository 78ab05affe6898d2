"""What agencies do for themselves in the console, what officers do for them, and that no agency sees another's."""

import csv
import datetime
import pathlib

import pytest

from agencies import Agency, client_of, status_of
from cluster import Cluster
from consoles import done
from people import add, enforce_roles
from polling import until

MARKUP = "<b>Thống kê</b>"
LAST_DAY = str(datetime.date.today() + datetime.timedelta(90))


@pytest.fixture
def cluster(plinth):
    with Cluster(plinth, single=True) as cluster:
        yield cluster


def agency_with(cluster, name, bucket):
    agency = Agency(cluster, name)
    until(lambda: status_of(agency.s3.list_buckets) == 200, "the key works")
    agency.bucket(bucket, {f"{name}/person": bytes(5000)})
    return agency


def api_of(console, agency, person):
    client = console.session("agency", person)[1]
    done(client.post("/session/key", json={"access_key": agency.key[0], "secret_key": agency.key[1]}))
    return client


def test_an_agency_sees_nothing_of_anothers(cluster, console):
    health, tax = agency_with(cluster, "y-te", "ho-so"), agency_with(cluster, "thue", "to-khai")
    console.start(s3=console.s3_settings())
    lan, hoa = api_of(console, health, "lan"), api_of(console, tax, "hoa")
    done(hoa.post("/session/users/thu-quy", json={}))
    key = done(hoa.post("/session/users/thu-quy/keys", json={"confirm": "thu-quy"}))["access_key"]
    erasure = {"bucket": "to-khai", "key": "thue/person", "reason": "she has asked"}
    assert done(hoa.post("/session/requests/erasure", json=erasure))["account"] == "thue"
    for path, name in [("users", "thu-quy"), ("requests", "to-khai"), ("audit", "to-khai"), ("usage", "to-khai")]:
        until(lambda path=path, name=name: name in hoa.get(f"/session/{path}").text, f"the owner sees its {path}")
        seen = str(done(lan.get(f"/session/{path}")))
        assert not any(other in seen for other in ("thue", "thu-quy", "to-khai", key)), seen
    assert done(lan.get("/session/audit", params={"prefix": "to-khai"}))["items"] == []

    assert lan.post("/session/requests/erasure", json=erasure).status_code == 404
    assert lan.get("/session/users/thu-quy").status_code == 404
    done(lan.post("/session/users/thu-quy", json={}))
    assert lan.post(f"/session/users/thu-quy/keys/{key}/delete", json={"confirm": "thu-quy"}).status_code == 404
    assert [lan.get(path).status_code for path in ("/requests", "/audit", "/usage", "/compliance")] == [403] * 4
    assert hoa.post("/buckets/to-khai/requests/1/grant", json={"confirm": "to-khai"}).status_code == 403
    assert lan.post("/requests/1/decline", json={"reason": "not mine"}).status_code == 403

    label = {"bucket": "reused", "class": "internal", "agency": "Thuế", "personal": "no"}
    tax.s3.create_bucket(Bucket="reused")
    done(hoa.post("/session/requests/label", json=label))
    tax.s3.delete_bucket(Bucket="reused")
    until(lambda: status_of(health.s3.create_bucket, Bucket="reused") == 200, "the name is free")
    assert done(lan.get("/session/requests"))["items"] == []
    mai = console.session()[1]
    assert mai.post("/buckets/reused/requests/2/grant", json={"confirm": "reused"}).status_code == 409
    assert mai.post("/session/users/by-the-consoles-key", json={}).status_code == 409


def test_a_granted_erasure_needs_an_officer_and_a_second_person(cluster, console):
    tax = agency_with(cluster, "thue", "to-khai")
    cluster.command("access", "add", "console", "--role", "console", "--dir", console.folder / "profile")
    add(cluster, "mai", "account-administrator")
    people = enforce_roles(cluster)
    console.start(s3=console.s3_settings())
    hoa, (mai, an) = api_of(console, tax, "hoa"), (console.session(name=name)[1] for name in ("mai", "an"))
    done(hoa.post("/session/requests/erasure", json={"bucket": "to-khai", "key": "thue/", "is_prefix": True, "reason": "asked"}))
    assert '"thue/"' in (console.folder / "data/requests.json").read_text()
    assert console.session(name="nobody")[1].get("/requests").status_code == 403

    def grant(officer):
        return officer.post("/buckets/to-khai/requests/1/grant", json={"confirm": "to-khai"})

    assert [grant(officer).status_code for officer in (mai, an)] == [403, 403]
    assert done(an.get("/requests"))["items"][0]["state"] == "OPEN" and tax.reads("to-khai", "thue/person") == 200
    [proposal] = [it for it in done(an.get("/proposals"))["items"] if it["state"] == "OPEN"]
    people["binh"].command("access", "approve", proposal["id"])
    assert done(grant(an))["state"] == "GRANTED"
    assert grant(an).status_code == 409
    until(lambda: tax.reads("to-khai", "thue/person") == 404, "the object is erased")


def test_only_its_sender_withdraws_a_request_and_no_officer_can_grant_it_then(cluster, console, tab):
    health, tax = agency_with(cluster, "y-te", "ho-so"), agency_with(cluster, "thue", "to-khai")
    console.start(s3=console.s3_settings())
    colleague, other, officer = api_of(console, tax, "minh"), api_of(console, health, "lan"), console.session()[1]
    done(colleague.post("/session/requests/erasure", json={"bucket": "to-khai", "key": "other", "reason": "asked"}))
    tab.enter("agency", "hoa")
    tab.go("/")
    tab.press("Use the key", {"Access key": tax.key[0], "Secret key": tax.key[1]})
    tab.go("/my/requests?new=ask_erasure")
    tab.page.get_by_label("Bucket", exact=True).select_option("to-khai")
    tab.page.get_by_label("Erase all versions of", exact=True).select_option("true")
    tab.press("Send the request", {"Object or prefix": "thue/", "Reason": "a mistake"})
    assert [it.post("/session/requests/2/withdraw", json={}).status_code for it in (colleague, other)] == [404, 404]
    assert tab.page.get_by_role("button", name="Withdraw").count() == 1
    tab.press("Withdraw")
    assert "withdrawn" in tab.text
    refused = officer.post("/buckets/to-khai/requests/2/grant", json={"confirm": "to-khai"})
    assert refused.status_code == 409 and "withdrawn" in refused.text and tax.reads("to-khai", "thue/person") == 200
    done(officer.post("/buckets/to-khai/requests/1/grant", json={"confirm": "to-khai"}))
    assert colleague.post("/session/requests/1/withdraw", json={}).status_code == 409
    assert [it["state"] for it in done(officer.get("/requests"))["items"]] == ["WITHDRAWN", "GRANTED"]


def test_an_agency_serves_itself_and_an_officer_decides(cluster, console, tab):
    health = agency_with(cluster, "y-te", "ho-so")
    Agency(cluster, "thong-ke")
    console.start(s3=console.s3_settings())
    lan = tab.enter("agency", "lan")
    tab.go("/")
    tab.page.get_by_label("Remember it in this browser").check()
    tab.press("Use the key", {"Access key": health.key[0], "Secret key": health.key[1]})
    tab.press("Sign out")
    assert tab.sign_in("lan", lan.password, lan.code()) == 200 and "ho-so" in tab.text, tab.text
    files = [console.log, *(console.folder / "data").glob("*.json")]
    assert health.key[1] not in str(tab.page.context.cookies()) + "".join(file.read_text() for file in files)

    tab.go("/my/users")
    tab.press("Create a user", {"Name of the user": "etl"})
    tab.look("own-users")
    tab.follow("etl")
    tab.page.get_by_label("Policy", exact=True).select_option(label="AmazonS3ReadOnlyAccess")
    tab.press("Attach")
    tab.press("Create a key")
    tab.confirm("etl")
    etl = client_of(cluster, (tab.fact("Access key"), tab.fact("Secret key")))
    until(lambda: status_of(etl.list_buckets) == 200, "the new key works")
    tab.follow("Back")
    tab.look("own-user")
    tab.press("Disable")
    until(lambda: status_of(etl.list_buckets) == 403, "the disabled key is refused")
    until(lambda: tab.go("/my/trail?action=PutObject") and "ho-so/y-te/person" in tab.text, "the trail has the upload")
    tab.look("own-trail")

    until(lambda: tab.go("/usage") and "ho-so" in tab.text, "usage is counted", every=1)
    tab.look("own-usage")
    with tab.page.expect_download() as download:
        tab.page.get_by_role("link", name="Download as CSV").click()
    lines = list(csv.DictReader(pathlib.Path(download.value.path()).read_text("utf-8-sig").splitlines()))
    assert {line["account"] for line in lines} == {"y-te"} and all(float(line["gib_months"]) < 1 for line in lines)

    tab.go("/my/requests")
    tab.page.get_by_label("Bucket", exact=True).select_option("ho-so")
    form = {"Receiving account": "thong-ke", "Purpose": MARKUP, "Legal basis": "Luật Thống kê", "Last day (UTC)": "2020-01-01"}
    assert tab.submit("Send the request", form) == 400
    tab.press("Send the request", {"Last day (UTC)": LAST_DAY})
    assert MARKUP in tab.text and "waiting" in tab.text
    tab.look("own-requests")
    tab.go("/key")
    tab.press("Forget the key in this browser")
    assert "__Host-key" not in str(tab.page.context.cookies())

    tab.enter()
    tab.go("/requests")
    tab.look("requests")
    tab.press("Grant")
    tab.confirm("ho-so")
    assert "granted" in tab.text and [it["purpose"] for it in cluster.command("share", "list")["items"]] == [MARKUP]
    until(lambda: tab.go("/audit") and "Grant request" in tab.text, "the trail has the officer's act")
    assert not any(noise in tab.text for noise in ("KekQuery", "Lease", '"bucket":', "Own users")), tab.text
    tab.look("audit-acts")
    tab.page.get_by_label("Outcome", exact=True).select_option("denied")
    tab.press("Search")
    assert "Ask for a share" in tab.text and "Grant request" not in tab.text, tab.text
    assert tab.go("/compliance").status == 200 and "roles are not enforced" in tab.text
    tab.look("compliance")
