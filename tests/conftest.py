"""Options of the tests with real processes, and what they print: a line for each test with its seconds, then the counts."""

import collections
import io
import json
import os
import pathlib
import sys
import time

import botocore.handlers
import pytest

import answers
import ran
import scheduling
import skips
import tiers
import wire
from cluster import ANSWER_CHECKS, Cluster

TITLES = {"s3": "S3 clients", "faults": "Faults", "deploy": "Deployment", "console": "Console", "vault": "Vault", "minio": "MinIO"}
# Of a reason in a test's line; the whole of it is printed at the end.
REASON_CHARACTERS_MAX = 240


def pytest_addoption(parser):
    parser.addoption("--plinth", metavar="PROGRAM", help="the program under test: clusters of separate processes are made of it")
    parser.addoption(
        "--shards", metavar="N", type=int, default=os.environ.get("PLINTH_SHARDS", "1"),
        help="object shards of each cluster (PLINTH_SHARDS, else 1)",
    )
    parser.addoption("--split-every", metavar="SECONDS", type=float, default=0, help="splits the busiest shard of each cluster so often")
    parser.addoption("--endpoint", metavar="URL", help="an S3 server that runs already; keys from the environment")
    parser.addoption("--rust-clients", metavar="PROGRAM", help="the driver of the Rust SDKs")
    parser.addoption("--tools", metavar="FOLDER", help="where make has put other people's servers, engines and models")
    parser.addoption("--totals", metavar="FILE", help="where to write the counts, as JSON")
    parser.addoption("--ran", metavar="FILE", help="where to write the commands that were carried out (ran.py)")
    parser.addoption("--tier", choices=tiers.TIERS, help="only the tests whose quickest tier this is (tiers.toml)")


def pytest_configure(config):
    # On CI pytest prints differences whole. Between objects of megabytes that takes hours.
    if os.environ.pop("CI", None) is not None:
        # That variable also turns cargo's incremental builds off. A test's cargo must not make a second build beside make's.
        os.environ.setdefault("CARGO_INCREMENTAL", "0")
    os.environ.pop("BUILD_NUMBER", None)
    Cluster.shards, Cluster.split_every = config.getoption("shards"), config.getoption("split_every")
    if program := config.getoption("plinth"):
        ANSWER_CHECKS[str(pathlib.Path(program).resolve())] = answers.check
        if file := config.getoption("ran"):
            if not is_worker(config):
                pathlib.Path(file).parent.mkdir(parents=True, exist_ok=True)
                pathlib.Path(file).write_text("")
            ran.record(str(pathlib.Path(program).resolve()), file)
    # Every boto3 client gets this handler, which runs before a retry.
    botocore.handlers.BUILTIN_HANDLERS.append(("response-received", refuse_500_of_boto3))
    if not is_worker(config):
        config.pluginmanager.register(Report(config))


def pytest_sessionstart(session):
    if is_worker(session.config):
        # xdist discards a worker's output, so it travels with the reports.
        sys.stdout = io.StringIO()


def is_worker(config):
    return hasattr(config, "workerinput")


def refuse_500_of_boto3(response_dict, event_name, **_):
    if response_dict and response_dict["status_code"] == 500:
        raise wire.InternalError(f"{event_name}: {response_dict['body']}")


def pytest_ignore_collect(collection_path, config):
    """The files of other tiers may import libraries that are not installed."""
    if (tier := config.getoption("tier")) and collection_path.match("test_*.py"):
        return tier not in tiers.of_file(str(collection_path.relative_to(config.rootpath))) or None


def pytest_collection_modifyitems(config, items):
    if tier := config.getoption("tier"):
        items[:] = [item for item in items if tiers.of_python(item.nodeid) == tier]
    if is_worker(config):
        scheduling.arrange(items)


def pytest_runtest_setup(item):
    if is_worker(item.config) and item.get_closest_marker("alone"):
        pytest.fail("this test must run alone: give -n together with -m 'not alone'", pytrace=False)


