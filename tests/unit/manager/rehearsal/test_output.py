"""What a rehearsal's copy prints is for admins."""

import pytest
from msgspec.structs import replace

from stackd.api.control.logs import LOGS, LogsRequest
from stackd.api.control.runs import FOLLOW_RUN, RunRequest
from stackd.base.errors import Refused
from stackd.engine.admit.inputs import ReportRehearsal, ReportTasks, StartRehearsal
from stackd.engine.state.model.data_operations import RehearsalState
from stackd.engine.state.model.manifest import ServiceManifest, StackManifest
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Owner, UserRole
from stackd.engine.state.volumes.stack_data import has_private_output, latest_rehearsal
from tests.support.builders.live_manager import ANN, NODE, a_log_line, first, play
from tests.support.builders.planned_source import PlannedSource, app


async def start_copy(manager):
    """Run a copy of a stack, and return the name of its service."""
    await (await PlannedSource(manager).add()).push({"shop.yaml": app()})
    await manager.writer.execute(StartRehearsal(stack="shop", principal=ANN.principal))
    rehearsal = replace(latest_rehearsal(manager.view), state=RehearsalState.RESTORING)
    web = ServiceManifest(name="web", spec=manager.service().spec, settings=manager.service().settings)
    for copy in (None, StackManifest(name=rehearsal.copy, owner=Owner(), services=(web,))):
        await manager.writer.execute(ReportRehearsal(rehearsal=rehearsal, copy=copy))
    await manager.settle()
    return rehearsal.private_name("web")


def test_the_output_of_a_failed_task_is_stored_only_with_the_rehearsal():
    async def story(manager):
        (task,) = manager.tasks(await start_copy(manager))
        output = {"error": "unhealthy: ROW 1", "failed_check": "ROW 2", "last_lines": ("ROW 3",)}
        failed = replace(manager.view.status_of(task.id), state=TaskState.FAILED, **output)
        await manager.submit(ReportTasks(node_id=NODE, statuses=(failed,)))
        assert latest_rehearsal(manager.view).output[1:] == ("unhealthy: ROW 1", "ROW 2", "ROW 3")
        assert "ROW" not in repr((manager.view.status_of(task.id), list(manager.view.events_after(0))))

    play(story)


def test_only_admins_read_the_logs_under_any_name():
    async def story(manager):
        (task,) = manager.tasks(name := await start_copy(manager))
        manager.logs.lines[task.id] = [a_log_line(1, b"ROW")]
        names = (name, task.id, manager.service(name).stack)
        calls = [(LOGS, LogsRequest(name=one)) for one in names]
        for method, request in (*calls, (FOLLOW_RUN, RunRequest(name=name))):
            with pytest.raises(Refused, match="only an admin"):
                await first(manager.handlers[method](request, replace(ANN, role=UserRole.DEPLOYER)), 1)
        assert "ROW" in repr(await first(manager.handlers[LOGS](LogsRequest(name=name), ANN), 1))

    play(story)


def test_a_stack_with_the_name_of_a_copy_shows_only_its_own_logs():
    async def story(manager):
        assert has_private_output(manager.view, "rehearsal-studio")
        await (await PlannedSource(manager).add()).push({"rehearsal-studio.yaml": app()})
        (task,) = manager.tasks("rehearsal-studio_web")
        manager.logs.lines[task.id] = [a_log_line(1, b"ROW"), a_log_line(manager.view.now, b"OWN")]
        lines = manager.handlers[LOGS](LogsRequest(name=task.id), replace(ANN, role=UserRole.VIEWER))
        text = repr(await first(lines, 9))
        assert ("OWN" in text, "ROW" in text) == (True, False)

    play(story)
