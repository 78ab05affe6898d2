"""Reads tiers.toml. As a program, `tiers.py quick|ci` prints the arguments with which Rust's test harness runs that tier."""

import pathlib
import sys
import tomllib

TIERS = ("quick", "ci", "full")
TABLE = tomllib.loads(pathlib.Path(__file__).with_suffix(".toml").read_text())
PYTHON: dict[str, str] = {start: tier for tier, starts in TABLE["python"].items() for start in starts}
RUST: dict[str, str] = {name: tier for tier, names in TABLE["rust"].items() for name in names}


def of_python(test: str) -> str:
    """The quickest tier that runs a test, given pytest's id."""
    return PYTHON.get(max((start for start in PYTHON if test.startswith(start)), key=len, default=""), "full")


def of_file(file: str) -> set[str]:
    """The tiers that the tests of a Python file can have, known without importing it."""
    return {of_python(file)} | {tier for start, tier in PYTHON.items() if start.startswith(file)}


def rust_arguments(tier: str) -> list[str]:
    """Without --exact, beside which cargo-nextest 0.9.143 ignores --skip."""
    if tier == "quick":
        return [word for name in RUST for word in ("--skip", name)]
    return list(TABLE["rust"][tier])


if __name__ == "__main__":
    print(*rust_arguments(sys.argv[1]))
