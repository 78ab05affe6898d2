"""A day in a warehouse: clients at their daily work, over TLS and through nginx or HAProxy.

A test also fails if the proxy has seen any answer of 500 or above. Those that need large installs are in test_engines.py.
"""

import concurrent.futures
import hashlib
import io
import json
import os
import pathlib
import random
import shutil
import socket
import ssl
import subprocess
import tarfile
import time
import urllib.parse
import urllib.request

import pytest

import loopback
import test_mount
import test_tables
import test_tools
import wire
from clients import MIB, ClientTest, require, tree
from daemons import debian_files, libraries_of, listens, running
from polling import until
from ports import free_port
from proxies import DOMAIN, DOTTED_SUFFIX
from test_boto3 import ODD_KEYS


class Sdk(ClientTest):
    """Uses boto3, for which the names below the base domain lead to this machine."""

    @pytest.fixture(autouse=True)
    def names_of_the_proxy(self, monkeypatch):
        resolve = socket.getaddrinfo
        monkeypatch.setattr(socket, "getaddrinfo", lambda host, *more: resolve(loopback.HOST if host.endswith(DOMAIN) else host, *more))

    def api(self, style="path"):
        import boto3
        from botocore.config import Config

        config = Config(s3={"addressing_style": style}, signature_version="s3v4", retries={"total_max_attempts": 1})
        return boto3.client(
            "s3", endpoint_url=self.server.virtual_endpoint, verify=str(self.server.tls_authority), region_name=self.server.region,
            aws_access_key_id=self.server.access_key, aws_secret_access_key=self.server.secret_key, config=config,
        )


