"""The table of tiers, and the program that runs their stages."""

import os
import pathlib
import re
import subprocess
import sys

import pytest

import caught
import tiers

TESTS = pathlib.Path(__file__).parents[1]
MAKEFILE = """
good late:
\t@mkdir -p $(TOTALS) && echo '{"passed": 2, "failed": 0, "skipped": 0}' >$(TOTALS)/$@.json
silent:
\t@mkdir -p $(TOTALS) && touch $(TOTALS)/$@.log
bad worse:
\t@false
"""


def output_of(*words):
    return subprocess.run(words, cwd=TESTS, check=True, stdout=subprocess.PIPE, text=True, timeout=600).stdout


@pytest.fixture
def stages(tmp_path):
    (tmp_path / "Makefile").write_text(MAKEFILE)

    def run(line):
        words = [sys.executable, TESTS / "tiers/stages.py", tmp_path / "totals", *line.split()]
        return subprocess.run(words, cwd=tmp_path, env={"PATH": os.environ["PATH"]}, capture_output=True, text=True, timeout=120)

    return run


def test_a_tier_stops_at_its_first_failure(stages):
    done = stages("good=1 bad=1 late=1")
    assert done.returncode == 1 and "Not run: late\n" in done.stdout and done.stdout.endswith(":\n  make bad\n")


def test_the_full_tier_goes_on_and_ends_with_the_command_of_each_failure(stages):
    done = stages("--keep-going bad= good=1 ++worse ++late")
    assert done.returncode == 1 and "\n4 passed, 0 failed" in done.stdout and done.stdout.endswith(":\n  make bad\n  make worse\n")


def test_chosen_stages_run_alone_and_a_misspelt_one_is_refused(stages):
    done = stages("--only late good=1 bad=1 +late")
    assert done.returncode == 0 and "\n2 passed, 0 failed" in done.stdout
    done = stages("--only lat good=1 +late")
    assert (done.returncode, done.stderr) == (1, "No such stage: lat. The stages are: good late\n")


def test_a_stage_that_ran_no_test_fails_its_tier(stages):
    assert stages("good=1 silent=1").returncode == 1


def test_an_injected_fault_that_nothing_caught_fails_ci(tmp_path):
    (tmp_path / "unit.caught").write_text("".join(f"{fault}\tsuite\t1\ttext\n" for fault in caught.all_faults() - {"SkipSync"}))
    done = subprocess.run([sys.executable, TESTS / "tiers/caught.py", tmp_path], capture_output=True, text=True)
    assert done.returncode == 1 and re.findall(r"no test has caught (\w+)", done.stdout) == ["SkipSync"]


def test_each_python_entry_names_a_test():
    ids = output_of(sys.executable, "-m", "pytest", "--collect-only", "-v", "s3", "faults").splitlines()
    assert [start for start in tiers.PYTHON if not (TESTS / start).exists() and not any(it.startswith(start) for it in ids)] == []


def test_each_rust_entry_names_one_test_or_one_module():
    listed = output_of("cargo", "test", "--workspace", "--tests", "--quiet", "--", "--list").splitlines()
    for name in tiers.RUST:
        matched = [it for it in listed if name in it]
        if name.endswith("::"):
            assert matched and all(it.startswith(name) for it in matched), name
        else:
            assert matched == [f"{name}: test"], name
