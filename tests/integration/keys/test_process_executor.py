"""Checks that each setting in tests/support/contracts/key_table.py takes effect on the process executor or is rejected with its
error code.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from stackd.agent.executor.process.plan.build import make_plan
from stackd.agent.executor.process.prepare import TaskAllocation
from stackd.agent.executor.templates import expand_templates
from tests.support.contracts.key_runner import a_task_of, fault_of, fields, groups, outputs, refused, shared_directory, value_at
from tests.support.contracts.key_table import Key, Limit, Planned, Probe, keys
from tests.support.hosts.process_host import ProcessHarness, drive

pytestmark = pytest.mark.needs("root", "net")


@pytest.fixture
def table(tmp_path: Path) -> Iterator[tuple[Key, ...]]:
    with shared_directory(tmp_path / "shared") as place:
        yield keys(place)


def test_process_executor_applies_or_rejects_every_documented_stack_file_setting(
    tmp_path: Path, table: tuple[Key, ...]
) -> None:
    inside = tmp_path / "state/volumes/shop_plain/_data/inside"
    inside.mkdir(parents=True)
    (inside / "mark").touch()
    wrong: list[str] = []

    async def check_group(bench: ProcessHarness, together: list[Key]) -> None:
        context = a_task_of(together, "process")
        task = await bench.running(context)
        probe_outputs = await outputs(task, len(together))
        node = bench.executor._host.describe()
        place = TaskAllocation(
            Path("/t"),
            "/",
            Path("/v"),
            Path("/h"),
            isolated=True,
            address="10.213.0.2",
            gateway="10.213.0.1",
            publishing=bench.executor._host.network().publishing,
        )
        plan = fields(make_plan(expand_templates(context, node), node, place))
        group = await asyncio.to_thread(Path(f"/proc/{await task.pid()}/cgroup").read_text)
        for key, output in zip(together, probe_outputs, strict=True):
            match key.process:
                case Probe(output=expected):
                    seen: object = output
                case Planned(name=name, value=expected):
                    seen = value_at(plan, name)
                case Limit():
                    seen, expected = limit_of(group, key.process)
                case _:
                    continue
            if seen != expected:
                wrong.append(f"{key.field}: {seen!r}, not {expected!r}")
        await task.stop()  # the next group has the same address

    async def script(bench: ProcessHarness) -> None:
        for together in groups(table, "process").values():
            await check_group(bench, together)
        for key in refused(table, "process"):
            code = await fault_of(bench.controller(a_task_of([key], "process")))
            if code != key.process.code:  # type: ignore[union-attr]
                wrong.append(f"{key.field}: {code!r}, not {key.process}")

    drive(tmp_path / "state", script)
    assert wrong == []


def limit_of(group: str, limit: Limit) -> tuple[str, str]:
    """Return the actual and the expected value of a limit in a task's cgroup."""
    for line in group.splitlines():
        _, controllers, path = line.split(":", 2)
        root, file, value = "/sys/fs/cgroup", limit.file_v2, limit.value_v2
        if controllers:
            root, file, value = f"{root}/{controllers}", limit.file, limit.value
        if os.path.exists(f"{root}{path}/{file}") and "stackd-" in path:
            return Path(f"{root}{path}/{file}").read_text().strip(), value
    return "no control group", limit.value
