"""What operators do on purpose and by mistake, and what they are told."""

import hashlib
import json
import re
import urllib.request

import pytest

import loopback
import wire
from clients import OfOurOwn
from cluster import Cluster, ClusterError, answer_of, url_of
from polling import let_pass, until, watch

WAIT_SECONDS_MAX = 60


def log_lines(node):
    """The JSON lines of a node's log."""
    lines = []
    for line in node.log.read_text(errors="replace").splitlines():
        try:
            lines.append(json.loads(line))
        except ValueError:
            lines.append({"msg": line})
    return lines


@pytest.mark.seconds(20)
class TestLayout(OfOurOwn):
    client = "placement groups"

    def test_apply_changes_nothing_unasked(self):
        with Cluster(self.server.plinth, meta=1, storage=5, gateway=1) as cluster:
            before = self.shares(cluster)
            done = cluster.command("layout", "plan", "--apply")
            assert (done["plan"], done["groups"]["added"], done["groups"]["code"]) == (None, 0, "3+2"), done
            assert "does not fit" in cluster.command("layout", "plan", "--drain", "s1", wanted=6)["message"]
            early = cluster.command("layout", "plan", "--code", "1+2")["plan"]
            assert self.shares(cluster) == before
            cluster.node("s5").kill()
            until(lambda: self.state(cluster, "s5") in ("SUSPECT", "DOWN"), "the dead node is told as such", WAIT_SECONDS_MAX)
            done = cluster.command("layout", "plan")
            assert (done["plan"], done["groups"]["code"], done["groups"]["down_and_kept"]) == (None, "3+2", ["s5/d0"]), done
            refused = cluster.command("layout", "plan", "--skip-down", wanted=6)
            remedy = refused["message"].split("with another code: ")[1].split(". Nothing")[0].split()
            assert remedy[0] == "plinth"
            plan = cluster.command(*remedy[1:], "--reason", "s5 is away")
            name = plan["plan"]
            assert (plan["groups"]["code"], plan["groups"]["left_out"]) == ("2+2", ["s5/d0"]), plan
            assert cluster.command("layout", "show", name) == plan
            forged = name[:-1] + ("1" if name[-1] == "0" else "0")
            assert "another hash" in cluster.command("layout", "apply", forged, wanted=2)["message"]
            cluster.command("layout", "apply", name[:-1], wanted=2)
            cluster.command("layout", "apply", "p9" + name[1:], wanted=5)
            assert cluster.command("layout", "show")["code"] == "3+2"
            # The map changes, the layout does not.
            cluster.node("g1").stop()
            cluster.node("g1").start()
            assert [cluster.command("layout", "apply", name)["changed"] for _ in range(2)] == [True, False]
            assert "made at version 1" in cluster.command("layout", "apply", early, wanted=6)["message"]
            history = [(item["state"], item["created"]["reason"]) for item in cluster.command("layout", "history")["items"]]
            assert history == [("stale", ""), ("applied", "s5 is away")]
            cluster.wait_ready([cluster.node("g1")])
            s3 = wire.S3(cluster.endpoint, cluster.access_key, cluster.secret_key)
            s3.make_bucket("four")
            s3.put("four", "k", bytes(8 << 20))

    def test_a_new_disk_makes_a_plan_stale_and_a_replacement_fit(self):
        with Cluster(self.server.plinth, meta=1, storage=3, gateway=1) as cluster:
            early = cluster.command("layout", "plan", "--code", "1+1", "--less-redundancy")["plan"]
            cluster.node("s3").stop()
            assert "does not fit" in cluster.command("layout", "plan", "--replace", "s3", wanted=6)["message"]
            cluster.join("s4", "storage")
            self.wait_for_share(cluster, "s4/d0", 0)
            assert "have changed" in cluster.command("layout", "apply", early, wanted=6)["message"]
            plan = cluster.command("layout", "plan", "--replace", "s3")
            assert (plan["forecast"]["moved_slots"], plan["forecast"]["losses_borne"]) == (100, 1), plan
            cluster.command("layout", "apply", plan["plan"])
            self.wait_for_share(cluster, "s4/d0", 100)

    def wait_for_share(self, cluster, disk, groups):
        def has_share():
            return (disk, groups) in [(row["disk"], row["open_groups"]) for row in self.shares(cluster)["disks"]]

        until(has_share, f"{disk} is in {groups} placement groups", WAIT_SECONDS_MAX)

    def state(self, cluster, name):
        return next(row for row in cluster.command("node", "list")["items"] if row["name"] == name)["state"]

    def shares(self, cluster):
        """The placement groups, without the epoch: disks report their figures meanwhile."""
        shown = cluster.command("layout", "show")
        return {name: shown[name] for name in ("code", "open", "closed", "disks")}


