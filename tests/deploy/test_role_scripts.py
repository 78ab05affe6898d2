"""Shell scripts of the Ansible role, run beside stand-ins for the programs that they call."""

import base64
import io
import os
import pathlib
import shutil
import subprocess
import tarfile

import yaml

ROLE = pathlib.Path(__file__).parents[2] / "deploy/ansible/roles/plinth"


def path_of(folder, real, **scripts):
    """A PATH with only these programs of the machine and these scripts."""
    folder.mkdir()
    for name in real:
        (folder / name).symlink_to(shutil.which(name))
    for name, script in scripts.items():
        (folder / name).write_text(f"#!/bin/sh\n{script}\n")
        (folder / name).chmod(0o755)
    return {"PATH": str(folder)}


class TestRoleScripts:
    client = "scripts of the Ansible role"

    def test_the_report_keeps_only_the_host_of_a_url(self, tmp_path):
        line = 'url = "https://user:SECRET@hooks.example.com:8443/SECRET?token=SECRET" amqp://SECRET@broker/SECRET'
        scripts = {"runuser": f"echo '{line}'", "journalctl": f"echo '{line}' >&2"}
        environment = path_of(tmp_path / "bin", ["timeout", "sed", "cat"], **scripts)
        report = subprocess.run([ROLE / "files/diagnose", "today", "g1"], env=environment, capture_output=True, text=True, check=False)
        assert "SECRET" not in report.stdout + report.stderr
        assert report.stdout.count('url = "https://hooks.example.com:8443" amqp://broker\n') == 3, report

    def test_a_gateways_https_files_are_written_by_its_user_and_not_by_root(self, tmp_path):
        """Root would follow links that the node's user has made. The stand-in for that user works in a folder of its own."""
        tasks = yaml.safe_load((ROLE / "tasks/certificate.yml").read_text())
        (script,) = [task["ansible.builtin.shell"]["cmd"] for task in tasks if "chdir" in task.get("ansible.builtin.shell", {})]
        by_root, by_user = tmp_path / "by-root", tmp_path / "by-user"
        by_root.mkdir()
        by_user.mkdir()
        runuser = f'[ "$1 $2 $3" = "-u plinth --" ] && shift 3 && cd "{by_user}" && exec "$@"'
        environment = path_of(tmp_path / "bin", ["base64", "tar", "mkdir", "tee"], runuser=runuser)
        packed = io.BytesIO()
        with tarfile.open(fileobj=packed, mode="w") as archive:
            for name in ("s3.crt", "s3.key"):
                archive.addfile(tarfile.TarInfo(name))
        given = base64.b64encode(packed.getvalue())
        done = subprocess.run(["/bin/bash", "-c", script], input=given, cwd=by_root, env=environment, capture_output=True, check=False)
        assert (os.listdir(by_root), done.returncode) == ([], 0), done
        assert sorted(os.listdir(by_user)) == ["s3.crt", "s3.key"]
