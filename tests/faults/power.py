"""Cuts the power of a cluster whose nodes share one file system: all that was not synced is lost."""

import contextlib
import fcntl
import os
import shutil
import struct
import subprocess
from collections.abc import Callable, Iterator

from cluster import Cluster

# The ioctl that stops ext4 as it is, and its flag for writing neither data nor journal first.
EXT4_IOC_SHUTDOWN, NO_FLUSH = 0x8004587D, 2
IMAGE_BYTES = 32 << 30


@contextlib.contextmanager
def own_drive(cluster: Cluster) -> Iterator[Callable[[], None]]:
    """Moves the nodes of a cluster that has not started onto an image. Yields the function that cuts its power."""
    nodes, image = cluster.folder / "nodes", cluster.folder / "drive.img"

    def mount() -> None:
        subprocess.run(["mount", "-o", "loop,commit=600", image, nodes], check=True)

    def cut() -> None:
        (nodes / "unsynced").write_text("lost")
        cluster.kill_all()
        folder = os.open(nodes, os.O_RDONLY)
        fcntl.ioctl(folder, EXT4_IOC_SHUTDOWN, struct.pack("I", NO_FLUSH))
        os.close(folder)
        subprocess.run(["umount", nodes], check=True)
        # A mount namespace that another test has made meanwhile keeps the stopped file system alive, and `mount` would
        # return that one for the same image file.
        copy = image.with_suffix(".copy")
        subprocess.run(["cp", "--sparse=always", image, copy], check=True)
        copy.replace(image)
        mount()
        assert not (nodes / "unsynced").exists() or not (nodes / "unsynced").read_text(), "the cut has lost nothing"

    with image.open("wb") as file:
        file.truncate(IMAGE_BYTES)
    subprocess.run(["/sbin/mkfs.ext4", "-q", "-d", nodes, image], check=True)
    shutil.rmtree(nodes)
    nodes.mkdir()
    mount()
    try:
        yield cut
    finally:
        cluster.kill_all()
        subprocess.run(["umount", nodes], check=True)
