"""Fixtures for the Docker executor. All tests share one private dockerd, and each has its own executor and containers."""

from __future__ import annotations

import asyncio
import contextlib
import shutil
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path

import pytest

from stackd.agent.executor.base import Controller, TaskContext
from stackd.agent.executor.docker import DockerExecutor
from stackd.agent.executor.docker.network.overlay import ContainerNetworks
from stackd.agent.executor.docker.secret_files import memory_directory
from stackd.net.ports.relay_client import RelayManager
from tests.support.builders.docker import IMAGE
from tests.support.hosts.dockerd import PrivateDockerd, private_dockerd
from tests.support.images.rootfs import busybox_archive

SECONDS = 30.0
"""Timeout for one step of a test. Steps take tenths of a second on an idle machine."""


@pytest.fixture(scope="session")
def dockerd() -> Iterator[PrivateDockerd]:
    with private_dockerd() as engine:
        engine.import_image(IMAGE, busybox_archive())
        yield engine


class DockerHarness:
    """Creates executors on one dockerd and one state directory, like successive runs of a daemon."""

    def __init__(self, dockerd: PrivateDockerd, state_dir: Path) -> None:
        self.dockerd = dockerd
        self.state_dir = state_dir

    @contextlib.asynccontextmanager
    async def executor(self) -> AsyncIterator[DockerExecutor]:
        executor = DockerExecutor(self.dockerd.url, self.state_dir)
        try:
            await asyncio.wait_for(executor.start(), SECONDS)
            yield executor
        finally:
            await executor.close()

    @contextlib.asynccontextmanager
    async def task(self, context: TaskContext) -> AsyncIterator[Controller]:
        """Yield a controller for the task, on a new executor."""
        async with self.executor() as executor:
            yield executor.controller(context)

    def containers(self) -> list[str]:
        return self.dockerd.docker(
            "ps", "--all", "--quiet", "--no-trunc", "--filter", f"label=stackd.data={self.data_id}"
        ).split()

    @property
    def data_id(self) -> str:
        return (self.state_dir / "id").read_text().strip()

    @property
    def memory(self) -> Path:
        path = memory_directory(self.data_id)
        assert path is not None
        return path


@pytest.fixture
def bench(dockerd: PrivateDockerd, tmp_path: Path) -> Iterator[DockerHarness]:
    bench = DockerHarness(dockerd, tmp_path / "docker")
    try:
        yield bench
    finally:
        dockerd.remove_containers(bench.containers)
        shutil.rmtree(bench.memory, ignore_errors=True)
        RelayManager(tmp_path / "docker/relays").reopen()  # stops the unused relays
        asyncio.run(_without_networks(tmp_path / "docker"))


async def _without_networks(state_dir: Path) -> None:
    """Remove leftover network state, as a restarted daemon does when it finds no containers."""
    networks = ContainerNetworks(state_dir.resolve())
    await networks.open()
    for task_id in networks.tasks():
        await networks.leave(task_id)
    networks.close()


@pytest.fixture
def run() -> Callable[..., None]:
    """Return a function that runs an async scenario with a timeout."""

    def runner(scenario: Callable[[], object]) -> None:
        async def bounded() -> None:
            async with asyncio.timeout(2 * SECONDS):
                await scenario()  # type: ignore[misc]

        asyncio.run(bounded())

    return runner
