"""OpenID Connect issuers on loopback: one that others wrote, and one that signs whatever a test wants."""

import base64
import contextlib
import http.server
import json
import ssl
import subprocess
import threading
import time
import urllib.parse

import httpx
import oidc_provider_mock
import werkzeug.serving
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import padding, rsa

import loopback

AUDIENCE = "warehouse"


@contextlib.contextmanager
def real_issuer():
    """Runs oidc-provider-mock, whose own way to do so knows only IPv4."""
    server = werkzeug.serving.make_server(loopback.HOST, 0, oidc_provider_mock.app(), threaded=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    try:
        yield server
    finally:
        server.shutdown()
        server.server_close()


def log_in(url, subject):
    """The identity token that the authorization code flow gives."""
    client = {"client_id": AUDIENCE, "redirect_uri": "http://localhost/back"}
    with httpx.Client(trust_env=False, timeout=60) as web:
        found = web.get(f"{url}/.well-known/openid-configuration").json()
        query = {**client, "response_type": "code", "scope": "openid email"}
        back = web.post(found["authorization_endpoint"], params=query, data={"sub": subject}).headers["location"]
        code = urllib.parse.parse_qs(urllib.parse.urlsplit(back).query)["code"][0]
        grant = {**client, "grant_type": "authorization_code", "code": code}
        return web.post(found["token_endpoint"], data=grant, auth=(AUDIENCE, "secret")).json()["id_token"]


def encoded(part):
    return base64.urlsafe_b64encode(part if isinstance(part, bytes) else json.dumps(part).encode()).rstrip(b"=").decode()


def certificate(folder, name):
    """The files of a self-signed certificate for the loopback address and of its key."""
    files = folder / f"{name}.crt", folder / f"{name}.key"
    subprocess.run(
        ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-days", "2",
         "-subj", f"/CN={name}", "-addext", f"subjectAltName=IP:{loopback.HOST}", "-addext", "basicConstraints=critical,CA:FALSE",
         "-out", files[0], "-keyout", files[1]],
        check=True, capture_output=True,
    )
    return files


class Key:
    def __init__(self, kid):
        self.private = rsa.generate_private_key(65537, 2048)
        modulus = self.private.public_key().public_numbers().n.to_bytes(256)
        self.jwk = {"kty": "RSA", "kid": kid, "n": encoded(modulus), "e": "AQAB"}

    def sign(self, message, digest=hashes.SHA256):
        return self.private.sign(message, padding.PKCS1v15(), digest())


class Documents(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.fetched.append(self.path)
        realm = self.path.split("/")[1]
        url = f"{self.server.url}/{realm}"
        document = {"issuer": url, "jwks_uri": f"{url}/keys"}
        if self.path.endswith("/keys"):
            document = {"keys": [key.jwk for key in self.server.keys]}
        document |= {"huge": {"padding": "x" * 300_000}, "renamed": {"issuer": "https://other.test"}}.get(realm, {})
        body = json.dumps(document).encode()
        self.send_response(200)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        with contextlib.suppress(OSError):
            self.wfile.write(body)

    def log_message(self, *_):
        pass


class Realms(http.server.ThreadingHTTPServer):
    """Speaks HTTPS. Every first segment of a path is an issuer, and all have the same keys."""

    address_family = loopback.FAMILY

    def __init__(self, folder):
        super().__init__((loopback.HOST, 0), Documents)
        self.certificate, key = certificate(folder, "issuer")
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(self.certificate, key)
        self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.url, self.keys, self.fetched = f"https://{loopback.address(self.server_port)}", [Key("first")], []
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def token(self, realm, header=None, sign=None, **claims):
        """A valid token, but for what the arguments change. A claim that is None is left out."""
        claims = {"iss": f"{self.url}/{realm}", "sub": "ann", "aud": AUDIENCE, "exp": int(time.time()) + 3600, **claims}
        claims = {name: value for name, value in claims.items() if value is not None}
        message = encoded({"alg": "RS256", "kid": "first", **(header or {})}) + "." + encoded(claims)
        return message + "." + encoded((sign or self.keys[0].sign)(message.encode()))
