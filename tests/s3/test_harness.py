"""The rules of the tests themselves: no 500, no silent skip, ports of one's own, and proofs that run."""

import ast
import contextlib
import http.server
import json
import pathlib
import re
import shutil
import subprocess
import sys
import threading

import boto3
import pytest

import loopback
import ports
import skips
import tiers
import wire
from clients import LOGGED_500

TESTS = pathlib.Path(__file__).resolve().parents[1]
ROOT = TESTS.parent


@contextlib.contextmanager
def answering(*statuses):
    """A server that answers with these statuses in turn. Gives its URL and the statuses that are left."""
    left = list(statuses)

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(left.pop(0))
            self.send_header("content-length", "0")
            self.end_headers()

        def log_message(self, *_):
            pass

    class Server(http.server.HTTPServer):
        address_family = loopback.FAMILY

    with Server((loopback.HOST, 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://{loopback.address(server.server_port)}", left
        finally:
            server.shutdown()


GETS = {
    "wire": lambda url: wire.S3(url, "key", "secret").get("bucket", "key"),
    "boto3": lambda url: boto3.Session("key", "secret").client("s3", "us-east-1", endpoint_url=url).get_object(Bucket="bucket", Key="key"),
}

SAMPLES = """
import contextlib, os, pytest, wire

class TestIpv6:
    def test_passes(self):
        print("a measurement")

    def test_listed(self):
        pytest.skip("there is no address ::1 here")

    def test_unlisted(self):
        pytest.skip("rclone: not installed")

    def test_hides_a_500(self):
        with contextlib.suppress(Exception):
            raise wire.InternalError("GET /")

class TestShared:
    @pytest.fixture(scope="class")
    @classmethod
    def owner(cls):
        (cls.path / "owner").touch(exist_ok=False)

    @pytest.mark.parametrize("number", range(6))
    def test_one_fixture(self, owner, number):
        pass

TestShared.path = __import__("pathlib").Path(__file__).parent
"""


class TestHarness:
    client = "the tests' own rules"

    @pytest.mark.parametrize("get", GETS)
    def test_a_503_is_retried_and_a_500_is_not(self, get):
        with answering(503, 500, 200) as (url, left), pytest.raises(wire.InternalError):
            GETS[get](url)
        assert left == [200] and wire.InternalError.seen.pop()

    def test_the_line_that_gives_a_500_away_is_the_gateways(self):
        assert LOGGED_500 in (ROOT / "crates/gateway/src/error.rs").read_bytes()

    @pytest.mark.parametrize("workers", [0, 2])
    def test_a_hidden_500_and_an_unlisted_skip_fail_a_run(self, tmp_path, workers):
        (tmp_path / "s3").mkdir()
        (tmp_path / "s3/test_ipv6.py").write_text(SAMPLES)
        for name in ("conftest.py", "pytest.ini"):
            shutil.copy(TESTS / name, tmp_path)
        folders = f"{TESTS} {TESTS / 'tiers'} {TESTS / 's3'}"
        words = ["-n", str(workers), "-o", f"pythonpath={folders}", "--totals=totals.json", "--basetemp=temporary"]
        done = subprocess.run([sys.executable, "-m", "pytest", *words], cwd=tmp_path, capture_output=True, text=True, timeout=300)
        assert done.returncode == pytest.ExitCode.TESTS_FAILED and "a measurement" in done.stdout, done
        assert sorted(re.findall(r"FAIL test_ipv6: (.*?) \(", done.stdout)) == ["hides a 500", "unlisted"], done.stdout
        assert json.loads((tmp_path / "totals.json").read_text()) == {"passed": 7, "failed": 2, "skipped": 1}

    def test_no_other_process_gets_claimed_ports_on_which_nobody_listens(self):
        base = ports.free_ports()
        script = f"import ports; ports.RANGES = [{base}]; ports.free_ports()"
        other = subprocess.run([sys.executable, "-c", script], cwd=TESTS / "s3", capture_output=True, text=True)
        ports.release(base)
        assert "no free range of ports" in other.stderr

    def test_every_listed_skip_names_a_test(self):
        for start in (start for tests in (skips.ON_REQUEST | skips.BY_MACHINE).values() for start in tests):
            assert any(test.startswith(start) for test in ids_in(TESTS / start.partition("::")[0])), start

    def test_every_file_that_is_cited_for_a_promise_has_tests_in_the_named_tier(self):
        table = (ROOT / "docs/internals/promises.md").read_text()
        rows = [line.rsplit(" | ", 1)[1] for line in table.splitlines() if line.startswith("| ") and "`" in line]
        cited = {pair for row in rows for pair in re.findall(r"`([\w.-]+/[\w./-]+)`(?: \((CI|full)\))?", row)}
        assert len(cited) > 80
        named = {(path, tier.lower() or "quick") for path, tier in cited if not path.startswith(CHECKERS)}
        found = {(path, min(tiers_in(ROOT / path), key=tiers.TIERS.index, default="none")) for path, _ in named}
        assert named == found, sorted(named ^ found)


# Not tests, but checks that many tests apply: the simulator's, the load's, the schema's, and the comparison with golden files.
CHECKERS = ("crates/sim/src/invariant", "tests/faults/load.py", "tests/s3/answers.py", "tests/format/golden.rs")
FOLDERS_OF_TIERS = {"console", "faults", "minio", "s3", "vault"}
RUST_TEST = re.compile(r"((?:#\[[^\n]*\]\s*)+)(?:async )?fn (\w+)")


def ids_in(file):
    """pytest's ids of the tests that a file and its classes define."""
    nodes = ast.parse(file.read_text()).body
    names = [("", node.name) for node in nodes if isinstance(node, ast.FunctionDef)]
    names += [(f"{one.name}::", getattr(member, "name", "")) for one in nodes if isinstance(one, ast.ClassDef) for member in one.body]
    return [f"{file.relative_to(TESTS)}::{owner}{name}" for owner, name in names if name.startswith("test_")]


def tiers_in(path):
    """A Python test runs unless its skip is listed. Of the ignored Rust tests, the full tier runs those that need root."""
    if path.is_dir():
        return {tier for file in path.rglob("*") if file.suffix in (".py", ".rs") for tier in tiers_in(file)}
    if path.suffix == ".rs":
        tests = [(marks, name) for marks, name in RUST_TEST.findall(path.read_text()) if re.search(r"#\[(tokio::)?test\b", marks)]
        slow = {name.rpartition("::")[2]: tier for name, tier in tiers.RUST.items()}
        usual = {slow.get(name, tiers.of_rust_file(str(path))) for marks, name in tests if "#[ignore" not in marks}
        return usual | {"full" for marks, _ in tests if "needs root" in marks}
    listed = tuple(start for tests in (skips.ON_REQUEST | skips.BY_MACHINE).values() for start in tests)
    is_collected = any(path.is_relative_to(TESTS / folder) for folder in FOLDERS_OF_TIERS) and path.name.startswith("test_")
    runs = is_collected and any(not test.startswith(listed) for test in ids_in(path))
    return tiers.of_file(str(path.relative_to(TESTS))) if runs else set()
