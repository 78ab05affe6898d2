"""Drives that are mounted after their node has started, as when a Tang server is late after a power cut."""

import os
import pathlib

from combined import MIB, connect, contents, make_bucket, reasons
from polling import until


def test_nodes_take_their_own_disks_when_these_are_mounted(new_cluster):
    cluster, objects = new_cluster(meta=1, storage=3, options=["--segment-mib", 16]), {"a": os.urandom(MIB)}
    cluster.start(cluster.nodes)
    make_bucket(connect(cluster), "lake", objects)
    cluster.kill_all()
    drives = {it: it.rename(it.with_suffix(".drive")) for it in map(pathlib.Path, cluster.disk_folders())}
    for folder in drives:
        folder.mkdir()
    for node in cluster.nodes:
        node.start()
    cluster.wait_ready(cluster.of_role("meta"))
    until(lambda: {it["state"] for it in cluster.command("disk", "list")["items"]} == {"DOWN"}, "all disks are missed")
    for folder, drive in drives.items():
        # This fails if a node has put anything into the mount point.
        drive.rename(folder)
    until(lambda: not reasons(cluster), "all disks are back", 30)
    assert contents(connect(cluster, attempts=5), "lake") == objects
