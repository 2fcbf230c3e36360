"""Image pulls from a test registry on localhost."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

import pytest

from stackd.base.errors import Retry, TaskFault
from tests.integration.docker.pull_support import Registry
from tests.support.builders.docker import a_context
from tests.support.hosts.dockerd import USES_CONTAINERD_STORE

if TYPE_CHECKING:
    from tests.integration.docker.conftest import DockerHarness

pytestmark = [pytest.mark.needs("root", "docker")]
Run = Callable[..., None]


@pytest.fixture
def registry() -> Iterator[Registry]:
    registry = Registry()
    try:
        yield registry
    finally:
        registry.close()


def test_concurrent_tasks_share_one_pull_of_a_missing_image(bench: DockerHarness, registry: Registry, run: Run) -> None:
    image = f"{registry.address}/shop:1"

    async def scenario() -> None:
        async with bench.executor() as executor:
            tasks = [executor.controller(a_context(image=image)) for _ in range(4)]
            await asyncio.gather(*(task.prepare() for task in tasks))
            await executor.controller(a_context(image=image)).prepare()
            assert registry.manifests_served == 1
            await tasks[0].start()
            assert await tasks[0].pid() > 0

    run(scenario)


def test_image_that_was_pulled_ahead_is_not_pulled_again(bench: DockerHarness, registry: Registry, run: Run) -> None:
    context = a_context(image=f"{registry.address}/shop:1@{registry.digest}")

    async def scenario() -> None:
        async with bench.executor() as executor:
            await executor.images.prefetch(context.spec.container)
            served = registry.manifests_served
            await executor.images.prefetch(context.spec.container)
            await executor.controller(context).prepare()
            assert registry.manifests_served == served > 0
            with pytest.raises(TaskFault):
                await executor.images.prefetch(a_context(image=f"{registry.address}/shop@sha256:{'0' * 64}").spec.container)

    run(scenario)


def test_task_pulls_its_pinned_digest_or_falls_back_to_the_local_tag(
    bench: DockerHarness, registry: Registry, run: Run
) -> None:
    tag, gone = f"{registry.address}/shop:1", f"sha256:{'0' * 64}"

    async def scenario() -> None:
        async with bench.executor() as executor:
            for wanted in (registry.digest, gone):
                task = executor.controller(a_context(image=f"{tag}@{wanted}", digest=wanted))
                if wanted == gone:
                    await executor.controller(a_context(image=tag)).prepare()
                await task.prepare()
                await task.start()
                assert await task.pid() > 0

    run(scenario)


def test_unknown_image_tag_is_a_permanent_fault_with_the_registrys_message(
    bench: DockerHarness, registry: Registry, run: Run
) -> None:
    async def scenario() -> None:
        async with bench.task(a_context(image=f"{registry.address}/shop:2")) as task:
            with pytest.raises(TaskFault, match="shop:2: not found" if USES_CONTAINERD_STORE else "manifest unknown") as raised:
                await task.prepare()
            assert (raised.value.code, raised.value.retry) == ("agent.docker.image", Retry.NEVER)

    run(scenario)


def test_cancelling_a_tasks_setup_does_not_cancel_its_image_pull(bench: DockerHarness, registry: Registry, run: Run) -> None:
    image = f"{registry.address}/shop:1"

    async def scenario() -> None:
        async with bench.executor() as executor:
            task = executor.controller(a_context(image=image))
            preparing = asyncio.ensure_future(task.prepare())
            await asyncio.sleep(0.02)
            preparing.cancel()
            await asyncio.wait([preparing])
            assert await task.stop() is None
            await task.prepare()
            assert registry.manifests_served == 1

    run(scenario)
