"""Tests of `--on-failure revert`, which reverts a failed revision to the last converged one."""

from __future__ import annotations

import msgspec
import pytest

from stackd.engine.admit.inputs import Applied, FullPass, Rejected, RemoveStack
from stackd.engine.state.model import Task
from stackd.engine.state.task_state import TaskState
from stackd.spec.stack import ContainerSpec, Mount, MountType
from stackd.spec.stack.service import OnFailure
from tests.support.builders.dependencies import COMPLETED, JOB, a_job_spec, after, deploy_with_migration
from tests.support.builders.engine import BAD, TEST_USER, ToyCluster, a_spec, settings
from tests.unit.engine.releases.revert_support import a_cluster_with_source, commit, results
from tests.unit.engine.sources.moved_sources_support import INFRA


def test_failed_commit_is_reverted_to_the_last_converged_one() -> None:
    cluster = a_cluster_with_source()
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


def test_leader_change_does_not_repeat_an_automatic_revert() -> None:
    """A new leader checks for failed revisions, because the old one may have stopped right after storing the failure."""
    cluster = a_cluster_with_source()
    commit(cluster, "good", "v1")
    cluster.settle()
    commit(cluster, "bad", BAD)
    cluster.until(lambda: len(cluster.view.revisions) == 3)
    cluster.new_leader()
    cluster.submit(FullPass())
    cluster.settle()
    assert len(cluster.view.revisions) == 3


def test_newer_commit_is_not_reverted_for_the_failure_of_an_earlier_one() -> None:
    cluster = a_cluster_with_source()
    commit(cluster, "good", "v1", "v1")
    cluster.settle()
    commit(cluster, "bad", "v1", BAD)
    cluster.round()
    commit(cluster, "newer", "v2", "v2")
    cluster.settle()
    assert [label for label, _, _ in results(cluster)] == ["good", "bad", "newer"]


def test_failed_first_commit_is_not_reverted_and_emits_one_event() -> None:
    cluster = a_cluster_with_source()
    commit(cluster, "bad", BAD)
    cluster.rounds(30)
    commit(cluster, "worse", "crashing")
    cluster.rounds(60)
    cluster.new_leader()
    assert all(not back_from for _, _, back_from in results(cluster))
    assert cluster.event_kinds().count("revision.stays") <= 2


def test_failed_manual_deploy_reverts_only_its_own_stack() -> None:
    cluster = ToyCluster()
    cluster.deploy(("web", a_spec("v1"), settings(1)), stack="blog")
    cluster.deploy(("web", a_spec("v1"), settings(1)), label="shop-1")
    cluster.settle()
    cluster.deploy(("web", a_spec(BAD), settings(1)), label="shop-2", reverts=True)
    cluster.until(lambda: len(cluster.view.revisions) == 4)
    cluster.settle()
    assert cluster.images("shop_web") == cluster.images("blog_web") == ["v1"]
    assert results(cluster)[-1] == ("shop-1", "converged", "shop-2")


def test_failed_manual_deploy_does_not_bring_back_a_removed_stack_of_its_name() -> None:
    cluster = ToyCluster()
    cluster.deploy(("web", a_spec("removed"), settings(1)), label="old")
    cluster.settle()
    cluster.submit(RemoveStack(name="shop", principal=TEST_USER))
    cluster.settle()
    for label, replicas in ("first", 1), ("second", 2):
        cluster.deploy(("web", a_spec(BAD), settings(replicas)), label=label, reverts=True)
        cluster.until(lambda label=label: (label, "failed", "") in results(cluster))
    assert [label for label, _, _ in results(cluster)] == ["old", "first", "second"]

    cluster.deploy(("web", a_spec("v1"), settings(1)), label="good", reverts=True)
    cluster.settle()
    cluster.deploy(("web", a_spec(BAD), settings(1)), label="bad", reverts=True)
    cluster.until(lambda: results(cluster)[-1] == ("good", "converged", "bad"))


