"""Tests of standalone services, which have their stack's name and can later be managed by a stack file."""

from __future__ import annotations

import pytest

from stackd.api.control.service import APPLY, INSPECT, ApplyRequest, NameRequest
from stackd.base.errors import Refused
from stackd.base.levels import FEATURE_LEVEL
from stackd.engine.admit.inputs import RaiseLevel
from stackd.spec.stack import ContainerSpec, Dependency, ServiceSettings, ServiceSpec, StackSpec, TaskSpec
from tests.support.builders.live_manager import ANN, LiveManager, play


def a_stack(image: str = "a:1", *more: ServiceSpec) -> StackSpec:
    web = ServiceSpec(name="web", task=TaskSpec(container=ContainerSpec(image=image)))
    return StackSpec(name="web", services=(web, *more))


def alone(stack: StackSpec) -> ApplyRequest:
    return ApplyRequest(stacks=(stack,), files=("web.yaml",), alone=True)


def test_standalone_service_is_unchanged_by_an_equivalent_stack_file_and_can_be_extended() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
        made = await manager.calls.call(APPLY, alone(a_stack()), ANN)
        assert made.services == ("web",)
        await manager.settle()
        before = manager.service("web")
        again = await manager.apply(a_stack())
        assert (again.changed, again.services, manager.service("web")) == (False, ("web",), before)
        other = ServiceSpec(
            name="db",
            task=TaskSpec(container=ContainerSpec(image="b:1")),
            settings=ServiceSettings(depends_on=(Dependency(service="web"),)),
        )
        await manager.apply(a_stack("a:2", other))
        await manager.settle()
        assert sorted(service.name for service in manager.view.services.values()) == ["web", "web_db"]
        assert manager.service("web").id == before.id
        detail = await manager.calls.call(INSPECT, NameRequest(name="web_web"), ANN)
        assert (detail.service.name, detail.service.image) == ("web", "a:2")

    play(story)


def test_standalone_service_cannot_take_an_existing_stacks_name() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
        await manager.apply(a_stack())
        with pytest.raises(Refused, match='stack "web" already exists'):
            await manager.calls.call(APPLY, alone(a_stack("a:2")), ANN)
        assert manager.service("web_web").name == "web_web"

    play(story)
