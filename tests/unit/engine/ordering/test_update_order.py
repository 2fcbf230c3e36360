"""Tests of the update order that `depends_on` imposes on a deployment: migrations, health gates and dependency chains."""

from __future__ import annotations

import random

import msgspec
import pytest

from stackd.base.time import SECOND, Duration
from stackd.engine.admit.inputs import (
    CreateFile,
    ForceUpdate,
    Rejected,
    RemoveStack,
    RollbackService,
    ScaleService,
    SetSpec,
    StageContent,
    StopRun,
    UpdateFile,
    Wake,
)
from stackd.engine.state.model import Blob, SpecRow
from stackd.engine.state.model.manifest import FileManifest
from stackd.engine.state.task_state import TaskState
from stackd.engine.step import step
from stackd.spec.stack import ExternalKind, FailureAction, FileRef, Mount, MountType, Port, ServiceMode, UpdateConfig
from stackd.spec.stack.digest import blob_digest, spec_digest
from tests.support.builders.dependencies import COMPLETED, JOB, STARTED, a_job_spec, after, deploy_with_migration
from tests.support.builders.engine import BAD, ENDING, TEST_USER, ToyCluster, a_spec, settings

pytestmark = pytest.mark.slow

MONITORED = UpdateConfig(monitor_ns=Duration(5 * SECOND))
JUST_ONE = settings()


def test_migration_job_completes_before_each_service_update() -> None:
    cluster = ToyCluster()
    deploy_with_migration(cluster, "v1")
    cluster.settle()
    deploy_with_migration(cluster, "v2")
    assert cluster.health() == ("progressing", False, "waits until shop_migrate has completed (0 of 1)")
    while set(cluster.images()) == {"v1"}:
        is_migrated = cluster.health("shop_migrate").converged
        assert is_migrated or len(cluster.running()) == 2
        cluster.round()
    assert is_migrated
    cluster.settle()
    assert cluster.images() == ["v2", "v2"]
    assert [row.state for row in cluster.view.revisions.values()] == ["converged", "converged"]


def test_failed_migration_keeps_the_current_service_version() -> None:
    cluster = ToyCluster()
    deploy_with_migration(cluster, "v1")
    cluster.settle()
    deploy_with_migration(cluster, "v2", image=BAD)
    cluster.rounds(30)
    assert cluster.images() == ["v1", "v1"]
    assert cluster.health().health == "failed"
    assert cluster.health().message.startswith("waits until shop_migrate has completed (0 of 1): shop_migrate.1")
    assert [row.state for row in cluster.view.revisions.values()] == ["converged", "failed"]
    deploy_with_migration(cluster, "v3")
    cluster.settle()
    assert cluster.images() == ["v3", "v3"]


def test_secret_change_also_waits_for_the_migration_job() -> None:
    cluster = ToyCluster()

    def released(password: str, image: str = ENDING) -> None:
        blob = Blob(digest=blob_digest(password.encode()), data=password.encode(), sealed=True)
        cluster.submit(StageContent(blobs=(blob,)))
        spec = a_spec("v1")
        ref = FileRef(source="shop_db", target="/db", digest=blob.digest)
        spec = msgspec.structs.replace(spec, container=msgspec.structs.replace(spec.container, secrets=(ref,)))
        objects = {"secrets": (FileManifest(name="shop_db", digest=blob.digest),)}
        web = ("web", spec, after("migrate", COMPLETED, 2))
        cluster.deploy(("migrate", a_job_spec(password, image), JOB), web, objects=objects)

    released("one")
    cluster.settle()
    before = cluster.running()
    released("two", image=BAD)
    cluster.rounds(30)
    assert cluster.running() == before
    released("three")
    cluster.settle()
    row = cluster.view.specs.get(cluster.service().spec)
    assert row.spec.container.secrets[0].digest == blob_digest(b"three")
    assert not {task.id for task in cluster.running()} & {task.id for task in before}


def test_service_update_waits_for_a_migration_of_an_earlier_commit() -> None:
    """A commit relies on the changes of the commits before it."""
    cluster = ToyCluster()
    deploy_with_migration(cluster, "v1")
    cluster.settle()
    deploy_with_migration(cluster, "v2", image="never ends")
    cluster.rounds(10)
    cluster.deploy(
        ("migrate", a_job_spec("v2", "never ends"), JOB),
        ("web", a_spec("v3"), after("migrate", COMPLETED, 2)),
    )
    cluster.rounds(10)
    assert cluster.images() == ["v1", "v1"]


