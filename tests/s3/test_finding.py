"""Finding one's way in the command line: the help, suggestions, and the commands and spellings that people guess."""

import datetime
import re

import pytest

from clients import OfOurOwn
from commands import Shell


@pytest.fixture
def shell(plinth, tmp_path):
    return Shell(plinth, tmp_path)


def test_the_help_names_every_command_on_one_screen(shell):
    short, described = shell.text("--help"), shell.text("help", "--all").split("Commands:\n")[1].split("\n\n")[0]
    assert len(short.splitlines()) <= 50 and max(map(len, short.splitlines())) <= 100
    named = [name for line in short.split("by task:\n")[1].split("\n\n")[0].splitlines() for name in line[24:].split(", ")]
    assert sorted(named) == sorted(re.findall(r"(?m)^  (\S+) +\S", described))


@pytest.mark.parametrize(
    ("typed", "meant"), [("mb", "bucket create"), ("restore", "backup restore"), ("bucket rm", "delete"), ("stauts", "status")]
)
def test_a_wrong_word_gets_a_suggestion(shell, typed, meant):
    assert f"'{meant}'" in shell.run(*typed.split(), wanted=2).stderr


class TestGuessedCommands(OfOurOwn):
    client = "plinth"

    def test_an_operator_creates_shows_and_deletes_a_bucket(self):
        command, s3, name = self.server.cluster.command, self.s3(), "made-by-an-operator"
        command("bucket", "create", "No_Name", wanted=2)
        command("bucket", "create", name, "--account", "nobody", wanted=5)
        assert command("bucket", "create", name, "--versioning", "--reason", "a trial")["versioning"] == "enabled"
        command("bucket", "create", name, wanted=6)
        version = s3.put(name, "k", b"hello")["x-amz-version-id"]
        assert command("bucket", "show", name).items() >= {"owner": "root", "objects": 1, "bytes": 5}.items()
        assert command("label", "show", name)["name"] == name
        marker = s3.request("DELETE", f"/{name}/k")[1]["x-amz-version-id"]
        for last in (version, marker):
            command("bucket", "delete", name, wanted=6)
            s3.request("DELETE", f"/{name}/k", {"versionId": last})
        command("bucket", "delete", name)
        command("bucket", "show", name, wanted=5)

    def test_a_date_and_a_span_are_times(self):
        command, first = self.server.cluster.command, datetime.datetime.now(datetime.UTC).date()
        bucket = self.bucket("times")
        for since in (first, "1h", "1h ago"):
            today = datetime.datetime.now(datetime.UTC).date()
            assert command("audit", "search", "--resource", bucket, "--since", since, "--until", today)["items"]