class Addressing(Sdk):
    """What a proxy can break: hosts, paths, trailers, early answers."""

    def test_a1_both_styles_reach_the_same_objects(self):
        bucket, path, virtual = self.bucket("styles"), self.api(), self.api("virtual")
        for key in ODD_KEYS:
            virtual.put_object(Bucket=bucket, Key=key, Body=key.encode(), Metadata={"under_score": "kept"})
            found = path.get_object(Bucket=bucket, Key=key)
            assert (found["Body"].read(), found["Metadata"]) == (key.encode(), {"under_score": "kept"})
        assert [row["Key"] for row in virtual.list_objects_v2(Bucket=bucket)["Contents"]] == sorted(ODD_KEYS, key=str.encode)
        assert {request.host for request in self.proxied()} == {DOMAIN, f"{bucket}.{DOMAIN}"}

    def test_a1_a_dotted_bucket_works_by_path_and_as_a_host(self):
        bucket, api = f"{self.proxy}.{DOTTED_SUFFIX}", self.api()
        api.create_bucket(Bucket=bucket)
        api.put_object(Bucket=bucket, Key="k", Body=b"dotted")
        assert api.get_object(Bucket=bucket, Key="k")["Body"].read() == b"dotted"
        # SDKs never make a host of a dotted bucket over TLS.
        host = self.server.virtual_endpoint.replace("//", f"//{bucket}.")
        link = wire.S3(host, self.server.access_key, self.server.secret_key).presigned("GET", "/k")
        assert self.fetch(host + link) == b"dotted"

    def test_parts_with_trailers_copies_and_links_pass(self):
        bucket, api, content = self.bucket("parts"), self.api("virtual"), random.randbytes(17 * MIB + 3)
        api.upload_fileobj(io.BytesIO(content), bucket, "a b", ExtraArgs={"ChecksumAlgorithm": "SHA256"})
        api.copy({"Bucket": bucket, "Key": "a b"}, bucket, "copy")
        assert self.fetch(api.generate_presigned_url("get_object", {"Bucket": bucket, "Key": "copy"})) == content
        assert api.get_object(Bucket=bucket, Key="a b", Range="bytes=-5")["Body"].read() == content[-5:]
        assert api.head_object(Bucket=bucket, Key="a b", ChecksumMode="ENABLED")["ChecksumSHA256"].endswith("-3")

    def test_p7_policies_see_the_clients_address_and_protocol_whatever_the_client_says(self):
        bucket, api = self.bucket("origin"), self.api()
        deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:PutObject", "Resource": f"arn:aws:s3:::{bucket}/*"}
        conditions = [{"Bool": {"aws:SecureTransport": "false"}}, {"NotIpAddress": {"aws:SourceIp": loopback.HOST}}]
        policy = {"Version": "2012-10-17", "Statement": [{**deny, "Condition": condition} for condition in conditions]}
        self.s3().request("PUT", f"/{bucket}", {"policy": ""}, json.dumps(policy).encode())
        forged = {"X-Forwarded-For": "192.0.2.1", "X-Forwarded-Proto": "http", "Forwarded": "for=192.0.2.2"}
        api.meta.events.register("before-send", lambda request, **_: request.headers.update(forged))
        for _ in range(2):
            api.put_object(Bucket=bucket, Key="k")
        with pytest.raises(wire.Refused, match="403"):
            self.s3().put(bucket, "k", b"", {"x-forwarded-proto": "https"})

    def fetch(self, link):
        with urllib.request.urlopen(link, context=ssl.create_default_context(cafile=self.server.tls_authority), timeout=60) as answer:
            return answer.read()


class TestBoto3ThroughNginx(Addressing):
    client, proxy = "boto3 1.44.5, nginx", "nginx"


class TestBoto3ThroughHaproxy(Addressing):
    client, proxy = "boto3 1.44.5, HAProxy", "haproxy"


class TestDuckDbThroughNginx(test_tables.TestDuckDb):
    client, proxy = "DuckDB 1.5.5, nginx, virtual hosts", "nginx"

    def test_a_dotted_bucket_is_a_host(self):
        bucket, database = f"duckdb.{DOTTED_SUFFIX}", self.connect()
        self.s3().make_bucket(bucket)
        database.execute(f"COPY (FROM range(1000) t(i)) TO 's3://{bucket}/t.parquet'")
        assert database.sql(f"SELECT sum(i) FROM 's3://{bucket}/*.parquet'").fetchone() == (499_500,)
        assert {request.host for request in self.proxied()} == {f"{bucket}.{DOMAIN}"}


class TestArrowThroughHaproxy(test_tables.TestArrow):
    client, proxy = "pyarrow 26.0.1, HAProxy, virtual hosts", "haproxy"

    def test_tasks_commit_by_moving_their_files_and_a_failed_one_leaves_nothing(self):
        import pyarrow
        import pyarrow.parquet

        bucket, store = self.bucket("commit"), self.store()

        def task(number):
            staged = f"{bucket}/t/_temporary/{number}/part.parquet"
            pyarrow.parquet.write_table(pyarrow.table({"id": range(number * 1000, (number + 1) * 1000)}), staged, filesystem=store)
            if number != 3:
                store.move(staged, f"{bucket}/t/part-{number}.parquet")

        with concurrent.futures.ThreadPoolExecutor(4) as pool:
            list(pool.map(task, range(8)))
        store.delete_dir(f"{bucket}/t/_temporary")
        found = pyarrow.parquet.read_table(f"{bucket}/t", filesystem=store)["id"].to_pylist()
        assert sorted(found) == [*range(3000), *range(4000, 8000)]
        assert self.s3().keys(bucket, "t/_") == []


class TestPolarsThroughNginx(test_tables.TestPolars):
    client, proxy = "polars 2.1.0, nginx", "nginx"


class TestDeltaLakeThroughHaproxy(test_tables.TestDeltaLake):
    client, proxy = "deltalake 1.6.6, HAProxy", "haproxy"


class TestResticThroughHaproxy(test_tools.TestRestic):
    client, proxy = "restic 0.14.0 (Debian), HAProxy", "haproxy"


class TestS3fsThroughNginx(test_mount.TestS3fs):
    client, proxy = "s3fs-fuse (Debian), nginx, virtual hosts", "nginx"
    # These make the same kinds of request as the other tests, only many more.
    test_git_clone_of_a_local_repository = test_tar_x_keeps_modes = None


class TestRcloneThroughNginx(test_tools.TestRclone):
    client, proxy = "rclone 1.75.2 (PyPI), nginx", "nginx"
    test_copy_sync_check = None

    def test_versions_bring_back_what_a_sync_replaced_and_deleted(self):
        bucket, source = self.bucket("versions"), self.folder / "versioned"
        self.rclone("backend", "versioning", f"p:{bucket}", "Enabled")
        for name, size in (("kept", 10), ("changed é", 6 * MIB), ("deleted", 70_000)):
            self.file(f"versioned/{name}", size)
        first = tree(source)
        self.rclone("sync", "--s3-upload-cutoff=5M", source, f"p:{bucket}")
        # S3 tells times in whole seconds: the second sync must come in a later one.
        between = int(time.time()) + 1
        until(lambda: time.time() >= between + 1, "the second has passed")
        self.file("versioned/changed é", 77)
        (source / "deleted").unlink()
        self.rclone("sync", source, f"p:{bucket}")
        assert len(self.rclone("lsf", "--s3-versions", f"p:{bucket}").splitlines()) == 4
        moment = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(between))
        self.rclone("copy", f"--s3-version-at={moment}", f"p:{bucket}", self.folder / "then")
        assert tree(self.folder / "then") == first
        self.rclone("backend", "cleanup-hidden", f"p:{bucket}")
        assert self.rclone("lsf", "--s3-versions", f"p:{bucket}").splitlines() == ["changed é", "kept"]
        self.rclone("purge", f"p:{bucket}")
        assert bucket not in self.rclone("lsf", "p:")


class TestS3cmdThroughHaproxy(ClientTest):
    client, proxy = "s3cmd (Debian), HAProxy", "haproxy"
    path = "/usr/bin/s3cmd"

    @classmethod
    def prepare(cls):
        require(cls.path, ["--version"], r"version 2\.")

    def s3cmd(self, *words):
        host = urllib.parse.urlsplit(self.server.endpoint).netloc
        place = [f"--host={host}", f"--host-bucket={host}", f"--ca-certs={self.server.tls_authority}", f"--config={os.devnull}"]
        keys = [f"--access_key={self.server.access_key}", f"--secret_key={self.server.secret_key}"]
        return self.program(self.path, *place, *keys, "--multipart-chunk-size-mb=5", *words, more={"LC_ALL": "C.UTF-8"})

    def test_a_bucket_from_its_creation_to_its_removal(self):
        bucket, source = "s3://s3cmd.dotted.bucket", self.folder / "up"
        for name, size in (("empty", 0), ("a b+é/small", 4097), ("parts", 11 * MIB)):
            self.file(f"up/{name}", size)
        self.s3cmd("mb", bucket)
        self.s3cmd("sync", f"{source}/", f"{bucket}/a/")
        assert "upload:" not in self.s3cmd("sync", f"{source}/", f"{bucket}/a/")
        self.s3cmd("mv", "--recursive", f"{bucket}/a/", f"{bucket}/b/")
        self.s3cmd("modify", "--add-header=Cache-Control:no-store", f"{bucket}/b/empty")
        assert hashlib.md5((source / "parts").read_bytes()).hexdigest() in self.s3cmd("info", f"{bucket}/b/parts")
        assert "us-east-1" in self.s3cmd("info", bucket)
        self.s3cmd("sync", f"{bucket}/b/", f"{self.folder}/down/")
        self.assert_same_tree(source, self.folder / "down")
        self.s3cmd("rb", "--recursive", "--force", bucket)
        assert bucket not in self.s3cmd("ls")


class TestStateLocksThroughHaproxy(Sdk):
    client, proxy = "state locks as Terraform takes them, HAProxy", "haproxy"

    def test_no_update_of_the_state_is_lost(self):
        from botocore.exceptions import ClientError

        bucket, api, runs, writers = self.bucket("state"), self.api(), 5, 6
        state = {"Bucket": bucket, "Key": "env:/prod/terraform.tfstate"}
        lock = {"Bucket": bucket, "Key": state["Key"] + ".tflock"}
        api.put_object(**state, Body=b"0")
        deadline, refusals = time.monotonic() + 120, []

        def take(holder):
            while time.monotonic() < deadline:
                try:
                    return api.put_object(**lock, Body=holder, IfNoneMatch="*", ChecksumAlgorithm="SHA256")
                except ClientError as error:
                    refusals.append(error.response["Error"]["Code"])
            pytest.fail("the lock is never free")

        def apply(writer):
            for run in range(runs):
                take(holder := f"{writer} {run}".encode())
                serial = int(api.get_object(**state, ChecksumMode="ENABLED")["Body"].read())
                api.put_object(**state, Body=b"%d" % (serial + 1), ChecksumAlgorithm="SHA256")
                assert api.get_object(**lock)["Body"].read() == holder
                api.delete_object(**lock)

        with concurrent.futures.ThreadPoolExecutor(writers) as pool:
            list(pool.map(apply, range(writers)))
        assert int(api.get_object(**state)["Body"].read()) == runs * writers
        assert set(refusals) == {"PreconditionFailed"}
        assert self.s3().keys(bucket, "env:/") == [state["Key"]]


class TestTerraformThroughNginx(ClientTest):
    client, proxy = "Terraform, nginx", "nginx"

    def test_a_run_takes_the_lock_and_respects_that_of_another(self):
        program = os.environ.get("PLINTH_TERRAFORM") or shutil.which("terraform") or shutil.which("tofu")
        if program is None:
            pytest.skip("neither terraform nor tofu is installed, and Debian has neither")
        # Locks in the bucket came with version 1.10 of both.
        require(program, ["-version"], r"v1\.[1-9]\d\.")
        bucket, s3 = self.bucket("terraform"), self.s3()
        backend = {
            "bucket": bucket, "key": "state", "use_lockfile": True, "use_path_style": True, "endpoints": {"s3": self.server.endpoint},
            "skip_credentials_validation": True, "skip_requesting_account_id": True,
        }
        main = {"terraform": {"backend": {"s3": backend}}, "resource": {"terraform_data": {"marker": {"input": "applied"}}}}
        (self.folder / "main.tf.json").write_text(json.dumps(main))

        def terraform(*words, ok=True):
            return self.program(program, *words, ok=ok, more={"CHECKPOINT_DISABLE": "1"})

        terraform("init")
        s3.put(bucket, "state.tflock", json.dumps({"ID": "another", "Who": "somebody else"}).encode())
        refused = terraform("apply", "-auto-approve", ok=False)
        assert refused.returncode != 0 and "somebody else" in refused.stderr
        terraform("force-unlock", "-force", "another")
        terraform("apply", "-auto-approve")
        assert s3.keys(bucket) == ["state"] and b"applied" in s3.get(bucket, "state")


@pytest.mark.system
class TestRegistryThroughNginx(ClientTest):
    client, proxy = "docker-registry and skopeo (Debian), nginx", "nginx"

    @classmethod
    def prepare(cls):
        cls.root = debian_files(cls.tools, "registry", "usr/bin/docker-registry")
        require(shutil.which("skopeo"), ["--version"])
        # The registry does not start with it, and reads SSL_CERT_FILE.
        del cls.environment["AWS_CA_BUNDLE"]

    def image(self, name, layer_sizes):
        """Writes an OCI image of layers with one file each; returns its place as skopeo names it."""
        blobs = self.folder / name / "blobs/sha256"
        blobs.mkdir(parents=True)

        def blob(kind, content):
            digest = hashlib.sha256(content).hexdigest()
            (blobs / digest).write_bytes(content)
            return {"mediaType": f"application/vnd.oci.image.{kind}", "digest": f"sha256:{digest}", "size": len(content)}

        layers = []
        for size in layer_sizes:
            with tarfile.open(fileobj=(packed := io.BytesIO()), mode="w:gz", compresslevel=0) as archive:
                archive.add(self.file(f"{name}-{size}", size), "file")
            layers.append(blob("layer.v1.tar+gzip", packed.getvalue()))
        config = blob("config.v1+json", json.dumps({"architecture": "amd64", "os": "linux", "author": name}).encode())
        manifest = blob("manifest.v1+json", json.dumps({"schemaVersion": 2, "config": config, "layers": layers}).encode())
        (self.folder / name / "index.json").write_text(json.dumps({"schemaVersion": 2, "manifests": [manifest]}))
        (self.folder / name / "oci-layout").write_text('{"imageLayoutVersion": "1.0.0"}')
        return f"oci:{self.folder / name}"

    def test_images_are_pushed_pulled_and_collected(self):
        bucket, port, config = self.bucket("images"), free_port(), self.folder / "registry.yml"
        store = {
            "regionendpoint": self.server.endpoint, "region": self.server.region, "bucket": bucket, "chunksize": 5 * MIB,
            "multipartcopythresholdsize": 8 * MIB, "multipartcopychunksize": 5 * MIB,
        }
        storage = {"s3": store, "delete": {"enabled": True}}
        config.write_text(json.dumps({"version": 0.1, "storage": storage, "http": {"addr": loopback.address(port)}}))
        registry, place = self.root / "usr/bin/docker-registry", f"docker://localhost:{port}"
        skopeo = ["skopeo", "--insecure-policy", "--tmpdir", self.folder]
        copy = [*skopeo, "copy", "--quiet", "--src-tls-verify=false", "--dest-tls-verify=false"]
        with running([registry, "serve", config], self.folder / "registry.log", lambda: listens(port), env=self.environment):
            for name, sizes in (("kept", [100, 17 * MIB]), ("dropped", [MIB])):
                self.program(*copy, self.image(name, sizes), f"{place}/{name}:1")
            self.program(*skopeo, "delete", "--tls-verify=false", f"{place}/dropped:1")
            self.program(registry, "garbage-collect", config)
            # The registry redirects each download to a presigned link.
            self.program(*copy, f"{place}/kept:1", f"oci:{self.folder / 'pulled'}")
        self.assert_same_tree(self.folder / "kept/blobs", self.folder / "pulled/blobs")
        stored = {key.split("/")[-2] for key in self.s3().keys(bucket, "docker/registry/v2/blobs/")}
        assert stored == set(os.listdir(self.folder / "kept/blobs/sha256"))
        assert any("X-Amz-Signature" in request.target for request in self.proxied())


@pytest.mark.system
class TestPgBackRestThroughHaproxy(ClientTest):
    client, proxy = "pgBackRest and PostgreSQL (Debian), HAProxy, virtual hosts", "haproxy"

    @classmethod
    def prepare(cls):
        # PostgreSQL refuses to run as root, and another user may be unable to enter the folders of root.
        cls.user = {"user": "nobody", "group": "nogroup", "extra_groups": []} if os.geteuid() == 0 else {}
        roots = [debian_files(cls.tools, "postgresql", name) for name in ("usr/bin/pgbackrest", "usr/lib/postgresql/*/bin/initdb")]
        for at, root in enumerate(roots):
            if cls.user and root != pathlib.Path("/"):
                roots[at] = cls.folder / "programs"
                if not roots[at].exists():
                    shutil.copytree(root, roots[at], symlinks=True)
        cls.backrest, cls.programs = roots[0] / "usr/bin/pgbackrest", max(roots[1].glob("usr/lib/postgresql/*/bin/initdb")).parent
        cls.authority = shutil.copy(cls.server.tls_authority, cls.folder)
        cls.environment |= libraries_of(*roots) | {"PGHOST": str(cls.folder), "PGUSER": "postgres", "PGBACKREST_STANZA": "main"}
        cls.environment["PGBACKREST_CONFIG"] = str(cls.folder / "pgbackrest.conf")
        if cls.user:
            shutil.chown(cls.folder, cls.user["user"])

    def run(self, *command):
        return self.program(*command, **self.user).strip()

    def sql(self, *statements):
        return self.run(self.programs / "psql", "-XAtq", "-v", "ON_ERROR_STOP=1", *(f"--command={text}" for text in statements))

    def database(self):
        """Runs PostgreSQL; the `with` block begins once it takes writes."""
        def is_ready():
            ask = [self.programs / "psql", "-XAtc", "SELECT pg_is_in_recovery()"]
            return subprocess.run(ask, env=self.environment, cwd=self.folder, capture_output=True, text=True).stdout == "f\n"

        settings = ["listen_addresses=", f"unix_socket_directories={self.folder}", "fsync=off", "archive_mode=on"]
        settings.append(f"archive_command={self.backrest} archive-push %p")
        command = [self.programs / "postgres", "-D", self.folder / "data", *(f"--{setting}" for setting in settings)]
        return running(command, self.folder / "postgres.log", is_ready, env=self.environment, cwd=self.folder, **self.user)

    def test_a_lost_database_comes_back_as_it_was_before_a_mistake(self):
        bucket, data = self.bucket("backups"), self.folder / "data"
        (self.folder / "pgbackrest.conf").write_text(
            f"[global]\nrepo1-type=s3\nrepo1-path=/backups\nrepo1-s3-bucket={bucket}\nrepo1-s3-endpoint={DOMAIN}\n"
            f"repo1-s3-region={self.server.region}\nrepo1-s3-key={self.server.access_key}\nrepo1-s3-key-secret={self.server.secret_key}\n"
            f"repo1-storage-host=localhost\nrepo1-storage-port={urllib.parse.urlsplit(self.server.endpoint).port}\n"
            f"repo1-storage-ca-file={self.authority}\nrepo1-retention-full=1\nrepo1-bundle=y\ncompress-type=lz4\nstart-fast=y\n"
            f"log-level-file=off\nlock-path={self.folder}/locks\nspool-path={self.folder}/spool\n"
            f"[main]\npg1-path={data}\npg1-socket-path={self.folder}\npg1-user=postgres\n"
        )
        self.run(self.programs / "initdb", "--no-sync", "--data-checksums", "--username=postgres", data)
        insert = "INSERT INTO t SELECT i, md5(i::text) FROM generate_series({}, {}) i".format
        summary = "SELECT count(*), md5(string_agg(note, '' ORDER BY id)) FROM t"
        with self.database():
            self.run(self.backrest, "stanza-create")
            self.run(self.backrest, "backup", "--type=full")
            self.sql("CREATE TABLE t (id int, note text)", insert(1, 200_000))
            self.run(self.backrest, "backup", "--type=full")
            self.sql(insert(200_001, 201_000))
            self.run(self.backrest, "backup", "--type=incr")
            self.sql(insert(201_001, 202_000), "SELECT pg_create_restore_point('before')")
            before = self.sql(summary)
            self.sql("DROP TABLE t")
            self.run(self.backrest, "check")
        [stanza] = json.loads(self.run(self.backrest, "info", "--output=json"))
        assert [backup["type"] for backup in stanza["backup"]] == ["full", "incr"], "the first backup has expired"
        shutil.rmtree(data)
        self.run(self.backrest, "restore", "--type=name", "--target=before", "--target-action=promote")
        with self.database():
            assert self.sql(summary) == before and before.startswith("202000|")
        assert {request.host for request in self.proxied()} == {f"{bucket}.{DOMAIN}"}
