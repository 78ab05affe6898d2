"""Setting up an agency in Chromium, and what its administrator sees, held against what the gateway does."""

import datetime
import json
import pathlib

import duckdb
import duckdb_extension_httpfs
import pytest

from agencies import Agency, share
from cluster import Cluster
from consoles import SMALL, s3_of
from polling import until
from wire import S3, Refused

DOCUMENT = "Document (JSON)"
EVERYTHING = {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "s3:*", "Resource": "*"}]}
ODD = "</textarea><b>Báo cáo & 100%+.txt"


def status_of(s3, method, path):
    try:
        return s3.request(method, path)[0]
    except Refused as refused:
        return refused.status


def choose(tab, button, **choices):
    form = tab.page.locator("form").filter(has=tab.page.get_by_role("button", name=button, exact=True))
    for label, text in choices.items():
        form.get_by_label(label, exact=True).select_option(label=text)
    tab.press(button, within=form)


def duckdb_of(cluster, key, secret):
    database = duckdb.connect()
    database.execute(f"LOAD '{next(pathlib.Path(duckdb_extension_httpfs.__file__).parent.rglob('httpfs.duckdb_extension'))}'")
    server = f"ENDPOINT '{cluster.endpoint.removeprefix('http://')}', REGION 'us-east-1', URL_STYLE 'path', USE_SSL false"
    return database.execute(f"CREATE SECRET (TYPE s3, KEY_ID '{key}', SECRET '{secret}', {server})")


