"""Tests of one-off commands: their spec, their place, their start and their removal."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from stackd.base.time import HOUR, MINUTE
from stackd.engine.admit.commands.services import one_offs
from stackd.engine.admit.inputs import (
    ReleaseOneOff,
    RemoveObject,
    RemoveService,
    RemoveStack,
    RestartVolumeUsers,
    ScaleService,
)
from stackd.engine.slots.slots import spec_of
from stackd.engine.state.model import Source
from stackd.engine.state.model.runs import RunResult
from stackd.engine.state.releases.base_version import base_version
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import SourceKind
from stackd.manager.control.log_targets import present_target
from stackd.manager.jobs.results import Outcome, outcome_of
from stackd.spec.stack import CONTAINER, ExternalKind, Mount, MountType, NetworkAttachment, NetworkSpec, Port, TaskSpec
from stackd.spec.stack.canary import CanarySettings
from tests.support.builders.engine import ENDING, TEST_USER, ToyCluster, a_spec, on, settings
from tests.support.builders.jobs import code_of
from tests.unit.engine.jobs.one_offs_support import NAME, start, with_service


def with_mount(kind: MountType, source: str) -> TaskSpec:
    spec = a_spec()
    return replace(spec, container=replace(spec.container, mounts=(Mount(type=kind, source=source, target="/data"),)))


def outcome(cluster: ToyCluster, name: str = NAME) -> Outcome | None:
    return outcome_of(cluster.view, cluster.service(name).id, 1)


def test_one_off_command_runs_the_services_image_without_its_ports_and_routes() -> None:
    labels = (("team", "a"), ("traefik.http.routers.r.rule", "Host(`a.test`)"))
    cluster = with_service(a_spec(ports=(Port(target=80, published=8080),)), labels=labels)
    start(cluster, env=("A=1",))
    job = cluster.service(NAME)
    spec = spec_of(cluster.view, job.spec)
    assert (spec.container.command, spec.container.env, spec.ports, spec.executor) == (("sh",), ("A=1",), (), CONTAINER)
    assert job.settings.labels == (("team", "a"),)


@pytest.mark.parametrize(
    "spec",
    [
        with_mount(MountType.VOLUME, "data"),
        with_mount(MountType.VOLUME, "{{.Service.Name}}"),
        with_mount(MountType.BIND, "/srv"),
    ],
)
def test_one_off_command_runs_on_the_node_that_has_the_services_volume(spec: TaskSpec) -> None:
    cluster = with_service(spec, nodes=3)
    start(cluster)
    assert cluster.tasks(NAME)[0].node_id == cluster.tasks()[0].node_id
    assert {holder.service for copy in cluster.view.volumes.values() for holder in copy.holders} <= {"shop_web"}


def test_service_is_scheduled_on_the_node_where_a_one_off_command_first_wrote_to_its_volume() -> None:
    cluster = with_service(with_mount(MountType.VOLUME, "data"), replicas=0, nodes=3)
    start(cluster)
    cluster.until(lambda: bool(cluster.running(NAME)))
    cluster.submit(ScaleService(name="shop_web", replicas=1, principal=TEST_USER))
    assert cluster.tasks()[0].node_id == cluster.tasks(NAME)[0].node_id


def test_restoring_its_volume_stops_a_one_off_command_instead_of_rerunning_it() -> None:
    cluster = with_service(with_mount(MountType.VOLUME, "data"))
    start(cluster)
    cluster.until(lambda: bool(cluster.running(NAME)))
    cluster.submit(RestartVolumeUsers(name="data", node=cluster.tasks()[0].node_id, reason="restored", principal=TEST_USER))
    cluster.until(lambda: outcome(cluster) is not None)
    assert (outcome(cluster).error, len(cluster.tasks(NAME))) == ("restored", 1)


def test_attached_one_off_command_waits_for_its_client_to_start_it_and_ends_on_a_leader_change() -> None:
    cluster = with_service()
    start(cluster, attached=True)
    cluster.rounds(10)
    assert [cluster.state(task) for task in cluster.tasks(NAME)] == [TaskState.READY]
    cluster.submit(ReleaseOneOff(service=cluster.service(NAME).id))
    start(cluster, "detached")
    cluster.until(lambda: bool(cluster.running(NAME)))
    cluster.new_leader()
    cluster.until(lambda: outcome(cluster) is not None)
    assert cluster.service(NAME).runs.last.result is RunResult.STOPPED
    cluster.until(lambda: bool(cluster.running("detached")))


def test_one_off_command_survives_deployments_but_not_the_removal_of_its_stack() -> None:
    cluster = with_service()
    start(cluster)
    cluster.run(a_spec("v2"))
    cluster.settle()
    assert cluster.images(NAME) == ["v1"]
    cluster.submit(RemoveStack(name="shop", principal=TEST_USER))
    cluster.until(lambda: not cluster.services())


def test_one_off_command_is_removed_an_hour_after_it_ends() -> None:
    cluster = with_service(a_spec(ENDING), replicas=0)
    start(cluster)
    cluster.until(lambda: outcome(cluster) == Outcome(0))
    cluster.round(HOUR - MINUTE)
    assert cluster.service(NAME)
    cluster.round(MINUTE)
    cluster.until(lambda: len(cluster.services()) == 1, limit=3)


def test_one_off_command_that_no_node_can_run_fails_with_the_reason() -> None:
    cluster = with_service(a_spec(placement=on("node.labels.disk == tape")), replicas=0)
    start(cluster)
    cluster.round(MINUTE)
    assert outcome(cluster).exit_code == 125
    assert "constraints" in outcome(cluster).error


def test_finished_one_off_commands_are_removed_to_make_room_for_new_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(one_offs, "PER_STACK_MAX", 1)
    cluster = with_service(a_spec(ENDING), replicas=0)
    start(cluster)
    assert code_of(start(cluster, "second")) == "run.too_many"
    cluster.until(lambda: outcome(cluster) is not None)
    assert code_of(start(cluster, "second")) == ""
    assert cluster.view.service_named(NAME) is None


@pytest.mark.parametrize(
    ("fields", "code"),
    [
        ({"command": ()}, "exec.command"),
        ({"command": ("a\0",)}, "spec.value.form"),
        ({"env": ("=1",)}, "spec.pair.bad"),
        ({"timeout_ns": -1}, "spec.value.range"),
        ({"service": "web"}, "service.unknown"),
    ],
)
def test_invalid_one_off_command_is_refused(fields: dict[str, Any], code: str) -> None:
    assert code_of(start(with_service(), **fields)) == code


def test_one_off_command_cannot_be_scaled() -> None:
    cluster = with_service()
    start(cluster)
    assert code_of(cluster.submit(ScaleService(name=NAME, replicas=2, principal=TEST_USER))) == "run.not_job"


def test_one_off_command_keeps_its_network_in_use_only_while_it_runs() -> None:
    objects = {"networks": (NetworkSpec(name="back"),)}
    cluster = with_service()
    cluster.run(a_spec(networks=(NetworkAttachment(network="back"),)), settings(0), objects=objects)
    start(cluster)
    cluster.until(lambda: bool(cluster.running(NAME)))
    cluster.run(a_spec(), settings(0), objects=objects)
    removal = RemoveObject(kind=ExternalKind.NETWORK, name="back", principal=TEST_USER)
    assert code_of(cluster.submit(removal)) == "object.in_use"
    cluster.report(cluster.running(NAME)[0], TaskState.COMPLETE)
    assert code_of(cluster.submit(removal)) == ""
    assert outcome(cluster) == Outcome(0)


def test_one_off_command_can_be_removed_from_a_stack_that_is_synced_from_git() -> None:
    cluster = with_service()
    cluster.put(Source(name="ops", kind=SourceKind.GIT, location="/repo"))
    cluster.run(a_spec(), source="ops", adopt=True)
    start(cluster)
    assert code_of(cluster.submit(RemoveService(name="shop_web", principal=TEST_USER))) == "deploy.owned"
    assert code_of(cluster.submit(RemoveService(name=NAME, principal=TEST_USER))) == ""


def test_one_off_command_does_not_invalidate_a_deployment_plan() -> None:
    cluster = with_service()
    planned = base_version(cluster.view)
    start(cluster)
    assert base_version(cluster.view) == planned


def test_one_off_command_uses_the_spec_of_the_regular_replicas_during_a_canary() -> None:
    cluster = with_service()
    cluster.run(a_spec("v2"), settings(canary=CanarySettings()))
    start(cluster)
    cluster.until(lambda: bool(cluster.running(NAME)))
    assert cluster.images(NAME) == ["v1"]


def test_log_of_a_one_off_command_is_found_by_its_name_and_by_its_stack() -> None:
    cluster = with_service(replicas=0)
    start(cluster)
    for name in (NAME, "shop"):
        assert present_target(cluster.view, name).tasks(cluster.view) == cluster.tasks(NAME) != []
