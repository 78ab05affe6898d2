"""The admin API without a browser: its description against the server, services, the socket, and the log."""

import hashlib
import json
import pathlib
import re
import socket
import ssl
import subprocess
import urllib.parse

import httpx
import jsonschema
import pytest

from answers import told
from catalogs import Catalog
from cluster import Cluster
from consoles import PASSWORD, SMALL, disk_state, done, s3_of
from manual import DOCS, topic
from polling import until
from proxies import certificates

DESCRIPTION = pathlib.Path(__file__).parents[2] / "docs/admin-api.json"


def references(value):
    if isinstance(value, dict):
        yield from [value["$ref"]] if "$ref" in value else []
        value = list(value.values())
    for inner in value if isinstance(value, list) else []:
        yield from references(inner)


class Described:
    """A client that knows only the served description, and checks requests and answers against it."""

    def __init__(self, console):
        self.url, self.client, self.succeeded = console.url, console.client(), set()
        self.description = done(self.client.get("/openapi.json"))
        self.operations = {
            operation["operationId"]: (method, path, operation)
            for path, methods in self.description["paths"].items()
            for method, operation in methods.items()
        }

    def check(self, value, described):
        schema = {**described["content"]["application/json"]["schema"], "components": self.description["components"]}
        assert list(told(jsonschema.Draft202012Validator(schema).iter_errors(value))) == [], value

    def send(self, name, /, **given):
        method, path, operation = self.operations[name]
        path = re.sub(r"\{(\w+)\}", lambda found: urllib.parse.quote(given.pop(found[1]), safe=""), path)
        if method == "post":
            self.check(given, operation["requestBody"])
        else:
            assert set(given) <= {parameter["name"] for parameter in operation["parameters"]}
        answer = self.client.request(method, self.url + path, **{"json" if method == "post" else "params": given})
        described = operation["responses"].get(str(answer.status_code), operation["responses"]["default"])
        self.check(answer.json(), described)
        assert all(header in answer.headers for header in described.get("headers", []))
        return answer

    def __call__(self, name, /, **given):
        answer = done(self.send(name, **given))
        self.succeeded.add(name)
        if answer.get("token"):
            self.client.headers["authorization"] = f"Bearer {answer['token']}"
        return answer


def signed_by(folder, name):
    """Another certificate, with its key, of the authority that `certificates` has made in a folder."""
    file = folder / f"{name}.pem"
    made = subprocess.run(
        ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-subj", f"/CN={name}",
         "-addext", "basicConstraints=CA:FALSE", "-CA", "authority.pem", "-CAkey", "authority-key.pem", "-keyout", "-"],
        cwd=folder, check=True, capture_output=True, text=True,
    )
    file.write_text(made.stdout)
    return file


def fingerprint(file):
    pem = re.search("-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----", file.read_text(), re.DOTALL)[0]
    return hashlib.sha256(ssl.PEM_cert_to_DER_cert(pem)).hexdigest()


