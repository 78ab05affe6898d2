"""`make demo` and `make test` on a system without Debian's tools, and what they check before the long build."""

import os
import pathlib
import re
import shutil
import subprocess

import pytest

ROOT = pathlib.Path(__file__).parents[2]
# What the Makefile and its scripts call, beside the programs that they look for.
TOOLS = "bash cat chmod cut dirname env grep make mkdir mktemp nproc realpath rm sed sha256sum sort uname".split()
STUBS = "awk cc clang++ cmp g++ git openssl softhsm2-util xargs".split()


class System:
    """A PATH without dpkg-query and apt-get, in which compilers are stubs, and a /proc and /sys of its own."""

    def __init__(self, folder):
        self.folder, self.bin, self.target = folder, folder / "bin", folder / "target"
        self.write("lib64/libclang.so.19", "")
        self.bin.mkdir()
        for name in TOOLS:
            (self.bin / name).symlink_to(shutil.which(name))
        for name in STUBS:
            self.stub(name, "")
        self.stub("rustc", "echo rustc 1.100.0")
        self.stub("python3", '[ "$1" = -c ] || echo python3 "$@"')
        self.write("built", "#!/bin/sh\necho plinth \"$@\"\n")
        self.stub("cargo", f"mkdir -p {self.target}/debug; cd {self.target}/debug; cat {folder}/built >plinth; chmod +x plinth")
        self.answer_io_uring("")
        self.write("proc/meminfo", "MemAvailable:   16777216 kB\n")

    def write(self, path, text):
        (self.folder / path).parent.mkdir(parents=True, exist_ok=True)
        (self.folder / path).write_text(text)

    def stub(self, name, script):
        (self.bin / name).unlink(missing_ok=True)
        (self.bin / name).write_text(f"#!/bin/sh\n{script}\n")
        (self.bin / name).chmod(0o755)

    def answer_io_uring(self, error):
        self.stub("cc", f"""printf '#!/bin/sh\\necho {error}' >"$4"; chmod +x "$4" """)

    def run(self, *words):
        environment = {"PATH": str(self.bin), "HOME": str(self.folder), "CARGO_TARGET_DIR": str(self.target)}
        return subprocess.run(words, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=60, check=False)

    def make(self, target):
        library = pathlib.Path(self.run("deploy/build/rocksdb-library", "where").stdout.strip())
        self.write(library / "librocksdb.a", "")
        # `this-clone` would write this build folder into the clone's settings.
        return self.run("make", "--silent", "--assume-old=this-clone", target)

    def check(self, jobs=2):
        return self.run("deploy/build/check-machine", str(jobs), self.folder)


@pytest.fixture
def system(tmp_path):
    return System(tmp_path)


def test_the_demo_starts_without_dpkg_python_or_git(system):
    for name in ("python3", "git"):
        (system.bin / name).unlink()
    done = system.make("demo")
    assert done.returncode == 0 and done.stdout.endswith("plinth demo\n"), done


def test_the_tests_start_without_dpkg_and_prefer_python_3_11(system):
    assert system.make("test").stdout.startswith("python3 tests/tiers/stages.py")
    system.stub("python3.11", '[ "$1" = -c ] || echo python3.11 "$@"')
    assert system.make("test").stdout.startswith("python3.11 tests/tiers/stages.py")


@pytest.mark.parametrize(("target", "absent", "dnf", "pacman"), [
    ("demo", "bin/clang++", "clang clang-devel", "clang"),
    ("demo", "lib64/libclang.so.19", "clang-devel", "clang"),
    ("demo", "bin/g++ bin/xargs", "gcc-c++ findutils", "gcc findutils"),
    ("test", "bin/g++ bin/git bin/python3 bin/softhsm2-util", "gcc-c++ git python3.11 softhsm", "gcc git python softhsm"),
])
def test_missing_programs_are_named_by_their_packages_before_the_build(system, target, absent, dnf, pacman):
    for path in absent.split():
        (system.folder / path).unlink()
    done = system.make(target)
    assert done.returncode != 0 and not (system.target / "debug").exists()
    assert f"Fedora, RHEL:  dnf install {dnf}\n" in done.stderr and f"pacman -S --needed {pacman}\n" in done.stderr


