"""Tests of a source that changes location, which stays marked as moved until its missing stacks are resolved."""

from __future__ import annotations

from stackd.base.ids import NodeId, RevisionId
from stackd.engine.admit.inputs import PutSource, ReportSource
from stackd.engine.state.model import Source
from stackd.engine.state.values import SYSTEM, SourceKind
from stackd.engine.state.values.pending_changes import removal_reasons
from tests.support.builders.engine import ToyCluster, a_spec, settings
from tests.unit.engine.sources.moved_sources_support import INFRA


def put(cluster: ToyCluster, location: str, **fields: object) -> bool:
    source = Source(name="infra", kind=SourceKind.GIT, location=location, **fields)
    cluster.submit(PutSource(source=source, principal=SYSTEM))
    return cluster.view.sources.get("infra").moved


def report(cluster: ToyCluster, *held: str) -> bool:
    cluster.submit(ReportSource(name="infra", seen="c2", revision=RevisionId("r2"), removals=removal_reasons(held, ())))
    return cluster.view.sources.get("infra").moved


def test_gitops_source_without_stacks_is_not_marked_as_moved_when_its_location_changes() -> None:
    cluster = ToyCluster()
    assert not put(cluster, "https://git.test/one")
    assert not put(cluster, "https://git.test/two")


def test_relocated_gitops_source_is_marked_as_moved_until_no_stack_removal_is_pending() -> None:
    cluster = ToyCluster()
    put(cluster, "https://git.test/one")
    cluster.deploy(("web", a_spec(), settings(1)), source="infra", principal=INFRA)
    assert not put(cluster, "https://git.test/one")
    assert put(cluster, "https://git.test/one", path="other")
    assert put(cluster, "https://git.test/one", path="other"), "repeating the change must not clear the mark"
    assert report(cluster, "shop")
    assert not report(cluster)


def test_same_path_on_another_node_marks_a_directory_source_as_moved() -> None:
    cluster = ToyCluster()
    put(cluster, "/srv/stacks")
    cluster.deploy(("web", a_spec(), settings(1)), source="infra", principal=INFRA)
    assert not put(cluster, "/srv/stacks", node=NodeId("node1")), "the source's node was unknown before"
    assert put(cluster, "/srv/stacks", node=NodeId("node2"))
