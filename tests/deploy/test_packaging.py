"""What linters say about deploy/. Each is also given a file with a mistake, which it must find."""

import os
import pathlib
import shutil
import subprocess

import pytest

import proxies
from daemons import debian_files, libraries_of

DEPLOY = pathlib.Path(__file__).parents[2] / "deploy"
LINTERS = pathlib.Path(os.environ.get("PLINTH_PACKAGING", "")) / "venv/bin"
# Of 100.
EXPOSURE_MAX = 20


@pytest.fixture
def tools(request):
    return request.config.getoption("tools")


def complaints(command, env=None, **options):
    """What a linter has printed if it failed, else nothing."""
    done = subprocess.run(
        command, env={**os.environ, **(env or {})}, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False, **options
    )
    return f"exit {done.returncode}: {done.stdout}{done.stderr}" if done.returncode else ""


def check(file, command, right, wrong, env=None):
    """The linter passes `file`, and no longer does once `right` is replaced by `wrong`."""
    if found := complaints(command, env, cwd=file.parent):
        pytest.fail(found)
    text = file.read_text()
    assert right in text
    file.write_text(text.replace(right, wrong))
    assert complaints(command, env, cwd=file.parent) != "", f"`{wrong}` has passed"


class TestUnits:
    client = "systemd"

    @pytest.fixture(params=["plinth@.service", "plinth-console.service", "plinth-backup.service"])
    def analyze(self, request, tools, tmp_path):
        root = debian_files(tools, "systemd", "usr/bin/systemd-analyze")
        shutil.copytree(DEPLOY / "linux", tmp_path, dirs_exist_ok=True)
        unit = tmp_path / request.param
        # The program must exist.
        unit.write_text(unit.read_text().replace("ExecStart=/usr/bin/plinth", "ExecStart=/bin/true"))
        libraries = libraries_of(root)["LD_LIBRARY_PATH"]
        env = {"LD_LIBRARY_PATH": f"{libraries}:{libraries}/systemd", "SYSTEMD_UNIT_PATH": f"{root}/lib/systemd/system"}
        return root / "usr/bin/systemd-analyze", unit, env

    def test_verify_finds_nothing(self, analyze):
        program, unit, env = analyze
        command = [program, "verify", "--man=no", "--recursive-errors=no", unit, unit.with_name("plinth.target")]
        check(unit, command, "ProtectHome=", "ProtectHouse=", env)

    def test_exposure_is_at_most_2(self, analyze):
        program, unit, env = analyze
        check(unit, [program, "security", "--offline=yes", f"--threshold={EXPOSURE_MAX}", unit], "\nCapabilityBoundingSet=", "", env)


class TestProxies:
    client = "proxies"

    @pytest.mark.parametrize(("name", "file"), [("nginx", "nginx.conf"), ("haproxy", "haproxy.cfg")])
    def test_a_sample_is_valid_and_is_the_one_that_clients_are_tested_through(self, tools, tmp_path, name, file):
        text = (DEPLOY / "proxies" / file).read_text()
        assert text.split("\n\n", 1)[1] == proxies.sample(name, {})
        root, config = debian_files(tools, "proxies", f"usr/sbin/{name}"), tmp_path / file
        _, certificate = proxies.certificates(tmp_path)
        for path in ("s3.crt", "s3.key", "s3.pem", "plinth-s3-ca.crt"):
            text = text.replace(f"/etc/ssl/{path}", str(certificate))
        if name == "nginx":
            # Its test binds the sockets.
            text = text.replace("listen 443", f"listen unix:{tmp_path}/socket")
            text = proxies.NGINX.format(folder=tmp_path, source=proxies.SOURCE, sample=text)
        config.write_text(text)
        options, right = {"nginx": (["-e", "stderr", "-t", "-c"], "proxy_buffering"), "haproxy": (["-c", "-f"], "leastconn")}[name]
        check(config, [root / "usr/sbin" / name, *options, config], right, "unknown", libraries_of(root))


class TestContainers:
    client = "containers"

    def test_hadolint_finds_nothing(self, tmp_path):
        file = pathlib.Path(shutil.copy(DEPLOY / "container/Containerfile", tmp_path))
        check(file, [LINTERS / "hadolint", file], "FROM $BASE\n", "FROM debian:latest\n")

    def test_the_compose_file_is_valid(self, tools, tmp_path):
        root = debian_files(tools, "compose", "usr/bin/docker-compose")
        file = pathlib.Path(shutil.copy(DEPLOY / "container/compose.yaml", tmp_path))
        # Compose reads the seccomp profile, which the first step in the file's header makes.
        default = tmp_path / "default.json"
        default.write_text('{"defaultAction": "SCMP_ACT_ERRNO", "syscalls": []}')
        (tmp_path / "seccomp.json").write_bytes(subprocess.check_output([DEPLOY / "container/seccomp-profile", default]))
        env = {"PYTHONPATH": str(root / "usr/lib/python3/dist-packages")}
        check(file, [root / "usr/bin/docker-compose", "--file", file, "config", "--quiet"], "service:g1", "service:g2", env)


class TestCollection:
    client = "Ansible"

    def test_the_production_profile_finds_nothing(self, tmp_path):
        folder = shutil.copytree(DEPLOY / "ansible", tmp_path / "collections/ansible_collections/plinth/deploy")
        env = {
            "PATH": f"{LINTERS}:{os.environ['PATH']}", "LC_ALL": "C.UTF-8",
            "ANSIBLE_HOME": str(tmp_path / "home"), "ANSIBLE_COLLECTIONS_PATH": str(tmp_path / "collections"),
        }
        command = [LINTERS / "ansible-lint", "--offline", "--strict", "--nocolor", "--profile", "production"]
        if found := complaints(command, env, cwd=folder):
            pytest.fail(found)
        tasks = folder / "roles/plinth/tasks/healthy.yml"
        tasks.write_text(tasks.read_text().replace("  changed_when: false\n", ""))
        assert "no-changed-when" in complaints([*command, tasks], env, cwd=folder)
