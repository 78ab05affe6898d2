"""docs/operations/installing.md on booted Debian machines: the package, its units, and the playbooks.

The tests of a class follow one another on the same machines.
"""

import contextlib
import http.client
import json
import os
import pathlib
import re
import threading

import boto3
import botocore.config
import pytest
import yaml

from machines import DRIVE_BYTES, Machine, debian_root, network, run, wait

PROJECT = pathlib.Path(__file__).parents[2]
PAGE = (PROJECT / "docs/operations/installing.md").read_text()
PACKAGING = pathlib.Path(os.environ.get("PLINTH_PACKAGING", ""))
OPERATOR = "plinth --profile /etc/plinth/admin/profile.toml"
# Too large to be stored with the metadata.
BODY = os.urandom(1 << 20)


def blocks(language):
    return re.findall(f"```{language}\n(.*?)```", PAGE, re.DOTALL)


@pytest.fixture(scope="module")
def package():
    (file,) = PACKAGING.glob("debian/*.deb")
    return file


@pytest.fixture(scope="module")
def newer_package(package, tmp_path_factory):
    folder = tmp_path_factory.mktemp("newer")
    run("dpkg-deb", "--raw-extract", package, folder / "files")
    run("sed", "-i", "/^Version:/s/$/.1/", folder / "files/DEBIAN/control")
    run("dpkg-deb", "-Znone", "--build", folder / "files", folder / "newer.deb")
    run("rm", "-r", folder / "files")
    yield folder / "newer.deb"
    (folder / "newer.deb").unlink()


@pytest.fixture(scope="class")
def machines(request, tmp_path_factory):
    assert os.geteuid() == 0, "namespaces and loop devices need root"
    root, folder = debian_root(PACKAGING / "bookworm"), tmp_path_factory.mktemp("machines")
    run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", folder / "key")
    with network(), contextlib.ExitStack() as stack:
        made = [Machine(root, folder, number + 1, folder / "key") for number in range(request.cls.machine_count)]
        for machine in made:
            stack.callback(machine.remove)
            machine.boot()
        yield made


def s3(machine, key):
    config = botocore.config.Config(retries={"mode": "standard", "max_attempts": 10}, proxies={}, signature_version="s3v4")
    return boto3.client("s3", "us-east-1", endpoint_url=f"http://{machine.address}:9000", aws_access_key_id=key[0],
                        aws_secret_access_key=key[1], config=config)


def read(machine, key, name="object"):
    return s3(machine, key).get_object(Bucket="kept", Key=name)["Body"].read()


def write(machine, key):
    s3(machine, key).create_bucket(Bucket="kept")
    s3(machine, key).put_object(Bucket="kept", Key="object", Body=BODY)


def ask(machine, command):
    return json.loads(machine.sh(f"{OPERATOR} --output json {command}"))


def wait_until_healthy(machine):
    try:
        wait(lambda: "HEALTH  OK" in machine.sh(f"{OPERATOR} status", code=None), "healthy cluster")
    except AssertionError:
        pytest.fail(machine.sh(f"{OPERATOR} status; journalctl --unit 'plinth@*' --lines 40", code=None))


def processes(machine):
    """The running nodes, each with the id of its start."""
    units = machine.sh("systemctl list-units --plain --no-legend --state active 'plinth@*' | cut -d ' ' -f 1").split()
    return {unit: machine.sh(f"systemctl show --value --property InvocationID {unit}") for unit in units}


class TestPackage:
    client = "package"

    def test_lintian_finds_nothing(self, package):
        run("lintian", "--fail-on", "error,warning", package)


