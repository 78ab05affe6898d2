"""A real `plinth console serve` beside a cluster, its people, and a client of its admin API."""

import base64
import contextlib
import dataclasses
import hmac
import json
import pathlib
import secrets
import ssl
import time

import httpx

from daemons import listens, running
from ports import free_port
from wire import S3

PASSWORD = "Tr4m-xanh-bien-7"
# Five storage nodes for stripes of three fragments: one can be given up, and another one emptied.
SMALL = {"storage": 5, "options": ["--code", "2+1", "--segment-mib", 16, "--capacity-mib", 1024]}


@dataclasses.dataclass
class User:
    name: str
    password: str | None
    factor: str
    last_step: int = 0

    def code_of(self, step):
        """RFC 6238."""
        tag = hmac.digest(base64.b32decode(self.factor), step.to_bytes(8), "sha1")
        return f"{(int.from_bytes(tag[tag[-1] & 15:][:4]) & 0x7FFFFFFF) % 1_000_000:06}"

    def code(self):
        """One that was not used yet. Two can be had without waiting: the present one and the next."""
        self.last_step = max(self.last_step + 1, int(time.time()) // 30)
        return self.code_of(self.last_step)

    def wrong_code(self):
        near = {self.code_of(int(time.time()) // 30 + steps) for steps in range(-1, 8)}
        return next(code for digit in "0123456789" if (code := digit * 6) not in near)


def toml(value):
    if isinstance(value, dict):
        return "{" + ", ".join(f"{name} = {toml(inner)}" for name, inner in value.items()) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(map(toml, value)) + "]"
    return json.dumps(value if isinstance(value, bool) else str(value))


def s3_of(cluster):
    return S3(cluster.endpoint, cluster.access_key, cluster.secret_key)


class Console(contextlib.ExitStack):
    """Laid out by `plinth console init`. It serves from `start` to the end of the `with` block."""

    def __init__(self, cluster, folder):
        super().__init__()
        self.cluster, self.folder, self.log, self.port = cluster, folder / "console", folder / "console.log", free_port()
        self.url = f"https://127.0.0.1:{self.port}"
        made = cluster.command("console", "init", "--dir", self.folder, "--url", self.url)
        self.config, self.authority = pathlib.Path(made["config"]), made["s3_ca"]

    def start(self, **settings):
        """With these settings beside the ones of `init`."""
        with self.config.open("a") as config:
            config.writelines(f"{name} = {toml(value)}\n" for name, value in settings.items())
        command = [self.cluster.plinth, "console", "serve", "--config", self.config]
        self.process = self.enter_context(running(command, self.log, lambda: listens(self.port)))
        return self

    def secret_file(self, text):
        file = self.folder / secrets.token_hex(4)
        file.touch(0o600)
        file.write_text(text + "\n")
        return file

    def s3_settings(self, **more):
        cluster = self.cluster
        return {"url": cluster.endpoint, "access_key": cluster.access_key, "secret_file": self.secret_file(cluster.secret_key), **more}

    def user(self, *words):
        """Runs `plinth console user`."""
        code, answer = self.cluster.offline("console", "user", *words, "--config", self.config)
        assert code == 0, answer
        return answer

    def add(self, name, *source):
        made = self.user("add", name, *source)
        return User(name, made["password"], made["factor"])

    def trust(self, certificate=None):
        context = ssl.create_default_context(cafile=self.authority)
        if certificate:
            context.load_cert_chain(certificate)
        return context

    def client(self, certificate=None):
        client = httpx.Client(base_url=f"{self.url}/api/v1", verify=self.trust(certificate), trust_env=False, timeout=120)
        return self.enter_context(client)

    def session(self, role="administrator", name="mai"):
        """A new person who has signed in and chosen a password: the person, and a client with the session's token."""
        user, client = self.add(name, "--role", role), self.client()
        for path, body in [
            ("/session", {"name": name, "password": user.password, "code": user.code()}),
            ("/session/password", {"password": user.password, "new_password": PASSWORD}),
        ]:
            client.headers["authorization"] = f"Bearer {done(client.post(path, json=body))['token']}"
        user.password = PASSWORD
        return user, client

    def cookie(self, role="administrator", name="mai"):
        """The same by the forms of the pages: the person, and the value of the session's cookie."""
        user, client = self.add(name, "--role", role), self.client()
        for operation, form in [
            ("sign_in", {"name": name, "password": user.password, "code": user.code()}),
            ("change_password", {"password": user.password, "new_password": PASSWORD}),
        ]:
            answer = client.post(f"{self.url}/do/{operation}", data=form, headers={"origin": self.url})
            assert answer.status_code == 303, answer.text
        user.password = PASSWORD
        return user, client.cookies["__Host-session"]

    def lines(self, event):
        """The log's whole lines of one event."""
        lines = [json.loads(line) for line in self.log.read_text().split("\n")[:-1] if line.startswith("{")]
        return [line for line in lines if line.get("event") == event]


def done(answer):
    assert answer.status_code == 200, f"{answer.request.method} {answer.url.path}: {answer.status_code} {answer.text}"
    return answer.json()


def disk_state(cluster, name):
    return cluster.command("disk", "show", name)["state"]
