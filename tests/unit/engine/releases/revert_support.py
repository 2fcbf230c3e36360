"""Helpers that `test_revert.py` shares with other tests."""

from __future__ import annotations

from typing import Any

from stackd.base.levels import FEATURE_LEVEL
from stackd.engine.admit.inputs import PutSource
from stackd.engine.state.model import Source
from stackd.engine.state.values import SourceKind
from tests.support.builders.engine import TEST_USER, ToyCluster, a_spec, settings
from tests.unit.engine.sources.moved_sources_support import INFRA


def a_cluster_with_source(level: int = FEATURE_LEVEL, **fields: Any) -> ToyCluster:
    cluster = ToyCluster(level=level)
    source = Source(name="infra", kind=SourceKind.GIT, location="https://git.test/one", reverts=True, **fields)
    cluster.submit(PutSource(source=source, principal=TEST_USER))
    return cluster


def commit(cluster: ToyCluster, label: str, *images: str) -> Any:
    """Deploy a commit whose stack has one service per image."""
    services = [(f"s{number}", a_spec(image), settings(1)) for number, image in enumerate(images)]
    return cluster.deploy(*services, source="infra", principal=INFRA, label=label)


def results(cluster: ToyCluster) -> list[tuple[str, str, str]]:
    rows = sorted(cluster.view.revisions.values(), key=lambda row: (row.created_at, row.id))
    return [(row.label, row.state.value, row.back_from) for row in rows]