@pytest.fixture(autouse=True)
def no_answer_is_500():
    """Also where the error was caught, or raised in a thread that nobody asks."""
    yield
    seen, wire.InternalError.seen[:] = list(wire.InternalError.seen), []
    assert not seen, f"{len(seen)} answers with status 500, the first: {seen[0]}"


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item, call):
    """Adds what `Report` needs, which has no items where workers run the tests."""
    report = refuse_unlisted_skip((yield), item.config)
    words = item.originalname.removeprefix("test_").replace("_", " ")
    report.title = f"{getattr(item.cls, 'client', item.path.stem)}: {words}{item.name.removeprefix(item.originalname)}"
    if call.when == "teardown" and is_worker(item.config):
        report.printed, sys.stdout = sys.stdout.getvalue(), io.StringIO()
    return report


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector):
    return refuse_unlisted_skip((yield), collector.config)


def refuse_unlisted_skip(report, config):
    if report.skipped and not skips.is_listed(report.nodeid, reason_of(report), bool(config.getoption("endpoint"))):
        report.longrepr, report.outcome = f"skipped, which tests/tiers/skips.py does not allow: {reason_of(report)}", "failed"
    return report


@pytest.fixture(scope="session")
def plinth(request):
    """The program under test."""
    program = request.config.getoption("plinth")
    if not program:
        pytest.exit("--plinth PROGRAM says which program to test", returncode=pytest.ExitCode.USAGE_ERROR)
    return str(pathlib.Path(program).resolve())


@pytest.fixture
def new_cluster(request, plinth):
    """Makes clusters that end with the test. Their folders are kept if it fails."""
    clusters, failed_before = [], request.session.testsfailed

    def make(program=plinth, **shape):
        clusters.append(Cluster(program, **shape))
        return clusters[-1]

    yield make
    for cluster in clusters:
        cluster.close(failed=request.session.testsfailed > failed_before)


class Report:
    """Prints a line for each test as it ends, and counts. A run in which nothing passed is a failure."""

    def __init__(self, config):
        self.config = config
        self.began = time.monotonic()
        self.folders = set()
        self.seconds = collections.Counter()
        # By test, where it did not pass: the word for it, and why it first did not.
        self.outcomes = {}
        self.counts = collections.Counter()

    @pytest.hookimpl(wrapper=True)
    def pytest_report_teststatus(self):
        """Keeps pytest from printing a letter for each test."""
        category, _, _ = yield
        return category, "", ""

    # After pytest's own, which fails a test whose subtests failed.
    @pytest.hookimpl(trylast=True)
    def pytest_runtest_logreport(self, report):
        name = getattr(report, "title", report.nodeid)
        self.folders.add(report.nodeid.partition("/")[0])
        if isinstance(report, pytest.SubtestReport):
            if report.failed:
                self.line("FAIL", f"{name}, {report.context.msg or report.context.kwargs}", report.duration, reason_of(report))
            return
        self.seconds[report.nodeid] += report.duration
        if not report.passed:
            self.outcomes.setdefault(report.nodeid, ("SKIP" if report.skipped else "FAIL", reason_of(report)))
        # The report of a worker's crash has none of the three phases.
        if report.when not in ("setup", "call"):
            print(getattr(report, "printed", ""), end="", flush=True)
            outcome, reason = self.outcomes.get(report.nodeid, ("ok", ""))
            self.counts[outcome] += 1
            self.line(outcome, name, self.seconds[report.nodeid], reason)

    def line(self, outcome, name, seconds, reason):
        reason = f" – {reason[:REASON_CHARACTERS_MAX]}" if reason else ""
        self.config.pluginmanager.get_plugin("terminalreporter").write_line(f"  {outcome:4} {name} ({seconds:.1f} s){reason}")

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_sessionfinish(self, session):
        """After pytest has printed the failures."""
        yield
        if self.config.option.collectonly:
            return
        passed, failed, skipped = (self.counts[outcome] for outcome in ("ok", "FAIL", "SKIP"))
        title = " and ".join(TITLES.get(folder, folder.capitalize()) for folder in sorted(self.folders)) or "No tests"
        print(f"{title}: {passed} passed, {failed} failed, {skipped} skipped in {time.monotonic() - self.began:.0f} s", flush=True)
        if passed == 0 and session.exitstatus == pytest.ExitCode.OK:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED
        if totals := self.config.getoption("totals"):
            path = pathlib.Path(totals)
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(json.dumps({"passed": passed, "failed": failed, "skipped": skipped}))


def reason_of(report):
    """Why a test was skipped or failed, in one line."""
    if report.skipped:
        return report.longrepr[2].removeprefix("Skipped: ")
    crash = getattr(report.longrepr, "reprcrash", None)
    return (crash.message if crash else str(report.longrepr)).partition("\n")[0]
