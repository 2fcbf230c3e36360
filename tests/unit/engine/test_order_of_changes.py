"""`depends_on` orders what a deployment changes: migrations, gates, waves."""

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
    UpdateFile,
    Wake,
)
from stackd.engine.state.manifest import FileManifest
from stackd.engine.state.model import Blob, SpecRow
from stackd.engine.state.taskstate import TaskState
from stackd.engine.step import step
from stackd.spec.digest import blob_digest, spec_digest
from stackd.spec.stack import ExternalKind, FailureAction, FileRef, Mount, MountType, Port, ServiceMode, UpdateConfig
from tests.support.builders.engine import BAD, ENDING, SOMEBODY, ToyCluster, a_spec, settings
from tests.support.builders.releases import COMPLETED, JOB, STARTED, after, migrated, run_of

MONITORED = UpdateConfig(monitor_ns=Duration(5 * SECOND))
JUST_ONE = settings()


def test_a_migration_runs_before_each_new_version() -> None:
    cluster = ToyCluster()
    migrated(cluster, "v1")
    cluster.settle()
    migrated(cluster, "v2")
    assert cluster.health() == ("progressing", False, "waits until shop_migrate has completed (0 of 1)")
    while set(cluster.images()) == {"v1"}:
        is_migrated = cluster.health("shop_migrate").converged
        assert is_migrated or len(cluster.running()) == 2
        cluster.round()
    assert is_migrated
    cluster.settle()
    assert cluster.images() == ["v2", "v2"]
    assert [row.state for row in cluster.view.revisions.values()] == ["converged", "converged"]


def test_a_migration_that_fails_leaves_the_present_version_alone() -> None:
    cluster = ToyCluster()
    migrated(cluster, "v1")
    cluster.settle()
    migrated(cluster, "v2", image=BAD)
    cluster.rounds(30)
    assert cluster.images() == ["v1", "v1"]
    assert cluster.health().health == "failed"
    assert cluster.health().message.startswith("waits until shop_migrate has completed (0 of 1): shop_migrate.1")
    assert [row.state for row in cluster.view.revisions.values()] == ["converged", "failed"]
    migrated(cluster, "v3")
    cluster.settle()
    assert cluster.images() == ["v3", "v3"]


def test_a_changed_secret_waits_for_the_migration_too() -> None:
    cluster = ToyCluster()

    def released(password: str, image: str = ENDING) -> None:
        blob = Blob(digest=blob_digest(password.encode()), data=password.encode(), sealed=True)
        cluster.submit(StageContent(blobs=(blob,)))
        spec = a_spec("v1")
        ref = FileRef(source="shop_db", target="/db", digest=blob.digest)
        spec = msgspec.structs.replace(spec, container=msgspec.structs.replace(spec.container, secrets=(ref,)))
        objects = {"secrets": (FileManifest(name="shop_db", digest=blob.digest),)}
        web = ("web", spec, after("migrate", COMPLETED, 2))
        cluster.deploy(("migrate", run_of(password, image), JOB), web, objects=objects)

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


def test_a_change_of_the_service_alone_waits_for_an_earlier_migration() -> None:
    """A commit needs what the commits before it have brought."""
    cluster = ToyCluster()
    migrated(cluster, "v1")
    cluster.settle()
    migrated(cluster, "v2", image="never ends")
    cluster.rounds(10)
    cluster.deploy(
        ("migrate", run_of("v2", "never ends"), JOB),
        ("web", a_spec("v3"), after("migrate", COMPLETED, 2)),
    )
    cluster.rounds(10)
    assert cluster.images() == ["v1", "v1"]


def test_the_newest_version_wins_against_a_migration_that_hangs() -> None:
    cluster = ToyCluster()
    migrated(cluster, "v1")
    cluster.settle()
    migrated(cluster, "v2", image="never ends")
    cluster.rounds(10)
    migrated(cluster, "v3")
    cluster.settle()
    assert cluster.images() == ["v3", "v3"]
    assert [row.state for row in cluster.view.revisions.values()] == ["converged", "superseded", "converged"]


def test_what_waits_when_its_stack_is_removed_leaves_nothing_to_decide() -> None:
    """Or the leader would decide the same again and again for as long as the last tasks take to stop."""
    cluster = ToyCluster()
    migrated(cluster, "v1")
    cluster.settle()
    migrated(cluster, "v2", image="never ends")
    web = cluster.service()
    assert web.next is not None
    cluster.submit(RemoveStack(name="shop", principal=SOMEBODY))
    assert cluster.view.has_tasks(web.id)
    assert step(cluster.view, [Wake(services=(web.id,))], cluster.now, random.Random(1)).rest is None


