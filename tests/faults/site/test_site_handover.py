"""No interrupted failback leaves a pair without writes, and sites that were a pair can be one again."""

import pytest

from paired_sites import BUCKET, assert_equal_once_caught_up
from polling import let_pass
from site_mishaps import CLAIM_SECONDS, interrupt_claim, unpair_and_write

pytestmark = pytest.mark.seconds(25)

# After the claim's end, until the other site takes writes.
LAPSE_SECONDS_MAX = 10
OBJECTS = {"same": b"same", "changed": b"before", "deleted": b"before"}


class TestInterruptedFailback:
    client = "an interrupted failback"

    def test_its_claim_lapses_and_the_status_tells_of_the_stop(self, new_pair):
        pair = new_pair()
        hanoi, saigon = pair.sites
        interrupt_claim(pair)
        yielding, text = hanoi.command("status"), hanoi.text_of("status")
        hanoi.comes_to_take_writes(CLAIM_SECONDS + LAPSE_SECONDS_MAX)
        saigon.sees(lambda it: it["role"] == "standby", "Saigon claims no more")
        assert saigon.write_status() == 409
        assert yielding["read_only_accounts"] == ["sales"] and "R736" in [it["code"] for it in yielding["reasons"]], yielding
        assert [line for line in text.splitlines() if "writes" in line.lower() and "sales" in line], text
        assert not hanoi.command("status").get("read_only_accounts") and saigon.command("status")["read_only_accounts"] == ["sales"]
        pair.heal()
        assert_equal_once_caught_up(hanoi, saigon)

    def test_its_claim_lapses_although_the_claiming_site_is_dead(self, new_pair):
        pair = new_pair()
        hanoi, saigon = pair.sites
        interrupt_claim(pair)
        saigon.cluster.kill_all()
        hanoi.comes_to_take_writes(CLAIM_SECONDS + LAPSE_SECONDS_MAX)
        pair.heal()
        saigon.start()
        saigon.follow()
        assert (hanoi.write_status(), saigon.write_status()) == (200, 409)
        assert_equal_once_caught_up(hanoi, saigon)


class TestPairingAgain:
    client = "pairing again"

    @pytest.mark.parametrize("side", ["hanoi", "saigon"])
    def test_either_site_follows_after_both_have_unpaired(self, new_pair, side):
        pair = new_pair()
        pair.begin(OBJECTS)
        source, standby = sorted(pair.sites, key=lambda site: site.name == side)
        unpair_and_write(pair, source)
        pair.join(standby=standby)
        assert_equal_once_caught_up(source, standby)
        assert standby.contents() == {"same": b"same", "changed": b"while unpaired", "probe": b"probe"}
        assert standby.write_status() == 409
        standby.comes_to_list_no_loss()
        assert source.drill()[0] == 0

    def test_the_printed_remedy_for_a_site_that_was_paired_anew_works(self, new_pair):
        pair = new_pair()
        hanoi, saigon = pair.sites
        pair.join()
        saigon.catch_up()
        saigon.command("site", "unpair", "hanoi")
        let_pass(1.1, "a site is known by the second of its pairing")
        saigon.command(*pair.pairing(saigon, "standby"))
        pair.sales.bucket(BUCKET, OBJECTS)
        hanoi.paste(hanoi.sees(lambda it: "site unpair" in (it["error"] or ""), "Hanoi names the remedy")["error"], "site unpair")
        saigon.command("site", "unpair", "hanoi")
        pair.join()
        assert_equal_once_caught_up(hanoi, saigon)
