"""Reads the manual for the tests that run its commands and samples."""

import pathlib

DOCS = pathlib.Path(__file__).resolve().parents[1] / "docs"


def topic(name: str) -> str:
    """The text of a page of `docs/operations`, followed by that of its reference page if it has one."""
    reference = DOCS / "reference" / name
    return (DOCS / "operations" / name).read_text() + ("\n" + reference.read_text() if reference.exists() else "")
