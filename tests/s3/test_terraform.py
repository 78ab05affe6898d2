"""Terraform's AWS provider manages a bucket. `make terraform` fetches both and runs this."""

import os
import pathlib
import shutil

import boto3
import pytest

import sinks
from clients import OfOurOwn
from cluster import Cluster


class TestTerraformBucket(OfOurOwn):
    client = "Terraform"

    def cluster_with_targets(self):
        """A cluster with a target for events, and itself as a target of replication."""
        cluster, hook = Cluster(self.plinth, single=True), sinks.Webhook()
        self.at_the_end.callback(hook.close)
        (node,) = cluster.nodes
        for name, secret in ("hook", sinks.SECRET), ("south", cluster.secret_key):
            (node.folder / name).touch(mode=0o600)
            (node.folder / name).write_text(secret)
        with open(node.config, "a") as config:
            config.write(f"""
                [location]
                name = "north"
                place = "VN/north"
                allowed_places = ["VN"]

                [[gateway.event_targets]]
                name = "hook"
                url = "{hook.settings["url"]}"
                accounts = ["*"]
                secret_file = "hook"
                place = "VN/north"

                [[gateway.replication_targets]]
                name = "south"
                url = "{cluster.endpoint}"
                place = "VN/south"
                access_key = "{cluster.access_key}"
                secret_file = "south"
                buckets = {{ root = ["tf-copies"] }}
            """)
        return self.at_the_end.enter_context(cluster)

    def test_every_configuration_is_created_changed_without_drift_and_destroyed(self):
        program, plugins = os.environ.get("PLINTH_TERRAFORM"), os.environ.get("PLINTH_TERRAFORM_PLUGINS")
        if not program or not plugins:
            pytest.skip("PLINTH_TERRAFORM must name the program, and PLINTH_TERRAFORM_PLUGINS a folder with the AWS provider")
        cluster = self.cluster_with_targets()
        more = {
            "AWS_ENDPOINT_URL": cluster.endpoint, "AWS_ACCESS_KEY_ID": cluster.access_key,
            "AWS_SECRET_ACCESS_KEY": cluster.secret_key, "CHECKPOINT_DISABLE": "1",
            # S3 Control is asked at ACCOUNT_ID.HOST, a name that nothing here resolves. A proxy takes any name.
            "HTTP_PROXY": cluster.endpoint,
        }

        def terraform(verb, *words):
            return self.program(program, verb, "-no-color", *words, more=more)

        s3 = boto3.Session(cluster.access_key, cluster.secret_key).client("s3", "us-east-1", endpoint_url=cluster.endpoint)
        s3.create_bucket(Bucket="tf-copies", ObjectLockEnabledForBucket=True)
        cluster.command("replication", "accept", "tf-copies", "--from", "root")
        cluster.command("pool", "map", "STANDARD_IA", "default")
        cluster.command("pool", "map", "GLACIER_IR", "default")
        shutil.copy(pathlib.Path(__file__).with_name("bucket.tf"), self.folder)
        terraform("init", f"-plugin-dir={plugins}")
        for generation in 1, 2:
            terraform("apply", "-auto-approve", f"-var=generation={generation}")
            terraform("plan", "-detailed-exitcode", f"-var=generation={generation}")
        tags = s3.get_bucket_tagging(Bucket="tf-lake")["TagSet"]
        assert tags == [{"Key": "generation-2", "Value": "yes"}, {"Key": "owner", "Value": "team 2"}]
        assert s3.head_object(Bucket="tf-reports", Key="cold.txt")["StorageClass"] == "STANDARD_IA"
        terraform("destroy", "-auto-approve", "-var=generation=2")
        assert [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]] == ["tf-copies"]
