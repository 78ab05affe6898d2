"""The S3 server that all client tests share: a cluster of separate processes, or any server that runs already."""

import dataclasses
import json
import os
import pathlib
import re
import subprocess

import pytest

from skips import OTHER_SERVER

pytest.register_assert_rewrite("clients")

import loopback  # noqa: E402
import proxies  # noqa: E402
from cluster import Cluster  # noqa: E402


@dataclasses.dataclass
class Server:
    """Where the S3 server under test is."""

    endpoint: str
    access_key: str
    secret_key: str
    rust_clients: str | None
    region: str = "us-east-1"
    # Only where the tests made the cluster themselves.
    cluster: Cluster | None = None
    plinth: str | None = None
    tls_endpoint: str | None = None
    tls_authority: pathlib.Path | None = None
    # Only where `endpoint` is a proxy: a gateway itself, the proxy under the base domain, and its log of requests.
    gateway_endpoint: str | None = None
    virtual_endpoint: str | None = None
    proxy_log: pathlib.Path | None = None


@pytest.fixture(scope="session")
def server(request):
    rust_clients, endpoint = request.config.getoption("rust_clients"), request.config.getoption("endpoint")
    if endpoint:
        yield Server(endpoint, os.environ["AWS_ACCESS_KEY_ID"], os.environ["AWS_SECRET_ACCESS_KEY"], rust_clients)
        return
    plinth = request.getfixturevalue("plinth")
    # A second gateway speaks HTTPS: SDKs send trailers only there.
    cluster = Cluster(plinth, gateway=2, cache=True)
    tls_endpoint, tls_authority = speak_tls(cluster)
    for node in cluster.of_role("gateway"):
        configure_gateway(node, base_domains=[proxies.DOMAIN], trusted_proxies=[proxies.SOURCE])
    with cluster:
        yield Server(
            cluster.endpoint, cluster.access_key, cluster.secret_key, rust_clients,
            cluster=cluster, plinth=plinth, tls_endpoint=tls_endpoint, tls_authority=tls_authority,
        )
        if request.session.testsfailed:
            cluster.keep = True
            for node in cluster.nodes:
                if not node.is_running():
                    print(f"{node.name} ended with {node.process.returncode}:\n{node.log_tail()}")


@pytest.fixture(scope="session")
def proxy_certificates(server):
    if server.cluster is None:
        pytest.skip(OTHER_SERVER)
    return proxies.certificates(server.cluster.folder)


@pytest.fixture(scope="session")
def nginx(request, server, proxy_certificates):
    with proxies.proxy("nginx", server, request.config.getoption("tools"), *proxy_certificates) as behind:
        yield behind


@pytest.fixture(scope="session")
def haproxy(request, server, proxy_certificates):
    with proxies.proxy("haproxy", server, request.config.getoption("tools"), *proxy_certificates) as behind:
        yield behind


def speak_tls(cluster):
    """Gives the last gateway a certificate of its own; returns its address and the certificate's file."""
    node = cluster.of_role("gateway")[-1]
    certificate, key = cluster.folder / "s3-cert.pem", cluster.folder / "s3-key.pem"
    subprocess.run(
        ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-days", "2",
         "-subj", f"/CN={loopback.HOST}", "-addext", f"subjectAltName=IP:{loopback.HOST},DNS:localhost",
         "-keyout", key, "-out", certificate],
        check=True, capture_output=True,
    )
    configure_gateway(node, tls_certificate=str(certificate), tls_private_key=str(key))
    return node.endpoint.replace("http://", "https://"), certificate


def configure_gateway(node, **settings):
    config = pathlib.Path(node.config)
    text = config.read_text()
    assert text.count("[gateway]") == 1, f"{config} has one section for the gateway"
    for name, value in settings.items():
        text = re.sub(f"(?m)^{name} = .*\n", "", text).replace("[gateway]", f"[gateway]\n{name} = {json.dumps(value)}")
    config.write_text(text)