def test_what_fails_while_it_waits_is_followed_by_the_present_version() -> None:
    cluster = ToyCluster()
    migrated(cluster, "v1")
    cluster.settle()
    migrated(cluster, "v2", image="never ends")
    cluster.report(cluster.running()[0], TaskState.FAILED, error="gone")
    cluster.rounds(10)
    assert cluster.images() == ["v1", "v1"]


def test_a_gate_on_health_opens_when_the_other_one_runs_its_new_version() -> None:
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


def test_waves_hold_also_if_the_one_in_the_middle_does_not_change() -> None:
    cluster = ToyCluster()

    def deploy(version: str, image: str = ENDING) -> None:
        cluster.deploy(
            ("a", run_of(version, image), JOB),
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
    cluster.settle()
    assert cluster.images("shop_c") == ["v3"]


def test_a_service_that_is_unwell_without_a_change_holds_up_nobody() -> None:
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
def test_a_version_that_fails_stops_those_that_come_after_it(action: FailureAction) -> None:
    cluster = ToyCluster()
    strict = settings(1, update=UpdateConfig(monitor_ns=1, failure_action=action))

    def deploy(version: str, image: str) -> None:
        cluster.deploy(("db", a_spec(image), strict), ("web", a_spec(version), after("db")))

    deploy("v1", "v1")
    cluster.settle()
    deploy("v2", BAD)
    cluster.rounds(40)
    assert (cluster.images("shop_db"), cluster.images()) == (["v1"], ["v1"])
    assert cluster.health().health == "failed"
    deploy("v3", "v1")  # as it was: that is what is wanted now
    cluster.settle()
    assert cluster.images() == ["v3"]


def test_a_job_after_a_deploy_runs_when_the_new_version_does() -> None:
    cluster = ToyCluster()

    def deploy(version: str) -> None:
        smoke = after("web", mode=ServiceMode.REPLICATED_JOB)
        cluster.deploy(("web", a_spec(version), settings(2)), ("smoke", run_of(version), smoke))

    deploy("v1")
    cluster.settle()
    deploy("v2")
    while not [task for task in cluster.tasks("shop_smoke") if task.iteration == 2]:
        assert cluster.health("shop_smoke").message.startswith("waits until shop_web is ")
        cluster.round()
    assert cluster.images() == ["v2", "v2"]
    cluster.settle()


def test_without_such_a_condition_everything_changes_at_once() -> None:
    cluster = ToyCluster()
    for version in ("v1", "v2"):
        cluster.deploy(("db", a_spec(version), settings(1)), ("web", a_spec(version), after("db", STARTED)))
        assert cluster.service().next is None
        cluster.settle()
    assert "service.waits" not in cluster.kinds()


def test_managers_of_an_earlier_version_are_given_nothing_that_waits() -> None:
    cluster = ToyCluster(level=3)
    migrated(cluster, "v1")
    cluster.settle()
    migrated(cluster, "v2")
    assert cluster.service().next is None
    cluster.settle()


def test_the_same_once_more_changes_nothing_while_it_waits() -> None:
    cluster = ToyCluster()
    migrated(cluster, "v1")
    cluster.settle()
    migrated(cluster, "v2", image="never ends")
    before = cluster.service()
    reply = migrated(cluster, "v2", image="never ends")
    assert not reply.changed
    assert cluster.service() == before


def test_taking_back_the_change_ends_the_wait() -> None:
    cluster = ToyCluster()
    migrated(cluster, "v1")
    cluster.settle()
    tasks = cluster.running()
    migrated(cluster, "v2", image="never ends")
    migrated(cluster, "v1")
    cluster.settle()
    assert cluster.running() == tasks


def waiting() -> ToyCluster:
    cluster = ToyCluster()
    migrated(cluster, "v1")
    cluster.settle()
    migrated(cluster, "v2", image="never ends")
    cluster.rounds(5)
    return cluster


def test_what_people_change_by_hand_happens_at_once() -> None:
    cluster = waiting()
    cluster.submit(ScaleService(name="shop_web", replicas=3, principal=SOMEBODY))
    cluster.until(lambda: cluster.images() == ["v1", "v1", "v1"])
    cluster.submit(ForceUpdate(name="shop_migrate", principal=SOMEBODY))
    spec = a_spec("by-hand")
    cluster.submit(StageContent(specs=(SpecRow(digest=spec_digest(spec), spec=spec),)))
    wanted = cluster.service().settings
    cluster.submit(SetSpec(name="shop_web", spec=spec_digest(spec), settings=wanted, principal=SOMEBODY))
    cluster.until(lambda: cluster.images() == ["by-hand"] * 3)
    assert cluster.service().next is None


def test_scaling_holds_for_the_version_that_waits() -> None:
    cluster = waiting()
    cluster.submit(ScaleService(name="shop_web", replicas=3, principal=SOMEBODY))
    (run,) = cluster.running("shop_migrate")
    cluster.report(run, TaskState.COMPLETE)
    cluster.settle()
    assert cluster.images() == ["v2"] * 3


def test_going_back_takes_back_what_waits_and_replaces_nothing() -> None:
    cluster = waiting()
    tasks = cluster.running()
    cluster.submit(RollbackService(name="shop_web", principal=SOMEBODY))
    cluster.rounds(5)
    assert cluster.running() == tasks
    assert cluster.health().converged


def test_waiting_survives_a_change_of_leader_and_a_snapshot() -> None:
    cluster = waiting()
    cluster.restore()
    cluster.new_leader()
    (run,) = cluster.running("shop_migrate")
    cluster.report(run, TaskState.COMPLETE)
    cluster.settle()
    assert cluster.images() == ["v2", "v2"]


def test_a_port_that_the_next_version_publishes_is_taken() -> None:
    cluster = ToyCluster()
    migrated(cluster, "v1")
    cluster.settle()
    cluster.deploy(
        ("migrate", run_of("v2", "never ends"), JOB),
        ("web", a_spec("v2", ports=(Port(target=80, published=8080),)), after("migrate", COMPLETED)),
    )
    reply = cluster.deploy(("other", a_spec(ports=(Port(target=80, published=8080),)), settings()), stack="blog")
    assert isinstance(reply, Rejected)
    assert reply.code == "deploy.port.conflict"


def test_a_job_may_run_with_each_deployment_of_its_stack_though_it_says_the_same() -> None:
    cluster = ToyCluster()
    smoke = after("web", mode=ServiceMode.REPLICATED_JOB, each_deploy=True)

    def deploy(version: str) -> int:
        cluster.deploy(("web", a_spec(version), settings(2)), ("smoke", run_of("same"), smoke))
        cluster.settle()
        return cluster.service("shop_smoke").iteration

    assert [deploy("v1"), deploy("v2"), deploy("v2")] == [1, 2, 2]
    assert [row.state for row in cluster.view.revisions.values()] == ["converged"] * 2


def test_the_version_that_waits_follows_a_secret_that_is_changed_meanwhile() -> None:
    cluster = ToyCluster()

    def update(data: bytes, how: type[CreateFile] | type[UpdateFile]) -> None:
        blob = Blob(digest=blob_digest(data), data=data)
        cluster.submit(StageContent(blobs=(blob,)))
        file = FileManifest(name="conf", digest=blob.digest)
        cluster.submit(how(kind=ExternalKind.CONFIG, file=file, principal=SOMEBODY))

    def deploy(version: str, image: str = ENDING) -> None:
        spec = a_spec(version)
        ref = FileRef(source="conf", target="/conf")
        spec = msgspec.structs.replace(spec, container=msgspec.structs.replace(spec.container, configs=(ref,)))
        cluster.deploy(("migrate", run_of(version, image), JOB), ("web", spec, after("migrate", COMPLETED)))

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


def test_a_service_with_another_name_has_its_data_once_the_one_before_has_stopped() -> None:
    volume = Mount(type=MountType.VOLUME, source="shop_data", target="/data")
    spec = msgspec.structs.replace(a_spec(), container=msgspec.structs.replace(a_spec().container, mounts=(volume,)))
    cluster = ToyCluster(nodes=4)
    cluster.deploy(("db", spec, settings(1)), ("other", a_spec(), settings(6)))
    cluster.settle()
    (before,) = cluster.running("shop_db")
    cluster.deploy(("database", spec, settings(1)), ("other", a_spec(), settings(6)))
    assert cluster.tasks("shop_database") == []
    assert cluster.health("shop_database").message == "waits until shop_db, which was removed, has left its volume"
    cluster.report(before, TaskState.SHUTDOWN)
    assert len(cluster.live("shop_database")) == 1
    cluster.settle()
    assert cluster.running("shop_database")[0].node_id == before.node_id


def test_what_waits_is_looked_at_after_what_it_waits_for() -> None:
    """Also where one decision is about both, in whatever order."""
    cluster = ToyCluster()

    def deploy(version: str) -> None:
        smoke = after("web", mode=ServiceMode.REPLICATED_JOB)
        cluster.deploy(
            ("a", run_of(version), smoke), ("b", a_spec(version), after("web")), ("web", a_spec(version), settings())
        )

    for version in ("v1", "v2"):
        deploy(version)
        while not all(cluster.health(row.name).converged for row in cluster.services()):
            cluster.submit(Wake(services=tuple(row.id for row in cluster.services())))
            cluster.round()
    assert cluster.images("shop_b") == ["v2"]
