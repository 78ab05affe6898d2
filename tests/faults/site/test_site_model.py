"""A pair of sites against a model: each seed draws other steps, and both promises of `site_model.py` are checked after each one.

The search is left to `make swarm-sites`, so only one short seed runs by default. PLINTH_SEEDS=21-40 adds seeds, PLINTH_ROUNDS=3 makes
them longer, and PLINTH_STEPS=erase,fail_over draws only some steps.
"""

import os

import pytest

from site_steps import Steps
from test_tables import package

# A step that is named twice is twice as likely.
STEPS = """
    new_bucket enable_versioning enable_versioning add_account undelete undelete delete_current delete_noncurrent restore recover move_in
    expire erase erase accept delete_bucket fill_quota lock_by_default lift_hold break_link break_link kill
    fail_over fail_over fail_back interrupt_failback pair_again pack pack
"""
STEPS = os.environ.get("PLINTH_STEPS", STEPS).replace(",", " ").split()
ENDS = [int(it) for it in os.environ.get("PLINTH_SEEDS", "").split("-") if it]
SEEDS = range(ENDS[0], ENDS[-1] + 1) if ENDS else []
RUNS = [pytest.param(0, 3, id="short"), *(pytest.param(it, 7, id=str(it)) for it in SEEDS)]


def plan(draw, count):
    """Draws the steps of one round. It has a failover, unless that step is left out."""
    steps = draw.sample(STEPS, min(count, len(STEPS)))
    if "fail_over" in STEPS and "fail_over" not in steps:
        steps[draw.randrange(len(steps))] = "fail_over"
    return steps


@pytest.mark.seconds(80)
@pytest.mark.parametrize(("seed", "count"), RUNS)
def test_a_pair_of_sites_keeps_its_promises(new_cluster, tmp_path, request, seed, count):
    package("deltalake", "1.6.6")
    pair = Steps(new_cluster, tmp_path, seed)
    request.addfinalizer(pair.close)
    steps = [step for _ in range(int(os.environ.get("PLINTH_ROUNDS", 1))) for step in plan(pair.draw, count)]
    try:
        pair.begin()
        for step in steps:
            pair.log(f"STEP {step}")
            pair.model.step = f"a write before {step}"
            pair.write(4)
            if pair.chance(0.3):
                pair.log("the link's connections break")
                pair.draw.choice(pair.sites).link.break_connections()
            pair.model.step = step
            getattr(pair, step)()
            pair.model.check()
            pair.may_catch_up(0.4)
        pair.end()
    except Exception as error:
        settings = [f"{name}={os.environ[name]}" for name in ("PLINTH_STEPS", "PLINTH_ROUNDS") if name in os.environ]
        chosen = [f"PLINTH_SEEDS={seed}"] if seed else []
        command = " ".join([*chosen, *settings, f"make faults ARGS='sites_keeps_its_promises[{request.node.callspec.id}]'"])
        error.add_note(f"Seed {seed} has the steps {', '.join(steps)}.\n{pair.report()}\nreplay: {command}")
        raise