class TestApi:
    client = "admin API"

    @pytest.fixture(scope="class")
    @classmethod
    def cluster(cls, plinth):
        with Cluster(plinth, **SMALL) as cluster:
            yield cluster

    def test_the_served_description_is_the_documented_one(self, plinth, console):
        served = done(console.start().client().get("/openapi.json"))
        assert served == json.loads(subprocess.run([plinth, "console", "openapi"], check=True, capture_output=True).stdout)
        for reference in references(served):
            target = served
            for part in reference.removeprefix("#/").split("/"):
                target = target[part]
            assert isinstance(target, dict), reference
        assert served == json.loads(DESCRIPTION.read_text()), "plinth console openapi >docs/admin-api.json"

    def test_the_documented_settings_are_valid(self, console):
        text = topic("console.md") + "".join((DOCS / "reference" / page).read_text() for page in ("console-sign-in.md", "admin-api.md"))
        samples = re.findall("```toml\n(.*?)```", text, re.DOTALL)
        directories = [sample for sample in samples if sample.startswith("[ldap]")]
        assert (len(samples), len(directories)) == (6, 2)
        # Keys of no section must come first.
        others = sorted((sample for sample in samples if sample not in directories), key=lambda sample: sample.startswith("["))
        start = console.config.read_text() + "".join(others)
        for number, directory in enumerate(directories):
            console.config.write_text(start + directory)
            for source in ("ldap", "oidc"):
                console.add(f"{source}{number}", f"--{source}")

    def test_a_folder_that_is_not_the_users_own_is_refused_without_advice_to_remove_it(self, cluster, console):
        console.add("mai", "--role", "administrator")
        (console.folder / "data").chmod(0o755)
        code, answer = cluster.offline("console", "user", "list", "--config", console.config)
        assert code != 0 and "runuser -u plinth" in str(answer) and "remove" not in str(answer), answer

    def test_each_operation_refuses_no_session_and_a_lower_role(self, console):
        api = Described(console.start())
        ranks = [None, "technical", "operator", "administrator"]
        for role, status in [(None, 401), ("technical", 403), ("operator", 403)]:
            client = console.session(role, role)[1] if role else api.client
            for name, (method, path, operation) in api.operations.items():
                if ranks.index(operation["x-role"]) > ranks.index(role):
                    answer = client.request(method, console.url + re.sub(r"\{\w+\}", "any", path), json={})
                    assert answer.status_code == status, (role, name)
                    api.check(answer.json(), operation["responses"]["default"])

    def test_a_service_is_known_by_its_certificate(self, console, tmp_path):
        (tmp_path / "foreign").mkdir()
        (authority, _), (_, foreign) = certificates(tmp_path), certificates(tmp_path / "foreign")
        named, unnamed = signed_by(tmp_path, "named"), signed_by(tmp_path, "unnamed")
        services = [{"name": file.stem, "sha256": fingerprint(file), "role": "technical"} for file in (named, foreign)]
        client = console.start(client_ca=authority, service=services).client(named)
        assert done(client.get("/session"))["name"] == "service/named"
        assert done(client.get("/status"))["kind"] == "Status"
        assert client.get("/accounts").status_code == 403
        assert "<h1>Sign in</h1>" in client.get(f"{console.url}/").text
        assert [console.client(file).get("/status").status_code for file in (unnamed, None)] == [401, 401]
        with pytest.raises(httpx.TransportError):
            console.client(foreign).get("/status")

    def test_a_slow_peer_is_cut_and_old_tls_is_refused(self, console):
        def connect():
            return console.enter_context(socket.create_connection(("127.0.0.1", console.port), timeout=90))

        console.start()
        in_handshake, in_head = connect(), console.enter_context(console.trust().wrap_socket(connect(), server_hostname="127.0.0.1"))
        in_handshake.sendall(b"\x16\x03\x01\x02\x00\x01")
        in_head.sendall(b"GET / HTTP/1.1\r\n")
        assert console.client().get("/status").status_code == 401
        old = console.trust()
        old.maximum_version = ssl.TLSVersion.TLSv1_2
        with pytest.raises(ssl.SSLError):
            old.wrap_socket(connect(), server_hostname="127.0.0.1")
        assert in_handshake.recv(100) == b""
        assert in_head.recv(100)[:12] in (b"", b"HTTP/1.1 408")

    def test_a_form_of_another_origin_is_refused(self, console):
        (_, token), client = console.start().cookie(), console.client()
        cookie = f"__Host-session={token}"
        for origin in (None, "null", "https://127.0.0.1", console.url):
            headers = {"cookie": cookie} | ({"origin": origin} if origin else {})
            answer = client.post(f"{console.url}/do/create_account", data={"name": "by-a-form"}, headers=headers)
            assert answer.status_code == (303 if origin == console.url else 403), origin
            assert answer.headers["content-security-policy"].startswith("default-src 'none'")
        for headers in ({"cookie": cookie}, {"authorization": f"Bearer {token}"}):
            assert client.get("/status", headers=headers).status_code == 401

    def test_the_log_has_a_line_for_each_request_and_no_secret(self, cluster, console):
        user, client = console.start(s3=console.s3_settings()).session()
        before, code = len(console.lines("admin_request")), user.code()
        for _ in range(20):
            done(client.get("/session"))
        done(client.post("/session/proof", json={"code": code}))
        done(client.post("/accounts/logged", json={"description": 'two\n{"event": "lines"}'}))
        key = done(client.post("/keys", json={"account": "logged", "confirm": "logged"}))
        link = done(client.post("/buckets/any/links", json={"key": "a", "method": "GET"}))["url"]
        assert client.get("/nodes/s99").status_code == 404
        for _ in range(8):
            assert client.post("/session", json={"name": "typed-in-the-wrong-field", "password": "x", "code": "0"}).status_code == 403
        lines = console.lines("admin_request")[before:]
        wanted = [(name, "done") for name in ["show_session"] * 20 + ["prove", "create_account", "create_key", "sign_link"]]
        assert [(line["operation"], line["result"]) for line in lines] == [*wanted, ("node", "E1004")]
        assert {(line["user"], line["source"]) for line in lines} == {("mai", "127.0.0.1")}
        assert len(console.lines("admin_sign_in_refused")) == 8
        log, token = console.log.read_text(), client.headers["authorization"].removeprefix("Bearer ")
        for secret in (PASSWORD, user.factor, token, key["secret_key"], cluster.secret_key, link[-64:], "typed-in-the-wrong-field"):
            assert secret not in log
        assert not re.search(rf'"{code}\\?"', log)

    def manage_an_account(self, api, account):
        own = {"account": account}
        document = json.dumps({"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "s3:*", "Resource": "*"}]})
        for name in ("create_user", "disable_user", "enable_user"):
            api(name, name="user", **own)
        api("create_group", name="group", **own)
        arn = api("create_policy", name="policy", document=document, **own)["arn"]
        api("update_policy", name="policy", document=document, confirm="policy", **own)
        assert api("policy", name=arn, **own)["version"] == 2
        for name in ("add_member", "remove_member"):
            api(name, name="group", user="user", **own)
        for kind in ("user", "group"):
            assert api(f"attach_to_{kind}", name="policy", **{kind: kind}, **own)["policies"] == [arn]
            assert api(f"detach_from_{kind}", name="policy", **{kind: kind}, **own)["policies"] == []
        for kind, plural in [("user", "users"), ("group", "groups"), ("policy", "policies")]:
            assert api(plural, **own)["items"][0]["name"] == kind
            api(f"delete_{kind}", name=kind, confirm=kind, **own)
        api("set_quota", bytes="1GiB", requests_per_second="5", **own)
        assert api("quotas")["items"][0]["bytes_max"] == api("quota", **own)["bytes_max"] == 1 << 30
        api("suspend_account", name=account, confirm=account)
        api("resume_account", name=account)
        api("delete_account", name=account, confirm=account)
        api("proposals")

    def manage_a_bucket(self, api, cluster):
        own = {"bucket": "managed"}
        api("use_key", access_key=cluster.access_key, secret_key=cluster.secret_key)
        api("create_bucket", **own)
        assert [it["name"] for it in api("own_buckets", contains="manag")["items"]] == ["managed"]
        api("set_versioning", status="Enabled", **own)
        api("set_bucket_policy", document="", confirm="managed", **own)
        api("add_rule", rule="old", noncurrent_days="5", confirm="managed", **own)
        assert [it["rule"] for it in api("bucket_settings", **own)["lifecycle"]] == ["old"]
        api("remove_rule", rule="old", **own)
        api("delete_object", key="a b", confirm="managed", **own)
        [marker] = api("versions", **own)["items"]
        api("delete_object", key=marker["key"], version=marker["version"], confirm="managed", **own)
        api("delete_bucket", confirm="managed", **own)

    def serve_an_agency(self, api):
        own = {"name": "own"}
        api("create_own_user", **own)
        api("set_own_user_status", status="Inactive", **own)
        assert [it["status"] for it in api("own_users", contains="own")["items"]] == ["Inactive"]
        policy = api("own_user", **own)["attachable"][0]["arn"]
        api("attach_own_policy", policy=policy, **own)
        key = api("create_own_key", confirm="own", **own)["access_key"]
        api("set_own_key_status", id=key, status="Inactive", **own)
        user = api("own_user", **own)
        assert ([it["status"] for it in user["keys"]], [it["arn"] for it in user["policies"]]) == (["Inactive"], [policy])
        api("delete_own_key", id=key, confirm="own", **own)
        api("detach_own_policy", policy=policy, **own)
        api("delete_own_user", confirm="own", **own)
        assert api("own_audit", action="CreateUser")["items"]

        bucket = {"bucket": "described"}
        share = api("ask_share", prefix="", to="any", purpose="a", legal_basis="b", until="2999-01-01", **bucket)
        label = api("ask_label", agency="Office", personal="yes", **{"class": "important"}, **bucket)
        erasure = api("ask_erasure", key="object", reason="asked", **bucket)
        api("decline_request", id=str(share["id"]), reason="no")
        api("grant_request", id=str(label["id"]), confirm="described", **bucket)
        assert api("labels", contains="described")["items"][0]["class"] == "important"
        for name in ("requests", "own_requests"):
            assert [it["state"] for it in api(name)["items"]] == ["OPEN", "GRANTED", "DECLINED"]
        assert api("withdraw_request", id=str(erasure["id"]))["state"] == "WITHDRAWN"
        assert api("start_erasure", key="object", reason="asked", confirm="described", **bucket)["keys"] == ["object"]
        assert len(api("compliance")["items"]) == 60

    def test_every_operation_answers_as_described(self, cluster, console):
        api, user = Described(console.start(s3=console.s3_settings())), console.add("mai", "--role", "administrator")
        api("sign_in", name="mai", password=user.password, code=user.code())
        api("change_password", password=user.password, new_password=PASSWORD)
        s3 = s3_of(cluster)
        s3.make_bucket("described")
        for key in ("object", "folder/object"):
            s3.put("described", key, b"bytes")
        for name in ("show_session", "status", "alerts", "capacity", "traffic", "disks", "pools", "shards", "jobs", "buckets", "accounts"):
            api(name)
        api("site")
        assert [node["name"] for node in api("nodes", contains="s", offset=1, limit=2)["items"]] == ["s2", "s3"]
        api("explain", code="E1003")
        for name in ("node", "drives", "stop_check", "cordon", "uncordon"):
            api(name, name="s1")
        api("disk", name="s1/d0")
        api("pause_job", job="repair", reason="a test")
        api("resume_job", job="repair")
        assert api("objects", bucket="described")["folders"] == ["folder/"]
        assert api("object", bucket="described", key="object")["bytes"] == 5
        assert api("preview", bucket="described", key="object")["text"] == "bytes"
        assert not api("tables", bucket="described")["warehouse"]
        s3.make_bucket("lake")
        catalog = Catalog(cluster.endpoint, "lake", (cluster.access_key, cluster.secret_key))
        catalog.begin()
        catalog.create("orders")
        assert [it["name"] for it in api("table", bucket="lake", name="sales.orders")["columns"]] == ["id"]
        api("snapshots")
        api("sign_link", bucket="described", key="object", method="GET")
        api("sign_form", bucket="described", prefix="folder/")

        api("create_account", name="described")
        api("set_label", bucket="described", agency="Office", personal="no", **{"class": "internal"})
        made = api("create_share", bucket="described", prefix="folder/", to="described", purpose="a", legal_basis="b", until="1d")
        assert api("end_share", id=made["id"], confirm=made["id"])["state"] == "ENDED"
        for name in ("labels", "shares", "own_shares", "publications", "usage", "own_usage"):
            api(name)
        key = api("create_key", account="described", confirm="described")["access_key"]
        api("keys", account="described")
        api("disable_key", id=key)
        api("enable_key", id=key)
        api("revoke_key", id=key, confirm=key)
        self.manage_an_account(api, "described")
        self.manage_a_bucket(api, cluster)
        self.serve_an_agency(api)

        plan = api("make_plan", drain="s5", rebalance=False)["plan"]
        api("plan", plan=plan)
        api("apply_plan", plan=plan, confirm=plan)
        api("plans")
        assert "mai (console)" in json.dumps(api("changes"))
        cluster.node("s4").stop()
        until(lambda: disk_state(cluster, "s4/d0") == "NODE DOWN", "s4 is down")
        api("prove", code=user.code())
        api("replace_disk", name="s4/d0", confirm="s4/d0")
        assert api("audit", actor="operator/mai", action="ApplyPlan")["items"]
        api("sign_out")
        assert api.send("status").status_code == 401
        # These need a cluster with operators, which test_operators.py has.
        assert api.succeeded == set(api.operations) - {"certify", "reject_proposal"}

    # The last one: the nodes stay down.
    def test_people_sign_in_while_the_cluster_has_no_majority(self, cluster, console):
        for name in ("m1", "m2"):
            cluster.node(name).kill()
        _, client = console.start().session("technical")

        def is_told():
            answer = client.get("/status")
            return answer.status_code == 200 and not answer.json()["authoritative"]

        until(is_told, "the status says that no majority confirms it")
