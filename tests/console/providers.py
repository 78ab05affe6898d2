"""Real identity providers on loopback: OpenLDAP, and Glewlwyd for OpenID Connect. Each runs for the time of a `with` block."""

import base64
import contextlib
import dataclasses
import json
import os
import pathlib
import secrets
import shutil
import sqlite3
import ssl
import subprocess

import httpx
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from daemons import debian_files, libraries_of, listens, running
from ports import free_port
from proxies import certificates


@dataclasses.dataclass
class Person:
    name: str
    password: str
    groups: tuple[str, ...] = ()


class Provider(contextlib.ExitStack):
    """A server with a folder, a port and a certificate for localhost and 127.0.0.1. `close()` stops it early."""

    def __init__(self, root, folder, people):
        super().__init__()
        folder.mkdir(exist_ok=True)
        self.root, self.folder, self.log, self.port = root, folder, folder / "log", free_port()
        self.people = {person.name: person for person in people}
        self.authority, self.certificate = certificates(folder)
        self.environment = {**os.environ, **libraries_of(root)}

    def __enter__(self):
        try:
            self.start()
        except BaseException:
            self.close()
            raise
        return self

    def run(self, *command):
        self.enter_context(running(command, self.log, lambda: listens(self.port), env=self.environment))


SLAPD = """
include {root}/etc/ldap/schema/core.schema
include {root}/etc/ldap/schema/cosine.schema
include {root}/etc/ldap/schema/inetorgperson.schema
moduleload {root}/usr/lib/ldap/back_mdb.so
TLSCertificateFile {certificate}
TLSCertificateKeyFile {certificate}
TLSCipherSuite {suites}
# As Active Directory does: a name with an empty password binds, anonymously. A client must not take that for a sign-in.
allow bind_anon_dn
database mdb
dbnosync
directory {folder}
suffix {suffix}
access to attrs=userPassword by anonymous auth
access to * by {readers} read by anonymous auth
"""


class Ldap(Provider):
    """OpenLDAP with LDAPS. Whoever has bound can read people and groups; anonymous clients read nothing."""

    SUFFIX = "dc=example,dc=org"
    PEOPLE = f"ou=people,{SUFFIX}"
    GROUPS = f"ou=groups,{SUFFIX}"
    READERS, SUITES = "users", "NORMAL"

    def __init__(self, tools, folder, people):
        super().__init__(debian_files(tools, "slapd", "usr/sbin/slapd"), folder, people)
        self.url = f"ldaps://localhost:{self.port}"

    def common_name(self, name):
        return name

    def dn(self, name):
        return f"uid={escaped(name)},{self.PEOPLE}"

    def start(self):
        slapd, config = self.root / "usr/sbin/slapd", self.folder / "slapd.conf"
        config.write_text(SLAPD.format(suffix=self.SUFFIX, readers=self.READERS, suites=self.SUITES, **vars(self)))
        entries = "\n".join(ldif(entry) for entry in self.entries())
        subprocess.run([slapd, "-T", "add", "-f", config], input=entries, text=True, env=self.environment, check=True)
        self.run(slapd, "-f", config, "-h", f"ldaps://127.0.0.1:{self.port}", "-d", "stats")

    def entries(self):
        yield {"dn": self.SUFFIX, "objectClass": "domain", "dc": "example"}
        yield {"dn": self.PEOPLE, "objectClass": "organizationalUnit", "ou": "people"}
        yield {"dn": self.GROUPS, "objectClass": "organizationalUnit", "ou": "groups"}
        members = {}
        for name, person in self.people.items():
            yield {"dn": self.dn(name), "objectClass": "inetOrgPerson", "uid": name, "cn": self.common_name(name), "sn": name,
                   "userPassword": person.password}
            for group in person.groups:
                members.setdefault(group, []).append(self.dn(name))
        for group, names in members.items():
            yield {"dn": f"cn={escaped(group)},{self.GROUPS}", "objectClass": "groupOfNames", "cn": group, "member": names}


