"""Labels and shares: what the other account can do, held against the register, the audit trail and a restore."""

import csv
import json
import pathlib
import subprocess

import pytest

from agencies import Agency, anonymously, client_of, label, share, status_of
from backups import Domain
from cluster import Cluster
from locations import BUCKET, two_ways
from people import records
from polling import until

# The promise for an ended share.
END_SECONDS_MAX = 5


def policy(bucket, effect, action="s3:*", keys="*"):
    statement = {"Effect": effect, "Principal": "*", "Action": action, "Resource": f"arn:aws:s3:::{bucket}/{keys}"}
    return {"Bucket": bucket, "Policy": json.dumps({"Version": "2012-10-17", "Statement": [statement]})}


@pytest.mark.seconds(25)
class TestShares:
    client = "labels and shares"

    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def agencies(cls, plinth):
        with Cluster(plinth, single=True) as cls.cluster:
            cls.police, cls.tax, cls.third = (Agency(cls.cluster, name) for name in ("police", "tax", "third"))
            yield

    def listed(self, made, *options):
        found = [it for it in self.cluster.command("share", "list", *options)["items"] if it["id"] == made["id"]]
        assert all(self.cluster.command("share", "show", it["id"])["purpose"] == it["purpose"] for it in found)
        return found

    def test_a_share_gives_the_current_objects_of_its_prefix_and_nothing_else(self):
        cluster, police, tax = self.cluster, self.police, self.tax
        bucket = police.bucket("residents", {"2026/a": b"old", "2026/denied": b"d", "2026-other": b"o"})
        own, old = {"Bucket": bucket, "Key": "2026/a"}, police.s3.head_object(Bucket=bucket, Key="2026/a")["VersionId"]
        police.s3.put_object(Body=b"new", **own)
        police.s3.put_bucket_policy(**policy(bucket, "Deny", "s3:GetObject", "2026/denied"))
        cluster.command(*label(bucket, "important", personal="yes"))
        made = cluster.command(*share(bucket, "2026/", "tax"))
        until(lambda: tax.reads(bucket, "2026/a") == 200, "the share holds")
        assert [tax.reads(bucket, key) for key in ("2026/none", "2026/denied", "2026-other", "none")] == [404, 403, 403, 403]
        assert [status_of(tax.s3.list_objects_v2, Bucket=bucket, Prefix=it) for it in ("2026/", "2026", "")] == [200, 403, 403]
        assert status_of(tax.s3.list_object_versions, Bucket=bucket, Prefix="2026/") == 403
        assert status_of(tax.s3.get_object, VersionId=old, **own) == 403
        assert {status_of(call, **own) for call in (tax.s3.put_object, tax.s3.delete_object, tax.s3.get_object_acl)} == {403}
        assert self.third.reads(bucket, "2026/a") == anonymously(f"{cluster.endpoint}/{bucket}/2026/a")[0] == 403
        cluster.command("user", "create", "clerk", "--account", "tax")
        key = cluster.command("key", "create", "--account", "tax", "--user", "clerk")
        assert status_of(client_of(cluster, (key["access_key"], key["secret_key"])).get_object, **own) == 403
        tax.s3.copy_object(Bucket=tax.bucket("taxes", {}), Key="copy", CopySource=own)

        # The read, the missing key, the listing and the copy.
        until(lambda: self.listed(made)[0]["requests"] == 4, lambda: self.listed(made))
        assert self.listed(made, "--account", "tax") == self.listed(made, "--account", "police") != self.listed(made, "--account", "third")
        assert made["id"] in [it["name"] for it in cluster.command("access", "review")["items"]]
        link = tax.s3.generate_presigned_url("get_object", own)
        assert cluster.command("share", "end", made["id"])["state"] == "ENDED"
        until(lambda: tax.reads(bucket, "2026/a") == 403, "the share has ended", END_SECONDS_MAX)
        assert anonymously(link)[0] == 403
        trail = records(cluster, share=made["id"])
        assert [it["action"] for it in trail[:5]] == ["CreateShare", "GetObject", "GetObject", "ListObjectsV2", "GetObject"]
        assert {it["owner"] for it in trail} == {"police"} and "EndShare" in [it["action"] for it in trail]

    def test_a_share_ends_with_its_time_and_with_its_bucket(self):
        cluster, bucket = self.cluster, self.police.bucket("brief", {})
        lasting, brief = cluster.command(*share(bucket, "a/", "tax")), cluster.command(*share(bucket, "b/", "tax", "3s"))
        until(lambda: self.listed(brief)[0]["state"] == "EXPIRED", "its time is over")
        until(lambda: [self.tax.reads(bucket, key) for key in ("a/x", "b/x")] == [404, 403], "one is left", END_SECONDS_MAX)
        self.police.s3.delete_bucket(Bucket=bucket)
        self.police.bucket(bucket, {"a/x": b"of a new bucket"})
        assert (self.listed(lasting)[0]["state"], self.tax.reads(bucket, "a/x")) == ("ENDED", 403)

    def test_a_label_closes_every_other_way_to_a_bucket_its_snapshots_and_its_clones(self):
        cluster, s3 = self.cluster, self.police.s3
        bucket = self.police.bucket("open", {"a": b"a"}, ObjectOwnership="ObjectWriter")
        cluster.command("bucket", "snapshot", "create", bucket, "open-then")
        cluster.command("bucket", "clone", "open-then", "open-clone")
        until(lambda: self.police.reads("open-clone", "a") == 200, "the clone is ready")
        family = [bucket, "open-then", "open-clone"]
        for name in family:
            s3.delete_public_access_block(Bucket=name)
            s3.put_bucket_policy(**policy(name, "Allow"))
        s3.put_object_acl(Bucket=bucket, Key="a", ACL="public-read")
        self.tax.s3.put_object(Bucket=bucket, Key="theirs")

        def seen():
            return {it for name in family for it in (self.tax.reads(name, "a"), anonymously(f"{cluster.endpoint}/{name}/a")[0])}

        assert seen() == {200}
        cluster.command(*label(bucket))
        until(lambda: seen() == {403}, "the label holds", END_SECONDS_MAX)
        assert [it.reads(bucket, "theirs") for it in (self.tax, self.police)] == [403, 200]
        to = {"S3BucketDestination": {"AccountId": self.tax.id, "Bucket": "arn:aws:s3:::future", "Format": "CSV"}}
        report = {"Id": "i", "IsEnabled": True, "IncludedObjectVersions": "All", "Schedule": {"Frequency": "Daily"}, "Destination": to}
        assert status_of(s3.put_bucket_inventory_configuration, Bucket=bucket, Id="i", InventoryConfiguration=report) == 403
        cluster.command("bucket", "clone", "open-then", "open-later")
        classes = {it["name"]: it["class"] for it in cluster.command("label", "list", "--account", "police")["items"]}
        assert classes["open-later"] == "internal"
        cluster.command("label", "clear", bucket)
        until(lambda: self.tax.reads(bucket, "a") == 200, "the policy counts again")
        s3.put_bucket_inventory_configuration(Bucket=bucket, Id="i", InventoryConfiguration=report)

    def test_mistakes_are_named_and_texts_stay_text(self):
        cluster, bucket = self.cluster, self.police.bucket("mistakes", {})
        made = cluster.command(*share(bucket, "@a/", "tax", purpose='=1+1,"x"'))
        for words, code, text in [
            (label(bucket, "state secret"), 2, "state secrets"),
            (["label", "set", bucket, "--class", "core"], 2, "--agency"),
            ([*label(bucket), "--places", "VN"], 6, "has no place"),
            (share(bucket, "a/*", "tax"), 2, "wildcard"),
            (share(bucket, "a/", "nobody"), 5, "no account"),
            (share(bucket, "a/", "police"), 2, "itself"),
            (share(bucket, "a/", "tax", "2020-01-01"), 2, "has passed"),
            (share(bucket, "a/", "tax", "30/06/2031"), 2, "2031-06-30"),
            (share(bucket, "a/", "tax", purpose="two\nlines"), 2, "one line"),
            (share(bucket, "@a/", "tax"), 6, made["id"]),
            (["share", "end", "sh-0"], 5, "no share"),
        ]:
            assert text in cluster.command(*words, wanted=code)["message"], words
        printed = subprocess.check_output([cluster.plinth, "--profile", cluster.profile, "share", "list", "--output", "csv"], text=True)
        [row] = [row for row in csv.DictReader(printed.splitlines()) if row["id"] == made["id"]]
        assert (row["prefix"], row["purpose"]) == ("'@a/", '\'=1+1,"x"')


