"""Each kind of credential against each way of withdrawing it: the table of docs/operations/operators.md."""

import shutil
import subprocess
import time

import boto3
import httpx
import pytest

from agencies import client_of, status_of
from cluster import Cluster
from consoles import Console, done, s3_of
from people import add, approved, attempt, by, enforce_roles, records
from polling import until, watch
from test_released import set_clock

CERTIFICATE, LINKS = {"command line"}, {"link", "form"}
SESSIONS = {"admin API", "page", "console's key"}
ACCOUNT = LINKS | SESSIONS
ALL = CERTIFICATE | ACCOUNT
ROLE = "account-administrator"


def lay_out(cluster, tmp_path):
    console = Console(cluster, tmp_path)
    s3_of(cluster).make_bucket("lake")
    s3_of(cluster).put("lake", "a", b"p")
    cluster.command("access", "add", "console", "--role", "console", "--dir", console.folder / "profile")
    return console


def refused(uses):
    return {name for name, use in uses.items() if use() not in (0, 200, 303)}


def assert_ends(uses, withdraw, wanted):
    assert refused(uses) == set()
    withdraw()
    watch(lambda: refused(uses), lambda it: it == wanted, f"exactly {wanted} end", 5)


def uses_of(console, person, signs_in=False):
    user, api = console.session("administrator", "mai")
    browser, s3 = console.client(), console.enter_context(httpx.Client(trust_env=False))
    browser.post(
        f"{console.url}/do/sign_in", data={"name": "mai", "password": user.password, "code": user.code()}, headers={"origin": console.url}
    )
    if signs_in:
        until(lambda: time.time() // 30 >= user.last_step, "a third one-time code")
        login = [person.plinth, "--profile", person.profile, "login", "mai", "--console", console.url, "--ca", console.authority]
        subprocess.run(login, input=f"{user.password}\n{user.code()}\n", text=True, check=True)
    link, form = done(api.post("/buckets/lake/links", json={"key": "a", "method": "GET"})), done(api.post("/buckets/lake/forms", json={}))
    # A new certificate goes into her folder, and she keeps the old one.
    kept = by(person, shutil.copytree(person.folder / "people/mai", person.folder / "people/kept") / "profile.toml")
    return {
        "command line": lambda: attempt(kept, "account", "list")[0],
        "admin API": lambda: api.get("/accounts").status_code,
        "page": lambda: "/accounts/root" not in browser.get(f"{console.url}/accounts").text,
        "console's key": lambda: api.get("/buckets/lake/objects").status_code,
        "link": lambda: s3.get(link["url"]).status_code,
        "form": lambda: s3.post(form["url"], data=form["fields"], files={"file": ("b", b"p")}).status_code,
    }


WAYS = {"revoke": ALL, "narrower": ALL, "new key": CERTIFICATE, "serial": CERTIFICATE, "remove": ACCOUNT, "reset": ACCOUNT}


@pytest.mark.parametrize(("way", "signs_in"), [*((way, it) for way in WAYS for it in (False, True)), ("second factor", False)])
def test_the_credentials_of_an_operator(plinth, tmp_path, way, signs_in):
    with Cluster(plinth, single=True) as cluster, lay_out(cluster, tmp_path) as console:
        login = ["--with-login"] * signs_in
        mai, (an, binh) = add(cluster, "mai", ROLE, *login), enforce_roles(cluster).values()

        def again(role, folder, *options):
            approved(an, binh, "access", "add", "mai", "--role", role, "--dir", cluster.folder / "people" / folder, *options)

        def revoke_serial():
            [serial] = [it["serial"] for it in an.command("cert", "list")["items"] if "mai" in it["owner"]]
            an.command("cert", "revoke", serial)

        withdraw = {
            "revoke": lambda: an.command("access", "revoke", "mai"),
            "narrower": lambda: again("operator", "mai", *login),
            "new key": lambda: again(ROLE, "new", *login),
            "second factor": lambda: again(ROLE, "mai", "--with-login"),
            "serial": revoke_serial,
        }.get(way, lambda: console.user(way, "mai"))
        assert_ends(uses_of(console.start(s3=console.s3_settings()), mai, signs_in), withdraw, WAYS.get(way, CERTIFICATE))
        found = {(it["action"], it["resource"]) for it in records(an, actor="operator/mai", account="root", outcome="done")}
        assert found >= {("GetObject", "lake/a"), ("PostObject", "lake/b"), ("ListObjectsV2", "lake")}


def test_a_new_account_of_the_same_name_gets_links_and_revives_none(plinth, tmp_path):
    with Cluster(plinth, single=True) as cluster, lay_out(cluster, tmp_path) as console:
        console.start(s3=console.s3_settings())

        def link_of(api):
            return done(api.post("/buckets/lake/links", json={"key": "a", "method": "GET"}))["url"]

        def status(link):
            return httpx.get(link, trust_env=False).status_code

        old, others = (link_of(console.session("administrator", name)[1]) for name in ("mai", "nam"))
        console.user("remove", "mai")
        _, api = console.session("administrator", "mai")
        until(lambda: [status(it) for it in (old, others, link_of(api))] == [403, 200, 200], "only her old link ends", 5)


def test_the_credentials_of_an_operator_whose_term_ends(plinth, tmp_path, monkeypatch):
    with monkeypatch.context() as past:
        offset = set_clock(int(time.time()) - 86_400 + 25, tmp_path, past)
        with Cluster(plinth, single=True) as cluster:
            mai, ends = add(cluster, "mai", ROLE, "--days", 1), time.time() + offset + 86_400
            past.undo()
            cluster.start(cluster.stop_all())
            with lay_out(cluster, tmp_path) as console:
                enforce_roles(cluster)
                assert_ends(
                    uses_of(console.start(s3=console.s3_settings()), mai), lambda: until(lambda: time.time() > ends, "her term ends"), ALL
                )


@pytest.mark.parametrize("words", [
    "key revoke KEY", "key disable KEY", "user disable lan", "account suspend root", "policy detach AmazonS3FullAccess --user lan",
    "user revoke-sessions lan", "account revoke-sessions root",
])
def test_the_credentials_of_a_user(plinth, tmp_path, words):
    with Cluster(plinth, single=True) as cluster, lay_out(cluster, tmp_path) as console:
        cluster.command("user", "create", "lan")
        cluster.command("policy", "attach", "AmazonS3FullAccess", "--user", "lan")
        made = cluster.command("key", "create", "--user", "lan")
        key, where = {name: made[name] for name in ("access_key", "secret_key")}, {"Bucket": "lake", "Key": "a"}

        def client(service, *credentials):
            return boto3.Session(*credentials, region_name="us-east-1").client(service, endpoint_url=cluster.endpoint)

        token = client("sts", *key.values()).get_session_token()["Credentials"]
        s3, session = (
            client_of(cluster, tuple(key.values())),
            client("s3", token["AccessKeyId"], token["SecretAccessKey"], token["SessionToken"]),
        )
        link, (_, api) = s3.generate_presigned_url("get_object", where), console.start(s3=console.s3_settings()).session("agency", "lan")
        done(api.post("/session/key", json=key))
        uses = {
            "key": lambda: status_of(s3.get_object, **where),
            "link": lambda: httpx.get(link, trust_env=False).status_code,
            "session": lambda: status_of(session.get_object, **where),
            "console": lambda: api.get("/buckets/lake/objects").status_code,
        }
        assert_ends(
            uses,
            lambda: cluster.command(*words.replace("KEY", key["access_key"]).split()),
            {"session"} if "sessions" in words else set(uses),
        )
        assert records(cluster, actor="console/lan", resource="lake")