def test_newer_deploy_supersedes_a_hanging_migration_once_that_is_stopped() -> None:
    cluster = ToyCluster()
    deploy_with_migration(cluster, "v1")
    cluster.settle()
    deploy_with_migration(cluster, "v2", image="never ends")
    cluster.rounds(10)
    deploy_with_migration(cluster, "v3")
    cluster.submit(StopRun(name="shop_migrate", principal=TEST_USER))
    cluster.settle()
    assert cluster.images() == ["v3", "v3"]
    assert [row.state for row in cluster.view.revisions.values()] == ["converged", "superseded", "converged"]


def test_removing_a_stack_with_a_queued_service_update_leaves_no_deferred_work() -> None:
    """Otherwise the leader would repeat the same decision until the last tasks have stopped."""
    cluster = ToyCluster()
    deploy_with_migration(cluster, "v1")
    cluster.settle()
    deploy_with_migration(cluster, "v2", image="never ends")
    web = cluster.service()
    assert web.next is not None
    cluster.submit(RemoveStack(name="shop", principal=TEST_USER))
    assert cluster.view.has_tasks(web.id)
    assert step(cluster.view, [Wake(services=(web.id,))], cluster.now, random.Random(1)).rest is None


def test_task_that_fails_while_an_update_is_pending_restarts_with_the_current_version() -> None:
    cluster = ToyCluster()
    deploy_with_migration(cluster, "v1")
    cluster.settle()
    deploy_with_migration(cluster, "v2", image="never ends")
    cluster.report(cluster.running()[0], TaskState.FAILED, error="gone")
    cluster.rounds(10)
    assert cluster.images() == ["v1", "v1"]


def test_update_waits_until_its_dependency_is_healthy_with_the_new_version() -> None:
    cluster = ToyCluster()

    def deploy(version: str) -> None:
        cluster.deploy(("db", a_spec(version), settings(2, update=MONITORED)), ("web", a_spec(version), after("db")))

    deploy("v1")
    cluster.settle()
    deploy("v2")
    assert cluster.health().message == "waits until shop_db is updated (0 of 2)"
    cluster.until(lambda: cluster.images("shop_db") == ["v2", "v2"])
    since = cluster.now
    assert cluster.images() == ["v1"]
    cluster.until(lambda: cluster.images() == ["v2"])
    assert cluster.now - since >= 5 * SECOND
    cluster.settle()


def test_update_order_is_transitive_through_an_unchanged_service() -> None:
    cluster = ToyCluster()

    def deploy(version: str, image: str = ENDING) -> None:
        cluster.deploy(
            ("a", a_job_spec(version, image), JOB),
            ("b", a_spec("same"), after("a", COMPLETED)),
            ("c", a_spec(version), after("b")),
        )

    deploy("v1")
    cluster.settle()
    deploy("v2", "never ends")
    cluster.rounds(20)
    assert cluster.images("shop_c") == ["v1"]
    assert cluster.health("shop_c").message == "waits until shop_a has completed (0 of 1)"
    deploy("v3")
    cluster.submit(StopRun(name="shop_a", principal=TEST_USER))
    cluster.settle()
    assert cluster.images("shop_c") == ["v3"]


def test_unchanged_degraded_dependency_does_not_block_an_update() -> None:
    cluster = ToyCluster()
    db = ("db", a_spec(), settings(2))
    cluster.deploy(db, ("web", a_spec("v1"), after("db")))
    cluster.settle()
    cluster.broken.add("v1")
    cluster.report(cluster.running("shop_db")[0], TaskState.FAILED, error="gone")
    cluster.deploy(db, ("web", a_spec("v2"), after("db")))
    cluster.until(lambda: cluster.images() == ["v2"])
    assert len(cluster.running("shop_db")) == 1


@pytest.mark.parametrize("action", [FailureAction.PAUSE, FailureAction.ROLLBACK])
def test_failed_dependency_update_blocks_the_updates_of_its_dependents(action: FailureAction) -> None:
    cluster = ToyCluster()
    strict = settings(1, update=UpdateConfig(monitor_ns=0, failure_action=action))

    def deploy(version: str, image: str) -> None:
        cluster.deploy(("db", a_spec(image), strict), ("web", a_spec(version), after("db")))

    deploy("v1", "v1")
    cluster.settle()
    deploy("v2", BAD)
    cluster.rounds(40)
    assert (cluster.images("shop_db"), cluster.images()) == (["v1"], ["v1"])
    assert cluster.health().health == "failed"
    deploy("v3", "v1")  # the old version of db becomes the desired one again
    cluster.settle()
    assert cluster.images() == ["v3"]


