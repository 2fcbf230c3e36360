"""Tests of the startup order that `depends_on` imposes on the services of a stack."""

from __future__ import annotations

import msgspec
import pytest

from stackd.base.time import SECOND, Duration
from stackd.engine.admit.inputs import ForceUpdate, FullPass, Rejected, RemoveService, ReportTasks, ScaleService, UpdateNode
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Availability
from stackd.spec.stack import (
    ContainerSpec,
    Dependency,
    DependencyCondition,
    Healthcheck,
    RestartPolicy,
    ServiceMode,
    ServiceSettings,
    TaskSpec,
    UpdateConfig,
)
from tests.support.builders.engine import BAD, ENDING, TEST_USER, ToyCluster, a_spec, settings

STARTED, HEALTHY, COMPLETED = DependencyCondition

MONITORED = UpdateConfig(monitor_ns=Duration(5 * SECOND))


def needing(*names: str, condition: DependencyCondition = STARTED, replicas: int = 1, required: bool = True) -> ServiceSettings:
    needs = tuple(Dependency(service=name, condition=condition, required=required) for name in names)
    return settings(replicas, depends_on=needs)


def deploy(cluster: ToyCluster, db: TaskSpec, wanted: ServiceSettings, dependent: ServiceSettings) -> None:
    cluster.deploy(("db", db, wanted), ("web", a_spec(), dependent))


def test_service_has_no_tasks_until_its_dependency_runs() -> None:
    cluster = ToyCluster()
    deploy(cluster, a_spec(), settings(2), needing("db", replicas=3))
    assert cluster.tasks("shop_web") == []
    assert cluster.health("shop_web") == ("progressing", False, "waits until shop_db runs (0 of 1)")
    cluster.until(lambda: bool(cluster.running("shop_db")))
    assert len(cluster.live("shop_web")) == 3
    cluster.settle()


def test_dependent_tasks_are_created_in_the_raft_entry_that_marks_the_dependency_running() -> None:
    cluster = ToyCluster()
    deploy(cluster, a_spec(), settings(1), needing("db"))
    cluster.rounds(2)
    (db,) = cluster.tasks("shop_db")
    before = cluster.entries
    cluster.report(db, TaskState.RUNNING)
    assert cluster.entries == before + 1
    assert len(cluster.live("shop_web")) == 1


def test_healthy_condition_requires_all_tasks_to_pass_the_monitor_period() -> None:
    cluster = ToyCluster()
    deploy(cluster, a_spec(), settings(2, update=MONITORED), needing("db", condition=HEALTHY))
    cluster.until(lambda: len(cluster.running("shop_db")) == 2)
    since = cluster.now
    assert cluster.tasks("shop_web") == []
    assert cluster.health("shop_web").message == "waits until shop_db is healthy (0 of 2)"
    cluster.until(lambda: bool(cluster.tasks("shop_web")))
    assert cluster.now - since >= 5 * SECOND


def test_deployment_does_not_converge_while_a_service_waits_for_a_dependency() -> None:
    """This holds even if all other services have converged and the waiting service has no tasks yet."""
    cluster = ToyCluster()
    deploy(cluster, a_spec(), settings(2, update=MONITORED), needing("db", condition=HEALTHY))
    cluster.until(lambda: len(cluster.running("shop_db")) == 2)
    cluster.rounds(5)
    assert cluster.tasks("shop_web") == []
    assert "revision.converged" not in cluster.event_kinds()
    cluster.until(lambda: "revision.converged" in cluster.event_kinds())
    assert len(cluster.running("shop_web")) == 1


def test_running_task_with_a_health_check_satisfies_the_healthy_condition() -> None:
    cluster = ToyCluster()
    checked = TaskSpec(
        container=ContainerSpec(image="v1", healthcheck=Healthcheck(test=("CMD", "true"))), restart=RestartPolicy(delay_ns=0)
    )
    deploy(cluster, checked, settings(1, update=MONITORED), needing("db", condition=HEALTHY))
    cluster.until(lambda: bool(cluster.running("shop_db")))
    assert len(cluster.live("shop_web")) == 1


@pytest.mark.parametrize("mode", [ServiceMode.REPLICATED_JOB, ServiceMode.GLOBAL_JOB])
def test_completed_condition_waits_for_all_runs_of_a_job(mode: ServiceMode) -> None:
    cluster = ToyCluster(nodes=2)
    deploy(cluster, a_spec("v1"), settings(2, mode=mode), needing("db", condition=COMPLETED))
    cluster.until(lambda: len(cluster.running("shop_db")) == 2)
    first, second = cluster.running("shop_db")
    cluster.report(first, TaskState.COMPLETE)
    assert cluster.tasks("shop_web") == []
    cluster.report(second, TaskState.COMPLETE)
    assert len(cluster.live("shop_web")) == 1


def test_failed_job_blocks_the_service_that_depends_on_it_and_fails_the_deployment() -> None:
    cluster = ToyCluster()
    gives_up = a_spec(BAD, restart=RestartPolicy(delay_ns=0, max_attempts=1))
    deploy(cluster, gives_up, settings(1, mode=ServiceMode.REPLICATED_JOB), needing("db", condition=COMPLETED))
    cluster.rounds(20)
    assert cluster.tasks("shop_web") == []
    (revision,) = cluster.view.revisions.values()
    assert revision.state == "failed"


