"""The image of deploy/container, built by podman on a base from debootstrap. `make container` runs this as root."""

import json
import os
import pathlib
import shutil

import pytest

from machines import run

CONTAINER = pathlib.Path(__file__).parents[2] / "deploy/container"
PACKAGING = pathlib.Path(os.environ.get("PLINTH_PACKAGING", ""))
DEFAULT_PROFILE = pathlib.Path("/usr/share/containers/seccomp.json")
BASE = "localhost/debian:12"
# Debian 12's crun does not support both versions of cgroups at once, so podman gets a mount namespace that shows only version 1.
HYBRID = pathlib.Path("/sys/fs/cgroup/unified")
ONE_VERSION = ["unshare", "--mount", "sh", "-c", f'umount {HYBRID} && exec "$@"', "sh"] if HYBRID.is_mount() else []
SELF_TEST = ["demo", "--exit-after-selftest"]


def base_archive():
    archive = PACKAGING / "container-base.tar"
    if not archive.exists():
        root = PACKAGING / "container-base"
        shutil.rmtree(root, ignore_errors=True)
        run("unshare", "--mount", "debootstrap", "--variant=minbase", "bookworm", root)
        run("tar", "-C", root, "-cf", archive.with_suffix(".part"), ".")
        archive.with_suffix(".part").rename(archive)
        shutil.rmtree(root)
    return archive


@pytest.fixture(scope="module")
def podman(tmp_path_factory):
    """Runs podman on a store of its own, which has the image `plinth`."""
    folder = tmp_path_factory.mktemp("container")
    store = ["--root", folder / "store", "--runroot", folder / "run", "--tmpdir", folder / "tmp", "--storage-driver=vfs"]

    def podman(*words, **options):
        return run(*ONE_VERSION, "podman", *store, "--cgroup-manager=cgroupfs", "--events-backend=none", *words, **options)

    (package,) = PACKAGING.glob("debian/*.deb")
    (folder / "context").mkdir()
    shutil.copy(package, folder / "context/plinth.deb")
    podman("import", base_archive(), BASE)
    options = ["--pull=never", "--isolation=chroot", "--build-arg", f"BASE={BASE}", "--file", CONTAINER / "Containerfile"]
    podman("build", *options, "--tag", "plinth", folder / "context")
    yield podman
    shutil.rmtree(folder)


def in_container(podman, profile, *words, options=(), code=0):
    """Runs the image as the manual says, without a network."""
    confined = ["--read-only", "--cap-drop=all", "--security-opt=no-new-privileges", f"--security-opt=seccomp={profile}"]
    # By default podman raises the resource limits, which not every machine allows.
    modest = ["--pull=never", "--cgroups=disabled", "--network=none", "--ulimit=nofile=4096:4096", "--ulimit=nproc=4096:4096"]
    return podman("run", "--rm", *modest, *confined, *options, "plinth", *words, code=code)


@pytest.fixture
def profile(tmp_path):
    (tmp_path / "seccomp.json").write_text(run(CONTAINER / "seccomp-profile"))
    return tmp_path / "seccomp.json"


class TestImage:
    client = "containers"

    def test_the_profile_adds_only_io_uring(self, profile):
        default, made = (json.loads(file.read_text()) for file in (DEFAULT_PROFILE, profile))
        assert made["syscalls"].pop() == {"names": ["io_uring_setup", "io_uring_enter", "io_uring_register"], "action": "SCMP_ACT_ALLOW"}
        assert made == default

    def test_the_self_test_passes_without_root(self, podman, profile):
        status = in_container(podman, profile, "/proc/self/status", options=["--entrypoint=cat"])
        assert "Uid:\t9000\t9000" in status and "CapEff:\t0000000000000000" in status and "Seccomp:\t2" in status
        in_container(podman, profile, *SELF_TEST)

    def test_the_default_profile_is_named_as_the_obstacle(self, podman):
        printed = in_container(podman, DEFAULT_PROFILE, *SELF_TEST, code=None)
        assert "io_uring" in printed and "seccomp" in printed, printed
