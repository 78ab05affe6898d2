"""Adds up what the stages of `make test` counted, and prints one line that a machine can read.

Usage: totals.py FOLDER. The folder holds rust.log (output of cargo test) and a JSON file for each run of pytest.
Exit code 1 when there are no counts, or when a file has a failure or no passed test: silence is not success.
"""

import json
import pathlib
import re
import sys

RUST_LINE = re.compile(r"^test result: \w+\. (\d+) passed; (\d+) failed; (\d+) ignored", re.MULTILINE)
NEXTEST_LINE = re.compile(r"^ +Summary \[.*\] (\d+) tests? run: (\d+) passed.*?(\d+) skipped", re.MULTILINE)


def rust_counts(path):
    """Sums the result lines of cargo test and cargo-nextest; a crate that failed to compile leaves none and stops the stage itself."""
    text = path.read_text(errors="replace")
    # cargo-nextest indents the result lines of failed tests, so these count once.
    lines = RUST_LINE.findall(text) + [(passed, int(run) - int(passed), skipped) for run, passed, skipped in NEXTEST_LINE.findall(text)]
    return tuple(sum(int(line[i]) for line in lines) for i in range(3))


def json_counts(path):
    counts = json.loads(path.read_text())
    return counts["passed"], counts["failed"], counts["skipped"]


def print_caught(path):
    """Prints which suite caught which injected fault; tests/src/catches.rs writes the table."""
    if not path.exists():
        return
    rows = sorted(line.split("\t") for line in path.read_text().splitlines())
    print(f"\n  injected faults, {len({row[0] for row in rows})}, each caught:")
    for fault, suite, seconds, _ in rows:
        print(f"  {fault:27} {suite:45} {seconds:>6} s")
    print()


def main():
    folder = pathlib.Path(sys.argv[1])
    total = [0, 0, 0]
    files = [*folder.glob("rust.log"), *sorted(folder.glob("*.json"))]
    complete = bool(files)
    for path in files:
        counts = json_counts(path) if path.suffix == ".json" else rust_counts(path)
        complete &= counts[0] > 0
        print(f"  {path.name:26} {counts[0]} passed, {counts[1]} failed, {counts[2]} skipped or ignored")
        total = [a + b for a, b in zip(total, counts, strict=True)]
    print_caught(folder / "caught.tsv")
    print(f"{total[0]} passed, {total[1]} failed, {total[2]} skipped")
    return 0 if complete and total[1] == 0 else 1


if __name__ == "__main__":
    sys.exit(main())
