"""docs/operations/installing.md on booted Debian machines: the package, its units, and the playbooks.

The tests of a class follow one another on the same machines.
"""

import contextlib
import http.client
import json
import os
import pathlib
import re
import ssl
import tarfile

import pytest
import yaml

import links
from machines import DRIVE_BYTES, Machine, debian_root, network, run, wait
from manual import topic
from polling import let_pass
from traffic import Access, load, proxy

PROJECT = pathlib.Path(__file__).parents[2]
PAGE = topic("installing.md")
PACKAGING = pathlib.Path(os.environ.get("PLINTH_PACKAGING", ""))
OPERATOR = "plinth --profile /etc/plinth/admin/profile.toml"
HEALTH = {"g": 9002, "m": 9012, "s": 9022}
# Too large to be stored with the metadata.
BODY = os.urandom(1 << 20)
# The last commit with feature level 9. Its unit and its page go with the program PLINTH_OLD.
OLD_COMMIT = "61702a0f"


def blocks(language, page=PAGE):
    return re.findall(f"```{language}\n(.*?)```", page, re.DOTALL)


def of_old_commit(path):
    return run("git", "show", f"{OLD_COMMIT}:{path}", cwd=PROJECT) + "\n"


@contextlib.contextmanager
def repacked(package, file, ending):
    """Makes a package with another end of its version, and with what the block has changed in its files."""
    folder = file.with_suffix("")
    run("dpkg-deb", "--raw-extract", package, folder)
    run("sed", "-i", f"/^Version:/s/$/{ending}/", folder / "DEBIAN/control")
    yield folder
    run("dpkg-deb", "-Znone", "--build", folder, file)
    run("rm", "-r", folder)


@pytest.fixture(scope="module")
def package():
    (file,) = PACKAGING.glob("debian/*.deb")
    return file


@pytest.fixture(scope="module")
def newer_package(package, tmp_path_factory):
    file = tmp_path_factory.mktemp("newer") / "newer.deb"
    with repacked(package, file, ".1"):
        pass
    yield file
    file.unlink()


@pytest.fixture(scope="module")
def old_package(package, tmp_path_factory):
    file = tmp_path_factory.mktemp("old") / "old.deb"
    with repacked(package, file, "~old") as files:
        run("strip", "-o", files / "usr/bin/plinth", os.environ["PLINTH_OLD"])
        (files / "lib/systemd/system/plinth@.service").write_text(of_old_commit("deploy/linux/plinth@.service"))
    yield file
    file.unlink()


@pytest.fixture(scope="class")
def access():
    return Access()


@pytest.fixture
def through(request, tmp_path, machines, access):
    """Starts a proxy, which runs until the test ends."""
    with contextlib.ExitStack() as stack:
        yield lambda name: stack.enter_context(proxy(name, request.config.getoption("tools"), tmp_path / name, machines, access))


@pytest.fixture(scope="class")
def machines(request, tmp_path_factory):
    assert os.geteuid() == 0, "namespaces and loop devices need root"
    more = getattr(request.cls, "more_packages", [])
    root, folder = debian_root(PACKAGING / "-".join(["bookworm", *more]), more), tmp_path_factory.mktemp("machines")
    run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", folder / "key")
    with network(), contextlib.ExitStack() as stack:
        made = [Machine(root, folder, number + 1, folder / "key") for number in range(request.cls.machine_count)]
        for machine in made:
            stack.callback(machine.remove)
            machine.boot()
        yield made


def install(machine, package):
    machine.put(package, "/tmp/plinth.deb")
    return machine.sh("apt-get install --yes --allow-downgrades --no-install-recommends /tmp/plinth.deb")


def note_key(access, printed):
    access.key, access.secret = re.search(r"Access key +(\S+)\nSecret key +(\S+)", printed).groups()


def trust(access, machine):
    access.authority = machine.folder.with_name("s3-ca.crt")
    access.authority.write_text(machine.sh("cat /etc/plinth/admin/s3-ca.crt") + "\n")


def read(machine, access, name="object"):
    return access.at(machine).get_object(Bucket="kept", Key=name)["Body"].read()


def write(machine, access):
    access.at(machine).create_bucket(Bucket="kept")
    access.at(machine).put_object(Bucket="kept", Key="object", Body=BODY)


