"""Runs the stages of a tier of tests. Prints what each took and counted, and the command that repeats each failed one.

A stage is a make target, written NAME=MINUTES with its budget, or NAME= if it only compiles or downloads. A stage written
++NAME runs beside the last one without a plus, and counts towards that one's time. +NAME does the same at idle priority.
"""

import argparse
import concurrent.futures
import dataclasses
import os
import pathlib
import platform
import re
import shutil
import subprocess
import sys
import tempfile
import time

import totals

MAKE = ["make", "--no-print-directory"]
IDLE = ["chrt", "--idle", "0"]
EXIT_INTERRUPTED = 130


@dataclasses.dataclass
class Group:
    """A stage, and those that run beside it."""

    name: str
    budget_minutes: float | None
    beside: list[str] = dataclasses.field(default_factory=list)
    idle: list[str] = dataclasses.field(default_factory=list)
    seconds: float = 0
    cpu_seconds: float = 0
    failed: list[str] = dataclasses.field(default_factory=list)

    def names(self) -> list[str]:
        return [self.name, *self.beside, *self.idle]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("totals", type=pathlib.Path, help="the folder for the stages' counts, which is emptied first")
    parser.add_argument("stages", nargs="+")
    parser.add_argument("--keep-going", action="store_true", help="go on after a failure, as under `make -k`")
    parser.add_argument("--only", action="append", default=[], metavar="STAGE")
    arguments = parser.parse_intermixed_args()
    groups = grouped(arguments.stages)
    known = [name for group in groups for name in group.names()]
    if unknown := [name for name in arguments.only if name not in known]:
        sys.exit(f"No such stage: {' '.join(unknown)}. The stages are: {' '.join(known)}")
    if arguments.only:
        groups = [part for group in groups for part in chosen(group, arguments.only)]
    # make passes its options of one letter on as the first word.
    keeps_going = arguments.keep_going or "k" in os.environ.get("MAKEFLAGS", "").partition(" ")[0]
    # Counts of an earlier run must not stand in for a stage that does not run.
    shutil.rmtree(arguments.totals, ignore_errors=True)
    os.environ["TOTALS"] = str(arguments.totals)

    started, status = [], 0
    try:
        for group in groups:
            started.append(group)
            run(group)
            if group.failed and not keeps_going:
                break
    except KeyboardInterrupt:
        status = EXIT_INTERRUPTED
    print_table(started)
    counts_are_sound = totals.report(arguments.totals)
    if left := [name for group in groups[len(started) :] for name in group.names()]:
        print(f"\nNot run: {' '.join(left)}")
    if failed := [name for group in started for name in group.failed]:
        print("\nThese commands repeat the stages that failed:", *(f"  make {name}" for name in failed), sep="\n")
    return status or int(bool(failed) or not counts_are_sound)


def grouped(stages: list[str]) -> list[Group]:
    groups: list[Group] = []
    for stage in stages:
        if stage.startswith("+"):
            (groups[-1].beside if stage.startswith("++") else groups[-1].idle).append(stage.lstrip("+"))
        else:
            name, budget = stage.split("=")
            groups.append(Group(name, float(budget) if budget else None))
    return groups


def chosen(group: Group, only: list[str]) -> list[Group]:
    """The stages of a group that were asked for, one after another: the stage that installs their shared tools may not run."""
    return [Group(name, group.budget_minutes) for name in group.names() if name in only]


def cpu_seconds() -> float:
    used = os.times()
    return used.children_user + used.children_system


def run(group: Group) -> None:
    print(f"\n== {', '.join(group.names())}", flush=True)
    began, cpu_before = time.monotonic(), cpu_seconds()
    # A stage counts as failed until it has passed, so an interrupted one does too.
    group.failed = group.names()
    # An earlier stage has built the programs. Another look would make each stage wait for the others' lock on the build folder.
    make = [*MAKE, "--assume-old=programs"] if group.beside or group.idle else MAKE

    def run_beside(priority: list[str], names: list[str]) -> bytes:
        with tempfile.TemporaryFile() as output:
            for name in names:
                code = subprocess.run([*priority, *make, name], stdin=subprocess.DEVNULL, stdout=output, stderr=output).returncode
                if code == 0:
                    group.failed.remove(name)
                elif code < 0:
                    # A signal, as from Ctrl-C, ends the whole row.
                    break
            output.seek(0)
            return output.read()

    try:
        with concurrent.futures.ThreadPoolExecutor() as pool:
            others = [pool.submit(run_beside, [], group.beside), pool.submit(run_beside, IDLE, group.idle)]
            if subprocess.run([*make, group.name]).returncode == 0:
                group.failed.remove(group.name)
            if group.beside or group.idle:
                print(f"{group.name} has ended; beside it: {' '.join(group.names()[1:])}", flush=True)
            for other in others:
                print(other.result().decode(errors="replace"), end="", flush=True)
    finally:
        group.seconds, group.cpu_seconds = time.monotonic() - began, cpu_seconds() - cpu_before


def processor() -> str:
    model = re.search(r"(?m)^model name\s*: (.*)", pathlib.Path("/proc/cpuinfo").read_text())
    return f"{len(os.sched_getaffinity(0))} cores of {model[1] if model else platform.machine()}"


def print_table(groups: list[Group]) -> None:
    def row(title: str, summed: list[Group], has_failed: bool = False) -> None:
        minutes, budget = sum(group.seconds for group in summed) / 60, sum(group.budget_minutes or 0 for group in summed)
        note = "  FAILED" if has_failed else "  over its budget" if 0 < budget < minutes else ""
        print(f"  {title:58} {minutes:7.1f} {f'{budget:g}' if budget else '–':>7} {sum(g.cpu_seconds for g in summed):12.0f}{note}")

    print(f"\n  {'stage, on ' + processor():58} {'minutes':>7} {'budget':>7} {'CPU-seconds':>12}")
    for group in groups:
        row(", ".join(group.names()), [group], bool(group.failed))
    row("all with a budget", [group for group in groups if group.budget_minutes])
    row("all others: builds, linters, downloads", [group for group in groups if not group.budget_minutes])
    print()


if __name__ == "__main__":
    sys.exit(main())
