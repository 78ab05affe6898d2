"""Released interfaces stay: each list in this folder is compared with what the program and the tree offer today.

The lists may only grow. PLINTH_BLESS=1 adds what is new, and never removes a line. docs/operations/stability.md has the promise.
"""

import contextlib
import os
import pathlib
import re
import urllib.request

import boto3
import of_program
import of_tree
import pytest
import reference

from cluster import Cluster, url_of
from polling import until

FOLDER = pathlib.Path(__file__).parent
ROOT = FOLDER.parents[1]
# Some gauges appear only after the node's first look at the cluster.
METRICS_SECONDS_MAX = 60
# These have series only after a failure or a delay, so a run must not add them to the list by chance.
BY_CHANCE = ("plinth_rpc_errors_total ", "plinth_s3_errors_total ", "plinth_slow_operations_total ")


def listed(name, folder=FOLDER):
    return set((folder / f"{name}.txt").read_text().splitlines())


def compare(name, offered, folder=FOLDER, may_be_unlisted=False):
    known = listed(name, folder)
    gone, new = sorted(known - offered), sorted(offered - known)
    if os.environ.get("PLINTH_BLESS") == "1":
        (folder / f"{name}.txt").write_text("".join(f"{line}\n" for line in sorted(known | offered)))
        new = []
    if gone:
        pytest.fail("\n  ".join([f"{name}.txt: {len(gone)} no longer offered. Bring them back, or add an alias:", *gone]), pytrace=False)
    if new and not may_be_unlisted:
        pytest.fail("\n  ".join([f"{name}.txt: {len(new)} not listed. Run this test with PLINTH_BLESS=1:", *new]), pytrace=False)


class TestInterfaces:
    client = "interfaces"

    def test_commands_and_flags_stay(self, plinth):
        compare("commands", of_program.commands(plinth, listed("commands")))

    def test_settings_stay(self, plinth):
        compare("settings", of_program.settings(plinth, listed("settings") | of_tree.settings(ROOT)))

    def test_defaults_of_settings_stay(self, plinth):
        compare("defaults", of_program.defaults(plinth))

    def test_codes_of_errors_and_warnings_stay(self, plinth):
        compare("codes", of_program.codes(plinth))

    def test_exit_codes_stay(self):
        compare("exit-codes", of_tree.exit_codes(ROOT))

    def test_s3_errors_stay(self):
        compare("s3-errors", of_tree.s3_errors(ROOT))

    def test_json_fields_stay(self):
        compare("json-fields", of_tree.json_fields(ROOT))

    def test_admin_routes_stay(self):
        compare("admin-routes", of_tree.admin_routes(ROOT))

    def test_ansible_variables_stay(self):
        compare("ansible", of_tree.ansible(ROOT))

    def test_make_targets_stay(self):
        compare("make-targets", of_tree.make_targets(ROOT))

    def test_metrics_stay(self):
        compare("metrics", of_tree.metrics(ROOT))

    def test_a_node_exports_its_metrics_with_their_types_and_labels(self, plinth):
        with Cluster(plinth, single=True) as cluster:
            keys = {"aws_access_key_id": cluster.access_key, "aws_secret_access_key": cluster.secret_key}
            s3 = boto3.client("s3", endpoint_url=cluster.endpoint, region_name="us-east-1", **keys)
            s3.create_bucket(Bucket="bucket")
            s3.put_object(Bucket="bucket", Key="key", Body=bytes(1 << 20))
            s3.get_object(Bucket="bucket", Key="key")["Body"].read()
            offered = set()

            def has_all():
                with urllib.request.urlopen(url_of(cluster.nodes[0].health) + "/metrics", timeout=30) as page:
                    offered.update(of_program.exported_metrics(page.read().decode()))
                return listed("exported-metrics") <= offered

            # The comparison below names what is missing.
            with contextlib.suppress(AssertionError):
                until(has_all, "the node exports all listed metrics", METRICS_SECONDS_MAX)
        assert {line.split()[0] for line in offered} <= of_tree.metrics(ROOT), "the search of the source finds every metric"
        # What else has appeared by now depends on time. metrics.txt demands the names of new metrics.
        compare("exported-metrics", {line for line in offered if not line.startswith(BY_CHANCE)}, may_be_unlisted=True)


def compare_page(page, wanted):
    if os.environ.get("PLINTH_BLESS") == "1":
        page.write_text(wanted)
    assert page.read_text().splitlines() == wanted.splitlines(), f"{page.name} is out of date. Run this test with PLINTH_BLESS=1"


class TestReference:
    client = "interfaces"

    def test_the_page_of_commands_is_the_help_of_the_program(self, plinth):
        compare_page(ROOT / "docs/reference/commands.md", reference.commands(plinth))

    def test_the_page_of_settings_has_every_listed_key(self):
        compare_page(ROOT / "docs/reference/settings.md", reference.settings(ROOT, listed("settings"), listed("defaults")))


class TestComparison:
    client = "interfaces"

    def test_blessing_adds_lines_and_excuses_no_removal(self, tmp_path, monkeypatch):
        monkeypatch.delenv("PLINTH_BLESS", raising=False)
        (tmp_path / "list.txt").write_text("old\n")
        with pytest.raises(pytest.fail.Exception, match="PLINTH_BLESS=1:\n  new"):
            compare("list", {"old", "new"}, tmp_path)
        monkeypatch.setenv("PLINTH_BLESS", "1")
        with pytest.raises(pytest.fail.Exception, match="alias:\n  old"):
            compare("list", {"new"}, tmp_path)
        assert listed("list", tmp_path) == {"old", "new"}

    def test_a_setting_that_the_program_lacks_is_noticed_in_every_table(self, plinth):
        lacking = {re.sub(r"\w+$", "lacking", line) for line in listed("settings")}
        assert [line for line in lacking if of_program.knows_setting(plinth, line)] == []
