"""What every client test shares: the server under test, buckets, files with known bytes, programs."""

import collections
import contextlib
import hashlib
import os
import pathlib
import random
import re
import subprocess
import sys
import tempfile

import pytest

import wire
from skips import OTHER_SERVER

MIB = 1 << 20
# Full sizes (1 GiB) are for the release; the ordinary run stays within minutes.
FULL = os.environ.get("PLINTH_FULL") == "1"
BIG_BYTES = 1024 * MIB if FULL else 64 * MIB
# Everything around the limits inside the server: nothing, one byte, inline limit, a frame, a pack, a part, a stripe.
SIZES = [0, 1, 4096, 4097, 65492, 65536, 1 * MIB, 1 * MIB + 1, 5 * MIB, 13 * MIB + 7]
# Programs of PyPI packages lie beside the interpreter of the virtual environment.
PROGRAMS = pathlib.Path(sys.executable).parent
PROGRAM_SECONDS_MAX = 900 if FULL else 180
# Where clients look for the authority of the server's certificate.
AUTHORITY_VARIABLES = ("SSL_CERT_FILE", "CURL_CA_BUNDLE", "AWS_CA_BUNDLE")

# What a gateway logs when it answers with status 500.
LOGGED_500 = b"request failed inside the cluster"

Proxied = collections.namedtuple("Proxied", "status method host target")


class ClientTest:
    """Facts about one client, which `client` names in the output."""

    client = None
    # The fixture of the proxy through which the client reaches the server, over TLS.
    proxy = None

    @classmethod
    def prepare(cls):
        """Skips the tests where the client is missing or another version, and writes its configuration."""

    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def place_of_the_class(cls, server, request):
        cls.server = request.getfixturevalue(cls.proxy) if cls.proxy else server
        cls.tools = request.config.getoption("tools")
        scratch = tempfile.TemporaryDirectory(prefix="plinth-client-", ignore_cleanup_errors=True)
        with scratch as folder, pytest.MonkeyPatch.context() as own:
            cls.folder = pathlib.Path(folder)
            cls.environment = {
                "PATH": os.environ["PATH"],
                "HOME": folder,
                "AWS_ACCESS_KEY_ID": server.access_key,
                "AWS_SECRET_ACCESS_KEY": server.secret_key,
                "AWS_DEFAULT_REGION": server.region,
                "AWS_REGION": server.region,
                "AWS_EC2_METADATA_DISABLED": "true",
                "AWS_PAGER": "",
                "NO_COLOR": "1",
            }
            for name in AUTHORITY_VARIABLES if cls.proxy else ():
                cls.environment[name] = str(cls.server.tls_authority)
                own.setenv(name, str(cls.server.tls_authority))
            cls.prepare()
            yield

    @pytest.fixture(autouse=True)
    def end_of_the_test(self):
        with contextlib.ExitStack() as self.at_the_end:
            self.proxy_log_start = self.server.proxy_log.stat().st_size if self.proxy else 0
            gateways = self.server.cluster.of_role("gateway") if self.server.cluster else []
            log_starts = {node.log: node.log.stat().st_size for node in gateways}
            yield
        # Other people's programs retry a 500 without a word.
        for log, start in log_starts.items():
            with open(log, "rb") as lines:
                lines.seek(start)
                assert [line for line in lines if LOGGED_500 in line] == []
        if self.proxy:
            # Clients hide much by trying again, or another way.
            assert [request for request in self.proxied() if request.status >= 500] == []

    def proxied(self):
        """The requests that the proxy has passed on during this test."""
        lines = self.server.proxy_log.read_bytes()[self.proxy_log_start:].decode(errors="replace").splitlines()
        found = (re.fullmatch(r"(\d{3}) ([A-Z]+) (\S+) (\S+)", line) for line in lines)
        return [Proxied(int(match[1]), *match.groups()[1:]) for match in found if match]

    def s3(self):
        endpoint = self.server.gateway_endpoint or self.server.endpoint
        return wire.S3(endpoint, self.server.access_key, self.server.secret_key, self.server.region)

    @classmethod
    def settings_of(cls, client, *options):
        """What `plinth connect` prints for the endpoint that speaks HTTPS."""
        endpoint = cls.server.endpoint if cls.proxy else cls.server.tls_endpoint
        return cls.server.cluster.command("connect", client, "--endpoint", endpoint, "--ca", cls.server.tls_authority, *options)["text"]

    def bucket(self, word):
        """A new, empty bucket with a name of its own."""
        client = re.sub("[^a-z0-9]+", "", self.client.split()[0].lower())
        name = f"{word}-{client}-{random.randrange(1 << 32):08x}"
        self.s3().make_bucket(name)
        return name

    def file(self, name, size):
        path = self.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        write_random(path, size)
        return path

    def program(self, *command, ok=True, folder=None, more=None, **options):
        """Runs a program; fails the test with its output when it ends badly. Returns its standard output."""
        words = [str(word) for word in command]
        done = subprocess.run(
            words, env={**self.environment, **(more or {})}, cwd=folder or self.folder, stdin=subprocess.DEVNULL,
            capture_output=True, text=True, errors="replace", timeout=PROGRAM_SECONDS_MAX, **options,
        )
        if ok and done.returncode != 0:
            pytest.fail(f"{' '.join(words)}\nexit {done.returncode}\n{tail(done.stdout)}\n{tail(done.stderr)}")
        return done.stdout if ok else done

    def assert_same_file(self, expected, found):
        assert sha256(expected) == sha256(found), f"{found} differs from {expected}"

    def assert_same_tree(self, expected, found):
        assert tree(expected) == tree(found)


class OfOurOwn(ClientTest):
    """Needs the program itself, not only an S3 server."""

    @classmethod
    def prepare(cls):
        if cls.server.plinth is None:
            pytest.skip(OTHER_SERVER)
        cls.plinth = cls.server.plinth


def tail(text, characters=3000):
    return text.strip()[-characters:]


def write_random(path, size):
    rng = random.Random(f"{path.name} {size}")
    with open(path, "wb") as out:
        while size > 0:
            out.write(rng.randbytes(min(size, MIB)))
            size -= min(size, MIB)


def sha256(path):
    with open(path, "rb") as data:
        return hashlib.file_digest(data, "sha256").hexdigest()


def tree(folder):
    """Every file below a folder with its SHA-256."""
    folder = pathlib.Path(folder)
    return {str(path.relative_to(folder)): sha256(path) for path in sorted(folder.rglob("*")) if path.is_file()}


def require(path, words, wanted=None):
    """The version a program tells; skips the test when it is missing or another than the pinned one."""
    if path is None or not pathlib.Path(path).exists():
        pytest.skip(f"{path or words}: not installed")
    told = subprocess.run([str(path), *words], capture_output=True, text=True, timeout=60)
    text = (told.stdout + told.stderr).strip()
    if wanted and not re.search(wanted, text):
        pytest.skip(f"{path}: wanted version {wanted}, found {text.splitlines()[0] if text else 'none'}")
    return text.splitlines()[0] if text else ""