class LikeActiveDirectory(Ldap):
    """Entries are named by full names, and it speaks only TLS 1.2. Only the person `console` can read."""

    READERS, SUITES = f'dn.regex="^cn=.*console.*,{Ldap.PEOPLE}$"', "NORMAL:-VERS-TLS1.3"

    def common_name(self, name):
        return f"Nguyễn, {name} (IT)"

    def dn(self, name):
        return f"cn={escaped(self.common_name(name))},{self.PEOPLE}"


def escaped(value):
    """As part of a distinguished name (RFC 4514)."""
    return "".join(f"\\{ord(letter):02x}" if letter in ' "#+,;<=>\\' else letter for letter in value)


def ldif(entry):
    pairs = ((name, value) for name, values in entry.items() for value in ([values] if isinstance(values, str) else values))
    return "".join(f"{name}:: {base64.b64encode(value.encode()).decode()}\n" for name, value in pairs)


GLEWLWYD = """
port={port}
bind_address="127.0.0.1"
external_url="{url}"
api_prefix="api"
login_url="login.html"
static_files_path="{folder}/pages/"
static_files_mime_types=(
  {{extension=".html" mime_type="text/html"}}, {{extension=".css" mime_type="text/css"}},
  {{extension=".js" mime_type="text/javascript"}}, {{extension=".json" mime_type="application/json"}}
)
log_mode="file"
log_file="{folder}/log"
log_level="DEBUG"
cookie_secure=1
session_key="GLEWLWYD2_SESSION_ID"
admin_scope="g_admin"
profile_scope="g_profile"
user_module_path="{modules}/user"
user_middleware_module_path="{folder}/middleware"
client_module_path="{modules}/client"
user_auth_scheme_module_path="{modules}/scheme"
plugin_module_path="{modules}/plugin"
use_secure_connection=true
secure_connection_key_file="{certificate}"
secure_connection_pem_file="{certificate}"
hash_algorithm="SHA512"
database={{type="sqlite3" path="{folder}/database"}}
"""
SCOPES = ["openid", "profile", "email", "groups"]


