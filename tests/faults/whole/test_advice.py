"""What the cluster tells an operator must be true, and must lead somewhere."""

import shutil

from polling import until
from test_damage import PARITY, SHAPE, Scene, zero


def reason(cluster, code):
    return next((reason for reason in cluster.command("status")["reasons"] if reason["code"] == code), None)


class TestAdvice:
    client = "advice"

    def test_a_failing_disk_that_lost_objects_keep_in_service_says_so(self, new_cluster):
        scene = Scene(new_cluster(**SHAPE))
        disks, shared = scene.sharing_disks(PARITY + 1)
        name = scene.name_of(disks[0])
        for disk in disks:
            zero(disk)
        scene.cluster.offline("--profile", scene.cluster.profile, "census", "run", "--wait")
        until(lambda: scene.named_lost() == shared, "the loss is counted")
        until(lambda: scene.command("disk", "show", name)["state"] == "DRAINING", "the disk is being emptied")

        def waits():
            return " ".join(scene.command("job", "show", "relocation").get("waits_for", []))

        until(lambda: "plinth repair queue --below 0" in waits(), "the relocation names the lost objects", 30)
        assert "an operator" not in scene.command("disk", "show", name)["reason"]
        assert "plinth job show relocation" in scene.command("disk", "retire", name, "--confirm", name, wanted=6)["message"]
        for key in shared:
            scene.s3().delete("damage", key)
        until(lambda: "lost objects" not in waits(), "the relocation goes on")

    def test_placement_groups_without_stripes_make_no_object_unreadable(self, new_cluster):
        cluster = new_cluster(meta=1, storage=5)
        cluster.start(cluster.nodes)
        for node in cluster.of_role("storage")[: PARITY + 1]:
            node.stop()
        until(lambda: reason(cluster, "D202"), "status names the placement groups")
        assert "no stored object depends on them" in reason(cluster, "D202")["text"]

    def test_a_refused_voter_that_was_removed_is_not_told_to_be_removed_again(self, new_cluster):
        cluster = new_cluster(meta=3, storage=3)
        cluster.start(cluster.nodes)
        voter = cluster.node("m3")
        voter.stop()
        shutil.rmtree(voter.meta_folder)
        voter.start()

        def advice():
            _, page = voter.readiness() or (None, {"reasons": []})
            return next((reason["next"] for reason in page["reasons"] if reason["code"] == "S209"), "")

        until(lambda: advice().startswith("plinth raft remove m3"), "the voter knows that it is refused")
        cluster.command("raft", "remove", "m3")
        until(lambda: advice() == "plinth explain S209", "the voter knows that it is removed")
