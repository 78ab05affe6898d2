"""Files as people save them, sizes and times as they type them, and keys that they bring along."""

import json
import pathlib
import re

import pytest

from cluster import Cluster
from commands import Shell
from test_accounts import becomes, catch_up, code, connect

POLICY = {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "s3:*", "Resource": "arn:aws:s3:::lake/Hà Nội/*"}]}
DESCRIPTION = 'name = "Hà Nội"\ndir = "c"\n[[machine]]\naddress = "127.0.0.1"\nroles = ["meta", "storage", "gateway"]\ndisks = ["/d0"]\n'
SAVED = {
    "notepad": lambda text: text.replace("\n", "\r\n").encode("utf-8-sig"),
    "powershell": lambda text: (text + "\n").replace("\n", "\r\n").encode("utf-16"),
    "blanks": lambda text: (text.replace("\n", " \t\n") + " \u00a0\n\n").encode(),
    "unended": lambda text: text.rstrip().encode(),
}


@pytest.fixture(scope="module")
def cluster(plinth):
    with Cluster(plinth, single=True) as cluster:
        yield cluster


@pytest.fixture
def shell(cluster, tmp_path):
    return Shell(cluster.plinth, tmp_path, PLINTH_PROFILE=cluster.profile)


def write(file, content):
    file.touch(0o600)
    file.write_bytes(content if isinstance(content, bytes) else content.encode())
    return file


def save_again(way, *files):
    for file in files:
        write(file, SAVED[way](file.read_text()))


class TestSaved:
    client = "saved files"

    @pytest.mark.parametrize("way", SAVED)
    def test_a_policy_keeps_its_meaning(self, shell, way):
        file = write(shell.home / "policy.json", SAVED[way](json.dumps(POLICY, indent=2, ensure_ascii=False)))
        assert shell.json("policy", "create", way, "--file", file)["document"] == POLICY

    @pytest.mark.parametrize("way", SAVED)
    def test_a_description_a_configuration_and_its_certificates_are_read(self, shell, way):
        founded = shell.json("init", "--file", write(shell.home / "cluster.toml", SAVED[way](DESCRIPTION)))
        for config in (pathlib.Path(node["config"]) for node in founded["nodes"] if node["name"][0] in "mg"):
            before = shell.json("config", "show", "--config", config)
            save_again(way, config, *(file for file in config.parent.glob("*.*") if file.read_bytes().startswith(b"-----BEGIN")))
            assert shell.json("config", "show", "--config", config) == before
            shell.run("config", "check", "--offline", "--config", config)

    @pytest.mark.parametrize("way", SAVED)
    def test_a_profile_and_a_token_are_read(self, cluster, shell, way):
        shell.run("cert", "operator", way, "--dir", "own", "--days", "2w")
        save_again(way, *(shell.home / "own").iterdir())
        token = shell.json("--profile", "own/profile.toml", "cluster", "token", "create", "--roles", "gateway", "--minutes", "2h")
        file = write(shell.home / "token", SAVED[way](f"{token['token'][:60]}\n{token['token'][60:]}\n"))
        shell.run(
            "join", "--token-file", file, "--meta", token["meta"], "--roles", "gateway", "--name", way, "--data", "node",
            "--listen", cluster.free_address(), "--health", cluster.free_address(), "--s3", cluster.free_address(),
        )

    @pytest.mark.parametrize("way", SAVED)
    def test_the_backup_key_is_typed_from_paper(self, shell, way):
        backup = ["backup", "--settings", shell.home / "backup.toml"]
        shell.run(*backup, "init", "--folder", "repository")
        key = shell.home / "backup.key"
        groups = re.findall("....", key.read_text().upper())
        write(key, " ".join(groups[:8]) + "\n" + "-".join(groups[8:]))
        save_again(way, key, shell.home / "backup.toml")
        shell.run(*backup, "list")
        write(key, " ".join(groups[1:]))
        assert "there are 60" in shell.json(*backup, "list", wanted=None)["message"]

    def test_a_refusal_names_its_cause(self, shell):
        policy = json.dumps(POLICY, indent=2, ensure_ascii=False)
        for words, content, cause in [
            (["policy", "create", "p", "--file"], policy.replace('"Allow"', "“Allow”"), "file:5: the line has a typographic quotation"),
            (["policy", "create", "p", "--file"], policy.encode("latin-1", "replace"), "line 7 is neither UTF-8"),
            (["init", "--file"], DESCRIPTION.replace("dir =", "dir\u00a0="), "typographic space"),
            (["init", "--file"], DESCRIPTION.replace("Hà Nội", ""), "name is empty"),
            (["status", "--profile"], "\ncertificate = “a”", "file:2"),
        ]:
            assert cause in shell.json(*words, write(shell.home / "file", content), wanted=None)["message"]


