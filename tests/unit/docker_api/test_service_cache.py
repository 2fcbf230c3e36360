"""Tests that the cached service list always reflects the current state."""

from __future__ import annotations

import json
from typing import Any

import msgspec

from stackd.docker_api.request import DockerApiRequest
from stackd.docker_api.service_cache import ServiceListCache
from stackd.docker_api.services import service_body
from stackd.engine.admit.inputs import ScaleService
from stackd.spec.stack import ContainerSpec, NetworkAttachment, NetworkSpec, ServiceSettings, ServiceSpec, StackSpec, TaskSpec
from tests.support.builders.live_manager import ANN, LiveManager, play


def a_stack(image: str) -> StackSpec:
    task = TaskSpec(container=ContainerSpec(image=image, env=("KEY=secret",)), networks=(NetworkAttachment(network="shop_in"),))
    names = ("web", "api")
    services = tuple(ServiceSpec(name=name, task=task, settings=ServiceSettings(replicas=2)) for name in names)
    return StackSpec(name="shop", services=services, networks=(NetworkSpec(name="shop_in"),))


def test_cached_service_list_matches_the_individually_rendered_services() -> None:
    questions = [{}, {"status": "1"}, {"insertDefaults": "true", "status": "true"}, {"filters": '{"name":["shop_web"]}'}]

    async def story(manager: LiveManager) -> None:
        listed = ServiceListCache()

        def check() -> list[Any]:
            view = manager.view
            for query in questions * 2:
                for sees in (True, False):
                    asked = DockerApiRequest(path=("services",), query=query, sees_values=sees)
                    told = json.loads(msgspec.json.encode(listed.render(view, asked)))
                    wanted = [service_body(view, view.services[one["ID"]], asked) for one in told]
                    assert told == json.loads(msgspec.json.encode(wanted))
                    assert len(told) == (1 if "filters" in query else len(view.services))
            return told

        for image in ("a:1", "a:2"):
            await manager.apply(a_stack(image))
            check()
            await manager.settle()
            check()
        await manager.submit(ScaleService(name="shop_web", replicas=5, principal=ANN.principal))
        (web,) = check()
        assert web["Spec"]["Mode"]["Replicated"]["Replicas"] == 5

    play(story)
