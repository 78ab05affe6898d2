"""What every fault test shares: durations, and a cluster of its own."""

import os

import pytest

# Seconds that each fault lasts; the ordinary run is short, `make faults-long` takes longer ones.
FAULT_SECONDS = float(os.environ.get("PLINTH_FAULT_SECONDS", "4"))
# What takes minutes: `make faults-long` and `make faults PLINTH_FULL=1` run it.
takes_minutes = pytest.mark.skipif(
    FAULT_SECONDS < 60 and os.environ.get("PLINTH_FULL") != "1", reason="takes minutes: make faults PLINTH_FULL=1"
)
# Writes must go on within this time after a process died.
RESUME_SECONDS_MAX = 5.0


class FaultTest:
    """Facts about one fault, which `client` names in the output."""

    client = None

    @pytest.fixture(autouse=True)
    def cluster_of_its_own(self, new_cluster):
        self.cluster = new_cluster()
        self.cluster.start(self.cluster.nodes)

    def assert_holds(self, problems):
        shown = "\n".join(problems[:10])
        assert not problems, f"{len(problems)} promises broken:\n{shown}"
