"""Fails unless the tests have caught every injected fault. Usage: caught.py FOLDER..., the folders with the counts of tiers."""

import pathlib
import re
import sys

FAULTS = pathlib.Path(__file__).parents[2] / "crates/env/src/fault_injection.rs"


def all_faults() -> set[str]:
    listed = FAULTS.read_text().partition("\nfaults! {\n")[2].partition("\n}\n")[0]
    faults = set(re.findall(r"(?m)^    (\w+),$", listed))
    assert faults, f"{FAULTS} lists the faults"
    return faults


def rows_in(folder: pathlib.Path) -> list[list[str]]:
    """Fault, suite, seconds and description of each catch, as tests/src/catches.rs writes them."""
    return sorted(line.split("\t") for file in folder.glob("*.caught") for line in file.read_text().splitlines())


def main() -> int:
    faults = all_faults()
    missed = faults - {row[0] for folder in sys.argv[1:] for row in rows_in(pathlib.Path(folder))}
    for fault in sorted(missed):
        print(f"  no test has caught {fault}")
    print(f"Injected faults: {len(faults) - len(missed)} of {len(faults)} caught")
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
