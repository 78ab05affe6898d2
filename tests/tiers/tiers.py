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


def of_rust_file(file: str) -> str:
    """The tier of those tests of a Rust file that have no entry of their own."""
    modules = {name.removesuffix("::").replace("::", "/"): tier for name, tier in RUST.items() if name.endswith("::")}
    return next((tier for module, tier in modules.items() if file.endswith(f"/{module}.rs")), "quick")


def rust_arguments(tier: str) -> list[str]:
    """Without --exact, beside which cargo-nextest 0.9.143 ignores --skip."""
    later = [name for name, its_tier in RUST.items() if TIERS.index(its_tier) > TIERS.index(tier)]
    return [*TABLE["rust"].get(tier, []), *(word for name in later for word in ("--skip", name))]


if __name__ == "__main__":
    print(*rust_arguments(sys.argv[1]))
