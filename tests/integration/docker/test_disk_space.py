"""Log limits and the collection of unused images on a real Docker Engine."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from stackd.agent.executor.docker.executor import DockerExecutor
from tests.integration.docker.conftest import DockerHarness
from tests.integration.docker.pull_support import Registry
from tests.support.builders.docker import a_context
from tests.support.hosts.dockerd import private_dockerd
from tests.support.images.rootfs import busybox_archive

pytestmark = [pytest.mark.needs("root", "docker")]
Run = Callable[..., None]


@pytest.fixture
def registry(bench: DockerHarness) -> Iterator[Registry]:
    registry = Registry()
    yield registry
    registry.close()
    if bench.containers():
        bench.dockerd.docker("rm", "--force", *bench.containers())
    if images := set(bench.dockerd.docker("images", "--quiet", f"{registry.address}/shop").split()):
        bench.dockerd.docker("rmi", "--force", *images)


async def use_once(executor: DockerExecutor, image: str) -> None:
    task = executor.controller(a_context(image=image))
    await task.prepare()
    assert (await executor.images.collector.collect(0)).names == (), "a container uses the image"
    await task.remove()


@pytest.mark.parametrize("is_pinned", [False, True])
def test_pulled_image_is_removed_once_nothing_needs_it(
    bench: DockerHarness, registry: Registry, run: Run, is_pinned: bool
) -> None:
    name = f"{registry.address}/shop@{registry.digest}" if is_pinned else f"{registry.address}/shop:1"
    before = set(bench.dockerd.docker("images", "--quiet").split())

    async def scenario() -> None:
        async with bench.executor() as executor:
            await use_once(executor, name.replace("@", ":1@"))
        async with bench.executor() as restarted:
            collector = restarted.images.collector
            assert (await collector.collect(3600)).names == ()
            collector.retained = {name}
            assert (await collector.collect(0)).names == ()
            collector.retained = set()
            assert (await collector.collect(0)).names == (name,)

    run(scenario)
    assert set(bench.dockerd.docker("images", "--quiet").split()) == before


@pytest.mark.parametrize("case", ["pulled by a user", "tagged by a user", "gone from the registry"])
def test_image_stays_unless_stackd_added_it_and_can_pull_it_again(
    bench: DockerHarness, registry: Registry, run: Run, case: str
) -> None:
    name = f"{registry.address}/shop:1"

    async def scenario() -> None:
        if case == "pulled by a user":
            bench.dockerd.docker("pull", name)
        async with bench.executor() as executor:
            task = executor.controller(a_context(image=name, pull_policy="always"))
            await task.prepare()
            await task.remove()
            if case == "tagged by a user":
                bench.dockerd.docker("tag", name, "mine:1")
            elif case == "gone from the registry":
                registry.delete_manifests()
            assert (await executor.images.collector.collect(0)).names == ()

    run(scenario)
    assert bench.dockerd.docker("images", "--quiet", name)


def test_last_copy_goes_for_space_once_the_leader_has_said_that_nothing_needs_it(
    bench: DockerHarness, registry: Registry, run: Run
) -> None:
    name = f"{registry.address}/shop:1"

    async def scenario() -> None:
        async with bench.executor() as executor:
            await use_once(executor, name)
            registry.delete_manifests()
            for retained, removed in ((None, ()), ({name}, ()), (set(), (name,))):
                executor.images.collector.retained = retained
                assert (await executor.images.collector.collect(0, last_copies=True)).names == removed

    run(scenario)


def log_config_of_a_task(bench: DockerHarness, run: Run) -> object:
    async def scenario() -> None:
        async with bench.task(a_context()) as task:
            await task.prepare()

    run(scenario)
    assert "stackd-log-probe" not in bench.dockerd.docker("ps", "--all")
    return bench.dockerd.inspect(bench.containers()[0])["HostConfig"]["LogConfig"]


def test_container_log_is_limited_by_default(bench: DockerHarness, run: Run) -> None:
    assert log_config_of_a_task(bench, run) == {"Type": "json-file", "Config": {"max-size": "10m", "max-file": "3"}}


@pytest.mark.long
def test_log_limit_of_the_engine_is_kept(tmp_path: Path, run: Run) -> None:
    with private_dockerd() as engine:
        engine.import_image(a_context().spec.container.image, busybox_archive())
        engine.stop()
        engine.settings["log-opts"] = {"max-size": "1g"}
        engine.start()
        assert log_config_of_a_task(DockerHarness(engine, tmp_path), run) == {"Type": "json-file", "Config": {"max-size": "1g"}}
