"""Checks that each setting in tests/support/contracts/key_table.py takes effect on the Docker executor or is rejected with its
error code.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from stackd.agent.executor.docker import DockerExecutor
from tests.support.builders.docker import IMAGE
from tests.support.contracts.key_runner import (
    a_task_of,
    effect_of,
    fault_of,
    groups,
    outputs,
    refused,
    shared_directory,
    value_at,
)
from tests.support.contracts.key_table import Effect, Inspect, Key, Network, Probe, keys
from tests.support.hosts.dockerd import PrivateDockerd, private_dockerd
from tests.support.images.rootfs import busybox_archive

pytestmark = pytest.mark.needs("root", "docker")


def is_settled_by_creating(effect: Effect) -> bool:
    """Return True if the effect is visible without starting the container, which some test machines cannot do."""
    return isinstance(effect, Inspect) and effect.path.startswith(("Config.", "HostConfig."))


@pytest.fixture(scope="module")
def dockerd() -> Iterator[PrivateDockerd]:
    with private_dockerd() as engine:
        engine.import_image(IMAGE, busybox_archive())
        yield engine


def test_docker_executor_applies_or_rejects_every_documented_stack_file_setting(
    dockerd: PrivateDockerd, tmp_path: Path
) -> None:
    wrong: list[str] = []
    version = json.loads(dockerd.docker("version", "--format", "{{json .Server}}"))
    major, _, minor = version["ApiVersion"].partition(".")
    api = (int(major), int(minor))

    async def check_group(executor: DockerExecutor, together: list[Key]) -> None:
        task = executor.controller(a_task_of(together, "docker"))
        try:
            handle = await task.prepare()
            probe_outputs = [""] * len(together)
            if not all(is_settled_by_creating(effect_of(key, "docker", api)) for key in together):
                await task.start()
                probe_outputs = await outputs(task, len(together))
            inspected = dockerd.inspect(handle.container_id)
            for key, output in zip(together, probe_outputs, strict=True):
                match effect := effect_of(key, "docker", api):
                    case Probe(output=expected):
                        seen: Any = output
                    case Inspect(path=path, value=expected):
                        seen = value_at(inspected, path)
                    case Network(path=path, value=expected):
                        seen = value_at(network_of(inspected), path)
                    case _:
                        continue
                if seen != expected and not (expected is ... and seen):
                    wrong.append(f"{key.field}: {seen!r}, not {effect}")
        finally:
            await task.remove()

    def network_of(inspected: Any) -> Any:
        (name,) = inspected["NetworkSettings"]["Networks"]
        return json.loads(dockerd.docker("network", "inspect", name))[0]

    async def scenario(table: tuple[Key, ...]) -> None:
        executor = DockerExecutor(dockerd.url, tmp_path / "state")
        await executor.start()
        try:
            for together in groups(table, "docker", api).values():
                await check_group(executor, together)
            for key in refused(table, "docker", api):
                code = await fault_of(executor.controller(a_task_of([key], "docker")))
                if code != effect_of(key, "docker", api).code:
                    wrong.append(f"{key.field}: {code!r}, not {effect_of(key, 'docker', api)}")
        finally:
            await executor.close()

    with shared_directory(tmp_path / "shared") as place:
        asyncio.run(scenario(keys(place, version["Arch"])))
    assert wrong == []
    assert "stackd-" not in dockerd.docker("network", "ls")
