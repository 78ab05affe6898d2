"""Every command of docs/operations/backup.md runs as it is written, and does what the page says."""

import os
import pathlib
import re
import shlex
import shutil
import subprocess
import time

import wire
from backups import Domain, time_text

PAGE = pathlib.Path(__file__).resolve().parents[3] / "docs/operations/backup.md"
TIME_OF_THE_PAGE = "2031-05-04T09:30:00Z"
COMMAND_SECONDS_MAX = 120


def commands_by_section():
    sections = {}
    for section in PAGE.read_text().split("\n## ")[1:]:
        title, *lines = section.splitlines()
        sections[title] = [line.removeprefix("$ ") for line in lines if line.startswith("$ ")]
    return {title: commands for title, commands in sections.items() if commands}


def follow(commands, cluster, folder, when=TIME_OF_THE_PAGE):
    """Runs commands as an operator of a cluster who also has the backup domain."""
    place = {"cwd": folder, "text": True, "env": {**os.environ, "PLINTH_PROFILE": cluster.profile, "HOME": str(folder)}}
    place["env"].pop("XDG_CONFIG_HOME", None)
    for command in commands:
        program, *words = shlex.split(command.replace(TIME_OF_THE_PAGE, when))
        assert program == "plinth"
        if "schedule" in words:
            with subprocess.Popen([cluster.plinth, *words], stdout=subprocess.PIPE, **place) as schedule:
                first = schedule.stdout.readline()
                schedule.terminate()
            assert first.startswith("Backup "), first
        else:
            done = subprocess.run([cluster.plinth, *words], capture_output=True, timeout=COMMAND_SECONDS_MAX, **place)
            assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"


def started(cluster, place=None, allowed=None):
    for node in cluster.nodes if place else []:
        with open(node.config, "a") as config:
            config.write(f'\n[location]\nplace = "{place}"\n' + (f'allowed_places = ["{allowed}"]\n' if allowed else ""))
    cluster.start(cluster.nodes)
    return cluster


class TestPage:
    client = "the page about backups"

    def test_its_commands_do_what_it_says(self, new_cluster, tmp_path):
        page, old = commands_by_section(), started(new_cluster(single=True), "VN/hanoi", "VN")
        s3, objects = wire.S3(old.endpoint, old.access_key, old.secret_key), {"cat.jpg": b"cat" * 9000, "dog.jpg": b"dog"}
        s3.make_bucket("photos")
        for key, content in objects.items():
            s3.put("photos", key, content)
        follow(page.pop("Set up"), old, tmp_path)
        when = time_text(time.time())
        follow(page.pop("Watch"), old, tmp_path)

        s3.put("photos", "cat.jpg", b"ransom")
        follow(page.pop("Restore one object"), old, tmp_path, when)
        assert s3.get("photos", "cat.jpg") == objects["cat.jpg"]

        for key in objects:
            s3.delete("photos", key)
        s3.request("DELETE", "/photos")
        follow(page.pop("Restore a deleted bucket"), old, tmp_path)
        assert {key: s3.get("photos", key) for key in s3.keys("photos")} == objects

        follow(["plinth backup create"], old, tmp_path)
        old.kill_all()
        new = started(new_cluster(single=True), "VN/saigon")
        shutil.copy(tmp_path / ".config/plinth/backup.key", tmp_path / "paper.key")
        follow(page.pop("Lose a location"), new, tmp_path)
        s3 = wire.S3(new.endpoint, old.access_key, old.secret_key)
        assert {key: s3.get("photos", key) for key in s3.keys("photos")} == objects
        assert not page, "sections whose commands have not run"

    def test_slips_of_a_tired_operator_are_refused_with_advice(self, new_cluster, tmp_path):
        cluster = started(new_cluster(single=True))
        s3, domain = wire.S3(cluster.endpoint, cluster.access_key, cluster.secret_key), Domain(cluster, tmp_path)
        domain.create()
        s3.make_bucket("photos")
        s3.put("photos", "old", b"wanted")
        domain.create()
        s3.delete("photos", "old")
        s3.request("DELETE", "/photos")
        s3.make_bucket("photos")
        s3.put("photos", "new", b"written by an application that made its bucket again")
        domain.create()
        refusal = domain.restore(cluster, "bucket", "photos", "--confirm", "photos", wanted=6)["message"]
        at = re.search(r"an earlier bucket photos was deleted: --at (\S+)", refusal)[1]
        domain.restore(cluster, "bucket", "photos", "--confirm", "photos", "--keep-new", "--at", at)
        assert s3.keys("photos") == ["new", "old"]
        assert "plinth backup grant" in domain.run("restore", "bucket", "photos", "--to", tmp_path, wanted=2)["message"]

        domain.settings = tmp_path / "spare" / "backup.toml"
        domain.run("init", "--folder", tmp_path / "repositroy", "--key-file", tmp_path / "backup.key", wanted=5)
        domain.run("init", "--folder", tmp_path / "other", "--source", tmp_path / "absent.toml", wanted=2)
        assert not domain.settings.exists()

    def test_data_does_not_leave_the_allowed_places(self, new_cluster, tmp_path):
        home, abroad = started(new_cluster(single=True), "VN/hanoi", "VN"), started(new_cluster(single=True), "SG")
        wire.S3(home.endpoint, home.access_key, home.secret_key).make_bucket("photos")
        domain = Domain(home, tmp_path, init=["--folder", tmp_path / "near", "--place", "VN/danang"])
        domain.run("init", "--repository", "far", "--folder", tmp_path / "far", "--place", "SG")
        before = sorted((tmp_path / "far").rglob("*"))
        domain.create()
        refusals = [
            domain.run("create", "--repository", "far", wanted=4),
            domain.run("copy", "--to", "far", wanted=4),
            domain.restore(abroad, "cluster", wanted=4),
        ]
        assert all("SG is outside" in refusal["message"] for refusal in refusals), refusals
        assert sorted((tmp_path / "far").rglob("*")) == before
        assert abroad.command("bucket", "list")["items"] == []
