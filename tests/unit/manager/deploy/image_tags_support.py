"""Helpers that `test_image_tags.py` shares with other tests."""

from __future__ import annotations

from stackd.spec.stack import CONTAINER, ContainerSpec, ServiceSpec, StackSpec, TaskSpec


def a_service(name: str = "web", image: str = "nginx:1", **container: object) -> ServiceSpec:
    return ServiceSpec(name=name, task=TaskSpec(container=ContainerSpec(image=image, **container), executor=CONTAINER))  # type: ignore[arg-type]


def shop(*services: ServiceSpec) -> StackSpec:
    return StackSpec(name="shop", services=services or (a_service(),))
