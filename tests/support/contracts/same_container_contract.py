"""Contract test for setting a container aside and taking it over, shared by all executors."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace

import msgspec

from stackd.agent.executor.base import Controller, Executor, TaskContext
from stackd.agent.executor.exec import ExecCommand
from stackd.agent.executor.storage import Layer
from stackd.base.ids import TaskId
from stackd.base.time import Instant
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.task_state import TaskState


async def run_shell(task: Controller, line: str) -> str:
    session = await task.run(ExecCommand(argv=("sh", "-c", line)))
    try:
        return b"".join([data async for _, data in session.output()]).decode().strip()
    finally:
        await session.close()


async def append_by_shell(task: Controller, path: str, word: str) -> str:
    return await run_shell(task, f"printf '{word} ' >> {path}; cat {path}")


@dataclass
class SameContainerCase:
    """A task that runs until it is stopped, and the `paths` of files that belong to its container.

    `append` adds a word to a file of a running task, and returns all its words.
    """

    context: TaskContext
    paths: tuple[str, ...]
    restart_daemon: Callable[[], Awaitable[Executor]]
    append: Callable[[Controller, str, str], Awaitable[str]] = append_by_shell


def successor_of(context: TaskContext, number: int) -> TaskContext:
    task_id = TaskId(f"{number}{context.id[1:-1]}{number}")
    return replace(context, assignment=msgspec.structs.replace(context.assignment, id=task_id))


async def find_layer(executor: Executor, context: TaskContext) -> Layer | None:
    assert executor.storage is not None
    return await executor.storage.find_layer(context.spec, TaskStatus(id=context.id, state=TaskState.FAILED, at=Instant(1)))


async def check_same_container(case: SameContainerCase) -> None:
    """Pass one container along three tasks, with a new daemon after each step, and remove everything."""

    async def keep_log() -> None:
        """Keep nothing."""

    async def run(task: Controller, word: str, expected: str) -> None:
        await task.start()
        for path in case.paths:
            assert await case.append(task, path, word) == expected, path
        await task.stop()

    executor = await case.restart_daemon()
    task = executor.controller(case.context)
    await task.prepare()
    await run(task, "first", "first")
    found = await find_layer(executor, case.context)
    assert found is not None
    assert executor.storage is not None
    layer = await executor.storage.set_aside(found, "layer-0123456789")

    executor = await case.restart_daemon()
    assert executor.storage is not None
    assert await executor.storage.set_aside(found, "layer-0123456789") == layer
    executor.storage.restore_kept([layer])
    await executor.storage.remove_layer(case.context.id, keep_log)
    await executor.controller(case.context).remove()

    second = successor_of(case.context, 2)
    for word, expected in (("second", "first second"), ("again", "first second again")):  # without a leader, the ID stays
        assert await executor.controller(second).take_over(layer) == ""
        executor = await case.restart_daemon()
        assert executor.storage is not None
        executor.storage.restore_kept([layer])
        task = executor.controller(second)
        adopted = await task.adopt()
        assert adopted is None or (not adopted.running and adopted.exit is None)
        await task.prepare()
        assert await task.take_over(layer) == ""
        await run(task, word, expected)
        await executor.storage.remove_layer(second.id, keep_log)
        await task.remove()

    unstarted = executor.controller(successor_of(case.context, 3))
    assert await unstarted.take_over(layer) == ""
    await unstarted.prepare()
    assert await unstarted.stop() is None
    await unstarted.remove()

    task = executor.controller(successor_of(case.context, 4))
    await task.prepare()
    await run(task, "new", "new")
    await task.remove()

    assert executor.storage is not None
    await executor.storage.remove_kept(layer)
    await executor.storage.remove_kept(layer)
    late = executor.controller(successor_of(case.context, 5))
    assert await late.take_over(layer) == "it no longer exists"
    await late.remove()
    left = await executor.known_tasks()
    assert left == (), left
