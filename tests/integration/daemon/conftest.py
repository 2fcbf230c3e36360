from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.hosts.cluster import Cluster, cluster_of


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    """Yield two hosts, each running a daemon that isn't in a cluster yet."""
    with cluster_of(2) as cluster:
        yield cluster