class TestByHand:
    client = "by hand"
    machine_count = 3
    key = []

    def test_installing_starts_nothing_and_a_node_without_settings_does_not_start(self, machines, package):
        for machine in machines:
            machine.put(package, "/tmp/plinth.deb")
            machine.sh("apt-get install --yes --no-install-recommends /tmp/plinth.deb")
        first = machines[0]
        assert first.sh("systemctl is-enabled plinth.target") == "enabled"
        first.sh("pgrep --exact plinth", code=1)
        assert "Assertion failed" in first.sh("systemctl start plinth@m1", code=1)

    def test_the_commands_of_the_page_make_a_cluster(self, machines):
        on_each, *on_first = blocks("bash")
        for machine in machines:
            machine.sh(f"i={machine.number} drive={machine.plug('drive')}\n{on_each}")
        printed = machines[0].sh("cd\n" + "".join(on_first))
        self.key[:] = re.search(r"Access key +(\S+)\nSecret key +(\S+)", printed).groups()
        wait_until_healthy(machines[0])
        write(machines[0], self.key)
        assert read(machines[2], self.key) == BODY
        assert all(0.9 * DRIVE_BYTES < disk["size_bytes"] < DRIVE_BYTES for disk in ask(machines[0], "disk list")["items"])

    def test_a_node_uses_io_uring_within_its_sandbox_and_sees_no_other_node(self, machines):
        first = machines[0]
        storage, gateway = (first.sh(f"systemctl show --value --property MainPID plinth@{node}") for node in ("s1", "g1"))
        assert "[io_uring]" in first.sh(f"ls -l /proc/{storage}/fd")
        status = first.sh(f"cat /proc/{storage}/status")
        assert all(line in status for line in ("Seccomp:\t2", "NoNewPrivs:\t1", "CapBnd:\t0000000000000000"))
        inside = f"nsenter --target {gateway} --mount setpriv --reuid plinth"
        assert first.sh(f"{inside} find /var/lib/plinth /srv/plinth -mindepth 1 -maxdepth 1") == "/var/lib/plinth/g1"
        assert "Read-only" in first.sh(f"{inside} touch /var/lib/file", code=1)

    def test_a_node_with_all_roles_renews_its_certificate(self, machines):
        first, folder = machines[0], "/var/lib/plinth/alone"
        first.sh(f"plinth init single --data {folder} --port 9200 --certificate-lifetime 30s; chown -R plinth: {folder}")
        before = first.sh(f"cat {folder}/node.crt; systemctl start plinth@alone")
        wait(lambda: first.sh(f"cat {folder}/node.crt") != before, "new certificate")
        first.sh("systemctl stop plinth@alone")

    def test_a_drive_that_is_mounted_later_can_be_added(self, machines):
        first, drive = machines[0], machines[0].plug("later")
        first.sh(f"mkfs.xfs -q {drive}; mkdir /srv/plinth/s1/d1; mount {drive} /srv/plinth/s1/d1; chown plinth: /srv/plinth/s1/d1")
        first.sh(f"{OPERATOR} disk add s1 /srv/plinth/s1/d1")
        assert first.sh("ls /srv/plinth/s1/d1")

    def test_udev_chooses_the_scheduler_of_our_drives_only(self, machines):
        first = machines[0]
        ours, other = (first.sh(f"SYSTEMD_LOG_LEVEL=debug udevadm test /sys/block/{os.path.basename(loop)}") for loop in first.loops)
        chosen = r"65-plinth.rules:\d+ ATTR '\S+/queue/scheduler' writing '(none|mq-deadline)'"
        assert re.search(chosen, ours) and not re.search(chosen, other)

    def test_a_stop_lets_an_upload_finish(self, machines):
        second = machines[1]
        url = s3(second, self.key).generate_presigned_url("put_object", {"Bucket": "kept", "Key": "slow"})
        upload = http.client.HTTPConnection(second.address, 9000, timeout=60)
        upload.request("PUT", url, headers={"Content-Length": len(BODY), "Expect": "100-continue"})
        assert upload.sock.recv(1024).startswith(b"HTTP/1.1 100")
        second.sh("systemctl stop --no-block plinth@g2")
        wait(lambda: '"stopping"' in second.sh("journalctl --unit plinth@g2"), "begin of the stop")
        upload.send(BODY)
        assert upload.getresponse().status == 200
        second.sh("systemctl stop plinth@g2")
        assert second.sh("systemctl show --value --property Result plinth@g2") == "success"
        assert read(machines[0], self.key, "slow") == BODY

    def test_a_killed_node_starts_again_and_one_with_a_wrong_setting_does_not(self, machines):
        second, wrong = machines[1], "/var/lib/plinth/g2/conf.d/wrong.toml"
        second.sh(f"echo 'log.levle = 1' >{wrong}; systemctl start plinth@g2")
        wait(lambda: second.sh("systemctl is-failed plinth@g2", code=None) == "failed", "failure")
        second.sh(f"rm {wrong}; systemctl start plinth@g2; systemctl kill --signal KILL plinth@s2")
        wait(lambda: second.sh("systemctl show --value --property NRestarts plinth@s2") == "1", "restart")
        wait_until_healthy(machines[0])

    def test_an_upgrade_restarts_nothing(self, machines, newer_package):
        third = machines[2]
        before = processes(third)
        third.put(newer_package, "/tmp/plinth.deb")
        assert "keep the old version" in third.sh("apt-get install --yes --no-install-recommends /tmp/plinth.deb")
        assert processes(third) == before and len(before) == 3

    def test_a_purge_stops_the_nodes_and_keeps_their_data(self, machines):
        third = machines[2]
        assert "are kept" in third.sh("apt-get purge --yes plinth")
        third.sh("pgrep --exact plinth", code=1)
        assert third.sh("find /etc/systemd -name 'plinth*'") == ""
        third.sh("apt-get install --yes --no-install-recommends /tmp/plinth.deb")
        assert processes(third) == {}
        third.sh("systemctl enable plinth@{m,s,g}3; systemctl start plinth.target")
        wait_until_healthy(machines[0])
        assert read(third, self.key) == BODY

    def test_a_machine_boots_without_its_drive_and_nothing_is_written_in_its_place(self, machines):
        third = machines[2]
        third.halt()
        third.boot()
        # The machine may get its address after the nodes' first start, which then fails.
        wait(lambda: len(processes(third)) == 3, "start of the nodes")
        wait(lambda: "is empty and held disk" in third.sh("journalctl --unit plinth@s3"), "complaint")
        assert third.sh("ls -A /srv/plinth/s3/d0") == ""
        assert read(third, self.key) == BODY


