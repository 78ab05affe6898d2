"""nginx and HAProxy in front of the gateways: configured as docs/operations/proxies.md tells operators to."""

import contextlib
import dataclasses
import os
import pathlib
import subprocess
import urllib.parse

import loopback
from daemons import debian_files, libraries_of, listens, needs_address, running
from ports import free_port

# The gateways' base domain. curl, and so most C and C++ clients, finds every name below `localhost` without DNS.
DOMAIN = "s3.localhost"
# Proxies connect from here, so that the gateways can believe them and still no other test.
SOURCE = loopback.other(2)
# Wildcards cover one label: a virtual host with a dot in its bucket's name needs a certificate that names it.
DOTTED_SUFFIX = "lake.example"
PAGE = pathlib.Path(__file__).parents[2] / "docs/operations/proxies.md"

# Around the page's sample: what Debian's own nginx.conf has, for a process that owns nothing but its folder.
NGINX = """
daemon off;
master_process off;
pid {folder}/pid;
events {{}}
http {{
    log_format short '$status $request_method $host $request_uri';
    access_log {folder}/log short;
    client_body_temp_path {folder}/body;
    proxy_temp_path {folder}/proxy;
    fastcgi_temp_path {folder}/fastcgi;
    uwsgi_temp_path {folder}/uwsgi;
    scgi_temp_path {folder}/scgi;
    proxy_bind {source};
{sample}
}}
"""
HAPROXY_LOG = """
    log stdout format raw daemon
    http-request set-var(txn.host) req.hdr(host),field(1,:)
    log-format "%ST %HM %[var(txn.host)] %HPO%HQ"
"""


def sample(name, replacements):
    """The configuration that the operators' page shows, with this machine's addresses and files."""
    text = PAGE.read_text().split(f"```{name}\n")[1].split("```")[0]
    for old, new in replacements.items():
        assert text.count(old) == 1, f"{PAGE} has `{old}` once in its sample for {name}"
        text = text.replace(old, new)
    return text


def address(url):
    return urllib.parse.urlsplit(url).netloc


def nginx_config(server, folder, port, certificate):
    own = sample("nginx", {
        "10.0.2.1:9000": address(server.endpoint), "server 10.0.2.2:9000;": "", "listen 443": f"listen {loopback.address(port)}",
        "/etc/ssl/s3.crt": str(certificate), "/etc/ssl/s3.key": str(certificate),
        "https://plinth": "http://plinth", "/etc/ssl/plinth-s3-ca.crt": str(certificate),
    })
    return NGINX.format(folder=folder, source=SOURCE, sample=own)


def haproxy_config(server, _folder, port, certificate):
    """Over two gateways, so each client also shows that one gateway sees what the other did. The second speaks TLS."""
    first, second = (urllib.parse.urlsplit(node.health).port for node in server.cluster.of_role("gateway"))
    source = loopback.address(0, SOURCE)
    return sample("haproxy", {
        "global\n": "global\n    maxconn 256\n", "frontend s3\n": "frontend s3" + HAPROXY_LOG,
        "bind :443": f"bind {loopback.address(port)}", "/etc/ssl/s3.pem": str(certificate),
        "    default-server ssl ca-file /etc/ssl/plinth-s3-ca.crt\n": "",
        "10.0.2.1:9000 check port 9002": f"{address(server.endpoint)} check port {first} source {source}",
        "10.0.2.2:9000 check port 9002":
            f"{address(server.tls_endpoint)} check port {second} source {source} ssl ca-file {server.tls_authority}",
    })


def certificates(folder):
    """Makes an authority, and a certificate of it with its key in one file. Some clients refuse one that signs itself."""
    authority, authority_key, own, own_key = (folder / f"{name}.pem" for name in ("authority", "authority-key", "own", "own-key"))
    new = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-days", "2"]
    names = f"IP:{loopback.HOST},DNS:localhost,DNS:{DOMAIN},DNS:*.{DOMAIN},DNS:*.{DOTTED_SUFFIX}.{DOMAIN}"
    for words in (
        ["-subj", "/CN=Tests", "-addext", "keyUsage=keyCertSign", "-keyout", authority_key, "-out", authority],
        ["-subj", "/CN=localhost", "-addext", f"subjectAltName={names}", "-addext", "basicConstraints=CA:FALSE",
         "-CA", authority, "-CAkey", authority_key, "-keyout", own_key, "-out", own],
    ):
        subprocess.run([*new, *words], check=True, capture_output=True)
    own.write_text(own.read_text() + own_key.read_text())
    return authority, own


@contextlib.contextmanager
def proxy(name, server, tools, authority, certificate):
    """Runs `nginx` or `haproxy`; gives the server as its clients see it."""
    needs_address(SOURCE, "proxies connect from it")
    root = debian_files(tools, "proxies", f"usr/sbin/{name}")
    folder, port = server.cluster.folder / name, free_port()
    folder.mkdir()
    config, log = folder / "config", folder / "log"
    configure, options = {"nginx": (nginx_config, ["-e", "stderr", "-c"]), "haproxy": (haproxy_config, ["-db", "-f"])}[name]
    config.write_text(configure(server, folder, port, certificate))
    with running([root / "usr/sbin" / name, *options, config], log, lambda: listens(port), env={**os.environ, **libraries_of(root)}):
        endpoint = f"https://localhost:{port}"
        yield dataclasses.replace(
            server, endpoint=endpoint, tls_endpoint=endpoint, tls_authority=authority, gateway_endpoint=server.endpoint,
            virtual_endpoint=f"https://{DOMAIN}:{port}", proxy_log=log,
        )
