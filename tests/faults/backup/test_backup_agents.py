"""An operator adds a second backup agent as docs/operations/backup-agents.md says, and no shard is ever without backups."""

import os
import pathlib
import re

import wire
from backups import Domain, time_text
from polling import let_pass, until
from test_backup_page import follow, started
from test_heal import codes

PAGE = pathlib.Path(__file__).resolve().parents[3] / "docs/operations/backup-agents.md"
FIRST_AGENT = [
    "plinth backup grant vault --out vault-grant",
    "plinth backup init --settings vault/backup.toml --folder backups --source vault-grant/profile.toml",
    "plinth backup create --settings vault/backup.toml",
]


def commands_of(title):
    section = PAGE.read_text().split(f"\n## {title}\n")[1].split("\n## ")[0]
    return [line.removeprefix("$ ") for line in section.splitlines() if line.startswith("$ ")]


def backup_control(cluster, folder):
    _, report = cluster.offline("--profile", cluster.profile, "compliance", "report", "--out", folder)
    return next(item for item in report["items"] if item["id"] == "C42")


class TestSecondAgent:
    client = "the page about several backup agents"

    def test_five_commands_add_it_without_a_gap_and_its_loss_is_warned_of(self, new_cluster, tmp_path):
        cluster = started(new_cluster(single=True))
        s3 = wire.S3(cluster.endpoint, cluster.access_key, cluster.secret_key)
        s3.make_bucket("photos")
        for number in range(20):
            s3.put("photos", f"k{number:02}", os.urandom(200_000))
        follow(FIRST_AGENT, cluster, tmp_path)

        def create(name):
            code, answer = cluster.offline("backup", "--settings", tmp_path / name / "backup.toml", "create")
            assert code == 0, answer
            return answer

        def covered():
            status = cluster.command("status")
            assert "B808" not in codes(status) and status["backup_coverage"]["complete"], status["backup_coverage"]
            assert status["backup_coverage"]["restorable_to"]
            return status

        commands = commands_of("Add an agent")
        assert len(commands) == 5
        for command in commands:
            follow([command], cluster, tmp_path)
            covered()
            if command == commands[0]:
                items = cluster.command("backup", "ranges", "2")["items"]
                printed = [line for field in ("cluster_commands", "agent_commands") for item in items for line in item[field]]
                assert printed == commands[1:], "the page shows what the command prints"
        follow(commands_of("Watch"), cluster, tmp_path)

        assert covered()["backups"][0]["handing_over"] == ["g2.."]
        assert create("vault")["shards"] is None, "its last whole backup reaches into the new agent's"
        for number in range(20):
            s3.put("photos", f"k{number:02}", os.urandom(200_000))
        first, second = create("vault"), create("vault-2")
        assert (first["shards"], second["shards"]) == ("..g2", "g2..")
        assert not first["full"] and 0 < first["stripes"] == 20 - second["stripes"] < 20
        assert covered()["backups"][0]["handing_over"] == []

        # The shard keeps no archive for the agent that has left it.
        s3.put("photos", "z", b"in the second range")
        until(lambda: cluster.command("status")["backups"][0]["archive_bytes"] == 0, "the old grant has left g2", 30)
        assert not any(item["cluster_commands"] for item in cluster.command("backup", "ranges", "2")["items"])

        assert backup_control(cluster, tmp_path / "before")["result"] != "fail"
        cluster.command("backup", "revoke", "vault-2")
        status = cluster.command("status")
        assert "B808" in codes(status) and status["backup_coverage"]["without_agent"] == ["g2.."]
        control = backup_control(cluster, tmp_path / "after")
        assert control["result"] == "fail" and "g2.." in str(control["evidence"])


