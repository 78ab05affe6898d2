"""Lets clones share one build folder: a clone compiles only what differs from the clone that built last.

Usage: clones.py BUILD_FOLDER, at the top of a clone, before cargo runs.

Cargo judges a source by its time of modification. So a fresh clone would compile all our crates again, and an older
clone would take another's programs for its own. This program keeps a list of the sources with their digests and times.
In another clone, an equal source gets its time from the list, and every other source gets the present time.
"""

import contextlib
import hashlib
import json
import os
import pathlib
import re
import struct
import subprocess
import sys
import tempfile
from typing import NamedTuple

LIST_NAME = "sources.json"
# Cargo's lists of what each of our libraries and programs was compiled from. Without its list, cargo compiles it again.
INPUT_LISTS = ("*/build/plinth*/*/fingerprint/dep-*", "*/*/build/plinth*/*/fingerprint/dep-*")
# Cargo does not notice a change of its compiler wrapper.
WRAPPER = "deploy/build/rustc"
# What deploy/build/cargo-settings writes.
SETTINGS = ".cargo/local.toml"


class Source(NamedTuple):
    digest: str
    modified_ns: int


def main() -> None:
    build, clone = pathlib.Path(sys.argv[1]), pathlib.Path.cwd()
    file = build / LIST_NAME
    sources = read_sources()
    last_clone, last = read_list(file) or (str(clone), sources)
    # A new clone in the place of the last one shows in its times: none is as it was.
    if last_clone != str(clone) or (last and last.items().isdisjoint(sources.items())):
        usable = set_times(sources, last) and is_equal(sources.get(WRAPPER), last.get(WRAPPER))
        # The list says nothing about the sources of what was compiled after it.
        move_input_lists(build, last_clone, str(clone), file.stat().st_mtime_ns if usable else 0)
        sources = read_sources()
    if last_clone != str(clone):
        withdraw_settings(pathlib.Path(last_clone), build)
    build.mkdir(parents=True, exist_ok=True)
    with tempfile.NamedTemporaryFile("w", dir=build, prefix=LIST_NAME, delete=False) as written:
        json.dump({"clone": str(clone), "sources": sources}, written)
    os.replace(written.name, file)


def withdraw_settings(clone: pathlib.Path, build: pathlib.Path) -> None:
    """Keeps plain cargo in the last clone out of the build folder, where it would take this clone's programs for its own."""
    with contextlib.suppress(OSError):
        if re.search(f'target-dir = "{re.escape(str(build))}/?"', (clone / SETTINGS).read_text()):
            (clone / SETTINGS).unlink()


def read_list(file: pathlib.Path) -> tuple[str, dict[str, Source]] | None:
    """Returns the folder and the sources of the clone that built last, if they are known."""
    try:
        listed = json.loads(file.read_bytes())
    except (FileNotFoundError, ValueError):
        return None
    return listed["clone"], {name: Source(*row) for name, row in listed["sources"].items()}


def read_sources() -> dict[str, Source]:
    """Returns the files that git tracks, and new Rust files. Outside a repository it returns none."""
    listings = (["--cached"], ["--others", "--exclude-standard", "*.rs"])
    names = b"".join(subprocess.run(["git", "ls-files", "-z", *words], capture_output=True, check=False).stdout for words in listings)
    paths = (pathlib.Path(os.fsdecode(name)) for name in names.split(b"\0"))
    return {str(path): Source(hashlib.sha256(path.read_bytes()).hexdigest(), path.stat().st_mtime_ns) for path in paths if path.is_file()}


def is_equal(one: Source | None, other: Source | None) -> bool:
    return (one and one.digest) == (other and other.digest)


def set_times(sources: dict[str, Source], last: dict[str, Source]) -> bool:
    """Returns whether every source has got its time. Only a file's owner can set it."""
    try:
        for name, source in sources.items():
            if is_equal(source, last.get(name)):
                os.utime(name, ns=(last[name].modified_ns, last[name].modified_ns))
            else:
                os.utime(name)
    except OSError:
        return False
    return bool(sources)


def move_input_lists(build: pathlib.Path, last_clone: str, clone: str, known_until_ns: int) -> None:
    """Makes cargo watch this clone's files, and removes the lists of what was compiled after `known_until_ns`.

    A list names an input outside its crate's folder by its whole path, after the path's length in four bytes.
    """
    old, new = os.fsencode(last_clone + "/"), os.fsencode(clone + "/")

    def moved(found: re.Match[bytes]) -> bytes:
        return struct.pack("<I", struct.unpack("<H", found[1])[0] + len(new) - len(old)) + new

    for path in (path for pattern in INPUT_LISTS for path in build.glob(pattern)):
        compiled_ns, before = path.stat().st_mtime_ns, path.read_bytes()
        after, count = re.subn(rb"(?s)(..)\x00\x00" + re.escape(old), moved, before)
        # A path without a length before it means that cargo's format has changed.
        if compiled_ns >= known_until_ns or count != before.count(old):
            path.unlink()
        elif after != before:
            path.write_bytes(after)
            os.utime(path, ns=(compiled_ns, compiled_ns))


if __name__ == "__main__":
    main()
