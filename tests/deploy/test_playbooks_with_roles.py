"""The playbooks on booted Debian machines, in a cluster that enforces roles and the profile. The tests follow one another."""

import concurrent.futures
import contextlib
import json
import os

import pytest

from machines import run, wait
from test_installing import BODY, OPERATOR, Ansible, access, machines, newer_package, package, processes, read, trust, write  # noqa: F401

# ruff: noqa: F811

KMS = """[kms]
provider = "pkcs11"
[kms.pkcs11]
module = "/usr/lib/softhsm/libsofthsm2.so"
token = "plinth"
pin_file = "/etc/softhsm/pin"
"""
# A token in a folder that all metadata nodes share stands in for an HSM in the network.
PREPARE_HSM = """chown -R plinth: /etc/softhsm /shared/tokens; chmod 600 /etc/softhsm/pin; mkdir /etc/systemd/system/plinth@.service.d
printf '[Service]\\nReadWritePaths=/shared/tokens\\n' >/etc/systemd/system/plinth@.service.d/hsm.conf"""


class Office:
    """The people's own machine, which runs Ansible too."""

    def __init__(self, folder, package):
        self.folder = folder
        run("dpkg-deb", "--extract", package, folder / "package")
        self.programs = folder / "package/usr/bin"

    def profile(self, name):
        return str(self.folder / name / "profile.toml")

    def ask(self, name, *words, code=0):
        return json.loads(run(self.programs / "plinth", "--profile", self.profile(name), "--output", "json", *words, code=code))

    def open_proposals(self):
        return [it for it in self.ask("an", "access", "proposals")["items"] if it["state"] == "OPEN"]

    def wait_until_healthy(self):
        def codes():
            with contextlib.suppress(AssertionError):
                return {it["code"] for it in self.ask("an", "status")["reasons"]}
            return {"no answer"}

        wait(lambda: codes() <= {"A903", "D208"}, lambda: f"healthy cluster: {codes()}")


def copy_out(machine, path, to):
    run("cp", "-r", f"/proc/{machine.pid}/root{path}", to)


