"""Who gets into the console: by its own passwords, by OpenLDAP, and by OpenID Connect."""

import functools
import hmac
import json
import urllib.parse

import httpx
import pytest

from cluster import Cluster
from consoles import PASSWORD, Console
from issuers import Documents, Key, Realms
from polling import until
from providers import LikeActiveDirectory, Person

PEOPLE = [Person("an", "of an", ("staff", "storage")), Person("binh", "of binh", ("staff",)), Person("chi", "of chi", ("sales",))]
REFUSAL = "the name, the password or the code is wrong, or there were too many tries"


class Flow(Documents):
    """Adds the code flow to an issuer that signs anything: the ID token is the code itself."""

    def do_GET(self):
        if not self.path.endswith("openid-configuration"):
            return super().do_GET()
        url = f"{self.server.url}/staff"
        self.answer(issuer=url, jwks_uri=f"{url}/keys", authorization_endpoint=f"{url}/begin", token_endpoint=f"{url}/token")

    def do_POST(self):
        form = urllib.parse.parse_qs(self.rfile.read(int(self.headers["content-length"])).decode())
        self.answer(id_token=form["code"][0])

    def answer(self, **document):
        body = json.dumps(document).encode()
        self.send_response(200)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def oidc_settings(console, issuer, authority, secret):
    return {
        "issuer": issuer, "algorithms": ["RS256"], "ca_certificate": authority, "client_id": "plinth",
        "client_secret_file": console.secret_file(secret), "roles": {"technical": ["staff"], "administrator": ["storage"]},
    }