def test_dependent_job_runs_after_the_service_is_updated() -> None:
    cluster = ToyCluster()

    def deploy(version: str) -> None:
        smoke = after("web", mode=ServiceMode.REPLICATED_JOB)
        cluster.deploy(("web", a_spec(version), settings(2)), ("smoke", a_job_spec(version), smoke))

    deploy("v1")
    cluster.settle()
    deploy("v2")
    while not [task for task in cluster.tasks("shop_smoke") if task.iteration == 2]:
        assert cluster.health("shop_smoke").message.startswith("waits until shop_web is ")
        cluster.round()
    assert cluster.images() == ["v2", "v2"]
    cluster.settle()


def test_started_condition_does_not_delay_updates() -> None:
    cluster = ToyCluster()
    for version in ("v1", "v2"):
        cluster.deploy(("db", a_spec(version), settings(1)), ("web", a_spec(version), after("db", STARTED)))
        assert cluster.service().next is None
        cluster.settle()
    assert "service.waits" not in cluster.event_kinds()


def test_redeploying_an_update_that_waits_for_its_dependencies_is_a_no_op() -> None:
    cluster = ToyCluster()
    deploy_with_migration(cluster, "v1")
    cluster.settle()
    deploy_with_migration(cluster, "v2", image="never ends")
    before = cluster.service()
    reply = deploy_with_migration(cluster, "v2", image="never ends")
    assert not reply.changed
    assert cluster.service() == before


def test_redeploying_the_current_version_cancels_an_update_waiting_for_its_dependencies() -> None:
    cluster = ToyCluster()
    deploy_with_migration(cluster, "v1")
    cluster.settle()
    tasks = cluster.running()
    deploy_with_migration(cluster, "v2", image="never ends")
    deploy_with_migration(cluster, "v1")
    cluster.submit(StopRun(name="shop_migrate", principal=TEST_USER))
    cluster.settle()
    assert cluster.running() == tasks


def waiting() -> ToyCluster:
    cluster = ToyCluster()
    deploy_with_migration(cluster, "v1")
    cluster.settle()
    deploy_with_migration(cluster, "v2", image="never ends")
    cluster.rounds(5)
    return cluster


def test_manual_changes_do_not_wait_for_dependencies() -> None:
    cluster = waiting()
    cluster.submit(ScaleService(name="shop_web", replicas=3, principal=TEST_USER))
    cluster.until(lambda: cluster.images() == ["v1", "v1", "v1"])
    cluster.submit(ForceUpdate(name="shop_migrate", principal=TEST_USER))
    spec = a_spec("by-hand")
    cluster.submit(StageContent(specs=(SpecRow(digest=spec_digest(spec), spec=spec),)))
    wanted = cluster.service().settings
    cluster.submit(SetSpec(name="shop_web", spec=spec_digest(spec), settings=wanted, principal=TEST_USER))
    cluster.until(lambda: cluster.images() == ["by-hand"] * 3)
    assert cluster.service().next is None


def test_scaling_also_applies_to_an_update_that_waits_for_its_dependencies() -> None:
    cluster = waiting()
    cluster.submit(ScaleService(name="shop_web", replicas=3, principal=TEST_USER))
    (run,) = cluster.running("shop_migrate")
    cluster.report(run, TaskState.COMPLETE)
    cluster.settle()
    assert cluster.images() == ["v2"] * 3


def test_rollback_cancels_an_update_waiting_for_its_dependencies_and_replaces_no_tasks() -> None:
    cluster = waiting()
    tasks = cluster.running()
    cluster.submit(RollbackService(name="shop_web", principal=TEST_USER))
    cluster.rounds(5)
    assert cluster.running() == tasks
    assert cluster.health().converged


def test_update_waiting_for_its_dependencies_survives_a_leader_change_and_a_snapshot() -> None:
    cluster = waiting()
    cluster.restore()
    cluster.new_leader()
    (run,) = cluster.running("shop_migrate")
    cluster.report(run, TaskState.COMPLETE)
    cluster.settle()
    assert cluster.images() == ["v2", "v2"]