def test_each_job_iteration_waits_for_its_dependencies() -> None:
    """Completed runs of the previous iteration do not count as the start of the new one."""
    cluster = ToyCluster()
    job = msgspec.structs.replace(needing("db"), mode=ServiceMode.REPLICATED_JOB)
    cluster.deploy(("db", a_spec(), settings(1)), ("job", a_spec(ENDING), job))
    cluster.settle()
    cluster.broken.add("v1")
    cluster.report(cluster.running("shop_db")[0], TaskState.FAILED, error="gone")
    cluster.submit(ForceUpdate(name="shop_job", principal=TEST_USER))
    cluster.rounds(5)
    assert {task.iteration for task in cluster.tasks("shop_job")} == {1}
    cluster.broken.clear()
    cluster.settle()
    assert {task.iteration for task in cluster.tasks("shop_job")} == {1, 2}


def test_running_service_is_unaffected_when_its_dependency_stops() -> None:
    cluster = ToyCluster()
    deploy(cluster, a_spec(), settings(1), needing("db"))
    cluster.settle()
    kept = [task.id for task in cluster.running("shop_web")]
    cluster.submit(ScaleService(name="shop_db", replicas=0, principal=TEST_USER))
    cluster.settle()
    web = cluster.running("shop_web")[0]
    cluster.report(web, TaskState.FAILED, error="gone")
    cluster.settle()
    assert cluster.running("shop_web")
    assert kept[0] not in {task.id for task in cluster.running("shop_web")}


def test_service_scaled_up_from_zero_waits_for_its_dependencies_again() -> None:
    cluster = ToyCluster()
    deploy(cluster, a_spec(), settings(1), needing("db"))
    cluster.settle()
    cluster.submit(ScaleService(name="shop_web", replicas=0, principal=TEST_USER))
    cluster.settle()
    cluster.broken.add("v1")
    cluster.report(cluster.running("shop_db")[0], TaskState.FAILED, error="gone")
    cluster.submit(ScaleService(name="shop_web", replicas=1, principal=TEST_USER))
    cluster.rounds(5)
    assert cluster.live("shop_web") == []
    cluster.broken.clear()
    cluster.settle()


def test_dependency_chain_starts_in_order() -> None:
    cluster = ToyCluster()
    cluster.deploy(
        ("a", a_spec(ENDING), settings(1, mode=ServiceMode.REPLICATED_JOB, depends_on=(Dependency(service="b"),))),
        ("b", a_spec(), settings(1)),
        ("c", a_spec(), needing("a", condition=COMPLETED)),
    )
    seen: list[str] = []
    while not all(cluster.health(row.name).converged for row in cluster.services()):
        seen += [name for name in ("shop_a", "shop_b", "shop_c") if cluster.tasks(name) and name not in seen]
        cluster.round()
    assert seen == ["shop_b", "shop_a", "shop_c"]


def test_dependency_wait_survives_a_leader_change() -> None:
    cluster = ToyCluster()
    deploy(cluster, a_spec(), settings(1, update=MONITORED), needing("db", condition=HEALTHY))
    cluster.rounds(8)
    cluster.new_leader()
    cluster.settle()
    assert cluster.running("shop_web")


def test_missing_optional_dependency_does_not_block_a_service() -> None:
    cluster = ToyCluster()
    cluster.deploy(("web", a_spec(), needing("cache", required=False)))
    assert len(cluster.live("shop_web")) == 1


def test_missing_required_dependency_is_rejected() -> None:
    cluster = ToyCluster()
    reply = cluster.deploy(("web", a_spec(), needing("cache")))
    assert isinstance(reply, Rejected)
    assert reply.code == "deploy.depends.missing"


def test_dependency_cycle_is_rejected_and_named_in_the_error() -> None:
    cluster = ToyCluster()
    reply = cluster.deploy(
        ("a", a_spec(), needing("b")),
        ("b", a_spec(), needing("c", "d")),
        ("c", a_spec(), needing("a")),
        ("d", a_spec(), settings()),
    )
    assert isinstance(reply, Rejected)
    assert (reply.code, "a -> b -> c -> a" in reply.message) == ("deploy.depends.cycle", True)
    assert not cluster.view.services


def test_reconciling_a_service_that_waits_for_a_dependency_writes_nothing() -> None:
    cluster = ToyCluster()
    deploy(cluster, a_spec(BAD), settings(1), needing("db"))
    before = cluster.entries
    cluster.submit(FullPass())
    cluster.submit(FullPass())
    assert cluster.entries == before + 1  # the only write sets the node states to unknown


def test_existing_optional_dependency_blocks_a_service_until_it_is_removed() -> None:
    cluster = ToyCluster()
    deploy(cluster, a_spec(BAD), settings(1), needing("db", required=False))
    cluster.rounds(3)
    assert cluster.tasks("shop_web") == []
    cluster.submit(RemoveService(name="shop_db", principal=TEST_USER))
    assert len(cluster.live("shop_web")) == 1


def test_service_may_start_in_the_transaction_that_drains_the_node_of_its_dependency() -> None:
    """The dependency was still running when the dependent was reconciled. `ToyCluster` checks each step."""
    cluster = ToyCluster()
    deploy(cluster, a_spec(), settings(1), needing("db"))
    (db,) = cluster.tasks("shop_db")
    cluster.report(db, TaskState.STARTING)
    runs = TaskStatus(id=db.id, state=TaskState.RUNNING, at=cluster.now)
    cluster.submit(
        ScaleService(name="shop_web", replicas=2, principal=TEST_USER),
        ReportTasks(node_id=db.node_id, statuses=(runs,)),
        UpdateNode(id=db.node_id, availability=Availability.DRAIN, principal=TEST_USER),
    )
    assert len(cluster.live("shop_web")) == 2
    assert cluster.view.tasks.get(db.id) not in cluster.live("shop_db")