class Ansible:
    """The collection, installed as the page says, with the page's inventory."""

    def __init__(self, folder, machines, package):
        self.folder = folder
        self.inventory = yaml.safe_load(blocks("yaml")[0])
        self.hosts, self.variables = self.inventory["plinth"]["hosts"], self.inventory["plinth"]["vars"]
        self.variables.update(plinth_package=str(package), plinth_sysctl=True, plinth_wait_seconds=120)
        self.variables.update(yaml.safe_load(blocks("yaml")[1]), plinth_settings={})
        for machine in machines[:3]:
            machine.plug(os.path.basename(self.hosts[machine.address]["plinth_disks"][0]))
        self.env = {
            **os.environ, "LC_ALL": "C.UTF-8", "PWD": str(folder), "ANSIBLE_HOME": str(folder / "home"), "ANSIBLE_PIPELINING": "1",
            "ANSIBLE_REMOTE_USER": "root", "ANSIBLE_LOG_PATH": str(folder / "log"),
            "ANSIBLE_PYTHON_INTERPRETER": "/usr/bin/python3", "ANSIBLE_PRIVATE_KEY_FILE": str(machines[0].key),
            "ANSIBLE_HOST_KEY_CHECKING": "0", "ANSIBLE_SSH_COMMON_ARGS": "-F /dev/null -o UserKnownHostsFile=/dev/null",
        }
        run(PACKAGING / "venv/bin/ansible-galaxy", "collection", "install", PROJECT / "deploy/ansible", env=self.env)

    def play(self, name, *options, code=0, **variables):
        (self.folder / "inventory.yml").write_text(yaml.safe_dump(self.inventory))
        command = [PACKAGING / "venv/bin/ansible-playbook", "-i", "inventory.yml", f"plinth.deploy.{name}", "-e", json.dumps(variables)]
        return run(*command, *options, env=self.env, cwd=self.folder, code=code)

    def changes(self, name, **variables):
        counts = re.findall(r"ok=\d+ +changed=(\d+)", self.play(name, **variables))
        assert len(counts) == len(self.hosts)
        return sum(map(int, counts))


