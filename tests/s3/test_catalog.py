"""The Iceberg REST catalog under PyIceberg and plain HTTP. test_catalog_engines.py has the engines that need large installs."""

import base64
import concurrent.futures
import datetime
import json
import statistics
import sys
import time
import uuid

import boto3
import pyarrow
import pytest
from botocore.config import Config
from pyiceberg.exceptions import CommitFailedException
from pyiceberg.table import StaticTable

from agencies import Agency, label, status_of
from catalogs import EXCHANGE, SCHEMA, VENDED, Catalog, append_of, ask_token, send, table
from clients import MIB, OfOurOwn
from cluster import Cluster
from people import records
from polling import let_pass, until

# The promise for a revocation and for a share's end.
END_SECONDS_MAX = 5
POINTER = "metadata/version-hint.text"


def rows(first, count):
    return pyarrow.table({"id": range(first, first + count)})


def ids(loaded):
    return sorted(loaded.scan().to_arrow()["id"].to_pylist())


def setting(**properties):
    return {"requirements": [], "updates": [{"action": "set-properties", "updates": properties}]}


class WithWarehouse(OfOurOwn):
    """Each test has an account of its own with a warehouse."""

    @pytest.fixture(autouse=True)
    def warehouse(self, monkeypatch):
        self.cluster, self.endpoint, self.name = self.server.cluster, self.server.endpoint, f"lake-{uuid.uuid4().hex[:8]}"
        self.owner = Agency(self.cluster, self.name)
        self.owner.bucket(self.name, {})
        self.catalog = Catalog(self.endpoint, self.name, self.owner.key)
        self.catalog.begin()
        self.variables = dict(zip(("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"), self.owner.key, strict=True))
        for name, value in self.variables.items():
            monkeypatch.setenv(name, value)

    def put(self, key, body):
        self.owner.s3.put_object(Bucket=self.name, Key=key, Body=body if isinstance(body, bytes) else json.dumps(body).encode())

    def get(self, key):
        return self.owner.s3.get_object(Bucket=self.name, Key=key)["Body"].read()

    def objects(self, prefix=""):
        return {it["Key"]: it["ETag"] for it in self.owner.s3.list_objects_v2(Bucket=self.name, Prefix=prefix).get("Contents", [])}

    def folder_of(self, metadata):
        return self.catalog.key_of(metadata["location"]) + "/"

    def with_session(self, config, service="s3"):
        return boto3.client(
            service, "us-east-1", endpoint_url=self.endpoint, config=Config(retries={"total_max_attempts": 1}),
            aws_access_key_id=config["s3.access-key-id"], aws_secret_access_key=config["s3.secret-access-key"],
            aws_session_token=config["s3.session-token"],
        )

    def iam(self, service="iam"):
        key = dict(zip(("aws_access_key_id", "aws_secret_access_key"), self.owner.key, strict=True))
        return boto3.client(service, "us-east-1", endpoint_url=self.endpoint, **key)

    def user(self, actions, prefix, denied=None):
        """The catalog as a new user sees it who may do some actions below a prefix, but none below the denied one."""
        iam, name = self.iam(), f"user-{uuid.uuid4().hex[:8]}"
        arn = f"arn:aws:s3:::{self.name}"
        statements = [{"Effect": "Allow", "Action": actions, "Resource": [f"{arn}/{prefix}*"] + [arn] * (not prefix)}]
        statements += [{"Effect": "Deny", "Action": "s3:*", "Resource": f"{arn}/{denied}*"}] * bool(denied)
        iam.create_user(UserName=name)
        iam.put_user_policy(UserName=name, PolicyName="p", PolicyDocument=json.dumps({"Version": "2012-10-17", "Statement": statements}))
        key = iam.create_access_key(UserName=name)["AccessKey"]
        return name, Catalog(self.endpoint, self.name, (key["AccessKeyId"], key["SecretAccessKey"]))


