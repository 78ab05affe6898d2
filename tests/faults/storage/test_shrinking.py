"""A cluster that gets a narrower code and gives up machines."""

import pytest

from faults import FaultTest
from load import Load
from polling import until
from test_splits import ACKS_MIN, assert_has, fill, refusal, s3_of


@pytest.mark.seconds(60)
class TestShrinking(FaultTest):
    client = "plinth layout plan --repack, plinth node drain"

    @pytest.fixture(autouse=True)
    def cluster_of_its_own(self, new_cluster):
        self.cluster = new_cluster(storage=5)
        self.cluster.set_retention(2)
        for node in self.cluster.of_role("meta"):
            # A closed group stays for 5 s.
            node.settings["PLINTH__TEST__GARBAGE_DAY_SECONDS"] = "480"
        self.cluster.start(self.cluster.nodes)

    def test_emptied_groups_leave_the_map_and_two_of_five_nodes_can_go(self):
        cluster, s3 = self.cluster, s3_of(self.cluster)
        contents = fill(s3, "tables", [f"part-{number}" for number in range(20)])
        assert "add a storage node first" in refusal(cluster, "node", "drain", "s5")
        with Load(cluster, clients=2, rest_seconds=0.1) as load:
            assert load.wait_for_acks(ACKS_MIN), f"no load: {load.problems()}"
            cluster.command("layout", "plan", "--code", "1+2", "--repack", "--apply")
            until(lambda: cluster.command("layout", "show")["closed"] == 0, "the old groups have left the map", 120)
            cluster.command("node", "drain", "s4", "s5")
            for name in ("s4", "s5"):
                until(lambda name=name: cluster.command("disk", "show", f"{name}/d0")["state"] == "RETIRED", "it is empty", 120)
        for name in ("s4", "s5"):
            cluster.node(name).stop()
        self.assert_holds(load.problems())
        self.assert_holds(load.check_everything()[0])
        assert_has(s3, "tables", contents)
        stripes = cluster.command("census", "run", "--wait")["stripes"]
        assert stripes["whole"] and not (stripes["lost"] or stripes["short"] or stripes["unknown"]), stripes
