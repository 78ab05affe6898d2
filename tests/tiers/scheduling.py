"""Which tests share a pytest-xdist worker, and their order."""

import collections

import pytest

# The estimate for a test without the marker `seconds`.
SECONDS_USUAL = 5


def group_of(item: pytest.Function) -> str:
    """Tests that share a fixture of their module or class, usually a cluster, form one group."""
    if chosen := item.get_closest_marker("xdist_group"):
        return str(chosen.args[0])
    scopes = {definitions[-1].scope for definitions in item._fixtureinfo.name2fixturedefs.values()}
    if "module" in scopes:
        return item.nodeid.partition("::")[0]
    return item.parent.nodeid if "class" in scopes and item.parent else item.nodeid


def arrange(items: list[pytest.Function]) -> None:
    """Names each test's group for xdist, and puts the longest groups first. The order within a group stays."""
    groups = {item: group_of(item) for item in items}
    seconds: collections.Counter[str] = collections.Counter()
    for item, group in groups.items():
        item.add_marker(pytest.mark.xdist_group(group))
        estimate = item.get_closest_marker("seconds")
        seconds[group] += estimate.args[0] if estimate else SECONDS_USUAL
    items.sort(key=lambda item: (-seconds[groups[item]], groups[item]))
