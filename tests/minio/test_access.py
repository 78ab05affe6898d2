"""Replication and backups to a real MinIO by virtual host, with temporary keys, and over TLS 1.2."""

import json
import pathlib
import subprocess
import types

import boto3
from test_minio import SECRET, Minio, policy_of

import fronts
import sinks
from backups import Domain
from cluster import Cluster
from locations import BUCKET, Location
from polling import until


class TestAccess:
    client = "MinIO"

    def test_a_temporary_key_is_renewed_and_buckets_are_reached_by_their_hosts(self, request, plinth, tmp_path):
        minio = Minio(pathlib.Path(request.config.getoption("tools")) / "minio" / "bin", tmp_path)
        minio.environment["MINIO_DOMAIN"] = "localhost"
        # The certificate does not name the endpoint itself, so no request in path style gets through.
        tls, key_file, secrets = sinks.certify(tmp_path, f"DNS:{BUCKET}.localhost,DNS:vault.localhost"), tmp_path / "key.json", []

        def issue(user, page):
            minio.add_user(user, policy_of(page))
            sts = boto3.client("sts", "us-east-1", endpoint_url=minio.url, aws_access_key_id=user, aws_secret_access_key=SECRET)
            answer = sts.assume_role(RoleArn="arn:minio:iam:::role/ignored", RoleSessionName="plinth")
            secrets.extend(answer["Credentials"][name] for name in ("SecretAccessKey", "SessionToken"))
            (new := tmp_path / "new.json").touch(0o600)
            new.write_text(json.dumps(answer, default=str))
            new.replace(key_file)

        with minio.running(), fronts.Front(fronts.context_of(tls, fronts.GCM), minio.port) as front:
            url, cluster = f"https://localhost:{front.port}", Cluster(plinth, single=True)
            for bucket in BUCKET, "vault":
                minio.s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
            issue("first", "replication.md")
            [node] = cluster.nodes
            with open(node.config, "a") as config:
                config.write(f"""
                    [location]
                    name = "north"

                    [[gateway.replication_targets]]
                    name = "south"
                    url = "{url}"
                    ca_certificate = "{tls[0]}"
                    allow_tls12 = true
                    virtual_hosted = true
                    credentials_file = "{key_file}"
                    buckets = {{ root = ["{BUCKET}"] }}
                """)
            with cluster:
                north = Location("north", cluster)
                north.create()
                north.replicate_to(types.SimpleNamespace(name="south"))
                north.put("Hà Nội/+", b"early")
                north.settle()
                minio.mc("admin", "user", "remove", "own", "first")
                north.put("late", b"late")
                until(lambda: north.backlog()["error"] or north.show()["failed"], "the revoked key is refused")
                assert north.show()["failed"] == []
                issue("second", "replication.md")
                north.settle()
                assert (minio.read("Hà Nội/+"), minio.read("late"), north.show()["failed"]) == (b"early", b"late", [])

                issue("keeper", "backup-repository.md")
                options = ["--url", url, "--bucket", "vault", "--ca-certificate", tls[0], "--virtual-hosted"]
                domain = Domain(cluster, tmp_path / "domain", [*options, "--allow-tls12", "--credentials-file", key_file])
                domain.create()
                assert len(domain.run("verify")["items"]) == 1

                shown = subprocess.run([plinth, "config", "show", "--config", node.config], capture_output=True, text=True, check=True)
                told = shown.stdout + node.log.read_text() + domain.settings.read_text()
                assert "credentials_file" in shown.stdout and not [secret for secret in secrets if secret in told]
