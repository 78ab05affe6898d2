"""The commands of a backup domain on its repositories, one of which is a locked bucket whose S3 key a ransomer has."""

import os
import shutil

import pytest

from test_lifecycle import connect


class TestRepositories:
    client = "backup repositories"

    @pytest.fixture(autouse=True)
    def source_and_vault(self, new_cluster):
        self.source, self.vault = new_cluster(single=True), new_cluster(single=True)
        for cluster in (self.source, self.vault):
            cluster.start(cluster.nodes)
        self.folder = self.source.folder / "domain"
        self.settings = self.folder / "backup.toml"
        self.secret = self.source.folder / "vault.secret"
        self.secret.touch(0o600)
        self.secret.write_text(self.vault.secret_key + "\n")

    def backup(self, *words, wanted=0):
        code, answer = self.source.offline("backup", "--settings", self.settings, *words)
        assert code == wanted, (words, answer)
        assert self.vault.secret_key not in str(answer)
        return answer

    def add_vault(self, *words, bucket="vault", wanted=0):
        return self.backup(
            "init", "--repository", "vault", "--url", self.vault.endpoint, "--bucket", bucket, "--prefix", "plinth",
            "--access-key", self.vault.access_key, "--secret-key-file", self.secret, "--lock-days", 1, "--offsite",
            "--place", "VN/hcm", *words, wanted=wanted,
        )

    def roots(self, *words):
        return [(backup["id"], backup["root"]) for backup in self.backup("verify", *words)["items"]]

    def test_a_locked_bucket_survives_its_own_key_and_repairs_the_other_copy(self):
        s3, self.thief = connect(self.source), connect(self.vault)
        self.thief.create_bucket(Bucket="vault", ObjectLockEnabledForBucket=True)
        self.thief.create_bucket(Bucket="plain")
        self.source.command("backup", "grant", "domain", "--dir", self.source.folder / "grant")
        self.local = self.source.folder / "repository"
        made = self.backup("init", "--folder", self.local, "--source", self.source.folder / "grant" / "profile.toml")
        self.add_vault(bucket="plain", wanted=7)
        self.add_vault()
        for bucket in ("sales", "old-hr"):
            s3.create_bucket(Bucket=bucket)
            for index in range(4):
                s3.put_object(Bucket=bucket, Key=f"o{index}", Body=os.urandom(100 * 20**index))
            self.backup("create")
        roots = self.roots()
        assert len(roots) == 2 and self.backup("show")["root"] == roots[1][1]
        assert self.roots("--public-key", made["public_key"], "--folder", self.local) == roots
        assert not self.backup("copies", wanted=8)["met"]
        self.backup("copy", "--all", "--to", "vault")
        assert self.backup("copies")["met_by"] == roots[1][0]

        self.ransom()
        assert self.roots("--repository", "vault") == roots
        self.the_vault_repairs_the_folder()
        assert self.roots() == roots
        self.prune_and_forget()
        self.a_new_machine_needs_only_the_key(made["key_file"], roots)

    def ransom(self):
        versions = self.thief.list_object_versions(Bucket="vault")["Versions"]
        assert len(versions) > 8
        for version in versions:
            file = {"Bucket": "vault", "Key": version["Key"]}
            exact = {**file, "VersionId": version["VersionId"], "BypassGovernanceRetention": True}
            with pytest.raises(self.thief.exceptions.ClientError, match="AccessDenied"):
                self.thief.put_object_retention(**exact, Retention={})
            with pytest.raises(self.thief.exceptions.ClientError, match="AccessDenied"):
                self.thief.delete_object(**exact)
            self.thief.put_object(**file, Body=os.urandom(version["Size"]))
            self.thief.delete_object(**file)
        assert self.thief.list_objects_v2(Bucket="vault")["KeyCount"] == 0

    def the_vault_repairs_the_folder(self):
        # Most of the first pack is the largest object of the first bucket, which both backups need.
        pack = min((self.local / "packs").iterdir(), key=lambda file: file.stat().st_mtime_ns)
        content = bytearray(pack.read_bytes())
        content[len(content) // 2] ^= 1
        pack.write_bytes(content)
        [problem] = self.backup("verify", wanted=8)["problems"]
        assert problem["file"] == f"packs/{pack.name}" and "corrupt" in problem["reason"]
        assert self.backup("copies", wanted=8)["repositories"][0]["backups"] == 0
        self.backup("copy", "--all", "--repository", "vault", "--to", "local")

        newest = max((self.local / "chain").iterdir())
        shutil.move(newest, self.folder / "link")
        refusal = self.backup("list", wanted=8)
        assert refusal["code"] == "E2065" and "withheld" in refusal["message"]
        shutil.move(self.folder / "link", newest)

    def prune_and_forget(self):
        self.backup("prune", "--keep-last", 1, "--confirm", "vault", wanted=2)
        for repository, kept in [("local", [None, "last"]), ("vault", ["locked", "last"])]:
            pruned = self.backup("prune", "--repository", repository, "--keep-last", 1, "--confirm", repository)
            assert [backup["kept"] for backup in pruned["items"]] == kept
        [bucket] = self.backup("forget", "bucket", "old-hr")["buckets"]
        assert list((self.local / "keks").glob(f"{bucket['id']}-*"))
        local, vault = self.backup("forget", "bucket", "old-hr", "--confirm", "old-hr", wanted=9)["repositories"]
        assert (local["destroyed"], local["locked"], vault["locked"]) == (1, 0, 1) and vault["locked_until"]
        self.backup("create")
        assert not list((self.local / "keks").glob(f"{bucket['id']}-*"))
        assert len(self.roots()) == 2

    def a_new_machine_needs_only_the_key(self, key_file, roots):
        self.settings = self.source.folder / "new" / "backup.toml"
        assert "another backup key" in self.add_vault(wanted=8)["message"]
        assert not self.settings.parent.exists()
        assert not self.add_vault("--key-file", key_file)["created"]
        # The ransomer adds what might be a newer link.
        self.thief.put_object(Bucket="vault", Key="plinth/chain/00000000000000ff", Body=b"pay")
        assert "--skip-damaged" in self.backup("verify", wanted=8)["message"]
        assert [(backup["id"], backup["root"]) for backup in self.backup("list", "--skip-damaged")["items"]] == roots
