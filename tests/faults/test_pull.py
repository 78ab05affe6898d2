"""A backup domain pulls a cluster over TLS with the commands of docs/operations/backup-source.md, and is killed meanwhile."""

import json
import os
import subprocess
import time

import wire

PATIENCE_SECONDS = 60
OBJECTS, OBJECT_BYTES = 48, 1 << 20


def until(what, holds):
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not holds():
        assert time.monotonic() < deadline, f"not within {PATIENCE_SECONDS} s: {what}"
        time.sleep(0.1)


class Domain:
    def __init__(self, cluster):
        self.cluster, self.folder = cluster, cluster.folder / "vault"
        self.profile = cluster.command("backup", "grant", "vault", "--dir", cluster.folder / "vault-grant")["profile"]
        self.run("init", "--folder", self.folder / "repository", "--source", self.profile)

    def run(self, *words, wanted=0):
        code, answer = self.cluster.offline("backup", "--settings", self.folder / "backup.toml", *words)
        assert code == wanted, answer
        return answer

    def start(self, *words):
        words = [self.cluster.plinth, "--output", "json", "backup", "--settings", self.folder / "backup.toml", *words]
        return subprocess.Popen(words, stdout=subprocess.PIPE, text=True)


def codes(cluster):
    return {reason["code"] for reason in cluster.command("status")["reasons"]}


class TestPull:
    client = "backups pulled"

    def test_backup_is_resumed_after_kills_is_watched_and_ends_with_its_grant(self, new_cluster):
        cluster = new_cluster(meta=1, storage=4)
        cluster.set_retention(15)
        cluster.start(cluster.nodes)
        s3 = wire.S3(cluster.endpoint, cluster.access_key, cluster.secret_key)
        s3.make_bucket("data")
        for number in range(OBJECTS):
            s3.put("data", f"k{number}", os.urandom(OBJECT_BYTES))
        domain = Domain(cluster)
        code, _ = cluster.offline("--profile", domain.profile, "backup", "grant", "other", "--dir", domain.folder / "other")
        assert code != 0, "a backup domain is no operator"

        with domain.start("create", "--rate", "8MiB") as slow:
            until("a pack is stored", lambda: any((domain.folder / "repository" / "packs").rglob("*")))
            slow.kill()
        (meta,) = cluster.of_role("meta")
        meta.kill()
        cluster.start([meta])
        first = domain.run("create")
        assert first["full"] and first["kept_bytes"] > 0 and first["stripe_bytes"] > 0
        again = domain.run("create", "--full")
        assert (again["root"], again["stripe_bytes"]) == (first["root"], 0)

        with domain.start("schedule", "--every", "1s") as schedule:
            try:
                s3.put("data", "k0", os.urandom(OBJECT_BYTES))
                until("the new object is saved", lambda: json.loads(schedule.stdout.readline())["stripes"] > 0)
            finally:
                schedule.terminate()
        assert schedule.returncode == 0
        domain.run("verify")
        (shown,) = cluster.command("status")["backups"]
        assert shown["name"] == "vault" and shown["last_backup"] and not any(code[0] == "B" for code in codes(cluster))
        until("metrics", lambda: meta.metric("plinth_backup_last_success_timestamp_seconds"))
        cluster.command("backup", "grant", "vault", "--hold", "14d", "--warn-lag", "1s")
        until("the lag is warned of", lambda: "B801" in codes(cluster))

        cluster.command("backup", "revoke", "vault")
        assert cluster.command("status")["backups"] == []
        assert [row["state"] for row in cluster.command("cert", "list")["items"] if row["owner"] == "grant vault"] == ["REVOKED"]
        assert cluster.offline("backup", "--settings", domain.folder / "backup.toml", "create")[0] != 0
