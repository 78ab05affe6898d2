"""A drive that has failed under the enforced profile, which asks of every drive whether it is encrypted."""

import contextlib
import os
import subprocess

import pytest

from cluster import SEGMENT_MIB
from daemons import debian_files, libraries_of
from people import approved, attempt, enforce_roles
from polling import let_pass, watch
from siem import Siem
from test_kms import SoftHsm, configured

pytestmark = [pytest.mark.system, pytest.mark.seconds(40)]


@contextlib.contextmanager
def on_xfs(cluster, folder, tools):
    """Moves a folder of a stopped node onto XFS. Yields a function that shuts the file system down, as a failed drive does."""
    root = debian_files(tools, "xfs", "sbin/mkfs.xfs")
    environment = {"PATH": f"{root}/sbin:{root}/usr/sbin:{os.environ['PATH']}", **libraries_of(root)}

    def run(*words):
        subprocess.run(words, env=environment, check=True)

    image = cluster.folder / "drive.img"
    with image.open("wb") as file:
        file.truncate(8 << 30)
    run("mkfs.xfs", "-q", image)
    earlier = folder.rename(cluster.folder / "earlier")
    folder.mkdir()
    run("mount", "-o", "loop", image, folder)
    try:
        run("cp", "-a", f"{earlier}/.", folder)
        yield lambda: run("xfs_io", "-x", "-c", "shutdown", folder)
    finally:
        cluster.kill_all()
        run("umount", "--lazy", folder)


def as_encrypted(cluster, *folders):
    """Returns a launcher under which sysfs calls the folders' devices encrypted. Many test machines have no device-mapper."""
    devices = cluster.folder / "devices"
    for device in {folder.stat().st_dev for folder in folders}:
        mapping = devices / f"{os.major(device)}:{os.minor(device)}" / "dm"
        mapping.mkdir(parents=True)
        (mapping / "uuid").write_text("CRYPT-LUKS2-1-data\n")
    return ["unshare", "--mount", "sh", "-c", 'mount --bind "$0" /sys/dev/block && exec "$@"', devices]


def enforce_profile(cluster, siem, folder):
    """Starts the stopped cluster with the settings that the profile demands, and enforces it. Returns an officer."""
    cluster.start(cluster.nodes)
    people = enforce_roles(cluster, mai="account-administrator")
    approved(people["mai"], people["an"], "key", "create", "--account", "root", "--expires-in", "90d")
    people["mai"].command("key", "revoke", cluster.access_key)
    cluster.command("cert", "s3", "--name", cluster.host, "--to", folder)
    cluster.stop_all()
    for node in cluster.nodes:
        node.settings |= siem.settings
    tls = {"PLINTH__GATEWAY__TLS_CERTIFICATE": str(folder / "s3.crt"), "PLINTH__GATEWAY__TLS_PRIVATE_KEY": str(folder / "s3.key")}
    cluster.node("g1").settings |= tls
    cluster.start(cluster.nodes)
    assert people["an"].command("compliance", "enforce", "vn-l3")["profile"] == "vn-l3"
    return people["an"]


def test_a_failed_drive_is_refused_and_its_node_starts(new_cluster, request, tmp_path, monkeypatch):
    tools = request.config.getoption("tools")
    with configured(SoftHsm(tmp_path, monkeypatch), tmp_path) as kms:
        options = ["--segment-mib", SEGMENT_MIB, "--disks", 3]
        cluster = new_cluster(meta=1, storage=1, options=options, kms=["--kms", kms.file, "--security-profile", "vn-l3"])
    node = cluster.node("s1")
    with on_xfs(cluster, node.folder / "d1", tools) as fail:
        launcher = as_encrypted(cluster, node.folder, node.folder / "d1")
        for each in cluster.nodes:
            each.launcher = launcher
        officer = enforce_profile(cluster, Siem(tools, cluster), tmp_path / "s3")
        node.stop()
        fail()
        cluster.start([node])

        def states():
            return sorted(it["state"] for it in officer.command("disk", "list")["items"])

        watch(states, lambda found: found.count("UP") == 2, "the other two disks serve", 30)
        assert "D201" in [it["code"] for it in attempt(officer, "status")[1]["reasons"]]
        let_pass(3, "a node that breaks the profile would end")
        assert node.is_ready()