class TestMistakes(OfOurOwn):
    client = "operator's mistakes"

    def refused(self, *words, code):
        done = self.program(self.plinth, *words, ok=False)
        assert done.returncode == code, f"{words}: {done.stdout}{done.stderr}"
        return done.stderr

    def test_usage_errors_are_json_where_json_is_asked_for(self):
        for words in [("--output", "json", "no-such-command"), ("status", "--output=json", "--nonsense"), ("--output", "json")]:
            error = answer_of(self.plinth, self.refused(*words, code=2))
            assert (error["kind"], error["exit"]) == ("Error", 2), error
        assert self.refused("no-such-command", code=2).startswith("error:")

    def test_config_check_tells_a_wrong_configuration_from_wrong_files(self):
        self.program(self.plinth, "init", "single", "--data", self.folder / "one", "--host", "localhost", "--port", 31100)
        config = self.folder / "one" / "plinth.toml"
        assert f'"{loopback.address(31100)}"' in config.read_text()
        assert "does not answer" in self.program(self.plinth, "config", "check", "--config", config)
        text = config.read_text()
        config.write_text(text.replace(f'listen = "{loopback.address(31100)}"', 'listen = "nonsense"'))
        self.refused("config", "check", "--config", config, code=2)
        config.write_text(text)
        (self.folder / "one" / "wrapping.key").unlink()
        self.refused("config", "check", "--config", config, code=8)

    def test_mistyped_folders_are_not_made_and_foreign_ones_not_used(self):
        cluster = self.server.cluster
        typo, dirty = self.folder / "mnt" / "dsik", self.folder / "dirty"
        with pytest.raises(ClusterError, match="exit 5.*--create"):
            cluster.command("disk", "add", "s1", typo)
        assert not typo.exists()
        dirty.mkdir()
        (dirty / "holiday.jpg").write_text("x")
        with pytest.raises(ClusterError, match="exit 6.*holds no Plinth disk"):
            cluster.command("disk", "add", "s1", dirty)
        assert "--create" in self.refused("init", "single", "--data", self.folder / "two", "--disk", typo, code=5)
        assert not (self.folder / "two").exists()

    def test_the_printed_join_line_is_whole_and_a_mistake_costs_no_token(self):
        cluster = self.server.cluster
        for roles, flag in [("gateway", "--s3"), ("storage", "--disk"), ("meta,gateway", "--s3")]:
            line = cluster.command("cluster", "token", "create", "--roles", roles)["join"]
            for word in ["--token-file", "--meta", f"--roles {roles}", "--name", "--data", "--listen", "--health", flag]:
                assert word in line
        token = cluster.command("cluster", "token", "create", "--roles", "gateway,storage")
        file = self.folder / "token"
        file.write_text(token["token"])
        base = ["join", "--token-file", file, "--meta", token["meta"], "--name", "x9", "--data", self.folder / "x9",
                "--listen", loopback.address(9), "--health", loopback.address(10)]
        assert "--s3" in self.refused(*base, "--roles", "gateway", code=2)
        self.refused(*base, "--roles", "storage", "--disk", self.folder / "nowhere", code=5)
        assert not (self.folder / "x9").exists()

    def test_request_lines_say_who_asked_for_what(self):
        bucket = self.bucket("logged")
        self.s3().put(bucket, "some/key", b"x")
        hashed = hashlib.sha256(b"some/key").hexdigest()[:16]
        gateway = next(node for node in self.server.cluster.nodes if node.endpoint == self.server.endpoint)
        until(lambda: any(line.get("key") == hashed for line in log_lines(gateway)), "the request is logged", WAIT_SECONDS_MAX)
        lines = [line for line in log_lines(gateway) if line.get("event") == "s3_request" and line.get("bucket") == bucket]
        line = next(line for line in lines if line["key"] == hashed)
        assert (line["source"], line["access_key"]) == (loopback.HOST, self.server.access_key)
        assert "some/key" not in gateway.log.read_text(), "object keys are hashed unless told otherwise"

    def test_every_request_of_a_burst_gets_its_line(self):
        bucket, s3 = self.bucket("burst"), self.s3()
        gateway = next(node for node in self.server.cluster.nodes if node.endpoint == self.server.endpoint)
        for number in range(200):
            s3.put(bucket, str(number), b"x")

        def keys():
            lines = [line for line in log_lines(gateway) if line.get("event") == "s3_request" and line.get("bucket") == bucket]
            return [line["key"] for line in lines if line["operation"] == "PutObject"]

        until(lambda: len(keys()) >= 200, "the requests are logged", WAIT_SECONDS_MAX)
        assert len(keys()) == len(set(keys())) == 200


