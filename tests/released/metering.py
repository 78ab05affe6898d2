"""The usage in an archive. Its accounts serve nothing else, so that their figures are exact."""

import time

from archives import AUDITOR, ArchivedCluster, Json
from contents import Contents, body
from polling import until

METERED_BYTES = 5000


def usage_of(cluster: ArchivedCluster, name: str) -> Json:
    """Returns this month's line for the bucket that has its account's name. It is empty before the first report."""
    lines = cluster.by(AUDITOR).command("usage", "--account", name)["items"]
    return next((line for line in lines if line["bucket"] == name), {})


def add_usage(contents: Contents) -> None:
    """`metered` goes on storing an object. `settled` deletes its own, so that not even its byte-hours change any more."""

    def await_sample(name: str) -> None:
        before = usage_of(contents.cluster, name).get("byte_hours", 0)
        until(lambda: usage_of(contents.cluster, name).get("byte_hours", 0) > before, "stored bytes are sampled", every=1)

    for name in ["metered", "settled"]:
        contents.add_key(name, "--account", name)
        contents.send("PUT", f"/{name}", who=name)
        contents.send("PUT", f"/{name}/file", body=body(name, METERED_BYTES), who=name)
        contents.send("GET", f"/{name}/file", who=name)
    await_sample("settled")
    contents.send("DELETE", "/settled/file", who="settled")
    await_sample("metered")
    contents.ask("usage", "--account", "settled", "--by", "hour", "--month", time.strftime("%Y-%m", time.gmtime()))


def add_unreported_read(contents: Contents) -> Json:
    """Leaves a read in the gateway's sheet alone, by killing the gateway. Returns the usage without that read."""
    cluster = contents.cluster
    contents.send("GET", "/metered/file", who="metered")
    cluster.node("g1").kill()
    reported = usage_of(cluster, "metered")
    assert reported["reads"] == 1, "the gateway has reported just before the kill: try again"
    return reported