class TestTenants:
    client = "tenants"

    @pytest.fixture(scope="class")
    @classmethod
    def cluster(cls, plinth):
        with Cluster(plinth, meta=1, **{**SMALL, "storage": 3}) as cluster:
            yield cluster

    def agency(self, cluster, account, policy, tmp_path):
        """Returns the key of a user with this policy, once it works."""
        (tmp_path / "policy.json").write_text(json.dumps(policy))
        cluster.command("account", "create", account)
        for words in (["user", "create", "boss"], ["policy", "create", "own", "--file", tmp_path / "policy.json"],
                      ["policy", "attach", "own", "--user", "boss"]):
            cluster.command(*words, "--account", account)
        key = cluster.command("key", "create", "--account", account, "--user", "boss")
        until(lambda: status_of(S3(cluster.endpoint, key["access_key"], key["secret_key"]), "GET", "/") == 200, "the key works")
        return key["access_key"], key["secret_key"]

    def test_an_agency_is_set_up_with_a_user_a_policy_and_a_quota(self, cluster, console, tab):
        console.start()
        tab.enter()
        tab.go("/accounts")
        tab.press("Create an account", {"Name of the account": "thue"})
        tab.follow("thue")
        tab.follow("Policies")
        tab.look("policies")
        assert tab.submit("Create a policy", {"Name of the policy": "all", DOCUMENT: "{" + ODD}) == 400
        assert tab.page.get_by_label(DOCUMENT).input_value() == "{" + ODD
        tab.look_once("policy-refused")
        tab.press("Confirm", {DOCUMENT: json.dumps(EVERYTHING)})
        tab.follow("Users")
        tab.press("Create a user", {"Name of the user": "lan"})
        tab.press("Create a key")
        tab.confirm("thue")
        s3 = S3(cluster.endpoint, tab.fact("Access key"), tab.fact("Secret key"))
        tab.follow("Back")
        assert status_of(s3, "GET", "/") == 403
        choose(tab, "Attach", User="lan", Policy="all")
        until(lambda: status_of(s3, "GET", "/") == 200, "the policy holds")
        tab.look("users")
        tab.press("Detach")
        until(lambda: status_of(s3, "GET", "/") == 403, "the policy is gone")

        tab.follow("Groups")
        tab.press("Create a group", {"Name of the group": "staff"})
        choose(tab, "Add the member", Group="staff", User="lan")
        choose(tab, "Attach", Group="staff", Policy="all")
        until(lambda: status_of(s3, "GET", "/") == 200, "the group's policy holds")
        tab.look("groups")

        s3.make_bucket("to-khai")
        tab.follow("Usage and quotas")
        limits = tab.page.locator("form").filter(has_text="Set the account's limits")
        tab.press("Set the account's limits", {"Size": "1MiB"}, limits)
        s3.put("to-khai", "first", bytes(600_000))
        with pytest.raises(Refused, match="Quota"):
            s3.put("to-khai", "second", bytes(600_000))
        limits = tab.page.locator("form").filter(has_text="Set the bucket's limits")
        tab.press("Set the bucket's limits", {"Bucket": "to-khai", "Objects": "1"}, limits)
        assert tab.fact("Size") == "585.9 KiB / 1.0 MiB" and "1 / 1" in tab.row("to-khai").inner_text()
        tab.look("quotas")

        tab.follow("Policies")
        tab.follow("all")
        tab.look("policy")
        tab.press("Save a new version", {DOCUMENT: json.dumps(EVERYTHING).replace("s3:*", "s3:GetObject")})
        tab.confirm("all")
        assert tab.fact("Version") == "2"
        until(lambda: status_of(s3, "GET", "/") == 403, "the new version holds")
        assert len(s3.get("to-khai", "first")) == 600_000

    def test_an_agencys_administrator_keeps_its_buckets_and_sees_nothing_of_another(self, cluster, console, tab, tmp_path):
        other = s3_of(cluster)
        other.make_bucket("of-another")
        other.put("of-another", "their-secret", b"theirs")
        hidden = {"Effect": "Deny", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::ho-so/hidden"}
        key, secret = self.agency(cluster, "y-te", {**EVERYTHING, "Statement": [*EVERYTHING["Statement"], hidden]}, tmp_path)
        s3 = S3(cluster.endpoint, key, secret)
        console.start(s3=console.s3_settings())
        tab.elsewhere.append(cluster.endpoint)
        tab.enter("agency", "lan")
        tab.go("/buckets/of-another")
        assert tab.title == "Your access key"
        tab.look("agency-key")
        assert tab.submit("Use the key", {"Access key": key, "Secret key": "wrong"}) == 403
        tab.press("Use the key", {"Access key": f" {key} ", "Secret key": secret})
        tab.press("Create a bucket", {"Name of the bucket": "ho-so"})
        sections = ["Buckets", "Sharing", "Usage", "Users and keys", "Requests", "Audit trail", "Your access key"]
        assert (tab.title, tab.sections) == ("Buckets: y-te", sections)
        assert tab.page.locator("td a").all_inner_texts() == ["ho-so"]
        tab.look("agency")

        tab.follow("ho-so")
        tab.follow("Settings")
        tab.press("Enable versioning")
        for name, body in [(ODD, b"first"), (ODD, b"second"), ("hidden", b"not for her")]:
            s3.put("ho-so", name, body)
        tab.look("settings")
        tab.follow("Objects")
        with tab.page.expect_navigation() as refused:
            tab.row("hidden").get_by_role("link", name="Download").click()
        assert refused.value.status == 403 and "not for her" not in tab.text
        tab.follow("Back")
        tab.press("Search", {"Name begins with": "</"})
        assert "hidden" not in tab.text
        tab.press("Delete", within=tab.row(ODD))
        assert ODD in tab.text
        tab.confirm("ho-so")
        tab.follow("Versions")
        tab.look("versions")
        with tab.page.expect_download() as download:
            tab.row("old").last.get_by_role("link", name="Download").click()
        assert download.value.path().read_bytes() == b"first"
        tab.press("Delete", within=tab.row("delete marker"))
        tab.confirm("ho-so")
        assert s3.get("ho-so", ODD) == b"second"

        staff = ["nodes", "jobs", "shards", "capacity", "accounts", "accounts/y-te/quotas", "plans", "alerts", "audit", "approvals"]
        for path in [*staff, "shares/labels", "shares/open-data", "shares", "usage", "buckets/of-another", "buckets/of-another/versions"]:
            assert tab.go(f"/{path}").status == 403 and "their-secret" not in tab.text, path
        tab.go("/buckets/of-another/settings")
        assert tab.text.count("The access key may not read this.") == 3
        cluster.command("key", "disable", key)
        until(lambda: tab.go("/").status == 403, "the session loses what its key has lost")
        assert secret not in console.log.read_text() + (console.folder / "data/accounts.json").read_text()

    def test_a_prefix_is_shared_read_with_duckdb_seen_by_both_sides_and_ended(self, cluster, console, tab):
        police, third = Agency(cluster, "cong-an"), Agency(cluster, "third")
        police.bucket("dan-cu", {"private": b"p"})
        cluster.command(*share(third.bucket("of-third", {"a": b"a"}), "", "cong-an"))
        duckdb_of(cluster, *police.key).execute("COPY (FROM range(100000)) TO 's3://dan-cu/2026/a.parquet'")
        console.start(s3=console.s3_settings())
        tab.enter()
        staff = tab.page.context.cookies()
        tab.go("/accounts")
        tab.press("Create an account", {"Name of the account": "thong-ke"})
        tab.follow("thong-ke")
        tab.press("Create a key")
        tab.confirm("thong-ke")
        key = tab.fact("Access key"), tab.fact("Secret key")
        tab.follow("Sharing")
        tab.follow("Labels")
        tab.page.get_by_label("Bucket", exact=True).fill("dan-cu")
        tab.page.get_by_label("Owning agency").fill("Bộ Công an")
        choose(tab, "Set the label", **{"Class": "important", "Personal data": "yes"})
        assert "important\tyes\tBộ Công an" in tab.row("dan-cu").inner_text()
        tab.look("labels")
        tab.follow("Open data")
        tab.follow("Shares")
        form = {"Bucket": "dan-cu", "Prefix; empty for the whole bucket": "2026/", "Purpose": ODD, "Legal basis": "Luật Thống kê"}
        form |= {"Receiving account": "thongke", "Last day (UTC)": str(datetime.date.today() + datetime.timedelta(90))}
        assert tab.submit("Share", form) == 404
        tab.press("Share", {"Receiving account": "thong-ke"})
        receiver, query = S3(cluster.endpoint, *key), "SELECT sum(range) FROM 's3://dan-cu/2026/*.parquet'"
        until(lambda: status_of(receiver, "HEAD", "/dan-cu/2026/a.parquet") == 200, "the share holds")
        assert duckdb_of(cluster, *key).execute(query).fetchone() == (sum(range(100000)),)
        until(lambda: tab.go("/shares") and "KiB" in tab.row(ODD).inner_text(), "the use shows", every=1)
        tab.look("shares")
        tab.follow("Usage")
        tab.look("usage")

        tab.enter("agency", "lan")
        for own, others in [(police.key, []), (key, ["third"])]:
            tab.go("/key")
            tab.press("Use the key", {"Access key": own[0], "Secret key": own[1]})
            tab.go("/usage?account=third")
            assert "third" not in tab.text and ("dan-cu" in tab.text) == (own == police.key)
            tab.follow("Sharing")
            assert "KiB" in tab.row(ODD).inner_text() and not any(name in tab.text for name in others)
        tab.look("agency-shares")
        tab.follow("dan-cu/2026/")
        assert "a.parquet" in tab.text and tab.go("/buckets/dan-cu").status == 403

        tab.page.context.add_cookies(staff)
        tab.go("/shares")
        tab.press("End", within=tab.row(ODD))
        tab.confirm(tab.title.split()[-1])
        until(lambda: status_of(receiver, "HEAD", "/dan-cu/2026/a.parquet") == 403, "the share has ended", 5)
        with pytest.raises(duckdb.Error, match="403"):
            duckdb_of(cluster, *key).execute(query)

    def test_a_buckets_policy_and_rules_are_changed_and_foreign_rules_are_kept(self, cluster, console, tab):
        s3 = pytest.importorskip("boto3").client(
            "s3", endpoint_url=cluster.endpoint, region_name="us-east-1",
            aws_access_key_id=cluster.access_key, aws_secret_access_key=cluster.secret_key,
        )
        s3.create_bucket(Bucket="kho")
        tagged = {"And": {"Prefix": " a&b <c> ", "Tags": [{"Key": "k", "Value": ""}], "ObjectSizeGreaterThan": 5}}
        foreign = [
            {"ID": "tagged", "Status": "Disabled", "Filter": tagged, "Expiration": {"Days": 3}},
            {"ID": "uploads", "Status": "Enabled", "Filter": {}, "AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 7}},
        ]
        s3.put_bucket_lifecycle_configuration(Bucket="kho", LifecycleConfiguration={"Rules": foreign})
        before = s3.get_bucket_lifecycle_configuration(Bucket="kho")["Rules"]
        console.start(s3=console.s3_settings())
        tab.enter()
        tab.go("/buckets/kho/settings")
        tab.press("Add a rule", {"Name of the rule": ODD, "Keys that begin with": "<logs>/", "Delete objects after days": "30"})
        tab.confirm("kho")
        added = {"ID": ODD, "Status": "Enabled", "Filter": {"Prefix": "<logs>/"}, "Expiration": {"Days": 30}}
        assert s3.get_bucket_lifecycle_configuration(Bucket="kho")["Rules"] == [*before, added]

        deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:PutObject", "Resource": f"arn:aws:s3:::kho/{ODD}\u202e"}
        policy = {"Version": "2012-10-17", "Statement": [deny]}
        # The second time, the page's own rendering of the policy is saved.
        for fields in ({DOCUMENT: json.dumps(policy, ensure_ascii=False)}, {}):
            tab.press("Save the policy", fields)
            tab.confirm("kho")
            assert json.loads(s3.get_bucket_policy(Bucket="kho")["Policy"]) == policy
        tab.look("rules")
        tab.press("Remove", within=tab.row(ODD))
        assert s3.get_bucket_lifecycle_configuration(Bucket="kho")["Rules"] == before

        s3.put_object(Bucket="kho", Key="two\nlines", Body=b"")
        tab.follow("Objects")
        assert "Use an S3 client" in tab.text and tab.page.locator("td button").count() == 0
        tab.follow("Settings")
        tab.press("Delete the bucket")
        assert tab.submit("Confirm", {"Type kho": "kho"}) == 409
        s3.delete_object(Bucket="kho", Key="two\nlines")
        tab.confirm("kho")
        assert tab.title == "Buckets" and "kho" not in [it["Name"] for it in s3.list_buckets()["Buckets"]]
