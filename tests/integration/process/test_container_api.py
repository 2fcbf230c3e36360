"""Tests of the Docker container API (archive, top, stats, kill and exec) on a running process task."""

from __future__ import annotations

from pathlib import Path

import pytest

from stackd.agent.executor.exec import ExecCommand
from stackd.api.agent.task_request import read_request
from tests.support.contracts.task_access_contract import check_container_api, read_response
from tests.support.hosts.process_host import ProcessHarness, drive, sh

pytestmark = pytest.mark.needs("root", "net")


def test_task_run_without_docker_supports_the_docker_container_api(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        await check_container_api(await bench.running(sh("sleep 1000000 & wait")))

    drive(tmp_path, script)


def test_exec_command_is_killed_when_its_task_exits(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        task = await bench.running(sh("sleep 1000000 & wait"))
        beside = await task.run(ExecCommand(argv=("sleep", "1000")))
        assert (await read_response(await task.handle_request(read_request("POST kill?signal=KILL"))))[0].status == 204
        assert [piece async for piece in beside.output()] == []
        assert await beside.ended() == 137
        await beside.close()

    drive(tmp_path, script)
