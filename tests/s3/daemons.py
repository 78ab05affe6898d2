"""Servers other than Plinth that tests start: where their programs are, and their life."""

import contextlib
import os
import pathlib
import signal
import socket
import subprocess

import pytest

import loopback
from polling import until

START_SECONDS_MAX = 60
STOP_SECONDS_MAX = 20


def debian_files(tools, group, pattern):
    """The folder that has a file like `pattern`: the one that deploy/build/debian-unpack made for `group`, else the system's."""
    for root in (pathlib.Path(tools or "/") / group / "files", pathlib.Path("/")):
        if any(root.glob(pattern)):
            return root
    pytest.skip(f"/{pattern}: neither unpacked by make nor installed")


def libraries_of(*roots):
    """What programs that were unpacked below `roots` need in their environment."""
    patterns = ("usr/lib/*-linux-gnu", "lib/*-linux-gnu", "usr/lib/*-linux-gnu/pulseaudio")
    return {"LD_LIBRARY_PATH": os.pathsep.join(str(folder) for root in roots for pattern in patterns for folder in root.glob(pattern))}


def needs_address(host, why):
    if not loopback.can_bind(host):
        pytest.skip(f"there is no address {host} here: {why}")


def listens(port):
    with socket.socket(loopback.FAMILY) as probe:
        return probe.connect_ex((loopback.HOST, port)) == 0


@contextlib.contextmanager
def running(command, log, is_ready, seconds=START_SECONDS_MAX, **options):
    """Runs a server for the time of a `with` block, which begins once `is_ready()`. No process of it is left."""
    with open(log, "ab") as out:
        process = subprocess.Popen(
            [str(word) for word in command], stdin=subprocess.DEVNULL, stdout=out, stderr=out, start_new_session=True, **options
        )
    try:

        def failure():
            return f"{command[0]} starts:\n{log.read_text(errors='replace')[-3000:]}"

        def has_started():
            assert process.poll() is None, f"it has ended before {failure()}"
            return is_ready()

        until(has_started, failure, seconds, every=0.05)
        yield process
    finally:
        process.terminate()
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(STOP_SECONDS_MAX)
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