@contextlib.contextmanager
def load(machines, key):
    """Writes through each gateway while the block runs, with the SDK's retries. No write may fail or be lost."""
    done, written, errors = threading.Event(), [], []

    def work(machine, client):
        while not done.wait(0.5):
            name = os.urandom(8).hex()
            try:
                client.put_object(Bucket="kept", Key=name, Body=name.encode() * 1024)
                written.append(name)
            except Exception as error:
                errors.append((machine.address, error))

    threads = [threading.Thread(target=work, args=(machine, s3(machine, key))) for machine in machines]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        done.set()
        for thread in threads:
            thread.join()
    assert errors == [] and len(written) > 10
    client = s3(machines[0], key)
    assert all(client.get_object(Bucket="kept", Key=name)["Body"].read() == name.encode() * 1024 for name in written)
    print(f"       {len(written)} writes, none failed or lost")


class TestPlaybooks:
    client = "Ansible"
    machine_count = 4
    key = []

    @pytest.fixture(scope="class")
    @staticmethod
    def ansible(machines, package, tmp_path_factory):
        return Ansible(tmp_path_factory.mktemp("ansible"), machines, package)

    def test_no_drive_is_formatted_without_confirmation_or_with_a_signature(self, machines, ansible):
        drive = ansible.hosts["10.0.0.1"]["plinth_disks"][0]
        machines[0].sh(f"mkswap {drive}")
        printed = ansible.play("cluster", code=2)
        assert "it is blank" in printed
        assert "holds something else (swap)" in ansible.play("cluster", "--limit", "10.0.0.1", code=2, plinth_confirm="warehouse")
        assert machines[1].sh("wipefs /dev/disk/by-id/*") == ""
        assert "swap" in machines[0].sh(f"wipefs --all {drive}")

    def test_a_part_of_the_machines_founds_no_cluster(self, ansible):
        assert "takes all machines" in ansible.play("cluster", "--limit", "10.0.0.1", code=2, plinth_confirm="warehouse")

    def test_a_founding_that_was_interrupted_goes_on(self, machines, ansible):
        machines[2].sh("touch /var/lib/plinth/s3")
        ansible.play("cluster", code=2, plinth_confirm="warehouse")
        machines[0].sh("test -e /var/lib/plinth/m1/plinth.toml")
        machines[2].sh("rm /var/lib/plinth/s3")
        printed = ansible.play("cluster", "-v")
        first = json.loads(machines[0].sh("cat /etc/plinth/first-key.json"))
        self.key[:] = first["access_key"], first["secret_key"]
        assert self.key[1] not in printed and "PRIVATE KEY" not in printed
        assert machines[0].sh("ls -A /var/lib/plinth").split() == ["g1", "m1", "s1"]
        assert ask(machines[2], "status")["health"] == "OK"
        write(machines[0], self.key)
        assert read(machines[2], self.key) == BODY
        for line in (PROJECT / "deploy/linux/sysctl.conf").read_text().splitlines():
            if line.startswith("net."):
                name, value = line.split(" = ")
                assert machines[1].sh(f"sysctl --values {name}").split() == value.split()

    def test_a_second_run_changes_nothing(self, ansible):
        assert ansible.changes("cluster") == 0

    def test_a_wrong_setting_is_not_written(self, machines, ansible):
        assert "levle" in ansible.play("rolling_upgrade", code=2, plinth_settings={"meta": "log.levle = 'warn'"})
        machines[0].sh("grep -r levle /var/lib/plinth/m1/conf.d", code=1)

    def test_no_node_is_restarted_while_another_is_down(self, machines, ansible):
        before, settings = processes(machines[0]), {"meta": "log.level = 'info'"}
        machines[2].sh("systemctl stop plinth@m3")
        assert "M108" in ansible.play("rolling_upgrade", code=2, plinth_settings=settings, plinth_wait_seconds=2)
        codes = ["M102", "M108", "N201"]
        assert "stop-check" in ansible.play("rolling_upgrade", code=2, plinth_settings=settings, plinth_accepted_codes=codes)
        assert processes(machines[0]) == before
        machines[2].sh("systemctl start plinth@m3")

    def test_a_rolling_upgrade_restarts_every_node_and_fails_no_write(self, machines, ansible, newer_package):
        before = [processes(machine) for machine in machines[:3]]
        ansible.variables.update(plinth_package=str(newer_package))
        with load(machines[:3], self.key):
            ansible.play("rolling_upgrade")
        for machine, old in zip(machines, before, strict=False):
            new = processes(machine)
            assert new.keys() == old.keys() and not set(new.values()) & set(old.values())
            assert machine.sh("dpkg-query --show plinth").endswith(".1")

    def test_a_new_setting_restarts_only_the_nodes_that_it_is_for(self, machines, ansible):
        before = processes(machines[1])
        ansible.variables.update(yaml.safe_load(blocks("yaml")[1]))
        ansible.play("rolling_upgrade")
        assert [unit for unit, start in processes(machines[1]).items() if start != before[unit]] == ["plinth@g2.service"]
        assert ansible.changes("rolling_upgrade") == 0

    def test_a_lost_disk_is_replaced_and_one_that_serves_is_not(self, machines, ansible):
        second, order = machines[1], {"plinth_disk": "s2/d0", "plinth_confirm": "warehouse"}
        ansible.hosts[second.address]["plinth_disks"] = [second.plug("new")]
        assert "Empty it first" in ansible.play("replace_disk", code=2, **order)
        second.sh("systemctl stop plinth@s2; umount /srv/plinth/s2/d0; rm /dev/disk/by-id/wwn*; systemctl start plinth@s2")
        wait(lambda: "is empty and held disk" in machines[0].sh(f"{OPERATOR} disk list"), "missing disk")
        ansible.play("replace_disk", **order)
        wait_until_healthy(machines[0])
        disks = {disk["state"]: disk for disk in ask(machines[0], "disk list")["items"] if disk["node"] == "s2"}
        assert disks.keys() == {"UP", "FAILED"} and disks["UP"]["groups"] > 0
        assert second.sh("grep --count plinth /etc/fstab") == "1"
        assert read(second, self.key) == BODY

    def test_a_machine_is_added(self, machines, ansible):
        fourth = machines[3]
        ansible.hosts[fourth.address] = {
            "plinth_address": fourth.address, "plinth_nodes": ["m4", "s4", "g4"], "plinth_disks": [fourth.plug("a"), fourth.plug("b")],
        }
        assert "run the playbook add_node" in ansible.play("cluster", code=2, plinth_confirm="warehouse")
        ansible.play("add_node", "--limit", fourth.address)
        status = ask(fourth, "status")
        assert (status["voters_up"], status["storage_up"], status["gateways_up"], status["disks_up"]) == (4, 4, 4, 5)
        assert read(fourth, self.key) == BODY
        assert ansible.changes("add_node") == 0

    def test_diagnostics_have_logs_and_no_secrets_and_do_without_a_machine(self, machines, ansible):
        machines[3].halt()
        ansible.play("collect_diag", code=4)
        reports = [file.read_text() for file in (ansible.folder / "plinth-diag").iterdir()]
        assert len(reports) == 3
        for report in reports:
            assert all(part in report for part in ("HEALTH", "node serves", "plinth_node_ready", "[transport]"))
            assert self.key[1] not in report and "PRIVATE KEY" not in report