class TestPlaybooksUnderRoles:
    client = "Ansible under roles"
    machine_count = 5
    more_packages = ("softhsm2", "openssl")

    @pytest.fixture(scope="class")
    @staticmethod
    def office(package, tmp_path_factory):
        return Office(tmp_path_factory.mktemp("office"), package)

    @pytest.fixture(scope="class")
    @staticmethod
    def ansible(machines, package, office, tmp_path_factory):
        ansible = Ansible(tmp_path_factory.mktemp("ansible"), machines, package)
        ansible.env["PATH"] = f"{office.programs}:{os.environ['PATH']}"
        # Nothing listens at the SIEM's address, which A903 says.
        ansible.variables.update(plinth_accepted_codes=["M113", "A903"], plinth_health_tls=True, plinth_self_encrypting_drives=True)
        return ansible

    def test_the_founder_makes_a_cluster_that_enforces_the_profile(self, machines, ansible, office, access, package):
        first = machines[0]
        first.sh("cd /etc/softhsm; mkdir /shared/tokens; echo directories.tokendir = /shared/tokens >softhsm2.conf; echo the-pin >pin")
        first.sh("softhsm2-util --init-token --free --label plinth --so-pin 87654321 --pin the-pin")
        first.sh("cat >/srv/kms.toml", input=KMS)
        first.sh("openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=siem -keyout /srv/siem.key -out /srv/siem.crt")
        for machine in machines[1:3]:
            first.sh(f"scp -r /etc/softhsm {machine.address}:/etc")
        for machine in machines[:3]:
            machine.put(package, "/tmp/plinth.deb")
            machine.sh(f"apt-get install --yes --no-install-recommends /tmp/plinth.deb; {PREPARE_HSM}")
        ansible.variables["plinth_init_settings"] = {
            "security_profile": "vn-l3",
            "kms": "/srv/kms.toml",
            "self_encrypting_drives": True,
            "siem": "10.0.0.254:6514",
            "siem_ca_certificate": "/srv/siem.crt",
        }
        ansible.play("cluster", plinth_confirm="warehouse")
        key = json.loads(first.sh("cat /etc/plinth/first-key.json"))
        access.key, access.secret = key["access_key"], key["secret_key"]
        trust(access, first)
        write(first, access)
        roles = {"an": "security-officer", "binh": "security-officer", "long": "operator", "script": "automation --days 1"}
        for name, role in roles.items():
            first.sh(f"{OPERATOR} access add {name} --role {role} --out /srv/{name}")
            copy_out(first, f"/srv/{name}", office.folder)
        copy_out(first, "/etc/plinth/admin", office.folder / "safe")
        first.sh(f"{OPERATOR} access enforce --confirm warehouse")
        office.ask("an", "compliance", "enforce", "vn-l3")

    def test_the_founders_profile_is_refused_at_once_with_the_remedy(self, ansible):
        printed = ansible.play("rolling_upgrade", code=2)
        assert "roles are enforced, and there is no operator" in printed and "-e plinth_profile=" in printed

    def test_the_unit_lets_a_node_ask_about_its_clock(self, office):
        items = office.ask("an", "compliance", "report", "--out", office.folder / "report", code=None)["items"]
        results = {it["id"]: (it["result"], str(it["evidence"])) for it in items}
        assert "synchronised" in results["C38"][1] and "may not ask" not in results["C38"][1]
        assert [results[name][0] for name in ("C16", "C56")] == ["partial", "partial"]

    def test_two_machines_are_added_with_one_approval_and_none_after_a_rejection(self, machines, ansible, office, access):
        for machine in machines[3:]:
            nodes = [f"s{machine.number}", f"g{machine.number}"]
            ansible.hosts[machine.address] = {"plinth_address": machine.address, "plinth_nodes": nodes, "plinth_disks": [machine.plug("a")]}
        ansible.variables.update(plinth_profile=office.profile("script"), plinth_s3_ca_dir=str(office.folder / "safe"))

        def decided(verdict, code):
            with concurrent.futures.ThreadPoolExecutor() as pool:
                limit = ["--limit", ",".join(machine.address for machine in machines[3:])]
                playing = pool.submit(ansible.play, "add_node", "-v", *limit, code=code, plinth_confirm="warehouse")
                wait(lambda: playing.done() or office.open_proposals(), "proposal", seconds=600)
                for proposal in office.open_proposals():
                    office.ask("an", "access", verdict, proposal["id"])
                return playing.result()

        assert "was not approved" in decided("reject", 2)
        printed = decided("approve", 0)
        assert "plinth access approve" in printed and "plj1." not in printed and "PRIVATE KEY" not in printed
        rejected, used = office.ask("an", "access", "proposals")["items"]
        assert (rejected["state"], used["state"], used["by"]) == ("REJECTED", "USED", "script")
        assert set(used["statement"].split("admits ")[1].split()) == {"s4", "g4", "s5", "g5"}
        status = office.ask("an", "status")
        assert (status["storage_up"], status["gateways_up"], status["disks_up"]) == (5, 5, 5)
        assert read(machines[4], access) == BODY

    def test_a_drive_is_replaced(self, machines, ansible, office, access):
        second = machines[1]
        ansible.hosts[second.address]["plinth_disks"] = [second.plug("new")]
        second.sh("systemctl stop plinth@s2; umount /srv/plinth/s2/d0; rm /dev/disk/by-id/wwn*; systemctl start plinth@s2")
        wait(lambda: "no drive seems to be mounted" in str(office.ask("long", "disk", "list")), "missing disk")
        ansible.play("replace_disk", plinth_disk="s2/d0", plinth_confirm="warehouse")
        office.wait_until_healthy()
        assert {it["state"] for it in office.ask("long", "disk", "list")["items"] if it["node"] == "s2"} == {"UP", "FAILED"}
        assert read(second, access) == BODY

    def test_a_setting_is_changed(self, machines, ansible):
        before = processes(machines[4])
        ansible.variables.update(plinth_settings={"gateway": "log.level = 'warn'"})
        ansible.play("rolling_upgrade", "--limit", machines[4].address)
        assert [name for name, start in processes(machines[4]).items() if start != before[name]] == ["plinth@g5.service"]

    def test_a_person_upgrades_and_collects_diagnostics(self, machines, ansible, office, newer_package, access):
        ansible.variables.update(plinth_profile=office.profile("long"), plinth_package=str(newer_package))
        before = [processes(machine) for machine in machines]
        ansible.play("rolling_upgrade", plinth_finalize=True)
        for machine, old in zip(machines, before, strict=True):
            assert machine.sh("dpkg-query --show plinth").endswith(".1") and not set(processes(machine).values()) & set(old.values())
        assert read(machines[2], access) == BODY
        for _ in range(2):
            ansible.play("collect_diag")
        assert (ansible.folder / "plinth-diag/bundle.tar.gz").stat().st_size