def test_port_published_by_an_update_that_waits_for_its_dependencies_is_reserved() -> None:
    cluster = ToyCluster()
    deploy_with_migration(cluster, "v1")
    cluster.settle()
    cluster.deploy(
        ("migrate", a_job_spec("v2", "never ends"), JOB),
        ("web", a_spec("v2", ports=(Port(target=80, published=8080),)), after("migrate", COMPLETED)),
    )
    reply = cluster.deploy(("other", a_spec(ports=(Port(target=80, published=8080),)), settings()), stack="blog")
    assert isinstance(reply, Rejected)
    assert reply.code == "deploy.port.conflict"


def test_job_set_to_run_on_each_deploy_reruns_whenever_its_stack_changes() -> None:
    cluster = ToyCluster()
    smoke = after("web", mode=ServiceMode.REPLICATED_JOB, each_deploy=True)

    def deploy(version: str) -> int:
        cluster.deploy(("web", a_spec(version), settings(2)), ("smoke", a_job_spec("same"), smoke))
        cluster.settle()
        return cluster.service("shop_smoke").iteration

    assert [deploy("v1"), deploy("v2"), deploy("v2")] == [1, 2, 2]
    assert [row.state for row in cluster.view.revisions.values()] == ["converged"] * 2


def test_update_waiting_for_its_dependencies_picks_up_a_config_changed_in_the_meantime() -> None:
    cluster = ToyCluster()

    def update(data: bytes, how: type[CreateFile] | type[UpdateFile]) -> None:
        blob = Blob(digest=blob_digest(data), data=data)
        cluster.submit(StageContent(blobs=(blob,)))
        file = FileManifest(name="conf", digest=blob.digest)
        cluster.submit(how(kind=ExternalKind.CONFIG, file=file, principal=TEST_USER))

    def deploy(version: str, image: str = ENDING) -> None:
        spec = a_spec(version)
        ref = FileRef(source="conf", target="/conf")
        spec = msgspec.structs.replace(spec, container=msgspec.structs.replace(spec.container, configs=(ref,)))
        cluster.deploy(("migrate", a_job_spec(version, image), JOB), ("web", spec, after("migrate", COMPLETED)))

    update(b"one", CreateFile)
    deploy("v1")
    cluster.settle()
    deploy("v2", "never ends")
    update(b"two", UpdateFile)
    cluster.rounds(10)
    assert cluster.images() == ["v1"]
    cluster.report(cluster.running("shop_migrate")[0], TaskState.COMPLETE)
    cluster.settle()
    row = cluster.view.specs.get(cluster.running()[0].spec)
    assert row is not None
    assert (row.spec.container.image, row.spec.container.configs[0].digest) == ("v2", blob_digest(b"two"))


def test_renamed_service_gets_its_volume_after_the_old_service_stops() -> None:
    volume = Mount(type=MountType.VOLUME, source="shop_data", target="/data")
    spec = msgspec.structs.replace(a_spec(), container=msgspec.structs.replace(a_spec().container, mounts=(volume,)))
    cluster = ToyCluster(nodes=4)
    cluster.deploy(("db", spec, settings(1)), ("other", a_spec(), settings(6)))
    cluster.settle()
    (before,) = cluster.running("shop_db")
    cluster.deploy(("database", spec, settings(1)), ("other", a_spec(), settings(6)))
    assert cluster.tasks("shop_database") == []
    assert cluster.health("shop_database").message == "waits until the removed service shop_db has stopped using its volume"
    cluster.report(before, TaskState.SHUTDOWN)
    assert len(cluster.live("shop_database")) == 1
    cluster.settle()
    assert cluster.running("shop_database")[0].node_id == before.node_id


def test_dependents_are_reconciled_after_their_dependency() -> None:
    """This also holds if one decision marks both services, in either order."""
    cluster = ToyCluster()

    def deploy(version: str) -> None:
        smoke = after("web", mode=ServiceMode.REPLICATED_JOB)
        cluster.deploy(
            ("a", a_job_spec(version), smoke), ("b", a_spec(version), after("web")), ("web", a_spec(version), settings())
        )

    for version in ("v1", "v2"):
        deploy(version)
        while not all(cluster.health(row.name).converged for row in cluster.services()):
            cluster.submit(Wake(services=tuple(row.id for row in cluster.services())))
            cluster.round()
    assert cluster.images("shop_b") == ["v2"]
