"""Adds up what the stages of a tier have counted: the output of cargo in STAGE.log, and pytest's counts in STAGE.json."""

import json
import pathlib
import re

import caught

RUST_LINE = re.compile(r"^test result: \w+\. (\d+) passed; (\d+) failed; (\d+) ignored", re.MULTILINE)
NEXTEST_LINE = re.compile(r"^ +Summary \[.*\] (\d+) tests? run: (\d+) passed.*?(\d+) skipped", re.MULTILINE)


def rust_counts(path: pathlib.Path) -> tuple[int, ...]:
    """Sums the result lines of cargo test and cargo-nextest; a crate that failed to compile leaves none and stops the stage itself."""
    text = path.read_text(errors="replace")
    # cargo-nextest indents the result lines of failed tests, so these count once.
    lines = RUST_LINE.findall(text) + [(passed, int(run) - int(passed), skipped) for run, passed, skipped in NEXTEST_LINE.findall(text)]
    return tuple(sum(int(line[i]) for line in lines) for i in range(3))


def json_counts(path: pathlib.Path) -> tuple[int, ...]:
    counts = json.loads(path.read_text())
    return counts["passed"], counts["failed"], counts["skipped"]


def print_caught(folder: pathlib.Path) -> None:
    """Prints which suite caught which injected fault."""
    if rows := caught.rows_in(folder):
        print(f"\n  injected faults, {len({row[0] for row in rows})} of {len(caught.all_faults())} caught:")
        for fault, suite, seconds, _ in rows:
            print(f"  {fault:27} {suite:45} {seconds:>6} s")
        print()


def report(folder: pathlib.Path) -> bool:
    """Prints the counts, last as one line that a machine can read. Returns whether each has a passed test and no failure."""
    rows = {path.stem: rust_counts(path) for path in sorted(folder.glob("*.log"))}
    rows |= {path.stem: json_counts(path) for path in sorted(folder.glob("*.json"))}
    for stage, (passed, failed, skipped) in rows.items():
        print(f"  {stage:26} {passed} passed, {failed} failed, {skipped} skipped or ignored")
    print_caught(folder)
    if rows:
        print("{} passed, {} failed, {} skipped".format(*map(sum, zip(*rows.values(), strict=True))))
    return all(passed > 0 and failed == 0 for passed, failed, _ in rows.values())