class Oidc(Provider):
    """Glewlwyd with one confidential client: the code flow only, with client_secret_basic, PKCE S256 and a nonce.

    Its host is localhost. Give the client 127.0.0.1, so that the browser applies SameSite as between real domains.
    """

    def __init__(self, tools, folder, people, redirect_uri, algorithm="RS256"):
        super().__init__(debian_files(tools, "glewlwyd", "usr/bin/glewlwyd"), folder, people)
        self.url = f"https://localhost:{self.port}"
        self.issuer = f"{self.url}/api/oidc"
        self.client_id, self.client_secret = "plinth", secrets.token_hex(16)
        self.redirect_uri, self.algorithm = redirect_uri, algorithm

    def sign_in(self, page, name):
        """Fills in the provider's form, to which the client has sent `page`. Returns once the browser has left the provider."""
        page.locator("#username").fill(name)
        page.locator("#password").fill(self.people[name].password)
        page.locator("#loginbut").click()
        page.get_by_role("button", name="Continue").first.click()
        page.wait_for_url(lambda url: not url.startswith(self.url))

    def start(self):
        self.write_database()
        self.write_pages()
        (self.folder / "middleware").mkdir()
        config = self.folder / "glewlwyd.conf"
        config.write_text(GLEWLWYD.format(modules=self.root / "usr/lib/glewlwyd", **vars(self)))
        self.run(self.root / "usr/bin/glewlwyd", "--config-file", config)
        with self.session("glewlwyd", "password") as admin:
            admin.post("mod/plugin/", json={"module": "oidc", "name": "oidc", "display_name": "OIDC", "parameters": self.parameters()})
            admin.put("scope/openid", json={"display_name": "openid", "password_required": True, "scheme": {}})
            for scope in SCOPES[1:]:
                admin.post("scope/", json={"name": scope, "display_name": scope, "password_required": True, "scheme": {}})
            admin.post("client/", json={
                "client_id": self.client_id, "name": "Plinth", "confidential": True, "client_secret": self.client_secret, "scope": [],
                "redirect_uri": [self.redirect_uri], "authorization_type": ["code"], "token_endpoint_auth_method": ["client_secret_basic"],
            })
            for name, person in self.people.items():
                admin.post("user/", json={
                    "username": name, "password": person.password, "scope": [*SCOPES, "g_profile"], "preferred_username": name,
                    "groups": list(person.groups),
                })
                # Consent, so that the form does not ask for it.
                with self.session(name, person.password) as own:
                    own.put(f"auth/grant/{self.client_id}", json={"scope": " ".join(SCOPES)})

    @contextlib.contextmanager
    def session(self, name, password):
        """A client of Glewlwyd's API that has signed in. An error status raises."""
        trust, hooks = ssl.create_default_context(cafile=self.authority), {"response": [httpx.Response.raise_for_status]}
        with httpx.Client(base_url=f"{self.url}/api/", verify=trust, trust_env=False, timeout=60, event_hooks=hooks) as client:
            client.post("auth/", json={"username": name, "password": password})
            yield client

    def write_database(self):
        """The package's tables, with `admin` renamed to leave the name to tests, and with two more properties of users."""
        readable = {"read": True, "write": True, "profile-read": True}
        formats = {"groups": {"multiple": True, **readable}, "preferred_username": {"multiple": False, **readable}}
        users = {"use-glewlwyd-connection": True, "pbkdf2-iterations": 1000, "data-format": formats}
        with contextlib.closing(sqlite3.connect(self.folder / "database")) as database, database:
            database.execute("PRAGMA synchronous = OFF")
            database.executescript((self.root / "usr/share/dbconfig-common/data/glewlwyd/install/sqlite3").read_text())
            database.execute("UPDATE g_user SET gu_username = 'glewlwyd'")
            database.execute("UPDATE g_user_module_instance SET gumi_parameters = ?", [json.dumps(users)])

    def write_pages(self):
        """Copies the sign-in form. It links to files of other packages, which are either unpacked or installed."""
        source, pages = self.root / "usr/share/glewlwyd/webapp", self.folder / "pages"
        for path in source.rglob("*"):
            target = path.resolve()
            if not target.exists() and target.is_relative_to(self.root):
                target = pathlib.Path("/") / target.relative_to(self.root)
            if target.is_file():
                copy = pages / path.relative_to(source)
                copy.parent.mkdir(parents=True, exist_ok=True)
                shutil.copyfile(target, copy)
        shutil.copyfile(self.root / "usr/share/glewlwyd/templates/config.json", pages / "config.json")

    def parameters(self):
        kind = {"RS256": "rsa", "ES256": "ecdsa"}[self.algorithm]
        key = rsa.generate_private_key(65537, 2048) if kind == "rsa" else ec.generate_private_key(ec.SECP256R1())
        pem = serialization.Encoding.PEM
        return {
            "iss": self.issuer, "jwt-type": kind, "jwt-key-size": "256", "jwks-show": True, "subject-type": "public",
            "key": key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()).decode(),
            "cert": key.public_key().public_bytes(pem, serialization.PublicFormat.SubjectPublicKeyInfo).decode(),
            "access-token-duration": 3600, "refresh-token-duration": 3600, "code-duration": 600, "allowed-scope": SCOPES,
            "auth-type-code-enabled": True, "pkce-allowed": True, "pkce-required": True, "pkce-method-plain-allowed": False,
            **{f"auth-type-{flow}-enabled": False for flow in ("token", "id-token", "none", "password", "client", "refresh", "device")},
            "claims": [{"name": name, "user-property": name, "type": "string", "mandatory": True}
                       for name in ("preferred_username", "groups")],
        }
