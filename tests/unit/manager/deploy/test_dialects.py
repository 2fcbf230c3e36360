"""Which services get Compose's life cycle, and what the engine does with it."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from stackd.engine.admit.inputs import ReportTasks, UpdateNode
from stackd.engine.slots.health import service_health
from stackd.engine.state.model import SpecRow
from stackd.engine.state.model.manifest import ServiceManifest
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Availability
from stackd.manager.deploy.compose_keys import _Decider
from stackd.spec.stack.digest import spec_digest
from tests.support.builders.engine import TEST_USER, ToyCluster
from tests.support.builders.spec import load, service_file

IMPLIED, COMPOSE = "x-stackd: {env_file: compose}", "x-stackd: {dialect: compose}"


def deploy(cluster: ToyCluster, top: str, settings: str = "user: '1'"):
    """Deploy one service as the manager decides, and return its task spec."""
    (service,) = load(service_file(settings, top), name="shop").spec.services
    row = SpecRow(digest=spec_digest(service.task), spec=service.task)
    decider = _Decider(cluster.view, [row])
    manifest, _ = decider.decide("shop", service, ServiceManifest(name="web", spec=row.digest, settings=service.settings))
    cluster.run(task := replace(decider.specs[manifest.spec].spec, networks=()), manifest.settings)
    cluster.until(lambda: cluster.health("shop_web").health != "progressing")
    return task


def report(cluster: ToyCluster, **fields) -> None:
    (task,) = cluster.running()
    cluster.submit(ReportTasks(node_id=task.node_id, statuses=(replace(cluster.view.status_of(task.id), **fields),)))


@pytest.mark.parametrize(
    ("files", "lifecycle", "restart"),
    [
        ([IMPLIED], "recovering", "on-failure"),
        ([IMPLIED, IMPLIED], "recovering", "on-failure"),
        (["", IMPLIED], "", "any"),
        (["", COMPOSE], "compose", "none"),
        (["x-stackd: {env_file: compose, dialect: swarm}"], "", "any"),
    ],
)
def test_deployed_service_keeps_its_recovery_until_its_file_names_the_dialect(files, lifecycle, restart) -> None:
    cluster = ToyCluster(2)
    *_, task = (deploy(cluster, top, f"user: '{number}'") for number, top in enumerate(files))
    assert (task.lifecycle, task.restart.condition) == (lifecycle, restart)


def test_task_without_restart_leaves_a_drained_node_but_is_not_restarted_after_a_crash() -> None:
    deploy(cluster := ToyCluster(2), COMPOSE)
    (first,) = cluster.running()
    cluster.submit(UpdateNode(id=first.node_id, availability=Availability.DRAIN, principal=TEST_USER))
    cluster.settle()
    assert cluster.running()[0].node_id != first.node_id
    report(cluster, state=TaskState.FAILED, exit_code=1)
    assert "failed and is not restarted" in cluster.health("shop_web").message


def test_service_is_not_called_healthy_while_an_unhealthy_task_is_left_running() -> None:
    deploy(cluster := ToyCluster(2), COMPOSE)
    for check, health in (("exit code 1", "degraded"), ("", "healthy")):
        report(cluster, failed_check=check)
        assert service_health(cluster.view, cluster.service()).health == health


@pytest.mark.parametrize(("top", "warnings"), [("", 1), ("x-stackd: {dialect: swarm}", 0), (COMPOSE, 0), (IMPLIED, 0)])
def test_file_that_relies_on_compose_gets_one_warning_until_it_chooses(top: str, warnings: int) -> None:
    assert len(load(service_file("volumes: [/one, /two]\ndeploy: {replicas: 2}", top), name="shop").warnings) == warnings


def test_only_short_binds_that_are_no_sockets_are_created() -> None:
    volumes = "volumes: ['/srv/a:/a1:roz', {type: bind, source: /srv/b, target: /b1}, '/run/c.sock:/c1']"
    mounts = load(service_file(volumes, COMPOSE), name="shop").spec.services[0].task.container.mounts
    assert [(one.create_host_path, one.relabel) for one in mounts] == [(True, "z"), (False, ""), (False, "")]