class TestDeletedKeys:
    client = "restores of deleted keys with several backup agents"

    def filled(self, new_cluster):
        """Returns a cluster, its S3 client, and the shard that has the second half of the bucket `photos`."""
        cluster = started(new_cluster(single=True))
        s3 = wire.S3(cluster.endpoint, cluster.access_key, cluster.secret_key)
        s3.make_bucket("photos")
        second = cluster.command("shard", "split", "--bucket", "photos", "--key", "m", "--wait")["new_group"]
        return cluster, s3, f"g{second}"

    def test_the_times_that_the_agents_print_undo_the_deletions_in_all_ranges(self, new_cluster, tmp_path):
        cluster, s3, second = self.filled(new_cluster)
        ranges = {"left": f"..{second}", "right": f"{second}.."}
        agents = [Domain(cluster, tmp_path / name, name=name, grant=["--shards", shards]) for name, shards in ranges.items()]
        for agent in agents:
            agent.create()
        # The left agent sees the last write, and the right agent the first deletion.
        for key in ["x", "a"]:
            s3.put("photos", key, key.encode())
        let_pass(0.01, "a restore names its time in milliseconds")
        for key in ["x", "a"]:
            s3.delete("photos", key)
        for agent in agents:
            agent.create()

        to = agents[0].to(cluster)
        words = ["restore", "bucket", "photos", "--as", "copy", *to]
        messages = " ".join(agent.run(*words, wanted=2)["message"] for agent in agents)
        before_deletions = min(re.findall(r"BEFORE DELETIONS here: (\S+)", messages))
        last_write = max(re.findall(r"LAST WRITE here: (\S+)", messages))
        at = ["--at", max(before_deletions, last_write)]
        agents[0].run(*words, *at, wanted=9)
        assert agents[1].run(*words, *at)["joint"]["complete"]
        until(lambda: [s3.get_or_none("copy", key) for key in "ax"] == [b"a", b"x"], "both keys are back", 30)

    def test_a_key_that_was_deleted_before_a_handover_is_found_by_the_advice(self, new_cluster, tmp_path):
        cluster, s3, second = self.filled(new_cluster)
        old = Domain(cluster, tmp_path / "old", name="old")
        s3.put("photos", "x", b"x")
        old.create()
        s3.delete("photos", "x")
        cluster.command("backup", "grant", "old", "--shards", f"..{second}")
        new = Domain(cluster, tmp_path / "new", name="new", grant=["--shards", f"{second}.."])
        new.create()
        assert [old.create()["shards"] for _ in range(2)] == [None, f"..{second}"]

        words = ["restore", "object", "photos/x", *old.to(cluster)]
        assert "before a handover" in new.run(*words, wanted=5)["message"]
        assert "--at before-deletes" in old.run(*words, wanted=5)["message"]
        assert old.run(*words, "--at", "before-deletes", "--confirm", "photos", wanted=9)["time_in_doubt"]
        assert s3.get("photos", "x") == b"x"

    def test_the_former_agent_does_not_restore_a_bucket_that_has_lived_on_after_the_handover(self, new_cluster, tmp_path):
        cluster, s3, second = self.filled(new_cluster)
        old = Domain(cluster, tmp_path / "old", name="old")
        s3.put("photos", "x", b"first")
        old.create()
        s3.delete("photos", "x")
        cluster.command("backup", "grant", "old", "--shards", f"..{second}")
        new = Domain(cluster, tmp_path / "new", name="new", grant=["--shards", f"{second}.."])
        for agent in new, old, old:
            agent.create()
        s3.put("photos", "x", b"second")
        s3.delete("photos", "x")
        s3.request("DELETE", "/photos")
        for agent in old, new:
            agent.create()

        words = ["restore", "object", "photos/x", *old.to(cluster)]
        assert f"the agent new with {second}.." in old.run(*words, wanted=5)["message"]
        new.run(*words)
        until(lambda: "photos" in str(s3.request("GET", "/")), "the gateway knows the bucket", 30)
        assert s3.get("photos", "x") == b"second"

    def test_a_time_is_in_doubt_if_the_deletions_may_have_begun_before_a_handover(self, new_cluster, tmp_path):
        cluster, s3, second = self.filled(new_cluster)
        old = Domain(cluster, tmp_path / "old", name="old")
        old.create()
        for key in ["x/1", "x/2"]:
            s3.put("photos", key, b"x")
        s3.delete("photos", "x/1")
        cluster.command("backup", "grant", "old", "--shards", f"..{second}")
        new = Domain(cluster, tmp_path / "new", name="new", grant=["--shards", f"{second}.."])
        new.create()
        s3.delete("photos", "x/2")
        new.create()
        answer = new.restore(cluster, "prefix", "photos/x/", "--as", "copy", wanted=9)
        assert (answer["versions"], answer["time_in_doubt"]) == (1, True)
        assert not new.restore(cluster, "prefix", "photos/x/", "--as", "named", "--at", answer["at"])["time_in_doubt"]

    def test_a_joint_restore_of_a_deleted_bucket_warns_of_a_time_in_the_midst_of_its_deletions(self, new_cluster, tmp_path):
        cluster, s3, second = self.filled(new_cluster)
        ranges = {"left": f"..{second}", "right": f"{second}.."}
        left, right = (Domain(cluster, tmp_path / name, name=name, grant=["--shards", shards]) for name, shards in ranges.items())
        for key in "ax":
            s3.put("photos", key, key.encode())
        for agent in left, right:
            agent.create()
        let_pass(0.01, "a restore names its time in milliseconds")
        s3.delete("photos", "a")
        midst = time_text(right.create()["latest_ms"] / 1000 + 0.002)
        let_pass(0.01, "a restore names its time in milliseconds")
        s3.delete("photos", "x")
        s3.request("DELETE", "/photos")
        for agent in left, right:
            agent.create()

        words = ["restore", "bucket", "photos", *left.to(cluster)]
        assert right.run(*words, "--at", midst, wanted=9)["left_out"] == 0
        late = left.run(*words, "--at", midst, wanted=9)
        assert (late["joint"]["complete"], late["left_out"]) == (True, 1)
        earlier = [*words, "--as", "copy", "--at", late["left_out_at"]]
        assert [right.run(*earlier, wanted=9)["versions"], left.run(*earlier)["versions"]] == [1, 1]

    def test_the_old_backup_of_a_stopped_agent_ends_no_handover(self, new_cluster, tmp_path):
        cluster, _, second = self.filled(new_cluster)
        old, stopped = (Domain(cluster, tmp_path / name, name=name) for name in ["old", "stopped"])
        for agent in old, stopped, old:
            agent.create()
        cluster.command("backup", "grant", "old", "--shards", f"..{second}")
        assert old.create()["shards"] is None
        stopped.create()
        assert old.create()["shards"] == f"..{second}"

    def test_the_status_names_no_time_that_a_prune_has_dropped(self, new_cluster, tmp_path):
        cluster, _, second = self.filled(new_cluster)
        ranges = {"left": f"..{second}", "right": f"{second}.."}
        left, right = (Domain(cluster, tmp_path / name, name=name, grant=["--shards", shards]) for name, shards in ranges.items())
        for agent in left, right, left:
            agent.create()
        left.create("--full")
        assert cluster.command("status")["backup_coverage"]["restorable_to"]
        left.run("prune", "--keep-last", 1, "--confirm", "local")
        status = cluster.command("status")
        assert status["backup_coverage"]["restorable_to"] is None and "B808" in codes(status)

    def test_the_steps_after_an_erasure_leave_a_time_that_all_agents_can_restore(self, new_cluster, tmp_path):
        cluster, s3, second = self.filled(new_cluster)
        ranges = {"left": f"..{second}", "right": f"{second}.."}
        agents = [Domain(cluster, tmp_path / name, name=name, grant=["--shards", shards]) for name, shards in ranges.items()]
        for key in "ax":
            s3.put("photos", key, key.encode())
        for options in [], ["--full"], []:
            for agent in agents:
                agent.create(*options)
        for agent in agents:
            assert agent.run("prune", "--keep-last", 1, "--purge", "--confirm", "local")["unpurged_packs"] == 0

        at = cluster.command("status")["backup_coverage"]["restorable_to"]
        words = ["restore", "bucket", "photos", "--as", "copy", "--at", at, *agents[0].to(cluster)]
        agents[0].run(*words, wanted=9)
        assert agents[1].run(*words)["joint"]["complete"]
        until(lambda: [s3.get_or_none("copy", key) for key in "ax"] == [b"a", b"x"], "both keys are back", 30)
