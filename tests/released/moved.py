"""Fills an archive with versions that `plinth move-in` has brought from another store."""

import subprocess

from agencies import client_of
from archives import Json
from cluster import Cluster
from contents import Contents, body
from moving import listed, write_side

MOVED = "moved"


def move_in(contents: Contents, bucket: str, who: str) -> list[Json]:
    """Moves a history with a delete marker into a new bucket of the account `who`. Returns the versions as their source lists them."""
    cluster, own = contents.cluster, contents.callers.credentials[who]
    contents.versioned_bucket(bucket, who)
    [account] = [it["id"] for it in cluster.command("account", "list")["items"] if it["name"] == who]
    cluster.command("replication", "accept", bucket, "--from", f"arn:aws:iam::{account}:root")
    with Cluster(cluster.plinth, single=True) as source:
        s3 = client_of(source, (source.access_key, source.secret_key))
        s3.create_bucket(Bucket=bucket)
        s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
        for key, size in [("report", 10), ("report", 5000), ("withdrawn", 6000)]:
            s3.put_object(Bucket=bucket, Key=key, Body=body(key, size), ContentType="text/csv", Metadata={"by": "ann"}, Tagging="from=old")
        s3.delete_object(Bucket=bucket, Key="withdrawn")
        old = write_side(source.folder, "old", source.endpoint, source.access_key, source.secret_key)
        new = write_side(source.folder, "new", cluster.endpoint, own["access_key"], own["secret_key"])
        subprocess.run([cluster.plinth, "move-in", bucket, "--from", old, "--to", new], stdout=subprocess.DEVNULL, check=True)
        rows = listed(s3, bucket)
    contents.read(f"/{bucket}", {"versions": ""}, who=who)
    contents.read(f"/{bucket}/withdrawn", who=who)
    for row in [row for row in rows if "ETag" in row]:
        contents.read(f"/{bucket}/{row['Key']}", {"versionId": row["VersionId"]}, who=who)
        contents.read(f"/{bucket}/{row['Key']}", {"versionId": row["VersionId"], "tagging": ""}, who=who)
    return [
        {"key": row["Key"], "id": row["VersionId"], "time": row["LastModified"].timestamp(), "is_marker": "ETag" not in row} for row in rows
    ]
