"""Pairs of sites for one test."""

import functools

import pytest

pytest.register_assert_rewrite("faults")


@pytest.fixture
def new_pair(new_cluster, tmp_path):
    """Makes two sites that end with the test. The arguments are those of `Pair`."""
    # The quick tier lacks the libraries of tables.
    from paired_sites import Pair

    return functools.partial(Pair, new_cluster, tmp_path)