class TestCatalog(WithWarehouse):
    client = "PyIceberg 0.12.0 with the catalog"

    def test_the_printed_settings_suffice_over_tls(self):
        words = ["connect", "pyiceberg", "--endpoint", self.server.tls_endpoint, "--ca", self.server.tls_authority]
        script = self.cluster.command(*words, "--warehouse", self.name)["text"] + """
import pyarrow
rows = pyarrow.table(dict(id=range(7)))
with lake.create_table_transaction("sales.t", rows.schema) as staged:
    staged.append(rows)
table = lake.load_table("sales.t")
print(len(table.scan().to_arrow()), table.io.properties["s3.access-key-id"][:3])
"""
        assert self.program(sys.executable, "-c", script, more=self.variables) == "7 PLS\n"
        self.cluster.command("connect", "aws", "--warehouse", self.name, wanted=2)

    def test_a_table_is_shown_recovered_registered_and_purged(self, monkeypatch):
        lake, command = self.catalog.pyiceberg(), self.cluster.command
        orders, other = (lake.create_table(name, rows(0, 1).schema) for name in ("sales.orders", "sales.other"))
        orders.append(rows(0, 10))
        let_pass(0.3, "the time lies between two commits")
        then = datetime.datetime.now(datetime.UTC).isoformat(timespec="milliseconds")
        let_pass(0.3, "the time lies between two commits")
        orders.append(rows(10, 5))
        other.append(rows(0, 3))
        shown = command("table", "show", self.name, "sales.orders")
        assert [shown[it] for it in ("rows", "files", "snapshots", "metadata")] == [15, 2, 2, orders.metadata_location]
        assert shown["bytes"] == sum(task.file.file_size_in_bytes for task in orders.scan().plan_files())
        assert ids(StaticTable.from_metadata(orders.location(), orders.io.properties)) == list(range(15))

        job = command("table", "recover", self.name, "sales.orders", "--at", then)["id"]
        until(lambda: command("job", "show", job)["state"] == "done", lambda: command("job", "show", job), 30, every=0.3)
        orders = lake.load_table("sales.orders")
        assert ids(orders) == list(range(10))
        listed = command("table", "list", self.name)["items"]
        assert [(it["name"], it["rows"]) for it in listed] == [("sales.orders", 10), ("sales.other", 3)]

        lake.drop_table("sales.orders")
        lake.create_namespace(("hộ tịch", "a/b"))
        lake.register_table(("hộ tịch", "a/b", "t+1"), orders.metadata_location)
        assert ids(lake.rename_table(("hộ tịch", "a/b", "t+1"), "sales.again")) == list(range(10))
        assert lake.list_namespaces(("hộ tịch",)) == [("hộ tịch", "a/b")]
        lake.purge_table("sales.again")
        assert not self.objects("sales/orders") and ids(lake.load_table("sales.other")) == [0, 1, 2]
        self.catalog.create("placed", location=f"s3://{self.name}/placed")
        assert self.catalog.status("DELETE", table("placed") + "?purgeRequested=true") == 400 and "placed" in self.catalog.names()

        assert not command("table", "enable", self.name)["created"] and self.catalog.names()
        new = self.owner.bucket(f"{self.name}-2", {})
        command("table", "list", new, wanted=5)
        assert command("table", "enable", new)["created"] and command("table", "list", new)["items"] == []
        monkeypatch.delenv("AWS_SECRET_ACCESS_KEY")
        assert "AWS_SECRET_ACCESS_KEY" in command("table", "list", new, wanted=2)["message"]

    def test_racing_writers_lose_nothing_and_one_of_them_gets_a_name(self):
        self.catalog.create("t")

        def append(writer):
            lake = self.catalog.pyiceberg()
            for _ in range(20):
                try:
                    return lake.load_table("sales.t").append(rows(writer * 10, 10))
                except CommitFailedException:
                    continue
            pytest.fail("a writer lost every race")

        with concurrent.futures.ThreadPoolExecutor(4) as pool:
            list(pool.map(append, range(4)))
            created = pool.map(lambda _: self.catalog.status("POST", table(), {"name": "once", "schema": SCHEMA}), range(4))
            assert sorted(created) == [200, 409, 409, 409]
        assert ids(self.catalog.pyiceberg().load_table("sales.t")) == list(range(40))
        assert len(self.objects("sales/once-")) == 2, "the losers have left files"

    def test_a_view_and_format_3_are_stored_as_the_bucket_says(self):
        rule = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "aws:kms"}}
        self.owner.s3.put_bucket_encryption(Bucket=self.name, ServerSideEncryptionConfiguration={"Rules": [rule]})
        catalog, views = self.catalog, "namespaces/sales/views"
        # Large enough for stripes.
        first = catalog.create("t", properties={"format-version": "3", "note": "n" * 300_000})
        commit = append_of(first, "s3://nowhere/list")
        assert catalog.ok("POST", table("t"), commit)["metadata"] == catalog.load("t") and catalog.load("t")["next-row-id"] == 1
        assert [catalog.status("POST", table("t"), it) for it in (commit, append_of(first, "s3://nowhere/other"))] == [503, 409]
        assert self.owner.s3.head_object(Bucket=self.name, Key=self.folder_of(first) + POINTER)["ServerSideEncryption"] == "aws:kms"

        query = {"type": "sql", "sql": "SELECT 1", "dialect": "spark"}
        version = {"version-id": 1, "timestamp-ms": 1, "schema-id": 0, "summary": {}, "default-namespace": [], "representations": [query]}
        view = {"name": "v", "schema": SCHEMA, "view-version": version, "properties": {}}
        assert [catalog.status("POST", views, it) for it in (view, view | {"name": "t"})] == [200, 409]
        query["sql"] = "SELECT 2"
        updates = [{"action": "add-view-version", "view-version": version}, {"action": "set-current-view-version", "view-version-id": -1}]
        catalog.ok("POST", f"{views}/v", {"updates": updates})
        assert catalog.pyiceberg().load_view("sales.v").current_version().version_id == 2
        assert catalog.names() == ["t"] and catalog.status("GET", table("v")) == catalog.status("DELETE", f"{views}/t") == 404
        assert [catalog.status(method, f"{views}/v") for method in ("HEAD", "DELETE", "HEAD")] == [204, 204, 404]

    def test_bad_and_oversized_input_gets_a_quick_error_and_changes_nothing(self):
        catalog = self.catalog
        location = catalog.create("t", properties={"a": "a" * 7 * MIB})["location"]
        catalog.ok("POST", table("t"), setting(b="b" * 7 * MIB))
        before, new = self.objects(), {"name": "n", "schema": SCHEMA}
        for path, body, wanted in [
            (table("t"), b"{", 400),
            (table("t"), b"[]", 400),
            (table("t"), b"[" * 100_000, 400),
            (table("t"), b"[" + b'{"":0},' * 500_000 + b"0]", 400),
            (table("t"), setting(c="c" * 3 * MIB), 400),
            (table("t"), setting(c=1), 400),
            (table("t"), {"updates": [{"action": "later"}]}, 400),
            (table("t"), {"updates": [{"action": "set-location", "location": f"s3://{self.name}/x"}]}, 400),
            (table("t"), {"updates": [{"action": "remove-properties", "removals": []}] * 10_000}, 400),
            (table("t"), setting() | {"requirements": [{"type": "assert-current-schema-id", "current-schema-id": 7}]}, 409),
            (table("none"), setting(), 404),
            (table(), new | {"name": "n" * 256}, 400),
            (table(), new | {"schema": {"type": "struct", "fields": SCHEMA["fields"] * 2}}, 400),
            (table(), new | {"properties": {"format-version": "4"}}, 400),
            *((table(), new | {"location": it}, 400) for it in ("s3://other/x", f"s3://{self.name}/a/../b", f"{location}/in")),
            ("namespaces", {"namespace": []}, 400),
            ("namespaces/sales/register", {"name": "n", "metadata-location": "s3://other/x/metadata/a.metadata.json"}, 400),
            ("namespaces/sales/properties", {"updates": {"a": "1"}, "removals": ["a"]}, 422),
            ("transactions/commit", {}, 406),
        ]:
            began = time.monotonic()
            status, answer = catalog.call("POST", path, body)
            assert status == wanted == answer["error"]["code"] and time.monotonic() - began < 10, (path, str(body)[:200], answer)
        assert catalog.call("POST", table("t"), None, {"Content-Length": str(8 * MIB + 1)})[0] == 400
        assert self.objects() == before