class TestSignIn:
    client = "sign-in"

    @pytest.fixture(scope="class")
    @classmethod
    def cluster(cls, plinth):
        with Cluster(plinth, single=True) as cluster:
            yield cluster

    def test_the_first_one_takes_a_password_and_a_code_and_ends_with_a_new_password(self, console, tab):
        user = console.start().add("mai", "--role", "administrator")
        tab.go("/nodes")
        assert (tab.title, tab.sections) == ("Sign in", [])
        tab.look("sign-in")
        assert tab.sign_in("Mai", user.password, user.code()) == 200
        tab.go("/accounts")
        assert (tab.title, tab.sections) == ("Choose a new password", [])
        assert tab.submit("Change", {"Present password": user.password, "New password": "My-Password-2026"}) == 400
        tab.look("new-password")
        tab.press("Change", {"Present password": user.password, "New password": PASSWORD})
        assert tab.title == "Overview"
        [cookie] = [cookie for cookie in tab.page.context.cookies() if cookie["name"] == "__Host-session"]
        assert (cookie["secure"], cookie["httpOnly"], cookie["sameSite"]) == (True, True, "Strict")
        tab.press("Sign out")
        tab.set_cookie("session", cookie["value"])
        tab.go("/")
        code = user.code()
        assert tab.sign_in("mai", user.password, code) == 403
        assert tab.sign_in("mai", PASSWORD, code) == 200
        assert tab.title == "Overview"
        console.user("remove", "mai")
        tab.go("/")
        assert tab.title == "Sign in"

    def test_a_wrong_or_used_code_is_refused_as_a_wrong_name_is(self, console, tab):
        user, _ = console.start().session()
        tab.go("/")
        for name, code in [("mai", user.wrong_code()), ("mai", user.code_of(user.last_step)), ("nobody", user.wrong_code())]:
            assert tab.sign_in(name, PASSWORD, code) == 403
            assert REFUSAL in tab.page.get_by_role("alert").inner_text()
        tab.look("sign-in-refused")
        assert tab.sign_in("mai", PASSWORD, user.code()) == 200

    def test_five_failures_lock_until_a_reset(self, console):
        user, client = console.start().session()
        for password, code in [("wrong", "0")] * 5 + [(PASSWORD, user.code())]:
            assert client.post("/session", json={"name": "mai", "password": password, "code": code}).status_code == 403
        reset = console.user("reset", "mai")
        assert client.get("/status").status_code == 401
        user.factor, user.last_step = reset["factor"], 0
        answer = client.post("/session", json={"name": "mai", "password": reset["password"], "code": user.code()})
        assert answer.json()["needs"] == "password"

    def test_the_groups_of_a_directory_give_the_role(self, console, tab, new_ldap):
        ldap = new_ldap(PEOPLE)
        console.start(ldap={
            "url": ldap.url, "ca_certificate": ldap.authority, "user_dn": f"uid={{name}},{ldap.PEOPLE}", "group_base": ldap.GROUPS,
            "roles": {"technical": [f"cn=staff,{ldap.GROUPS}"], "administrator": [f"cn=storage,{ldap.GROUPS}"]},
        })
        an, binh, chi = (console.add(person.name, "--ldap") for person in PEOPLE)
        # A refused password uses up no code. Browsers send no form with an empty one.
        client, code = console.client(), an.code()
        assert client.post("/session", json={"name": "an", "password": "", "code": code}).status_code == 403
        assert "BIND" not in ldap.log.read_text(), "the directory would let that bind succeed"
        injected = [(name, "of an") for name in ("a*", "an)(uid=*", ldap.dn("an"))]
        for name, password in [("an", "of binh"), ("an", "*"), *injected]:
            assert client.post("/session", json={"name": name, "password": password, "code": code}).status_code == 403, (name, password)
        tab.go("/")
        assert tab.sign_in("chi", "of chi", chi.code()) == 403
        assert tab.sign_in("an", "of an", an.wrong_code()) == 403
        for user, is_administrator in [(an, True), (binh, False)]:
            assert tab.sign_in(user.name, f"of {user.name}", user.code()) == 200
            assert (tab.title, "Accounts and keys" in tab.sections) == ("Overview", is_administrator)
            tab.screenshot(f"ldap-{user.name}.en")
            tab.press("Sign out")
        assert "BIND" in ldap.log.read_text()
        ldap.close()
        assert tab.sign_in("binh", "of binh", binh.code()) == 403
        assert "the directory does not answer" in console.lines("admin_sign_in_refused")[-1]["why"]

    def test_a_person_is_searched_for_and_tls_12_needs_its_setting(self, cluster, new_ldap, tmp_path_factory, subtests):
        ldap = new_ldap([*PEOPLE, Person("console", "canary of the console")], LikeActiveDirectory)
        for what, changes, password, why in [
            ("right", {}, "of an", None),
            ("a wrong password", {}, "of binh", "a wrong password"),
            ("other groups", {"group_filter": "(&(cn=sales)(member={dn}))"}, "of an", "no role"),
            ("nobody", {"filter": "(mail={name})"}, "of an", "no such account"),
            ("two people", {"filter": "(|(uid=binh)(uid={name}))"}, "of an", "finds 2 people"),
            ("a wrong account of the console", {"bind_dn": ldap.dn("chi")}, "of an", "refuses ldap.search.bind_dn"),
            ("TLS 1.3 only", {"allow_tls12": False}, "of an", "only TLS 1.3 was offered"),
        ]:
            with subtests.test(what), Console(cluster, tmp_path_factory.mktemp("console")) as console:
                search = {
                    "bind_dn": ldap.dn("console"), "password_file": console.secret_file("canary of the console").name,
                    "base": ldap.SUFFIX, "filter": "(uid={name})",
                }
                settings = {
                    "url": ldap.url, "ca_certificate": ldap.authority, "allow_tls12": True, "search": search,
                    "group_base": ldap.GROUPS, "roles": {"administrator": [f"cn=storage,{ldap.GROUPS}"]},
                }
                (search if changes.keys() <= search.keys() else settings).update(changes)
                an = console.start(ldap=settings).add("an", "--ldap")
                answer = console.client().post("/session", json={"name": "an", "password": password, "code": an.code()})
                if why:
                    assert answer.status_code == 403
                    until(functools.partial(console.lines, "admin_sign_in_refused"), "the refusal is logged")
                    assert why in console.lines("admin_sign_in_refused")[-1]["why"]
                else:
                    assert (answer.status_code, answer.json()["role"]) == (200, "administrator")
                assert "canary" not in console.log.read_text()

    def test_a_provider_vouches_and_a_code_completes_it(self, console, tab, new_oidc):
        oidc = new_oidc(PEOPLE[:1], f"{console.url}/oidc/callback")
        console.start(oidc=oidc_settings(console, oidc.issuer, oidc.authority, oidc.client_secret))
        user = console.add("an", "--oidc")
        tab.elsewhere.append(oidc.url)
        tab.go("/")
        tab.follow("Sign in with your organisation")
        oidc.sign_in(tab.page, "an")
        assert tab.title == "Second factor", console.log.read_text()
        callback = tab.page.url
        assert tab.submit("Continue", {"One-time code": user.wrong_code()}) == 403
        tab.go("/accounts")
        assert (tab.title, tab.sections) == ("Second factor", [])
        tab.look("second-factor")
        tab.press("Continue", {"One-time code": user.code()})
        assert (tab.title, "Accounts and keys" in tab.sections) == ("Overview", True)
        tab.press("Sign out")
        assert tab.page.goto(callback).status == 403

    def test_a_forged_state_or_token_is_refused(self, console, tmp_path, subtests):
        def come_back(state=None, code=None, **changes):
            with httpx.Client(base_url=console.url, verify=trust, trust_env=False, timeout=60) as browser:
                asked = httpx.URL(browser.get("/oidc/begin").headers["location"]).params
                claims = {"aud": "plinth", "nonce": asked["nonce"], "preferred_username": "an", "groups": ["staff"]}
                query = {"state": state or asked["state"], "code": realms.token("staff", **claims | changes)}
                answer = browser.get("/oidc/callback", params=query)
                if code:
                    answer = browser.post("/do/prove", data={"code": code}, headers={"origin": console.url})
                return answer.status_code, "__Host-session" in browser.cookies

        with Realms(tmp_path) as realms:
            realms.RequestHandlerClass, trust = Flow, console.trust()
            console.start(oidc=oidc_settings(console, f"{realms.url}/staff", realms.certificate, "secret"))
            user = console.add("an", "--oidc")
            console.add("mai", "--role", "administrator")
            of_another = httpx.URL(console.client().get(f"{console.url}/oidc/begin").headers["location"]).params
            public = realms.keys[0].jwk["n"].encode()
            assert come_back(code=user.code()) == (303, True), console.log.read_text()
            for what, changes in {
                "another browser's state": {"state": of_another["state"]},
                "another browser's nonce": {"nonce": of_another["nonce"]},
                "no nonce": {"nonce": None},
                "no signature": {"header": {"alg": "none"}, "sign": lambda _: b""},
                "HS256 with the public key": {"header": {"alg": "HS256"}, "sign": lambda text: hmac.digest(public, text, "sha256")},
                "another key": {"sign": Key("first").sign},
                "an unknown key id": {"header": {"kid": "second"}},
                "another issuer": {"iss": f"{realms.url}/other"},
                "another audience": {"aud": "other"},
                "another party": {"aud": ["plinth", "other"], "azp": "other"},
                "expired": {"exp": 1_700_000_000},
                "no group with a role": {"groups": ["sales"]},
                "another person who has taken the name": {"sub": "another"},
                "no account": {"preferred_username": "binh"},
                "a local account": {"preferred_username": "mai"},
            }.items():
                with subtests.test(what):
                    assert come_back(**changes) == (403, False)
            assert come_back() == (200, True)