class TestLogs(OfOurOwn):
    client = "logs"

    def test_a_voter_that_is_down_fills_no_log(self):
        with Cluster(self.server.plinth, meta=3, storage=1, gateway=1) as cluster:
            let_pass(3, "the lines of the start are written")
            cluster.node("m3").kill()
            before = {node.name: len(log_lines(node)) for node in cluster.nodes}
            let_pass(12, "the others try to reach the voter")
            for node in cluster.nodes:
                if node.name == "m3":
                    continue
                told = [line for line in log_lines(node)[before[node.name]:] if not str(line.get("event", "")).startswith("s3_")]
                assert len(told) < 40, f"{node.name}: {json.dumps(told[:50], indent=1)}"
                for line in told:
                    assert not re.search(r"Some\(n[0-9]+\)", json.dumps(line))


class TestFull(OfOurOwn):
    client = "full disks"

    def test_a_disk_is_told_of_before_it_takes_no_more(self):
        # Sixteen segments, five of which are kept free: writes stop at two thirds.
        with Cluster(self.server.plinth, meta=1, storage=1, gateway=1, options=["--segment-mib", 64, "--capacity-mib", 1024]) as cluster:
            s3 = wire.S3(cluster.endpoint, cluster.access_key, cluster.secret_key)
            s3.make_bucket("full")
            disk = cluster.command("disk", "list")["items"][0]
            stop, size = disk["write_stop_bytes"], disk["size_bytes"]
            assert stop < size * 70 // 100, disk
            written, block = 0, bytes(8 << 20)
            while written < stop - size * 4 // 100:
                s3.put("full", f"k{written}", block)
                written += len(block)
            reason = self.wait_for(cluster, "D203")
            assert "writes stop at" in reason["text"]
            self.wait_for_metric(cluster, "D203")
            with pytest.raises(wire.Refused) as refused:
                while written < size:
                    s3.put("full", f"k{written}", block)
                    written += len(block)
            assert refused.value.status == 507
            assert abs(written - stop) < size * 4 // 100, "where it was said to stop"

    def wait_for(self, cluster, code):
        def reasons():
            return {reason["code"]: reason for reason in reversed(cluster.command("status")["reasons"])}

        return watch(reasons, lambda found: code in found, code, WAIT_SECONDS_MAX, every=0.5)[code]

    def wait_for_metric(self, cluster, code):
        """The leader's metrics follow its own look at the cluster, every few seconds."""
        until(lambda: f'"{code}"' in str(self.failing(cluster)), lambda: f"{code} in {self.failing(cluster)}", WAIT_SECONDS_MAX)

    def failing(self, cluster):
        """The checks that the leader's metrics show as failing."""
        with urllib.request.urlopen(url_of(cluster.node("m1").health) + "/metrics", timeout=5) as answer:
            lines = answer.read().decode().splitlines()
        return [line for line in lines if line.startswith("plinth_health_check") and line.endswith(" 1")]
