"""A source that leads elsewhere is marked until all that it owns is there, or was let go."""

from __future__ import annotations

from stackd.base.ids import NodeId, RevisionId
from stackd.engine.admit.inputs import PutSource, ReportSource
from stackd.engine.state.model import Source
from stackd.engine.state.values import SYSTEM, Principal, PrincipalKind, SourceKind
from tests.support.builders.engine import ToyCluster, a_spec, settings

INFRA = Principal(kind=PrincipalKind.SOURCE, name="infra")


def put(cluster: ToyCluster, location: str, **fields: object) -> bool:
    source = Source(name="infra", kind=SourceKind.GIT, location=location, **fields)
    cluster.submit(PutSource(source=source, principal=SYSTEM))
    return cluster.view.sources.get("infra").moved


def report(cluster: ToyCluster, *held: str) -> bool:
    cluster.submit(ReportSource(name="infra", seen="c2", revision=RevisionId("r2"), held_prune=held))
    return cluster.view.sources.get("infra").moved


def test_a_source_that_owns_nothing_may_lead_anywhere() -> None:
    cluster = ToyCluster()
    assert not put(cluster, "https://git.test/one")
    assert not put(cluster, "https://git.test/two")


def test_another_place_counts_as_moved_until_nothing_is_held_back() -> None:
    cluster = ToyCluster()
    put(cluster, "https://git.test/one")
    cluster.deploy(("web", a_spec(), settings(1)), source="infra", principal=INFRA)
    assert not put(cluster, "https://git.test/one")
    assert put(cluster, "https://git.test/one", path="other")
    assert put(cluster, "https://git.test/one", path="other"), "the same again approves nothing"
    assert report(cluster, "shop")
    assert not report(cluster)


def test_the_same_path_on_another_node_is_another_place() -> None:
    cluster = ToyCluster()
    put(cluster, "/srv/stacks")
    cluster.deploy(("web", a_spec(), settings(1)), source="infra", principal=INFRA)
    assert not put(cluster, "/srv/stacks", node=NodeId("node1")), "nobody knew whose it was"
    assert put(cluster, "/srv/stacks", node=NodeId("node2"))