def unit(machine, node, name):
    return machine.sh(f"systemctl show --value --property {name} plinth@{node}")


def prepare(machine, folder, name):
    """Plugs a drive in, and has it checked; returns the variables that the page's command needs."""
    drive = machine.plug(name)
    serial = machine.sh(f"plinth disk prepare {folder} --drive {drive}").split()[-1]
    return f"i={machine.number} drive={drive} serial={serial}"


def ask(machine, command):
    return json.loads(machine.sh(f"{OPERATOR} --output json {command}"))


def wait_until_healthy(machine, accepted=()):
    def is_healthy():
        with contextlib.suppress(AssertionError):
            status = ask(machine, "status")
            return status["authoritative"] and all(reason["code"] in accepted for reason in status["reasons"])
        return False

    try:
        wait(is_healthy, "healthy cluster")
    except AssertionError:
        pytest.fail(machine.sh(f"{OPERATOR} status; journalctl --unit 'plinth@*' --lines 40", code=None))


def processes(machine):
    """The running nodes, each with the id of its start."""
    units = machine.sh("systemctl list-units --plain --no-legend --state active 'plinth@*' | cut -d ' ' -f 1").split()
    return {name: machine.sh(f"systemctl show --value --property InvocationID {name}") for name in units}


class TestPackage:
    client = "package"

    def test_lintian_finds_nothing(self, package):
        run("lintian", "--fail-on", "error,warning", package)

    def test_the_rpm_has_the_same_program_and_rpmlint_finds_nothing(self, package, tmp_path):
        folder = pathlib.Path(__file__).parents[2] / "deploy/rpm"
        rpm = run(folder / "pack", package, tmp_path / "rpm", "w1.zstdio").splitlines()[-1]
        run("rpmlint", "--strict", "--config", folder / "rpmlint.toml", rpm)
        files = {line.split()[0]: line.split()[3] for line in run("rpm", "--query", "--dump", "--package", rpm).splitlines()}
        program = run("bash", "-c", f"dpkg-deb --fsys-tarfile {package} | tar -xO ./usr/bin/plinth | sha256sum")
        assert files["/usr/bin/plinth"] == program.split()[0]
        assert {f"/usr/lib/systemd/system/{name}" for name in ("plinth@.service", "plinth.target", "plinth-drives.timer")} <= set(files)
        run("rm", rpm)

    def test_its_manual_is_whole_and_has_no_broken_link(self, package, tmp_path):
        run("dpkg-deb", "--extract", package, tmp_path)
        manual = tmp_path / "usr/share/doc/plinth"
        assert [page for page in PROJECT.glob("docs/**/*.md") if not (manual / page.relative_to(PROJECT)).exists()] == []
        assert links.broken(manual) == [] and "docs/operations/installing.md" in (manual / "installing.md").read_text()
        run("rm", "-r", tmp_path / "usr")

    def test_it_has_manual_pages_and_completion(self, package, tmp_path):
        run("dpkg-deb", "--extract", package, tmp_path)
        share = tmp_path / "usr/share"
        assert "confirm" in run("zcat", share / "man/man1/plinth-disk-prepare.1.gz")
        assert all((share / file).stat().st_size for file in ("zsh/vendor-completions/_plinth", "fish/vendor_completions.d/plinth.fish"))
        press_tab = """. bash-completion/completions/plinth; read -ra words < <(complete -p plinth)
            COMP_WORDS=(plinth upg) COMP_CWORD=1 COMP_TYPE=9; "${words[-2]}" plinth upg 2>/dev/null; echo "${COMPREPLY[@]}" """
        assert run("bash", "-c", press_tab, cwd=share, env={"PATH": f"{tmp_path}/usr/bin:/usr/bin"}) == "upgrade"
        run("rm", "-r", tmp_path / "usr")


