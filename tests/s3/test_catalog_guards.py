"""What the catalog does about locations, names, clocks, quotas and many clients at once."""

import base64
import concurrent.futures
import gzip
import http.client
import json
import time
import urllib.parse
import uuid

from agencies import Agency, client_of, status_of
from catalogs import SCHEMA, VENDED, Catalog, append_of, ask_token, send, table
from people import records
from polling import let_pass, until
from table_commands import run
from test_catalog import POINTER, WithWarehouse, ids, rows, setting

TERMS = ["--purpose", "Checks", "--legal-basis", "Law 1", "--until", "30d"]
HOUR_MS = 3_600_000


def first_commit(metadata):
    """The commit with which clients end the staged creation of a table."""
    updates = [
        {"action": "assign-uuid", "uuid": metadata["table-uuid"]},
        {"action": "add-schema", "schema": metadata["schemas"][0]},
        {"action": "set-current-schema", "schema-id": -1},
        {"action": "add-spec", "spec": {"fields": []}},
        {"action": "set-default-spec", "spec-id": -1},
        {"action": "add-sort-order", "sort-order": {"fields": []}},
        {"action": "set-default-sort-order", "sort-order-id": -1},
        {"action": "set-location", "location": metadata["location"]},
        {"action": "set-properties", "updates": metadata["properties"]},
    ]
    return {"requirements": [{"type": "assert-create"}], "updates": updates}


class WithDuckDb(WithWarehouse):
    def duckdb(self, sql):
        printed = self.cluster.command("connect", "duckdb", "--warehouse", self.name, "--endpoint", self.endpoint)["text"]
        program = f"{self.tools}/../debug/duckdb"
        return self.program(program, "-csv", "-noheader", "-c", printed + sql, more=self.variables).splitlines()[-1]


