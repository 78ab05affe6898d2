"""Clusters for one test, whose folders are kept when it fails."""

import functools

import pytest

pytest.register_assert_rewrite("faults")

from cluster import Cluster  # noqa: E402


@pytest.fixture
def new_cluster(request, plinth):
    """Makes clusters that end with the test."""
    clusters, failed_before = [], request.session.testsfailed

    def make(program=plinth, **shape):
        clusters.append(Cluster(program, **shape))
        return clusters[-1]

    yield make
    for cluster in clusters:
        cluster.close(failed=request.session.testsfailed > failed_before)


@pytest.fixture
def new_pair(new_cluster, tmp_path):
    """Makes two sites that end with the test. The arguments are those of `Pair`."""
    # The quick tier lacks the libraries of tables.
    from paired_sites import Pair

    return functools.partial(Pair, new_cluster, tmp_path)
