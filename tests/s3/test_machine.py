"""A machine that forbids io_uring, as a container's default seccomp filter does."""

import ctypes
import errno
import struct
import subprocess

import pytest

from ports import turn_at

IO_URING_SETUP = 425
PR_SET_SECCOMP, PR_SET_NO_NEW_PRIVS, SECCOMP_MODE_FILTER = 22, 38, 2
LOAD_WORD, JUMP_IF_EQUAL, RETURN = 0x20, 0x15, 0x06
SECCOMP_RET_ERRNO, SECCOMP_RET_ALLOW = 0x0005_0000, 0x7FFF_0000


def refuse_io_uring(error):
    """Makes io_uring_setup fail with this error, in the calling process and its children."""
    steps = [
        (LOAD_WORD, 0, 0, 0),
        (JUMP_IF_EQUAL, 0, 1, IO_URING_SETUP),
        (RETURN, 0, 0, SECCOMP_RET_ERRNO | error),
        (RETURN, 0, 0, SECCOMP_RET_ALLOW),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    program = struct.pack("HP", len(steps), ctypes.addressof(code))
    prctl, word = ctypes.CDLL(None).prctl, ctypes.c_ulong
    assert prctl(PR_SET_NO_NEW_PRIVS, word(1), word(0), word(0), word(0)) == 0
    assert prctl(PR_SET_SECCOMP, word(SECCOMP_MODE_FILTER), program) == 0


class TestMachine:
    client = "machine"

    @pytest.fixture(autouse=True)
    def only_demo(self):
        with turn_at("the demo"):
            yield

    @pytest.mark.parametrize(("error", "cause"), [(errno.EPERM, "seccomp"), (errno.EINVAL, "Plinth needs 6.1")])
    def test_checks_and_starts_name_what_forbids_io_uring(self, plinth, tmp_path, error, cause):
        subprocess.run([plinth, "init", "single", "--data", tmp_path / "n", "--host", "localhost"], check=True, capture_output=True)
        config = ["--config", tmp_path / "n" / "plinth.toml"]
        subprocess.run([plinth, "config", "check", "--offline", *config], check=True, capture_output=True)
        commands = [(["doctor", *config], 8), (["config", "check", "--offline", *config], 8), (["demo", "--exit-after-selftest"], 1)]
        for words, code in commands:
            ended = subprocess.run([plinth, *words], capture_output=True, text=True, timeout=120, preexec_fn=lambda: refuse_io_uring(error))
            printed = ended.stdout + ended.stderr
            assert (ended.returncode, "io_uring is not available" in printed, cause in printed) == (code, True, True), (words, printed)