class TestLocations(WithDuckDb):
    client = "locations of tables"

    def url(self, path):
        return f"s3://{self.name}/{path}"

    def test_a_folder_that_held_objects_is_never_purged_cleaned_or_shared(self):
        tax = Agency(self.cluster, f"{self.name}-tax")
        staged = self.catalog.create("other", **{"stage-create": True})

        def claim(folder):
            return staged | {"location": self.url(folder), "table-uuid": folder.split("/")[1]}

        def register(catalog, name, folder):
            key = f"{folder}/metadata/forged.metadata.json"
            self.put(key, claim(folder))
            catalog.ok("POST", "namespaces/sales/register", {"name": name, "metadata-location": self.url(key)})

        writer, reader = self.user("s3:PutObject", "")[1], self.user(["s3:PutObject", "s3:GetObject"], "")[1]
        for name, file, make in [
            ("created", "scan", lambda name, folder: writer.create(name, location=self.url(folder))),
            ("staged", "scan", lambda name, folder: writer.ok("POST", table(name), first_commit(claim(folder)))),
            ("registered", "scan", lambda name, folder: register(self.catalog, name, folder)),
            ("shaped", "data/scan", lambda name, folder: register(reader, name, folder)),
            ("denied", "data/hr/scan", lambda name, folder: register(self.user("s3:*", "", "*/hr/")[1], name, folder)),
        ]:
            folder = f"dossiers/{uuid.uuid4()}"
            self.put(f"{folder}/{file}", b"secret")
            make(name, folder)
            assert self.catalog.load(name)["location"] == self.url(folder)
            assert self.catalog.status("DELETE", table(name) + "?purgeRequested=true") == 400, name
            self.cluster.command("share", "create", self.name, "--table", f"sales.{name}", "--to", tax.name, *TERMS, wanted=2)
            self.cluster.command("table", "clean", self.name, f"sales.{name}", "--confirm", self.name, wanted=6)
        cleaned = self.cluster.command("table", "clean", self.name, "--older-than", "0s", "--confirm", self.name)
        assert [it["state"] for it in cleaned["items"]] == ["SKIPPED"] * 5
        assert sum(key.endswith("scan") for key in self.objects("dossiers/")) == 5

    def test_a_folder_that_release_0_4_0_let_a_table_claim_is_not_purged_or_cleaned_either(self):
        folder = self.folder_of(self.catalog.create("t"))
        self.put(folder + "report.csv", b"secret")
        let_pass(1, "S3's times are whole seconds")
        for key in self.objects(folder + "metadata/"):
            self.put(key, self.get(key))
        assert self.catalog.status("DELETE", table("t") + "?purgeRequested=true") == 400
        self.cluster.command("table", "clean", self.name, "sales.t", "--older-than", "0s", "--confirm", self.name, wanted=6)
        assert self.get(folder + "report.csv") == b"secret"

    def test_a_purge_that_may_not_delete_everything_keeps_the_name(self):
        self.put(self.folder_of(self.catalog.create("t")) + "data/a", b"a")
        assert self.user("s3:*", "", "*/data/")[1].status("DELETE", table("t") + "?purgeRequested=true") == 403
        self.catalog.ok("POST", table("t"), setting(**{"gc.enabled": "false"}))
        assert self.catalog.status("DELETE", table("t") + "?purgeRequested=true") == 400 and self.catalog.names() == ["t"]

    def test_a_namespace_moves_only_for_one_who_may_write_at_both_ends(self):
        for levels in ["sales", "secret"], ["dân"]:
            self.catalog.ok("POST", "namespaces", {"namespace": levels})
        moved = {"updates": {"location": self.url("sales/x")}}
        assert self.user("s3:*", "sales/", "sales/secret/")[1].status("POST", "namespaces/sales/properties", moved) == 403
        (_, denied), (_, allowed) = self.user("s3:*", "", "d!C3!A2n/"), self.user("s3:*", "d!C3!A2n/")
        for path, request, wanted in [
            ("namespaces/d%C3%A2n/properties", {"removals": ["location"]}, 403),
            ("namespaces/d%C3%A2n/properties", {"updates": {"a": "1"}}, 200),
            ("namespaces", {"namespace": ["dân", "y"]}, 200),
        ]:
            assert [it.status("POST", path, request) for it in (denied, allowed)] == [403, wanted], request

    def test_a_staged_table_owns_the_folder_that_was_empty_at_its_staging(self):
        staged = self.catalog.create("t", location=self.url(f"sales/t-{uuid.uuid4().hex}"), **{"stage-create": True})
        self.put(self.folder_of(staged) + "data/a", b"a")
        made = self.catalog.ok("POST", table("t"), first_commit(staged))["metadata"]
        assert made["table-uuid"] == staged["table-uuid"] and made["properties"] == {"write.parquet.compression-codec": "zstd"}
        self.duckdb("CREATE TABLE lake.sales.duck AS FROM range(5); SELECT 1")
        for name in "t", "duck":
            self.catalog.ok("DELETE", table(name) + "?purgeRequested=true")
        assert not self.objects("sales/")

    def test_the_location_of_a_dropped_table_is_used_again_but_not_that_of_a_table_without_a_catalog(self):
        lake = self.catalog.pyiceberg()
        for first in 0, 10:
            with lake.create_table_transaction("sales.t", rows(0, 1).schema, location=self.url("placed")) as staged:
                staged.append(rows(first, 2))
            assert ids(lake.load_table("sales.t")) == [first, first + 1]
            lake.drop_table("sales.t")
        assert self.catalog.create("t", location=self.url("placed"))["snapshots"] == []
        self.put(f"hadoop/{POINTER}", b"7")
        for is_staged in True, False:
            request = {"name": "h", "schema": SCHEMA, "location": self.url("hadoop"), "stage-create": is_staged}
            assert self.catalog.status("POST", table(), request) == 400
        assert self.get(f"hadoop/{POINTER}") == b"7"

    def test_new_tables_follow_their_namespaces_location_and_a_table_outside_it_is_flagged(self):
        pay = {"namespace": ["pay"], "properties": {"location": self.url("restricted/pay")}}
        assert self.catalog.status("POST", "namespaces", pay | {"properties": {"location": "s3://other/pay"}}) == 400
        assert self.user("s3:*", "pay/")[1].status("POST", "namespaces", pay) == 403
        self.catalog.ok("POST", "namespaces", pay)
        made = self.catalog.ok("POST", "namespaces/pay/tables", {"name": "t", "schema": SCHEMA})["metadata"]
        assert self.folder_of(made).startswith("restricted/pay/t-")
        self.catalog.create("x")
        names = {"source": {"namespace": ["sales"], "name": "x"}, "destination": {"namespace": ["pay"], "name": "x"}}
        self.catalog.ok("POST", "tables/rename", names)
        inside, outside = (it["warning"] for it in self.cluster.command("table", "list", self.name)["items"])
        assert inside is None and "restricted/pay/* do not cover it" in outside
        assert outside in run(self.cluster, "table", "check", self.name)[1]

    def test_duckdb_deletes_and_updates_rows_under_vietnamese_names(self):
        name = 'lake."dân_cư"."hộ khẩu"'
        self.duckdb(f'CREATE SCHEMA lake."dân_cư"; CREATE TABLE {name} AS SELECT range AS id FROM range(5); SELECT 1')
        assert self.duckdb(f"DELETE FROM {name} WHERE id = 1; UPDATE {name} SET id = 40 WHERE id = 4; SELECT sum(id) FROM {name}") == "45"
        assert self.cluster.command("table", "check", self.name, "dân_cư.hộ khẩu")["items"][0]["state"] == "WHOLE"

    def test_metadata_in_gzip_is_registered(self):
        made = self.catalog.create("t")
        self.catalog.ok("DELETE", table("t"))
        key = self.folder_of(made) + "metadata/00001-a.gz.metadata.json"
        self.put(key, gzip.compress(json.dumps(made).encode()))
        self.catalog.ok("POST", "namespaces/sales/register", {"name": "t", "metadata-location": self.url(key)})
        assert self.catalog.load("t") == made and self.catalog.status("POST", table("t"), setting(a="1")) == 200


