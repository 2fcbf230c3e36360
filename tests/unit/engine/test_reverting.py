"""`--on-failure revert`: what fails gives way to what had converged before it."""

from __future__ import annotations

from typing import Any

import msgspec

from stackd.engine.admit.inputs import Applied, FullPass, PutSource, Rejected
from stackd.engine.state.model import Source
from stackd.engine.state.values import SourceKind
from tests.support.builders.engine import BAD, SOMEBODY, ToyCluster, a_spec, settings
from tests.support.builders.releases import COMPLETED, JOB, after, migrated, run_of
from tests.unit.engine.test_sources_that_move import INFRA


def following(**fields: Any) -> ToyCluster:
    cluster = ToyCluster()
    source = Source(name="infra", kind=SourceKind.GIT, location="https://git.test/one", reverts=True, **fields)
    cluster.submit(PutSource(source=source, principal=SOMEBODY))
    return cluster


def commit(cluster: ToyCluster, label: str, *images: str) -> Any:
    """A commit whose stack has a service for each image."""
    services = [(f"s{number}", a_spec(image), settings(1)) for number, image in enumerate(images)]
    return cluster.deploy(*services, source="infra", principal=INFRA, label=label)


def results(cluster: ToyCluster) -> list[tuple[str, str, str]]:
    rows = sorted(cluster.view.revisions.values(), key=lambda row: (row.created_at, row.id))
    return [(row.label, row.state.value, row.back_from) for row in rows]


def test_a_commit_that_fails_gives_way_to_the_last_one_that_had_converged() -> None:
    cluster = following()
    commit(cluster, "good", "v1", "v1")
    cluster.settle()
    commit(cluster, "bad", "v2", BAD)
    cluster.until(lambda: len(cluster.view.revisions) == 3)
    cluster.settle()
    assert results(cluster) == [("good", "converged", ""), ("bad", "failed", ""), ("good", "converged", "bad")]
    assert cluster.images("shop_s0") + cluster.images("shop_s1") == ["v1", "v1"]

    refused = commit(cluster, "bad", "v2", BAD)
    assert isinstance(refused, Rejected)
    assert refused.code == "source.held"
    assert isinstance(commit(cluster, "better", "v3", "v3"), Applied)
    cluster.settle()
    assert cluster.images("shop_s0") + cluster.images("shop_s1") == ["v3", "v3"]


def test_another_leader_finds_what_is_to_give_way() -> None:
    """Also if the one before stopped right after the failure was stored."""
    cluster = following()
    commit(cluster, "good", "v1")
    cluster.settle()
    commit(cluster, "bad", BAD)
    cluster.until(lambda: len(cluster.view.revisions) == 3)
    cluster.new_leader()
    cluster.submit(FullPass())
    cluster.settle()
    assert len(cluster.view.revisions) == 3


def test_a_newer_commit_is_not_undone_for_the_failure_of_an_earlier_one() -> None:
    cluster = following()
    commit(cluster, "good", "v1", "v1")
    cluster.settle()
    commit(cluster, "bad", "v1", BAD)
    cluster.round()
    commit(cluster, "newer", "v2", "v2")
    cluster.settle()
    assert [label for label, _, _ in results(cluster)] == ["good", "bad", "newer"]


def test_the_first_commit_of_all_stays_and_people_are_told_once() -> None:
    cluster = following()
    commit(cluster, "bad", BAD)
    cluster.rounds(30)
    commit(cluster, "worse", "crashing")
    cluster.rounds(60)
    cluster.new_leader()
    assert all(not back_from for _, _, back_from in results(cluster))
    assert cluster.kinds().count("revision.stays") <= 2


def test_what_people_apply_gives_way_stack_by_stack() -> None:
    cluster = ToyCluster()
    cluster.deploy(("web", a_spec("v1"), settings(1)), stack="blog")
    cluster.deploy(("web", a_spec("v1"), settings(1)), label="shop-1")
    cluster.settle()
    cluster.deploy(("web", a_spec(BAD), settings(1)), label="shop-2", reverts=True)
    cluster.until(lambda: len(cluster.view.revisions) == 4)
    cluster.settle()
    assert cluster.images("shop_web") == cluster.images("blog_web") == ["v1"]
    assert results(cluster)[-1] == ("shop-1", "converged", "shop-2")


def test_without_it_a_failed_commit_stays() -> None:
    cluster = following()
    source = cluster.view.sources.get("infra")
    assert source is not None
    commit(cluster, "good", "v1")
    cluster.settle()

    cluster.put(msgspec.structs.replace(source, reverts=False))
    commit(cluster, "bad", BAD)
    cluster.rounds(60)
    assert results(cluster)[-1][:2] == ("bad", "failed")


def test_the_way_back_runs_no_job_and_waits_for_none() -> None:
    """An earlier migration often refuses what a later one has made."""
    cluster = ToyCluster()
    migrated(cluster, "v1")
    cluster.settle()
    cluster.deploy(("migrate", run_of("v2"), JOB), ("web", a_spec(BAD), after("migrate", COMPLETED, 2)), reverts=True)
    cluster.until(lambda: len(cluster.view.revisions) == 3)
    cluster.settle()
    assert cluster.images() == ["v1", "v1"]
    assert cluster.service("shop_migrate").iteration == 2
    assert results(cluster)[-1][1] == "converged"