class TestRpm:
    client = "RPM"
    machine_count = 1
    more_packages = ("rpm", "smartmontools")

    def test_its_units_run_a_node_and_ask_the_drives_and_erasing_it_keeps_the_data(self, machines, package, tmp_path):
        (machine,), folder = machines, "/var/lib/plinth/alone"
        machine.put(run(PROJECT / "deploy/rpm/pack", package, tmp_path / "rpm", "w1.zstdio").splitlines()[-1], "/tmp/plinth.rpm")
        # Debian's packages are not in rpm's database.
        machine.sh("rpm --install --nodeps --force-debian /tmp/plinth.rpm")
        assert machine.sh("systemctl is-enabled plinth.target") == "enabled"
        machine.sh(f"plinth init single --data {folder}; chown -R plinth: {folder}; systemctl enable plinth@alone")
        machine.sh("systemctl start plinth.target")
        wait(lambda: machine.sh("systemctl is-active plinth@alone", code=None) == "active", "node")

        shown = "systemctl show --value --property {} plinth-drives.service"
        wait(lambda: machine.sh(shown.format("ExecMainExitTimestampMonotonic")) != "0", "run of the timer")
        assert machine.sh(shown.format("Result")) == "success"
        # The machine sees the host's drives in /sys and has no device for them, so smartctl answers with an error.
        answers = machine.sh(f"nsenter --target {unit(machine, 'alone', 'MainPID')} --mount runuser -u plinth -- cat /run/plinth-drives/*")
        assert '"severity": "error"' in answers

        machine.sh("rpm --erase --force-debian plinth")
        machine.sh("pgrep --exact plinth", code=1)
        machine.sh(f"test -f {folder}/node.crt; test ! -e /usr/bin/plinth")


class TestBackupUnit:
    client = "the unit of a backup agent"
    machine_count = 1

    def test_it_backs_up_and_drills_within_its_sandbox(self, machines, package):
        (machine,), node, agent = machines, "/var/lib/plinth/alone", "/var/lib/plinth/backup"
        operator = f"plinth --profile {node}/admin/profile.toml"
        install(machine, package)
        machine.sh(f"plinth init single --data {node}; chown -R plinth: {node}; systemctl start plinth@alone")
        machine.sh(f"install -d -o plinth -g plinth -m 700 {agent} /srv/plinth-backups")
        wait(lambda: "HEALTH" in machine.sh(f"{operator} status", code=None), "node")
        machine.sh(f"{operator} backup grant vault --out {agent}/grant; chown -R plinth: {agent}")
        backup = f"runuser -u plinth -- plinth backup --settings {agent}/backup.toml"
        machine.sh(f"{backup} init --source {agent}/grant/profile.toml --folder /srv/plinth-backups --keep-within 7d")
        # The first drill would be due after a day.
        sooner = "s/--every 60s/--every 5s --drill-every 5s/"
        machine.sh(f"sed '{sooner}' /lib/systemd/system/plinth-backup.service >/etc/systemd/system/plinth-backup.service")
        machine.sh("systemctl daemon-reload; systemctl start plinth-backup")
        try:
            wait(lambda: "Drill passed" in machine.sh("journalctl --unit plinth-backup"), "drill", 90)
        except AssertionError:
            pytest.fail(machine.sh("journalctl --unit plinth-backup --output cat --lines 20"))
        machine.sh(f"{backup} verify")
        assert machine.sh("systemctl show --value --property NRestarts plinth-backup") == "0"
        machine.sh("systemctl stop plinth-backup")
        assert machine.sh("systemctl show --value --property Result plinth-backup") == "success"


