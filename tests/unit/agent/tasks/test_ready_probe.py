"""A task that fails its declared request gets no traffic while its release is rolled back."""

import asyncio
from types import SimpleNamespace

import pytest

from stackd.agent.executor.base import TaskHandle
from stackd.agent.tasks.ready_probe import STOP_ORDER_SECONDS, ReadyProbe
from stackd.engine.state.values.ready_checks import ReadyAnswer, ReadyRequest
from tests.support.simulator.loop import run


@pytest.mark.parametrize(("status", "delay"), [(500, STOP_ORDER_SECONDS), (200, 0)])
def test_task_whose_request_is_withdrawn_waits_for_the_order_to_stop_only_if_it_fails(monkeypatch, status, delay):
    async def never_answers(*_):
        await asyncio.Event().wait()

    async def story():
        request = ReadyRequest(path="/", port=8000, host="web", is_required=True, withholds_traffic=True)
        progress = SimpleNamespace(id="task", answer=ReadyAnswer(path="/", status=500), serves_early=False)
        task = SimpleNamespace(assignment=SimpleNamespace(ready=request), status=progress)
        probe = ReadyProbe(task, None, None)
        waiting = asyncio.create_task(probe.until_passing(TaskHandle(pid=1)))
        await asyncio.sleep(1)
        began = asyncio.get_running_loop().time()
        progress.answer = ReadyAnswer(path="/", status=status)
        task.assignment.ready = None
        probe.follow_assignment()
        assert await waiting
        return asyncio.get_running_loop().time() - began

    monkeypatch.setattr(ReadyProbe, "_ask", never_answers)
    assert run(story()) == pytest.approx(delay, abs=0.01)