def test_failed_commit_stays_deployed_without_automatic_revert() -> None:
    cluster = a_cluster_with_source()
    source = cluster.view.sources.get("infra")
    assert source is not None
    commit(cluster, "good", "v1")
    cluster.settle()

    cluster.put(msgspec.structs.replace(source, reverts=False))
    commit(cluster, "bad", BAD)
    cluster.rounds(60)
    assert results(cluster)[-1][:2] == ("bad", "failed")


def test_revert_neither_reruns_nor_waits_for_jobs() -> None:
    """An older migration often fails on the schema that a newer one created."""
    cluster = ToyCluster()
    deploy_with_migration(cluster, "v1")
    cluster.settle()
    cluster.deploy(("migrate", a_job_spec("v2"), JOB), ("web", a_spec(BAD), after("migrate", COMPLETED, 2)), reverts=True)
    cluster.until(lambda: len(cluster.view.revisions) == 3)
    cluster.settle()
    assert cluster.images() == ["v1", "v1"]
    assert [task.iteration for task in cluster.tasks("shop_migrate")] == [1, 2]
    assert results(cluster)[-1][1] == "converged"


@pytest.mark.parametrize("origin", [{}, {"source": "infra", "principal": INFRA}], ids=["apply", "git"])
def test_deployments_of_other_stacks_do_not_evict_the_revert_target(monkeypatch, origin) -> None:
    monkeypatch.setattr("stackd.engine.slots.releases.manifest_retention.REVISIONS_KEPT_WHOLE", 2)
    monkeypatch.setattr("stackd.engine.outcome.revisions.REVISIONS_KEPT", 3)
    cluster = a_cluster_with_source()
    cluster.deploy(("web", a_spec("v1"), settings(1)), label="good", **origin)
    cluster.settle()
    for number in range(5):
        cluster.deploy(("web", a_spec(f"b{number}"), settings(0)), stack="blog", label=f"b{number}")
        cluster.settle()
    cluster.deploy(("web", a_spec(BAD), settings(1)), label="bad", reverts=True, **origin)
    cluster.until(lambda: results(cluster)[-1] == ("good", "converged", "bad"))
    assert cluster.images() == ["v1"]


@pytest.mark.parametrize(("never_ran", "image"), [(True, "v1"), (False, "v2")])
def test_service_with_data_prevents_the_return_of_its_stack_only_if_its_program_may_have_run(never_ran, image) -> None:
    cluster = ToyCluster(1)
    returning = settings(on_failure=OnFailure.REVERT_UNLESS_DATA)

    def deploy(version: str) -> None:
        volume = Mount(type=MountType.VOLUME, source="data", target="/srv")
        database = msgspec.structs.replace(a_spec(), container=ContainerSpec(image=version, mounts=(volume,)))
        cluster.deploy(("db", database, returning), ("web", a_spec(version), returning))

    deploy("v1")
    cluster.settle()
    deploy("v2")

    def starting() -> list[Task]:
        new = (task for task in cluster.live("shop_db") if task.spec == cluster.service("shop_db").spec)
        return [task for task in new if task.desired is TaskState.RUNNING]

    cluster.until(lambda: bool(starting()))
    cluster.report(starting()[0], TaskState.FAILED, error="can't be started", never_ran=never_ran)
    cluster.rounds(60)
    assert cluster.images("shop_web") == cluster.images("shop_db") == [image]


def test_service_that_has_only_gained_a_note_is_not_said_to_stay_on_a_later_version() -> None:
    cluster = ToyCluster(1)
    returning = settings(on_failure=OnFailure.REVERT_UNLESS_DATA)
    cluster.deploy(("db", a_spec(), settings()), ("web", a_spec("v1"), returning))
    cluster.settle()
    database = cluster.live("shop_db")
    cluster.deploy(("db", a_spec(), settings(has_compose_restart=True)), ("web", a_spec(BAD), returning))
    cluster.until(lambda: bool(cluster.view.stored_releases("shop")[-1].restores))
    cluster.settle()
    assert cluster.view.stored_releases("shop")[-1].stayed == ()
    assert (cluster.images("shop_web"), cluster.live("shop_db")) == (["v1"], database)
