"""Debian's rsyslog as a SIEM: TLS, a client certificate, and each message as it came in one file."""

import json
import pathlib
import subprocess
from typing import Any

import loopback
from cluster import Cluster
from daemons import debian_files, libraries_of, listens, running

SHIPPED = pathlib.Path(__file__).parents[2] / "deploy/siem"


class Siem:
    def __init__(self, tools: str, cluster: Cluster) -> None:
        self.root, self.port = debian_files(tools, "rsyslog", "usr/sbin/rsyslogd"), cluster.free_port()
        self.folder = folder = cluster.folder / "siem"
        self.file = folder / "audit.log"
        folder.mkdir()
        subprocess.run(
            [
                "openssl",
                "req",
                "-x509",
                "-newkey",
                "ec",
                "-pkeyopt",
                "ec_paramgen_curve:prime256v1",
                "-nodes",
                "-days",
                "2",
                "-subj",
                "/CN=siem",
                "-addext",
                f"subjectAltName=IP:{loopback.HOST}",
                "-addext",
                "basicConstraints=CA:FALSE",
                "-keyout",
                folder / "server.key",
                "-out",
                folder / "server.crt",
            ],
            check=True,
            capture_output=True,
        )
        if (founder := cluster.folder / "nodes/admin/admin.crt").exists():
            chain = founder.read_text()
            (folder / "clients.crt").write_text(chain[chain.rindex("-----BEGIN") :])
        text = (SHIPPED / "rsyslog.conf").read_text().replace("/etc/rsyslog.d/plinth", str(folder)).replace("/var/log/plinth", str(folder))
        (folder / "rsyslog.conf").write_text(text.replace('address="*" port="6514"', f'address="{loopback.HOST}" port="{self.port}"'))
        self.settings = {"PLINTH__AUDIT__SYSLOG": loopback.address(self.port), "PLINTH__AUDIT__CA_CERTIFICATE": str(folder / "server.crt")}

    def running(self) -> Any:
        modules = next(self.root.glob("usr/lib/*/rsyslog"))
        command = [self.root / "usr/sbin/rsyslogd", "-n", "-iNONE", f"-M{modules}", "-f", self.folder / "rsyslog.conf"]
        return running(command, self.folder / "log", lambda: listens(self.port), env=libraries_of(self.root))

    def messages(self) -> list[Any]:
        lines = self.file.read_text().split("\n")[:-1] if self.file.exists() else []
        return [json.loads(line.split(" ", 2)[2]) for line in lines]


def alarms(records: list[Any], **limits: int) -> set[str]:
    """The rules that fire on some records."""
    options = [word for name, limit in limits.items() for word in ("--argjson", name, str(limit))]
    command = ["jq", "--compact-output", "--from-file", str(SHIPPED / "rules.jq"), *options]
    done = subprocess.run(command, input=json.dumps(records), check=True, capture_output=True, text=True)
    return {json.loads(line)["rule"] for line in done.stdout.splitlines()}