class TestTyped:
    client = "typed values"

    def test_commands_share_one_grammar(self, shell):
        for typed, size in ("10GB", 10**10), ("1.5 TiB", 3 << 39), ("10Gi", 10 << 30):
            assert str(size) in shell.text("--output", "json", "quota", "set", "--account", "root", "--bytes", typed)
            assert shell.json("size", "--nodes", 1, "--disks", 1, "--disk-size", typed, "--notice", "1d 12h")["raw_bytes"] == size
        shell.run("job", "throttle", "repair", "50MB/s")
        assert shell.json("account", "create", "typed", "--key-idle-days", "2 weeks")["key_idle_days"] == 14
        for words in ["quota", "set", "--account", "root", "--bytes"], ["size", "--disk-size"], ["job", "throttle", "repair"]:
            assert re.search("16TB .* 16TiB", shell.run(*words, "16T", wanted=2).stderr)

    def test_times_are_read_before_the_bucket_is_looked_for(self, shell):
        recover = ["bucket", "recover", "absent", "--at"]
        for typed in "2026-03-01 19:00 +0700", "5m ago":
            shell.run(*recover, typed, wanted=5)
        assert "zone" in shell.run(*recover, "2026-03-01 19:00", wanted=2).stderr


class TestImport:
    client = "imported keys"

    def test_a_key_works_as_its_holder_and_its_id_is_taken_everywhere(self, cluster, shell):
        key = {"access_key": "ann", "secret_key": "8 chars!"}
        shell.run("account", "create", "other")
        shell.run("user", "create", "ann")
        file = write(shell.home / "key", SAVED["powershell"]("ann\n8 chars!"))
        assert "secret is short" in shell.text("key", "import", "--user", "ann", "--file", file)
        for holder in ["--user", "ann"], ["--root"], ["--root", "--account", "other"]:
            assert "already" in shell.json("key", "import", *holder, typed="ann\nanother secret", wanted=6)["message"]
        shell.run("kms", "rekey-secrets")
        catch_up(cluster)
        assert connect(cluster, key, "sts").get_caller_identity()["Arn"].endswith(":user/ann")
        assert [item["expires"] is None for item in shell.json("key", "list")["items"] if item["access_key"] == "ann"] == [False]

    def test_a_refusal_imports_nothing(self, shell):
        typed, file = "new\nlong enough", write(shell.home / "key", "new\nlong enough")
        file.chmod(0o644)
        shell.run("key", "import", typed=typed, wanted=2)
        shell.run("key", "import", "--user", "nobody", typed=typed, wanted=5)
        shell.run("key", "import", "--root", "--account", "slaes", typed=typed, wanted=5)
        assert "chmod" in shell.json("key", "import", "--root", "--file", file, wanted=None)["message"]
        assert "new" not in shell.text("key", "list", "--output", "name").split()

    @pytest.mark.parametrize("holder", ["--root", "--user=u", "--service-account=s"])
    def test_a_session_of_a_revoked_key_stays_ended_when_its_id_comes_back(self, cluster, shell, holder):
        name = f"of-{holder[2:6]}"
        account, key = ["--account", name], {"access_key": f"leaked-{name}", "secret_key": "a secret that leaks"}
        shell.run("account", "create", name)
        shell.run("user", "create", "u", *account)
        shell.run("service-account", "create", "s", "--user", "u", *account)
        shell.json("key", "import", holder, *account, typed=json.dumps(key))
        catch_up(cluster)
        got = connect(cluster, key, "sts").get_session_token()["Credentials"]
        session = {"access_key": got["AccessKeyId"], "secret_key": got["SecretAccessKey"], "token": got["SessionToken"]}
        becomes(None, connect(cluster, session, "sts").get_caller_identity)
        shell.run("key", "revoke", key["access_key"])
        key["secret_key"] = "its successor"
        shell.json("key", "import", holder, *account, typed=json.dumps(key))
        catch_up(cluster)
        assert code(connect(cluster, key, "sts").get_caller_identity) is None
        assert code(connect(cluster, session, "sts").get_caller_identity) == "InvalidClientTokenId"