class TestByHand:
    client = "by hand"
    machine_count = 4

    def test_installing_starts_nothing_and_a_node_without_settings_does_not_start(self, machines, package):
        for machine in machines:
            install(machine, package)
        first = machines[0]
        assert first.sh("systemctl is-enabled plinth.target") == "enabled"
        first.sh("pgrep --exact plinth", code=1)
        assert "Assertion failed" in first.sh("systemctl start plinth@m1", code=1)

    def test_the_commands_of_the_page_make_a_cluster(self, machines, access):
        first, (on_each, start, use) = machines[0], blocks("bash")
        (dialogue,) = (block for block in blocks("console") if block.startswith("$ plinth init\n"))
        questions, answers = zip(*(line.split(": ") for line in dialogue.splitlines()[1:]), strict=True)
        printed = first.sh("cd; plinth init", input="\n".join(answers) + "\n")
        assert all(question in printed for question in questions)
        note_key(access, printed)
        for machine in machines[:3]:
            machine.sh(f"{prepare(machine, f'/srv/plinth/s{machine.number}/d0', 'drive')}\n{on_each}")
        first.sh(f"cd\n{start}")
        wait(lambda: len(re.findall(r"s\d/d0", first.sh("plinth disk list", code=None))) == 3, "three disks")
        first.sh(f"cd\n{use}")
        trust(access, first)
        wait_until_healthy(first)
        write(machines[0], access)
        assert read(machines[2], access) == BODY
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

    def test_the_commands_of_the_security_checklist_run(self, machines):
        rows = re.findall(r"(?m)^\| .+? \| `(.+?)` \| (.+) \|$", (PROJECT / "docs/operations/security-checklist.md").read_text())
        assert len(rows) > 15
        for command, wanted in rows:
            # The doctor may dislike the test's machines, and journalctl fails if it finds nothing.
            printed = machines[0].sh(f"{command} || [[ $? == {8 if 'doctor' in command else 1 if '--grep' in command else 0} ]]")
            assert {"nothing": "", "no entries": "-- No entries --"}.get(wanted, printed) == printed, command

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

    def test_a_stop_lets_an_upload_finish(self, machines, access):
        second = machines[1]
        url = access.at(second).generate_presigned_url("put_object", {"Bucket": "kept", "Key": "slow"})
        upload = http.client.HTTPSConnection(second.address, 9000, timeout=60, context=ssl.create_default_context(cafile=access.authority))
        upload.request("PUT", url, headers={"Content-Length": len(BODY), "Expect": "100-continue"})
        assert upload.sock.recv(1024).startswith(b"HTTP/1.1 100")
        second.sh("systemctl stop --no-block plinth@g2")
        wait(lambda: '"stopping"' in second.sh("journalctl --unit plinth@g2"), "begin of the stop")
        upload.send(BODY)
        assert upload.getresponse().status == 200
        second.sh("systemctl stop plinth@g2")
        assert second.sh("systemctl show --value --property Result plinth@g2") == "success"
        assert read(machines[0], access, "slow") == BODY

    def test_a_killed_node_starts_again_and_one_with_a_wrong_setting_does_not(self, machines):
        second, wrong = machines[1], "/var/lib/plinth/g2/conf.d/wrong.toml"
        second.sh(f"mkdir -p $(dirname {wrong}); echo 'log.levle = 1' >{wrong}")
        second.sh("systemctl start plinth@g2", code=1)
        wait(lambda: second.sh("systemctl is-failed plinth@g2", code=None) == "failed", "failure")
        second.sh(f"rm {wrong}; systemctl start plinth@g2; systemctl kill --signal KILL plinth@s2")
        wait(lambda: second.sh("systemctl show --value --property NRestarts plinth@s2") == "1", "restart")
        wait_until_healthy(machines[0])

    def test_the_watchdog_ends_a_node_that_hangs(self, machines):
        third, folder = machines[2], "/run/systemd/system/plinth@g3.service.d"
        assert unit(third, "g3", "WatchdogUSec") == "2min"
        third.sh(f"mkdir {folder}; printf '[Service]\\nWatchdogSec=15s\\n' >{folder}/short.conf; systemctl daemon-reload")
        third.sh("systemctl restart plinth@g3; systemctl kill --signal STOP plinth@g3")
        third.sh(f"rm -r {folder}; systemctl daemon-reload")
        wait(lambda: unit(third, "g3", "NRestarts") == "1", "restart")
        assert "Watchdog timeout" in third.sh("journalctl --unit plinth@g3")
        wait_until_healthy(machines[0])

    def test_both_proxies_reach_the_gateways_by_https(self, machines, access, tmp_path, request):
        for machine in machines[:2]:
            node, line = f"g{machine.number}", f'observability.listen = "{machine.address}:9002"'
            machine.sh(f"cd /var/lib/plinth/{node}; mkdir -p conf.d; cat >conf.d/health.toml; systemctl restart plinth@{node}", input=line)
        wait_until_healthy(machines[0])
        for name in ("nginx", "haproxy"):
            with proxy(name, request.config.getoption("tools"), tmp_path / name, machines, access) as connect:
                assert connect(10).get_object(Bucket="kept", Key="object")["Body"].read() == BODY

    def test_the_package_restarts_nothing_and_upgrade_start_every_node_under_load(self, machines, newer_package, through):
        nodes = [(machine, f"{role}{machine.number}") for machine in machines[:3] for role in "msg"]

        def run_what_is_installed():
            script = "[ /proc/{}/exe -ef /usr/bin/plinth ] && echo yes || echo no"
            return {machine.sh(script.format(unit(machine, node, "MainPID"))) for machine, node in nodes}

        before = [processes(machine) for machine in machines[:3]]
        for machine in machines[:3]:
            assert "keep the old version" in install(machine, newer_package)
        assert run_what_is_installed() == {"no"}
        with load(through("haproxy")):
            machines[0].sh(f"{OPERATOR} upgrade check; {OPERATOR} upgrade start --patience 5m")
            assert run_what_is_installed() == {"yes"}
            fed = [unit(*node, "WatchdogTimestampMonotonic") for node in nodes]
            wait(lambda: not set(fed) & {unit(*node, "WatchdogTimestampMonotonic") for node in nodes}, "sign of life for the watchdog")
        assert [processes(machine) for machine in machines[:3]] == before, "for systemd they are the same processes"

    def test_the_cluster_grows_by_a_machine_and_a_drive_under_load(self, machines, through):
        first, second, _, fourth = machines

        def new_disks():
            return [disk for disk in ask(first, "disk list")["items"] if disk["name"] in ("s2/d1", "s4/d0") and disk["state"] == "UP"]

        with load(through("haproxy")):
            for machine, folder in ((second, "/srv/plinth/s2/d1"), (fourth, "/srv/plinth/s4/d0")):
                machine.sh(f"{prepare(machine, folder, 'more')}; plinth disk prepare {folder} --drive $drive --confirm $serial")
            token = ask(first, "cluster token create --roles storage")
            fourth.sh(
                f"""install -d -o plinth -g plinth -m 700 /var/lib/plinth/s4; install -o plinth -m 600 <(cat) /run/token
                runuser -u plinth -- plinth join --token-file /run/token --meta {token["meta"]} --roles storage --name s4 \\
                    --data /var/lib/plinth/s4 --listen 10.0.0.4:9021 --health 127.0.0.1:9022 --disk /srv/plinth/s4/d0
                systemctl enable --now plinth@s4""",
                input=token["token"],
            )
            first.sh(f"{OPERATOR} disk add s2 /srv/plinth/s2/d1")
            wait(lambda: len(new_disks()) == 2, "new disks")
            first.sh(f"{OPERATOR} layout plan --rebalance --apply")
            # No client deletes: these are the old copies of what was moved. The next round begins when they are gone, in 15 minutes.
            wait(lambda: re.search(r"garbage .* deletes left", first.sh(f"{OPERATOR} job list")), "moved fragments")
            wait(lambda: all(disk["groups"] and disk["used_bytes"] for disk in new_disks()), "data on the new disks")
            wait_until_healthy(first)
        assert len(new_disks()) == 2

    def test_a_purge_stops_the_nodes_and_keeps_their_data(self, machines, access):
        third = machines[2]
        assert "are kept" in third.sh("apt-get purge --yes plinth")
        third.sh("pgrep --exact plinth", code=1)
        assert third.sh("find /etc/systemd -name 'plinth*'") == ""
        third.sh("apt-get install --yes --no-install-recommends /tmp/plinth.deb")
        assert processes(third) == {}
        third.sh("systemctl enable plinth@{m,s,g}3; systemctl start plinth.target")
        wait_until_healthy(machines[0])
        assert read(third, access) == BODY

    def test_a_machine_boots_without_its_drive_and_nothing_is_written_in_its_place(self, machines, access):
        third = machines[2]
        third.halt()
        third.boot()
        # The machine may get its address after the nodes' first start, which then fails.
        wait(lambda: len(processes(third)) == 3, "start of the nodes")
        wait(lambda: "no drive seems to be mounted" in third.sh("journalctl --unit plinth@s3"), "complaint")
        wait(lambda: re.search(r"no drive seems.*\s+next: .*disk replace", machines[0].sh(f"{OPERATOR} status", code=None)), "advice")
        assert "plinth disk prepare /srv/plinth/s3/d0" in machines[0].sh(f"{OPERATOR} disk add s3 /srv/plinth/s3/d0 2>&1", code=None)
        assert third.sh("ls -A /srv/plinth/s3/d0") == ""
        assert read(third, access) == BODY


