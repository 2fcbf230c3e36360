"""The simulator's executor keeps containers as the real ones do."""

from __future__ import annotations

import random

from stackd.agent.executor.base import Controller, Executor
from tests.support.contracts.same_container_contract import SameContainerCase, check_same_container
from tests.support.hosts.process_host import a_task
from tests.support.simulator.executor import FakeExecutor
from tests.support.simulator.host import FakeHost
from tests.support.simulator.loop import VirtualClock, run


def test_simulated_container_passes_from_task_to_task_and_leaves_nothing() -> None:
    host = FakeHost("one", random.Random(1))
    host.keeps_containers = True

    async def restart_daemon() -> Executor:
        return FakeExecutor(host, VirtualClock())

    async def append(task: Controller, path: str, word: str) -> str:
        pid = await task.pid()
        (container,) = (container for container in host.containers.values() if container.pid == pid)
        container.files[path] = f"{container.files.get(path, '')} {word}".strip()
        return container.files[path]

    run(check_same_container(SameContainerCase(a_task("serve"), ("/orders",), restart_daemon, append)))
    assert not host.kept