class TestLabelledCopies:
    client = "labels in replicas and backups"

    def test_data_goes_only_to_the_places_of_its_label(self, new_cluster, tmp_path):
        north, south = two_ways(new_cluster, single=True)
        north.replicate_to(south)
        domain = Domain(north.cluster, tmp_path, ["--folder", tmp_path / "repository", "--place", "VN/south"])
        narrow = [*label(BUCKET), "--places", "VN/north"]
        assert "south has the place VN/south" in north.cluster.command(*narrow, wanted=6)["message"]
        north.s3.delete_bucket_replication(Bucket=BUCKET)
        assert "--restrict-backups" in north.cluster.command(*narrow, wanted=6)["message"]
        north.cluster.command(*narrow, "--restrict-backups")
        assert "VN/north" in domain.run("create", wanted=4)["message"]
        # The gateway learns of the label together with a newer key.
        Agency(north.cluster, "later").s3.list_buckets()
        assert status_of(north.replicate_to, other=south) == 403
        north.cluster.command("label", "set", BUCKET, "--places", "VN")
        domain.create()

    def test_a_collector_of_traces_must_stand_in_the_places_of_a_label(self, new_cluster):
        cluster = new_cluster(single=True)
        [node] = cluster.nodes
        config = pathlib.Path(node.config)
        placeless = config.read_text() + '[location]\nplace = "VN/north"\nallowed_places = ["VN"]\n'
        placeless += f'[tracing]\notlp_url = "http://{cluster.free_address()}/v1/traces"\n'
        config.write_text(placeless)
        cluster.start([node])
        words = [*label(Agency(cluster, "police").bucket("residents", {})), "--places"]
        assert "tracing.otlp_url has no place" in cluster.command(*words, "VN", wanted=6)["message"]
        node.stop()
        config.write_text(placeless + 'place = "SG"\n')
        assert "tracing.place: SG is outside" in cluster.offline("config", "check", "--config", config)[1]["message"]
        config.write_text(placeless + 'place = "VN/south"\n')
        cluster.start([node])
        assert "tracing.otlp_url has the place VN/south" in cluster.command(*words, "VN/north", wanted=6)["message"]
        assert cluster.command(*words, "VN")["places"] == ["VN"]

    def test_a_restore_brings_labels_and_revives_no_share_that_has_ended(self, new_cluster, tmp_path):
        old, new = new_cluster(single=True), new_cluster(single=True)
        for cluster in old, new:
            cluster.start(cluster.nodes)
        bucket, tax, domain = Agency(old, "police").bucket("residents", {"a": b"a"}), Agency(old, "tax"), Domain(old, tmp_path)
        labelled = old.command(*label(bucket, "core", personal="yes"))
        made = old.command(*share(bucket, "", "tax"))
        domain.create()
        old.command("share", "end", made["id"])
        domain.restore(old, "account", "police", "--at", "now", "--confirm", "police")
        domain.restore(old, "bucket", bucket, "--as", "copy")
        assert [it["state"] for it in old.command("share", "list")["items"]] == ["ENDED"]
        assert [it["class"] for it in old.command("label", "list")["items"]] == ["core", "core"]
        domain.restore(new, "cluster", "--replace-source")
        [restored] = new.command("label", "list")["items"]
        assert restored.items() <= labelled.items()
        until(lambda: status_of(client_of(new, tax.key).get_object, Bucket=bucket, Key="a") == 200, "the share is back")
