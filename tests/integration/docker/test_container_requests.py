"""Container requests (archive, top, stats) sent through a task's controller."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

import pytest

from tests.support.builders.docker import a_context
from tests.support.contracts.task_access_contract import check_container_api

if TYPE_CHECKING:
    from tests.integration.docker.conftest import DockerHarness

pytestmark = [pytest.mark.needs("root", "docker")]


def test_docker_controller_serves_archive_top_and_stats_requests(bench: DockerHarness, run: Callable[..., None]) -> None:
    async def scenario() -> None:
        async with bench.task(a_context()) as task:
            await task.prepare()
            await task.start()
            await check_container_api(task)
            await task.remove()

    run(scenario)