def test_a_python_of_another_version_counts_as_missing(system):
    system.stub("python3", "exit 1")
    assert "can't find them: Python 3.11 to 3.14." in system.make("test").stderr


def test_every_package_of_the_demo_and_the_quick_tests_is_looked_for(system):
    makefiles = (ROOT / "Makefile").read_text() + (ROOT / "tests/tiers/tools.mk").read_text()
    lists = re.findall(r"(?m)^(?:BUILD|QUICK)_PACKAGES := (.*)", makefiles)
    done = system.run("deploy/build/debian-packages", *" ".join(lists).split())
    assert len(lists) == 2 and (done.returncode, done.stderr) == (0, "")


def test_the_packages_of_longer_tiers_are_named_and_stop_nothing(system):
    for words in (["deploy/build/debian-packages", "restic"], ["deploy/build/debian-unpack", system.folder / "tools", "restic"]):
        done = system.run(*words)
        assert done.returncode == 0 and "restic" in done.stderr


@pytest.mark.parametrize("target", ["demo", "test"])
def test_forbidden_io_uring_is_reported_before_the_build(system, target):
    system.answer_io_uring("EPERM")
    done = system.make(target)
    assert done.returncode != 0 and "io_uring is not available" in done.stderr
    assert not (system.target / "debug").exists() and "stages.py" not in done.stdout


@pytest.mark.parametrize(("error", "disabled", "seccomp", "cause"), [
    ("EPERM", 2, 2, "sysctl kernel.io_uring_disabled=0"),
    ("ENOSYS", 0, 2, "Docker and Podman"),
    ("EPERM", 0, 0, "SELinux"),
    ("EINVAL", 0, 2, "needs 6.1 or later"),
    ("ENOMEM", 0, 0, "ulimit -l"),
])
def test_the_cause_of_a_refused_ring_is_named(system, error, disabled, seccomp, cause):
    system.answer_io_uring(error)
    system.write("proc/sys/kernel/io_uring_disabled", f"{disabled}\n")
    system.write("proc/self/status", f"Seccomp:\t{seccomp}\n")
    done = system.check()
    assert done.returncode == 1 and cause in done.stderr


def test_the_real_probe_compiles_and_makes_a_ring(system):
    compiler = f"PATH='{os.environ['PATH']}' {shutil.which('cc')}"
    system.stub("cc", f'{compiler} -Wall -Werror "$@" && cat "$4" >{system.folder}/probe')
    done = system.check()
    assert (done.returncode, done.stderr) == (0, "") and (system.folder / "probe").stat().st_size
    assert list(system.target.iterdir()) == []


@pytest.mark.parametrize(("version", "said"), [("echo rustc 1.63.0", "this is 1.63.0"), ("exit 127", "or later: see")])
def test_an_old_or_missing_rust_is_reported(system, version, said):
    system.stub("rustc", version)
    done = system.check()
    assert done.returncode == 1 and said in done.stderr


def test_short_memory_is_a_warning_before_the_first_build(system):
    assert system.check(jobs=64).stderr == ""
    system.write("proc/meminfo", "MemAvailable:    5242880 kB\n")
    done = system.check(jobs=8)
    assert done.returncode == 0 and "5120 MiB are available" in done.stderr and "JOBS=2" in done.stderr
    system.write("target/debug/plinth", "")
    assert system.check(jobs=8).stderr == ""


@pytest.mark.parametrize("file", ["memory.max", "outer/memory.max", "memory/memory.limit_in_bytes"])
def test_the_limit_of_a_control_group_counts(system, file):
    system.write("proc/self/cgroup", "0::/outer/inner\n")
    system.write("sys/fs/cgroup/outer/inner/memory.max", "max\n")
    system.write(f"sys/fs/cgroup/{file}", f"{1 << 30}\n")
    done = system.check(jobs=1)
    assert "1024 MiB are available" in done.stderr and "add memory or swap" in done.stderr


def test_the_limit_of_a_control_group_of_version_1_counts(system):
    system.write("proc/self/cgroup", "4:memory:/outer/inner\n0::/\n")
    system.write("sys/fs/cgroup/memory/outer/memory.limit_in_bytes", f"{1 << 30}\n")
    assert "1024 MiB are available" in system.check(jobs=1).stderr