class TestNames(WithWarehouse):
    client = "names in the catalog"

    def test_sixteen_clients_create_160_tables(self):
        def create(number):
            return self.catalog.status("POST", table(), {"name": f"t{number}", "schema": SCHEMA})

        with concurrent.futures.ThreadPoolExecutor(16) as pool:
            assert set(pool.map(create, range(160))) == {200}
        assert len(self.catalog.names()) == 160 and len(self.objects("sales/")) == 2 * 160

    def test_one_namespace_leaves_room_for_others_and_only_the_root_replaces_the_index(self):
        _, hog = self.user("s3:PutObject", "sandbox/")
        for number in range(100):
            status, answer = hog.call("POST", "namespaces", {"namespace": ["sandbox", str(number)], "properties": {"a": "\x01" * 16_000}})
            if status != 200:
                break
        assert "its share" in answer["error"]["message"]
        self.user("s3:*", "sales/")[1].create("t", properties={"a": "1"})

        own = {"Effect": "Deny", "Principal": "*", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{self.name}/secret"}
        self.owner.s3.put_bucket_policy(Bucket=self.name, Policy=json.dumps({"Version": "2012-10-17", "Statement": own}))
        assert all(self.cluster.command("table", "enable", self.name)["protected"] for _ in range(2))
        statements = json.loads(self.owner.s3.get_bucket_policy(Bucket=self.name)["Policy"])["Statement"]
        assert len(statements) == 2 and own in statements
        _, user = self.user("s3:*", "")
        s3, index = client_of(self.cluster, user.key), {"Bucket": self.name, "Key": "~catalog"}
        assert status_of(s3.put_object, Body=b"{}", **index) == status_of(s3.delete_object, **index) == 403
        assert status_of(s3.put_object_tagging, Tagging={"TagSet": [{"Key": "tmp", "Value": "1"}]}, **index) == 403
        user.create("u")
        self.put("~catalog", self.get("~catalog"))
        other = Catalog(self.endpoint, self.name, Agency(self.cluster, f"{self.name}-other").key)
        assert other.status("GET", table("none")) == 403

    def test_a_plus_sign_and_a_space_are_told_apart(self):
        plus, space = self.catalog.create("a+b"), self.catalog.create("c d")
        assert [self.catalog.load(it) for it in ("a+b", "a%2Bb", "c+d", "c%20d")] == [plus, plus, space, space]
        assert [self.catalog.status("POST", table(), {"name": it, "schema": SCHEMA}) for it in ("a b", "c+d")] == [400, 400]
        self.catalog.ok("POST", "namespaces", {"namespace": ["x+y"]})
        staged = self.catalog.ok("POST", "namespaces/x+y/tables", {"name": "e+f", "schema": SCHEMA, "stage-create": True})["metadata"]
        self.catalog.ok("POST", "namespaces/x+y/tables/e+f", first_commit(staged) | {"identifier": {"namespace": ["x+y"], "name": "e+f"}})
        self.catalog.ok("GET", "namespaces/x%2By/tables/e%2Bf")
        assert self.catalog.ok("GET", "namespaces/x+y")["namespace"] == ["x+y"]
        # Release 0.4.0 could create both.
        self.put("~catalog", self.get("~catalog").replace(b'"c d"', b'"a b"'))
        assert self.catalog.status("DELETE", table("a+b")) == 400 and self.catalog.names() == ["a b", "a+b"]

    def test_a_view_is_replaced_as_trino_does_it(self):
        version = {"version-id": 1, "timestamp-ms": 1, "schema-id": 0, "summary": {}, "default-namespace": [], "representations": []}
        view = self.catalog.ok("POST", "namespaces/sales/views", {"name": "v", "schema": SCHEMA, "view-version": version})["metadata"]
        moved = {"updates": [{"action": "set-location", "location": f"s3://{self.name}/sales/v-{uuid.uuid4().hex}"}]}
        assert self.catalog.ok("POST", "namespaces/sales/views/v", moved)["metadata"]["location"] == view["location"]


class TestCommits(WithDuckDb):
    client = "commits to the catalog"

    def test_a_fast_clock_is_refused_and_a_table_that_has_its_time_is_repaired(self):
        made = self.catalog.pyiceberg().create_table("sales.t", rows(0, 1).schema)
        for first in range(3):
            made.append(rows(first, 1))
        commit = append_of(self.catalog.load("t"), "s3://nowhere/list")
        commit["updates"][0]["snapshot"]["timestamp-ms"] += 7 * HOUR_MS
        assert self.catalog.status("POST", table("t"), commit) == 400

        # This is what release 0.4.0 made of such a second commit.
        stored, future_ms = self.catalog.load("t"), int(time.time() * 1000) + 7 * HOUR_MS
        stored["last-updated-ms"] = future_ms
        for entry in stored["snapshots"][1], *stored["snapshot-log"][1:], stored["metadata-log"][-1]:
            entry["timestamp-ms"] = future_ms
        self.put(self.catalog.key_of(made.metadata_location), stored)
        problem = self.cluster.command("table", "check", self.name, wanted=8)["items"][0]["problem"]
        words = problem.split("Run plinth ")[1].split()
        assert [self.cluster.command(*words)["repaired"] for _ in range(2)] == [True, False]
        self.cluster.command("table", "check", self.name)
        assert self.duckdb("INSERT INTO lake.sales.t VALUES (3); SELECT count(*) FROM lake.sales.t") == "4"
        self.catalog.ok("POST", "namespaces/sales/register", {"name": "t", "metadata-location": made.metadata_location, "overwrite": True})
        self.cluster.command("table", "check", self.name)

    def test_at_its_quota_a_warehouse_is_still_cleaned(self):
        lake = self.catalog.pyiceberg()
        for name in "sales.t", "sales.u":
            made = lake.create_table(name, rows(0, 1).schema)
            for first in range(3):
                made.append(rows(first, 1))
        self.cluster.command("quota", "set", "--bucket", self.name, "--objects", 1)
        until(lambda: self.catalog.status("POST", table("t"), setting(a="1")) == 403, "the quota holds")
        oldest = self.catalog.load("t")["snapshots"][0]["snapshot-id"]
        self.catalog.ok("POST", table("t"), {"updates": [{"action": "remove-snapshots", "snapshot-ids": [oldest]}]})
        assert self.catalog.status("POST", table("t"), {"updates": [{"action": "remove-snapshots", "snapshot-ids": [oldest]}]}) == 403
        self.cluster.command("table", "clean", self.name, "sales.t", "--keep-snapshots", 1, "--confirm", self.name)
        self.catalog.ok("DELETE", table("u") + "?purgeRequested=true")
        assert len(self.catalog.load("t")["snapshots"]) == 1 and not self.objects("sales/u-")

    def test_metadata_files_go_after_a_commit_if_the_table_says_so(self):
        properties = {"write.metadata.delete-after-commit.enabled": "true", "write.metadata.previous-versions-max": "2"}
        folder = self.folder_of(self.catalog.create("t", properties=properties))
        with concurrent.futures.ThreadPoolExecutor(4) as pool:
            list(pool.map(lambda number: (self.catalog.ok("POST", table("t"), setting(a=str(number))), self.catalog.load("t")), range(20)))
        assert len(self.objects(folder)) == 1 + 1 + 2

    def test_racing_writers_without_the_right_to_delete_leave_no_files(self):
        folder, (_, writer) = self.folder_of(self.catalog.create("t")), self.user(["s3:GetObject", "s3:PutObject"], "")
        with concurrent.futures.ThreadPoolExecutor(8) as pool:
            list(pool.map(lambda number: writer.ok("POST", table("t"), setting(a=str(number))), range(40)))
        assert len(self.objects(folder)) == 1 + 1 + 40


class TestCredentials(WithWarehouse):
    client = "credentials of the catalog"

    def test_a_tables_settings_name_the_endpoint_that_renews_its_credentials(self):
        self.catalog.ok("POST", "namespaces", {"namespace": ["hộ tịch", "a/b"]})
        made = self.catalog.ok("POST", "namespaces/h%E1%BB%99%20t%E1%BB%8Bch%1Fa%2Fb/tables", {"name": "t+1", "schema": SCHEMA}, VENDED)
        path = made["config"]["client.refresh-credentials-endpoint"].removeprefix(f"{self.endpoint}/_iceberg/v1/{self.name}/")
        (renewed,) = self.catalog.ok("GET", path)["storage-credentials"]
        assert renewed["config"]["s3.access-key-id"] != made["config"]["s3.access-key-id"]
        s3 = self.with_session(renewed["config"])
        assert status_of(s3.get_object, Bucket=self.name, Key=self.folder_of(made["metadata"]) + POINTER) == 200

    def test_the_trail_has_each_purged_file_and_the_key_behind_vended_credentials(self):
        key = self.folder_of(self.catalog.create("t")) + POINTER
        self.with_session(self.catalog.ok("GET", table("t"), headers=VENDED)["config"]).get_object(Bucket=self.name, Key=key)
        self.catalog.ok("DELETE", table("t") + "?purgeRequested=true")

        def actions():
            return {it["action"] for it in records(self.cluster, resource=f"{self.name}/{key}", actor=self.owner.key[0])}

        until(lambda: {"GetObject", "DeleteObject"} <= actions(), actions, 30)

    def test_the_sign_in_follows_rfc_6749(self):
        encoded = ":".join("".join(f"%{byte:02X}" for byte in part.encode()) for part in self.owner.key)
        basic = {"Authorization": "Basic " + base64.b64encode(encoded.encode()).decode()}
        assert send(self.endpoint, "POST", "oauth/tokens", b"grant_type=client_credentials", basic)[0] == 200
        assert ask_token(self.endpoint, grant_type="")[1]["error"] == "invalid_request"
        for method, path, body, scheme in [
            ("POST", "oauth/tokens", "grant_type=client_credentials&client_id=a&client_secret=b", "Basic"),
            ("GET", "config", None, "Bearer"),
        ]:
            connection = http.client.HTTPConnection(urllib.parse.urlsplit(self.endpoint).netloc, timeout=30)
            connection.request(method, f"/_iceberg/v1/{path}", body)
            answer = connection.getresponse()
            connection.close()
            assert (answer.status, answer.headers["Pragma"], answer.headers["WWW-Authenticate"].split()[0]) == (401, "no-cache", scheme)
