"""Failed and plain drives under the enforced profile, which asks of every drive whether it is encrypted."""

import contextlib
import os
import subprocess

import boto3
import pytest

from cluster import SEGMENT_MIB, Cluster
from daemons import debian_files, libraries_of
from people import approved, attempt, enforce_roles
from polling import let_pass, until, watch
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


def mapping_of(cluster, folder):
    device = folder.stat().st_dev
    return cluster.folder / "devices" / f"{os.major(device)}:{os.minor(device)}" / "dm"


def as_encrypted(cluster, *folders):
    """Returns a launcher under which sysfs calls the folders' devices encrypted. Many test machines have no device-mapper."""
    for mapping in (mapping_of(cluster, folder) for folder in folders):
        mapping.mkdir(parents=True, exist_ok=True)
        (mapping / "uuid").write_text("CRYPT-LUKS2-1-data\n")
    return ["unshare", "--mount", "sh", "-c", 'mount --bind "$0" /sys/dev/block && exec "$@"', cluster.folder / "devices"]


def enforce_profile(cluster, siem, folder):
    """Starts the stopped cluster with the settings that the profile demands, and enforces it. Returns the people."""
    cluster.start(cluster.nodes)
    people = enforce_roles(cluster, mai="account-administrator", long="operator")
    key = approved(people["mai"], people["an"], "key", "create", "--account", "root", "--expires-in", "90d")
    people["mai"].command("key", "revoke", cluster.access_key)
    cluster.access_key, cluster.secret_key = key["access_key"], key["secret_key"]
    cluster.command("cert", "s3", "--name", cluster.host, "--to", folder)
    cluster.stop_all()
    for node in cluster.nodes:
        node.settings |= siem.settings
    tls = {"PLINTH__GATEWAY__TLS_CERTIFICATE": str(folder / "s3.crt"), "PLINTH__GATEWAY__TLS_PRIVATE_KEY": str(folder / "s3.key")}
    cluster.node("g1").settings |= tls
    cluster.start(cluster.nodes)
    assert people["an"].command("compliance", "enforce", "vn-l3")["profile"] == "vn-l3"
    return people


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
        officer = enforce_profile(cluster, Siem(tools, cluster), tmp_path / "s3")["an"]
        node.stop()
        fail()
        cluster.start([node])

        def states():
            return sorted(it["state"] for it in officer.command("disk", "list")["items"])

        watch(states, lambda found: found.count("UP") == 2, "the other two disks serve", 30)
        assert "D201" in [it["code"] for it in attempt(officer, "status")[1]["reasons"]]
        let_pass(3, "a node that breaks the profile would end")
        assert node.is_ready()


def control(officer, folder, number):
    """Makes a report, and returns one of its lines as text."""
    items = attempt(officer, "compliance", "report", "--out", folder)[1]["items"]
    return str(next(it for it in items if number in it.values()))


def assert_takes_no_data(cluster, people, disk):
    def fragments():
        return people["long"].command("disk", "show", disk)["fragments"]

    until(lambda: "D213" in str(attempt(people["long"], "status")[1]["reasons"]), "the status names the plain drive", 10)
    s3 = boto3.client(
        "s3",
        endpoint_url=cluster.endpoint.replace("http:", "https:"),
        verify=str(cluster.folder / "nodes/admin/s3-ca.crt"),
        region_name="us-east-1",
        aws_access_key_id=cluster.access_key,
        aws_secret_access_key=cluster.secret_key,
    )
    before = fragments()
    s3.create_bucket(Bucket="lake")
    for number in range(30):
        s3.put_object(Bucket="lake", Key=f"k{number}", Body=os.urandom(300_000))
    assert fragments() <= before


@pytest.mark.parametrize("accepted_by", ["this release", "an earlier release"])
def test_a_plain_drive_is_refused_or_takes_no_data(plinth, request, tmp_path, monkeypatch, accepted_by):
    tools, old = request.config.getoption("tools"), os.environ.get("PLINTH_OLD")
    if accepted_by == "an earlier release" and not old:
        pytest.skip("needs an earlier version: make faults PLINTH_OLD=PROGRAM")
    with configured(SoftHsm(tmp_path, monkeypatch), tmp_path) as kms:
        shape = {"options": ["--segment-mib", SEGMENT_MIB, "--disks", 3], "kms": ["--kms", kms.file, "--security-profile", "vn-l3"]}
        cluster = Cluster(plinth if accepted_by == "this release" else old, meta=1, storage=1, **shape)
    node = cluster.node("s1")
    drive = node.folder / "added"
    drive.mkdir()
    with contextlib.closing(cluster), on_xfs(cluster, drive, tools):
        launcher = as_encrypted(cluster, node.folder)
        for each in cluster.nodes:
            each.launcher = launcher
        people = enforce_profile(cluster, Siem(tools, cluster), tmp_path / "s3")
        if accepted_by == "this release":
            until(lambda: "security" in (node.folder / "data/denied").read_text(), "the node knows the cluster")
            let_pass(1, "the node learns of the profile")
            assert "must be on dm-crypt" in people["long"].command("disk", "add", "s1", drive, wanted=6)["message"]
            assert not list(drive.iterdir())
            as_encrypted(cluster, drive)
        people["long"].command("disk", "add", "s1", drive)
        people["long"].command("layout", "plan", "--apply")
        if accepted_by == "this release":
            assert "all folders are on dm-crypt" in control(people["an"], tmp_path / "before", "C23")
            (mapping_of(cluster, drive) / "uuid").unlink()
        cluster.stop_all()
        for each in [cluster, *cluster.nodes, *people.values()]:
            each.plinth = plinth
        cluster.start(cluster.nodes)
        assert f"{drive} must be on dm-crypt" in control(people["an"], tmp_path / "after", "C23")
        assert "must be on dm-crypt" in str(people["long"].command("doctor", wanted=8)["items"])
        if accepted_by == "an earlier release":
            until(lambda: people["long"].command("upgrade", "status")["can_finalize"], "all nodes answer")
            people["long"].command("upgrade", "finalize", "--confirm", "plinth")
            assert "D213" not in str(attempt(people["long"], "status")[1]["reasons"])
            people["an"].command("compliance", "enforce", "vn-l3")
        assert_takes_no_data(cluster, people, "s1/d3")