class TestAccess(WithWarehouse):
    client = "access to the catalog"

    def test_vended_credentials_reach_one_table_and_obtain_no_others(self):
        own, other = (self.folder_of(self.catalog.create(name)) for name in ("own", "other"))
        assert "s3.session-token" not in self.catalog.ok("GET", table("own"))["config"]
        config = self.catalog.ok("GET", table("own") + "/credentials")["storage-credentials"][0]["config"]
        s3, bucket, beside = self.with_session(config), {"Bucket": self.name}, self.owner.bucket(f"{self.name}-2", {own + "a": b""})
        assert status_of(s3.put_object, Key=own + "a", **bucket) == status_of(s3.list_objects_v2, Prefix=own, **bucket) == 200
        assert status_of(s3.get_object, Key=own + "none", **bucket) == 404
        sts, iam = self.with_session(config, "sts"), self.with_session(config, "iam")
        statement = {"Effect": "Allow", "Principal": {"AWS": f"arn:aws:iam::{self.owner.id}:root"}, "Action": "sts:AssumeRole"}
        trust = {"Version": "2012-10-17", "Statement": [statement]}
        role = self.iam().create_role(RoleName="any", AssumeRolePolicyDocument=json.dumps(trust))["Role"]["Arn"]
        refused = [
            *(status_of(s3.get_object, Key=key, **bucket) for key in (other + POINTER, "~catalog", own[:-1] + "x")),
            *(status_of(s3.list_objects_v2, Prefix=prefix, **bucket) for prefix in ("", own[:-1])),
            status_of(s3.get_object, Bucket=beside, Key=own + "a"),
            status_of(s3.copy_object, Key=own + "b", CopySource=f"{self.name}/{other}{POINTER}", **bucket),
            *(status_of(call, **bucket) for call in (s3.get_bucket_policy, s3.delete_bucket, s3.list_object_versions)),
            *(status_of(call) for call in (s3.list_buckets, sts.get_session_token, iam.list_users)),
            status_of(sts.assume_role, RoleArn=role, RoleSessionName="wider"),
        ]
        assert set(refused) == {403}, refused

    def test_tokens_of_sts_and_of_the_catalog_are_not_interchangeable(self):
        self.catalog.create("t")
        config, bearer = self.catalog.ok("GET", table("t"), headers=VENDED)["config"], self.catalog.token
        for token in config["s3.session-token"], self.iam("sts").get_session_token()["Credentials"]["SessionToken"], bearer[:-4], "":
            assert self.catalog.call("GET", table("t"), headers={"Authorization": f"Bearer {token}"})[0] == 401
            assert ask_token(self.endpoint, grant_type=EXCHANGE, subject_token=token)[0] == 401
        assert ask_token(self.endpoint, client_id=config["s3.access-key-id"], client_secret=config["s3.secret-access-key"])[0] == 401
        claims = json.loads(base64.urlsafe_b64decode(bearer.split(".")[1] + "=="))
        s3 = self.with_session({"s3.access-key-id": claims["jti"], "s3.secret-access-key": "none", "s3.session-token": bearer})
        with pytest.raises(s3.exceptions.ClientError, match="InvalidToken"):
            s3.list_buckets()

        assert ask_token(self.endpoint, client_id=self.owner.key[0], client_secret="wrong")[1]["error"] == "invalid_client"
        basic = {"Authorization": "Basic " + base64.b64encode(":".join(self.owner.key).encode()).decode()}
        assert send(self.endpoint, "POST", "oauth/tokens", b"grant_type=client_credentials", basic)[0] == 200
        self.catalog.token = ask_token(self.endpoint, grant_type=EXCHANGE, subject_token=bearer, scope="seconds:3")[1]["access_token"]
        assert self.catalog.names() == ["t"]
        until(lambda: self.catalog.status("GET", table()) == 401, "the token has expired", 6, every=0.5)

    def test_a_policy_gives_its_tables_only_and_ends_with_its_key(self):
        own, other = (self.folder_of(self.catalog.create(name)) for name in ("own", "other"))
        self.catalog.ok("POST", "namespaces", {"namespace": ["hidden"]})
        name, reader = self.user("s3:GetObject", own)
        assert reader.names() == ["own"] and reader.ok("GET", "namespaces") == {"namespaces": [["sales"]]}
        refused = [
            *(reader.status(method, table("other")) for method in ("GET", "HEAD")),
            reader.status("GET", table("other") + "/credentials"),
            reader.status("GET", "namespaces/hidden"),
            reader.status("POST", table("own"), setting(a="1")),
            reader.status("POST", table(), {"name": "n", "schema": SCHEMA, "stage-create": True}),
            reader.status("POST", "namespaces", {"namespace": ["n"]}),
            *(reader.status("DELETE", path) for path in (table("own"), "namespaces/hidden")),
            reader.rename("own", "new"),
        ]
        assert set(refused) == {403}, refused
        _, writer = self.user("s3:*", other)
        writer.ok("POST", table("other"), setting(a="1"))
        assert writer.rename("other", "new") == writer.status("DELETE", table("other") + "?purgeRequested=true") == 403
        assert self.catalog.rename("own", "new") == 204 and reader.names() == ["new"]

        s3 = self.with_session(reader.ok("GET", table("new"), headers=VENDED)["config"])
        pointer = {"Bucket": self.name, "Key": own + POINTER}
        assert (status_of(s3.get_object, **pointer), status_of(s3.put_object, **pointer)) == (200, 403)
        self.iam().delete_user_policy(UserName=name, PolicyName="p")
        until(lambda: status_of(s3.get_object, **pointer) == reader.status("GET", table("new")) == 403, "no rights", END_SECONDS_MAX)
        self.iam().delete_access_key(UserName=name, AccessKeyId=reader.key[0])
        until(lambda: (status_of(s3.get_object, **pointer), reader.status("GET", table())) == (403, 401), "no key", END_SECONDS_MAX)

    def test_a_share_gives_one_table_until_its_end_and_is_on_record(self):
        command, tax = self.cluster.command, Agency(self.cluster, f"{self.name}-tax")
        shared = self.catalog.pyiceberg().create_table("sales.shared", rows(0, 1).schema)
        shared.append(rows(0, 3))
        self.catalog.create("other")
        command(*label(self.name, personal="yes"))
        theirs = Catalog(self.endpoint, self.name, tax.key)
        assert {theirs.status("GET", path) for path in ("namespaces", table("shared"), table("none"))} == {403}
        terms = ["--to", tax.name, "--purpose", "Checks", "--legal-basis", "Law 1", "--until", "30d"]
        for neither_or_both in [], ["--prefix", "a/", "--table", "sales.shared"]:
            command("share", "create", self.name, *neither_or_both, *terms, wanted=2)
        made = command("share", "create", self.name, "--table", "sales.shared", *terms)
        until(lambda: theirs.status("GET", table("shared")) == 200, "the share holds")
        assert theirs.names() == ["shared"] and ids(theirs.pyiceberg().load_table("sales.shared")) == [0, 1, 2]
        assert theirs.status("GET", table("other")) == theirs.status("POST", table("shared"), setting(a="1")) == 403
        s3 = self.with_session(theirs.ok("GET", table("shared"), headers=VENDED)["config"])
        file = {"Bucket": self.name, "Key": theirs.key_of(shared.metadata_location)}
        assert status_of(s3.get_object, **file) == 200
        command("share", "end", made["id"])
        until(lambda: status_of(s3.get_object, **file) == theirs.status("GET", table("shared")) == 403, "it has ended", END_SECONDS_MAX)

        def reads():
            return [it["action"] for it in records(self.cluster, share=made["id"]) if "Share" not in it["action"]]

        until(lambda: {"IcebergLoadTable", "IcebergListTables", "GetObject"} <= set(reads()), reads, 30)
        of_s3 = sum(not action.startswith("Iceberg") for action in reads())
        until(lambda: command("share", "show", made["id"])["requests"] > of_s3, "calls count in the usage", 30)

    def test_a_forged_index_or_pointer_gives_no_right_and_ends_no_process(self):
        own, secret = (self.folder_of(self.catalog.create(name)) for name in ("own", "secret"))
        _, user = self.user("s3:*", own)
        index, pointer, of_secret = json.loads(self.get("~catalog")), self.get(own + POINTER), self.get(secret + POINTER)
        self.put(f"{own}metadata/copy.metadata.json", self.get(f"{secret}metadata/{of_secret.decode()}.metadata.json"))
        self.put(f"{own}metadata/large.metadata.json", b" " * (16 * MIB + 1))
        for forged in b"../../" + secret[6:].encode() + b"metadata/" + of_secret, b"copy", b"large", b"none", b"", b"\xff", b"x" * MIB:
            self.put(own + POINTER, forged)
            assert user.status("GET", table("own")) == user.status("POST", table("own"), setting(a="1")) == 400, forged[:50]
        assert [bool(it["problem"]) for it in self.cluster.command("table", "list", self.name)["items"]] == [True, False]
        self.put(own + POINTER, pointer)

        def with_entries(**entries):
            return index | {"namespaces": {"sales": {"entries": entries}}}

        entries = index["namespaces"]["sales"]["entries"]
        self.put("~catalog", with_entries(own=entries["secret"]))
        assert {user.status(method, table("own") + "?purgeRequested=true") for method in ("GET", "DELETE")} == {403}
        for forged in [
            b"", b"[" * MIB, b" " * (4 * MIB + 1), index | {"bucket": "source"},
            with_entries(own=entries["own"] | {"location": f"{own}../x"}), with_entries(own=entries["own"], twin=entries["own"]),
        ]:
            self.put("~catalog", forged)
            assert user.status("GET", table("own")) == 400
        self.put("~catalog", index)
        assert user.names() == ["own"] and all(node.is_running() for node in self.cluster.nodes)