@pytest.mark.skipif(not os.environ.get("PLINTH_OLD"), reason="needs an earlier version of feature level 9: PLINTH_OLD=PROGRAM")
class TestOlderVersion:
    client = "from level 9"
    machine_count = 3

    def change_to(self, package, machines):
        """Installs a package, and restarts one node after the other."""
        for machine in machines:
            install(machine, package)
        for role in "msg":
            for machine in machines:
                node = f"{role}{machine.number}"
                machines[0].sh(f"{OPERATOR} node stop-check {node}")
                machine.sh(f"systemctl restart plinth@{node}")
                wait(lambda machine=machine, node=node: is_ready(machine, node), f"ready {node}")
                wait_until_healthy(machines[0], accepted=["M113"])
                let_pass(6 if role == "g" else 0, "HAProxy takes a gateway back after two checks, 2 s apart")

    def test_the_old_page_makes_a_cluster_of_the_old_package(self, machines, old_package, access):
        on_each, *on_first = blocks("bash", of_old_commit("docs/operations/installing.md"))
        for machine in machines:
            install(machine, old_package)
            machine.sh(f"i={machine.number} drive={machine.plug('drive')}\n{on_each}")
        note_key(access, machines[0].sh("cd\n" + "".join(on_first)))
        wait_until_healthy(machines[0])
        write(machines[0], access)

    def test_up_and_down_and_up_and_finalize_under_load(self, machines, package, old_package, through):
        first = machines[0]
        with load(through("haproxy")):
            self.change_to(package, machines)
            status = ask(first, "upgrade status")
            assert (status["feature_level"], status["can_finalize"]) == (9, True)
            assert "M113" in first.sh(f"{OPERATOR} status")
            self.change_to(old_package, machines)
            wait_until_healthy(first)
            self.change_to(package, machines)
            assert ask(first, "upgrade finalize --confirm plinth")["changed"]
            wait_until_healthy(first)

    def test_then_the_old_package_is_refused_and_harms_nothing(self, machines, package, old_package, access):
        third, nodes = machines[2], ("m3", "s3", "g3")
        install(third, old_package)
        for node in nodes:
            third.sh(f"systemctl restart plinth@{node}", code=None)
            wait(lambda node=node: unit(third, node, "ExecMainStatus") != "0", f"refusal of {node}")
            assert "needs_feature_level" in third.sh(f"journalctl --unit plinth@{node} --lines 20")
        install(third, package)
        third.sh("systemctl restart plinth@{m,s,g}3")
        wait_until_healthy(machines[0])
        assert read(third, access) == BODY


