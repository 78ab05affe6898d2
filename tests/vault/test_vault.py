"""Clusters whose keys are in a real Vault, set up as docs/reference/kms.md says. `make vault` puts the program into the PATH."""

import pathlib
import signal
import subprocess

import pytest

from cluster import Cluster
from polling import until
from ports import free_ports
from test_kms import OutageTest, assert_keys_do_not_open, assert_keys_open, assert_reads, configured, fill, small_cluster

PAGE = pathlib.Path(__file__).parents[2] / "docs/reference/kms.md"
POLICY, SINK = (block.split("```")[0] for block in PAGE.read_text().split("```hcl")[1:])


class Vault:
    """A server with TLS, and an Agent that keeps the token's file. In an outage the server hangs."""

    name, profile = "vault", "vn-l3"

    def __init__(self, folder, monkeypatch):
        self.folder, self.address, self.processes = folder, f"127.0.0.1:{free_ports()}", []
        for name, value in {"ADDR": f"https://{self.address}", "CACERT": folder / "vault-ca.pem", "TOKEN": "sesame"}.items():
            monkeypatch.setenv(f"VAULT_{name}", str(value))
        self.table = f'url = "https://{self.address}/v1/transit"\ntoken_file = "token"\nca_certificate = "vault-ca.pem"'

    def start(self):
        options = ["-dev-tls", f"-dev-tls-cert-dir={self.folder}", "-dev-no-store-token", "-dev-root-token-id=sesame"]
        self.spawn("server", *options, f"-dev-listen-address={self.address}")
        until(lambda: subprocess.run(["vault", "secrets", "enable", "transit"], capture_output=True).returncode == 0, "Vault starts")
        self.run("policy", "write", "plinth", "-", input=POLICY)
        self.run("auth", "enable", "approle")
        self.run("write", "auth/approle/role/plinth", "token_policies=plinth")
        role, secret, token, settings = (self.folder / name for name in ["role-id", "secret-id", "token", "agent.hcl"])
        role.write_text(self.run("read", "-field=role_id", "auth/approle/role/plinth/role-id"))
        secret.write_text(self.run("write", "-f", "-field=secret_id", "auth/approle/role/plinth/secret-id"))
        method = f'method "approle" {{ config = {{ role_id_file_path = "{role}", secret_id_file_path = "{secret}" }} }}'
        settings.write_text(f"auto_auth {{\n{method}\n{SINK.replace('/run/plinth/vault.token', str(token))}}}\n")
        self.spawn("agent", f"-config={settings}")
        until(token.exists, "the Agent has logged in")
        self.secret = token.read_text()

    def spawn(self, *words):
        self.processes.append(subprocess.Popen(["vault", *words], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))

    def run(self, *words, **options):
        return subprocess.run(["vault", *words], capture_output=True, text=True, check=True, **options).stdout

    def go_down(self):
        self.processes[0].send_signal(signal.SIGSTOP)

    def come_back(self):
        self.processes[0].send_signal(signal.SIGCONT)

    def close(self):
        for process in self.processes:
            process.kill()
            process.wait()


@pytest.fixture
def kms(tmp_path, monkeypatch):
    with configured(Vault(tmp_path, monkeypatch), tmp_path) as vault:
        vault.start()
        yield vault


@pytest.fixture
def new_cluster(plinth):
    clusters = []
    yield lambda **shape: clusters.append(Cluster(plinth, **shape)) or clusters[-1]
    for cluster in clusters:
        cluster.close()


class TestVault(OutageTest):
    client = "Vault"

    def test_it_is_down_while_a_key_version_is_disabled_and_when_its_keys_are_lost(self, new_cluster, kms):
        cluster = small_cluster(new_cluster, kms=["--kms", kms.file])
        cluster.start(cluster.nodes)
        fill(cluster, "kept")
        (key,) = (ring["versions"][0]["key"] for ring in cluster.command("kms", "show")["keks"] if ring["bucket"] == "kept")
        kms.run("write", "-f", f"transit/keys/{key}/rotate")
        assert_keys_open(cluster)

        kms.run("write", f"transit/keys/{key}/config", "min_decryption_version=2")
        assert_keys_do_not_open(cluster, "min_decryption_version")
        kms.run("write", f"transit/keys/{key}/config", "min_decryption_version=1")
        assert_keys_open(cluster)
        assert_reads(cluster, "kept")

        kms.run("secrets", "disable", "transit")
        kms.run("secrets", "enable", "transit")
        assert_keys_do_not_open(cluster, "the KMS has no key")
