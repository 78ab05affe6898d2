"""Renews the picture of the README and the manual: the overview of a busy cluster with one node down.

`make console-picture` runs it. Its name keeps it out of `make console`.
"""

import math
import os
import pathlib
import time
from typing import Any

from cluster import Cluster
from consoles import SMALL, Console, s3_of
from polling import let_pass, until
from tab import Tab

PICTURE = pathlib.Path(__file__).parents[2] / "docs/operations/console.png"
# The shortest period of the graphs.
SECONDS = int(os.environ.get("PLINTH_PICTURE_SECONDS", "280"))


def test_the_picture_is_taken(plinth: str, tmp_path: pathlib.Path, page: Any, screenshot: Any) -> None:
    with Cluster(plinth, **SMALL) as cluster, Console(cluster, tmp_path) as console:
        s3, body = s3_of(cluster), os.urandom(200_000)
        s3.make_bucket("lake")
        s3.put("lake", "report", body)
        tab = Tab(console.start(), page, screenshot)
        tab.enter()
        began = time.monotonic()
        while (passed := time.monotonic() - began) < SECONDS:
            s3.put("lake", f"part-{int(passed) % 100}", body)
            for _ in range(3):
                s3.get("lake", "report")
            let_pass(0.2 + 0.12 * math.sin(passed / 25), "the load rises and falls")
        cluster.node("s3").stop()
        until(lambda: tab.go("/") and "N201" in tab.text, lambda: tab.text)
        page.set_viewport_size({"width": 1366, "height": 1000})
        page.screenshot(path=PICTURE, caret="initial")