def test_a_secret_from_another_machine_needs_tls(plinth, monkeypatch):
    monkeypatch.setenv("PLINTH__GATEWAY__TRUSTED_PROXIES", '["127.0.0.1"]')
    with Cluster(plinth, single=True) as cluster:
        basic = base64.b64encode(f"{cluster.access_key}:{cluster.secret_key}".encode()).decode()

        def sign_in(scheme):
            headers = {"Authorization": f"Basic {basic}", "X-Forwarded-For": "192.0.2.7", "X-Forwarded-Proto": scheme}
            return send(cluster.endpoint, "POST", "oauth/tokens", b"grant_type=client_credentials", headers)

        status, refusal = sign_in("http")
        assert status == 400 and "needs TLS" in str(refusal)
        assert sign_in("https")[0] == 200


@pytest.mark.alone
class TestManyTables(WithWarehouse):
    client = "a full warehouse"

    def test_a_load_and_a_commit_take_as_long_with_10000_tables_as_with_10(self):
        full = Catalog(self.endpoint, self.owner.bucket(f"{self.name}-full", {}), self.owner.key)
        full.begin()
        for catalog, count in (self.catalog, 10), (full, 10_000):
            catalog.create("t")
            where = {"Bucket": catalog.bucket, "Key": "~catalog"}
            index = json.load(self.owner.s3.get_object(**where)["Body"])
            for other in (str(uuid.uuid4()) for _ in range(count - 1)):
                index["namespaces"]["sales"]["entries"][other] = {"kind": "table", "uuid": other, "location": f"sales/t-{other}"}
            self.owner.s3.put_object(Body=json.dumps(index).encode(), **where)
            assert len(catalog.names()) == count
        assert full.status("POST", table(), {"name": "more", "schema": SCHEMA}) == 400
        for method, body in ("GET", None), ("POST", setting(a="1")):
            times = {self.catalog: [], full: []}
            for catalog in [self.catalog, full] * 200:
                began = time.perf_counter()
                catalog.ok(method, table("t"), body)
                times[catalog].append(time.perf_counter() - began)
            few, many = map(statistics.median, times.values())
            print(f"{method}: {few * 1000:.2f} ms with 10 tables, {many * 1000:.2f} ms with 10,000")
            assert many <= 1.2 * few