def is_ready(machine, node):
    with contextlib.suppress(OSError), contextlib.closing(http.client.HTTPConnection(machine.address, HEALTH[node[0]], timeout=10)) as link:
        link.request("GET", "/health/ready")
        return link.getresponse().status == 200
    return False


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


class TestPlaybooks:
    client = "Ansible"
    machine_count = 4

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
        assert "data of an unknown kind" in ansible.play("cluster", "--limit", "10.0.0.1", code=2, plinth_confirm="warehouse")
        machines[0].sh(f"dd if=/dev/zero of={drive} bs=1M count=1 conv=fsync")

    def test_a_part_of_the_machines_founds_no_cluster(self, ansible):
        assert "takes all machines" in ansible.play("cluster", "--limit", "10.0.0.1", code=2, plinth_confirm="warehouse")

    def test_a_founding_that_was_interrupted_goes_on(self, machines, ansible, access):
        machines[2].sh("mkdir -p /var/lib/plinth; touch /var/lib/plinth/s3")
        ansible.play("cluster", code=2, plinth_confirm="warehouse")
        machines[0].sh("test -e /var/lib/plinth/m1/plinth.toml")
        machines[2].sh("rm /var/lib/plinth/s3")
        printed = ansible.play("cluster", "-v")
        first = json.loads(machines[0].sh("cat /etc/plinth/first-key.json"))
        access.key, access.secret = first["access_key"], first["secret_key"]
        trust(access, machines[2])
        assert access.secret not in printed and "PRIVATE KEY" not in printed
        assert machines[0].sh("ls -A /var/lib/plinth").split() == ["g1", "m1", "s1"]
        assert ask(machines[2], "status")["health"] == "OK"
        write(machines[0], access)
        assert read(machines[2], access) == BODY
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

    def test_a_rolling_upgrade_restarts_every_node_and_fails_no_write(self, machines, ansible, newer_package, through):
        before = [processes(machine) for machine in machines[:3]]
        ansible.variables.update(plinth_package=str(newer_package))
        with load(through("haproxy")):
            assert "at feature level" in ansible.play("rolling_upgrade", "-v", plinth_finalize=True)
        for machine, old in zip(machines, before, strict=False):
            new = processes(machine)
            assert new.keys() == old.keys() and not set(new.values()) & set(old.values())
            assert machine.sh("dpkg-query --show plinth").endswith(".1")

    def test_a_new_setting_restarts_only_the_nodes_that_it_is_for(self, machines, ansible):
        before = processes(machines[1])
        ansible.variables.update(yaml.safe_load(blocks("yaml")[1]))
        ansible.play("rolling_upgrade")
        assert [name for name, start in processes(machines[1]).items() if start != before[name]] == ["plinth@g2.service"]
        assert ansible.changes("rolling_upgrade") == 0

    def test_a_lost_disk_is_replaced_and_one_that_serves_is_not(self, machines, ansible, access):
        second, order = machines[1], {"plinth_disk": "s2/d0", "plinth_confirm": "warehouse"}
        ansible.hosts[second.address]["plinth_disks"] = [second.plug("new")]
        assert "Empty it first" in ansible.play("replace_disk", code=2, **order)
        second.sh("systemctl stop plinth@s2; umount /srv/plinth/s2/d0; rm /dev/disk/by-id/wwn*; systemctl start plinth@s2")
        wait(lambda: "no drive seems to be mounted" in machines[0].sh(f"{OPERATOR} disk list"), "missing disk")
        ansible.play("replace_disk", **order)
        # The playbook leaves it to the operator to retire the dead disk.
        wait_until_healthy(machines[0], accepted=["D208"])
        disks = {disk["state"]: disk for disk in ask(machines[0], "disk list")["items"] if disk["node"] == "s2"}
        assert disks.keys() == {"UP", "FAILED"} and disks["UP"]["groups"] > 0
        assert second.sh("grep --count plinth /etc/fstab") == "1"
        assert read(second, access) == BODY

    def test_a_machine_is_added(self, machines, ansible, access):
        fourth = machines[3]
        ansible.hosts[fourth.address] = {
            "plinth_address": fourth.address, "plinth_nodes": ["m4", "s4", "g4"], "plinth_disks": [fourth.plug("a"), fourth.plug("b")],
        }
        assert "run the playbook add_node" in ansible.play("cluster", code=2, plinth_confirm="warehouse")
        ansible.play("add_node", "--limit", fourth.address)
        status = ask(fourth, "status")
        assert (status["voters_up"], status["storage_up"], status["gateways_up"], status["disks_up"]) == (4, 4, 4, 5)
        assert read(fourth, access) == BODY
        assert ansible.changes("add_node") == 0

    def test_diagnostics_have_logs_and_no_secrets_and_do_without_a_machine(self, machines, ansible, access):
        machines[3].halt()
        ansible.play("collect_diag", code=4)
        reports = [file.read_text() for file in (ansible.folder / "plinth-diag").glob("*.txt")]
        assert len(reports) == 3 and all("node serves" in report and "[transport]" in report for report in reports)
        with tarfile.open(ansible.folder / "plinth-diag/bundle.tar.gz") as bundle:
            files = {file.name.removeprefix("plinth-diag/"): bundle.extractfile(file).read().decode() for file in bundle}
        assert "plinth_node_ready" in files["nodes/g1/metrics.txt"] and "nodes/g4/metrics.txt" not in files
        assert not any(access.secret in text or "PRIVATE KEY" in text for text in [*reports, *files.values()])
