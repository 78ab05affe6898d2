"""S3 clients for the booted machines, the samples for proxies in front of them, and the load of the drills."""

import collections
import contextlib
import dataclasses
import os
import pathlib
import threading

import boto3
import botocore.config

import proxies
from daemons import debian_files, libraries_of, listens, running
from machines import wait

# Too large to be stored with the metadata.
COPIES = 1024
# So that one failure is within the bar, and two are not.
REQUESTS_MIN = 1000


@dataclasses.dataclass
class Access:
    """What a client needs. Without an `authority` the gateways speak plain HTTP."""

    key: str = ""
    secret: str = ""
    authority: pathlib.Path | None = None

    def client(self, url, authority, attempts):
        config = botocore.config.Config(retries={"mode": "standard", "total_max_attempts": attempts}, proxies={}, signature_version="s3v4")
        return boto3.client("s3", "us-east-1", endpoint_url=url, aws_access_key_id=self.key, aws_secret_access_key=self.secret,
                            config=config, verify=authority and str(authority))

    def at(self, machine):
        return self.client(f"{'https' if self.authority else 'http'}://{machine.address}:9000", self.authority, 10)


@contextlib.contextmanager
def proxy(name, tools, folder, machines, access):
    """Runs a sample in front of two machines' gateways; gives a function that makes clients with so many attempts."""
    folder.mkdir()
    authority, certificate = proxies.certificates(folder)
    text = proxies.sample(name, {"10.0.2.1": machines[0].address, "10.0.2.2": machines[1].address})
    if not access.authority:
        text = text.replace("default-server ssl ca-file /etc/ssl/plinth-s3-ca.crt", "")
    text = text.replace("/etc/ssl/plinth-s3-ca.crt", str(access.authority)).replace("global\n", "global\n    maxconn 256\n")
    for ending in ("crt", "key", "pem"):
        text = text.replace(f"/etc/ssl/s3.{ending}", str(certificate))
    if name == "nginx":
        text = proxies.NGINX.format(folder=folder, source="off", sample=text)
    (folder / "config").write_text(text)
    root, options = debian_files(tools, "proxies", f"usr/sbin/{name}"), {"nginx": ["-e", "stderr", "-c"], "haproxy": ["-db", "-f"]}[name]
    command = [root / "usr/sbin" / name, *options, folder / "config"]
    with running(command, folder / "log", lambda: listens(443), env={**os.environ, **libraries_of(root)}):
        yield lambda attempts: access.client("https://127.0.0.1", authority, attempts)


@contextlib.contextmanager
def load(connect):
    """Two clients write and read while the block runs: one with the SDK's three attempts, and one with a single one."""
    done, written, wrong = threading.Event(), [], []
    clients = {"with retries": connect(3), "without retries": connect(1)}
    requests, errors = collections.Counter(), {kind: [] for kind in clients}

    def work(kind):
        while not done.wait(0.1):
            name = os.urandom(8).hex()
            try:
                requests[kind] += 1
                clients[kind].put_object(Bucket="kept", Key=name, Body=name.encode() * COPIES)
                written.append(name)
                requests[kind] += 1
                if not is_intact(clients[kind], name):
                    wrong.append(name)
            except Exception as error:
                errors[kind].append(error)

    threads = [threading.Thread(target=work, args=(kind,)) for kind in clients]
    for thread in threads:
        thread.start()
    try:
        yield
        wait(lambda: min(requests.values()) >= REQUESTS_MIN, "enough requests", seconds=900)
    finally:
        done.set()
        for thread in threads:
            thread.join()
        for kind, failed in errors.items():
            print(f"       {kind}: {len(failed)} of {requests[kind]} requests failed", *failed[:5], sep="\n         ")
    assert wrong + [name for name in written if not is_intact(clients["with retries"], name)] == []
    print(f"       {len(written)} objects were written, and all are intact")
    assert errors["with retries"] == []
    assert len(errors["without retries"]) * 1000 <= requests["without retries"]


def is_intact(client, name):
    return client.get_object(Bucket="kept", Key=name)["Body"].read() == name.encode() * COPIES
