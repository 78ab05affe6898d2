"""Runs the stages of `make test` or `make test-system` until one fails, under `make -k` all; prints what each took, and what they counted.

Usage: stages.py TOTALS STAGE=MINUTES ... A stage is a target of the Makefile; the minutes are its budget, none where it
only compiles. A stage written +STAGE runs beside the last one without a plus, on the processor time that this leaves; what
it needs beyond that stage's end counts as that stage's time. So does one written ++STAGE, but at the usual priority.
TOTALS is the folder in which the stages leave their counts (totals.py).
"""

import contextlib
import os
import pathlib
import shutil
import subprocess
import sys
import tempfile
import time

HERE = pathlib.Path(__file__).parent
MAKE = ["make", "--no-print-directory"]
# make passes its options of one letter on as the first word.
KEEPS_GOING = "k" in os.environ.get("MAKEFLAGS", "").partition(" ")[0]


def main():
    totals, *stages = sys.argv[1:]
    # Counts of an earlier run must not stand in for a stage that does not run.
    shutil.rmtree(totals, ignore_errors=True)
    rows, status = [], 0
    try:
        for name, budget, beside in grouped(stages):
            began = time.monotonic()
            # Written down before it ends, so that an interrupted stage is in the table too.
            rows.append([", ".join([name, *targets(beside)]), budget, None, True])
            code = run(name, beside)
            rows[-1][2:] = time.monotonic() - began, code != 0
            status = status or code
            if status and not KEEPS_GOING:
                break
    except KeyboardInterrupt:
        status = 130
    print_table(rows)
    counted = subprocess.run([sys.executable, HERE / "totals.py", totals]).returncode
    return status or counted


def grouped(stages):
    """Returns name and budget of each stage, and the names of those that run beside it."""
    groups = []
    for stage in stages:
        if stage.startswith("+"):
            groups[-1][2].append(stage[1:])
        else:
            groups.append((*stage.split("="), []))
    return groups


def targets(beside):
    return [name.removeprefix("+") for name in beside]


def run(name, beside):
    if not beside:
        return subprocess.run([*MAKE, name]).returncode
    # What is built is not looked at again, so that neither waits for the other's lock on the build folder.
    make = [*MAKE, "--assume-old=programs"]
    usual = targets(name for name in beside if name.startswith("+"))
    idle = [name for name in beside if not name.startswith("+")]
    lines = [[*priority, *make, *names] for priority, names in (([], usual), (["chrt", "--idle", "0"], idle)) if names]
    with contextlib.ExitStack() as stack:
        outputs = [stack.enter_context(tempfile.TemporaryFile()) for _ in lines]
        others = [
            stack.enter_context(subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=output, stderr=output))
            for words, output in zip(lines, outputs, strict=True)
        ]
        status = subprocess.run([*make, name]).returncode
        print(f"{name} has ended; beside it: {' '.join(targets(beside))}", flush=True)
        for other, output in zip(others, outputs, strict=True):
            status = other.wait() or status
            output.seek(0)
            shutil.copyfileobj(output, sys.stdout.buffer)
            sys.stdout.flush()
    return status


def print_table(rows):
    print(f"\n  {'stage':58} {'took':>8}  {'budget':>8}")
    for name, budget, seconds, has_failed in rows:
        took = "–" if seconds is None else f"{seconds:.0f} s"
        note = "  over its budget" if seconds and budget and seconds > 60 * float(budget) else ""
        if has_failed:
            note = "  FAILED"
        print(f"  {name:58} {took:>8}  {budget + ' min' if budget else '–':>8}{note}")
    measured = [(seconds, float(budget)) for _, budget, seconds, _ in rows if budget and seconds]
    if measured:
        seconds, minutes = (sum(column) for column in zip(*measured, strict=True))
        print(f"  {'all but builds':58} {seconds:6.0f} s  {minutes:4.0f} min")
    # What follows is another process's.
    print(flush=True)


if __name__ == "__main__":
    sys.exit(main())
