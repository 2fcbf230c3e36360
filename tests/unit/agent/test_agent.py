"""A complete agent on a fake host, with a scripted manager, in virtual time."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Awaitable, Callable

import msgspec
import pytest

from stackd.agent.networking import NodeNetworking
from stackd.agent.session.handler import ROUTING_SECONDS
from stackd.agent.tasks.state_store import StoredTask
from stackd.api.agent.logs import LOG_WINDOW, LogBlock, LogChunk, LogRequest
from stackd.api.agent.messages import Goodbye, Heartbeat
from stackd.api.rpc.stream import StreamClosed
from stackd.base.ids import TaskId
from stackd.base.time import Duration, Instant, seconds
from stackd.engine.state.task_state import TaskState
from tests.support.builders.agent import (
    NODE,
    ScriptedManager,
    a_host,
    a_spec,
    an_agent,
    an_assignment,
    assignments,
    desiring,
    until,
)
from tests.support.simulator.host import FakeHost
from tests.support.simulator.loop import VirtualClock, run

T1 = TaskId("t1")


def scenario(main: Callable[[FakeHost, ScriptedManager], Awaitable[None]]) -> None:
    async def whole() -> None:
        await main(a_host(), ScriptedManager())

    run(whole())


async def listening(group: asyncio.TaskGroup, manager: ScriptedManager) -> asyncio.Task[None]:
    async def listen() -> None:
        try:
            await manager.listen()
        except StreamClosed:
            pass

    return group.create_task(listen())


def test_agent_runs_an_assigned_task_and_reports_its_states() -> None:
    async def main(host: FakeHost, manager: ScriptedManager) -> None:
        async with an_agent(host, manager), asyncio.TaskGroup() as group:
            await manager.accept(an_assignment(), specs=[a_spec()])
            listener = await listening(group, manager)
            await until(lambda: bool(manager.reports) and manager.last().state == TaskState.RUNNING)
            assert manager.hellos[0].node_id == NODE
            assert manager.hellos[0].description.executors == ("fake",)
            assert manager.states() == sorted(manager.states())
            listener.cancel()

    scenario(main)


def test_agent_reconnects_after_unexpected_connection_errors_without_affecting_tasks() -> None:
    class Treacherous(ScriptedManager):
        """A manager whose first connection raises an unexpected exception, and whose second raises one on close."""

        def __init__(self) -> None:
            super().__init__()
            self.tries = 0

        async def connect(self) -> object:
            self.tries += 1
            if self.tries == 1:
                raise RuntimeError("a library's defect")
            stream = await super().connect()
            if self.tries == 2:

                async def close() -> None:
                    raise RuntimeError("another one")

                stream.close = close
            return stream

    async def whole() -> None:
        host, manager = a_host(), Treacherous()
        async with an_agent(host, manager):
            await manager.accept(an_assignment(), specs=[a_spec()])
            await until(lambda: host.starts.total() == 1)
            await manager.hang_up()
            await manager.accept(an_assignment(state=TaskState.RUNNING), specs=[a_spec()])
            assert (manager.tries, host.starts.total()) == (3, 1)

    run(whole())


@pytest.mark.parametrize("is_listed", [True, False], ids=["shut down", "forgotten"])
@pytest.mark.parametrize(("routing_seconds", "stop_seconds"), [(3, 3), (1000, ROUTING_SECONDS)], ids=["slow", "hung"])
def test_returning_agent_applies_its_routing_before_it_stops_a_replaced_task(
    monkeypatch: pytest.MonkeyPatch, is_listed: bool, routing_seconds: float, stop_seconds: float
) -> None:
    monkeypatch.setattr(NodeNetworking, "wait_applied", lambda _self: asyncio.sleep(routing_seconds))

    async def main(host: FakeHost, manager: ScriptedManager) -> None:
        async with an_agent(host, manager) as agent:
            await manager.accept(an_assignment(), specs=[a_spec()])
            await asyncio.sleep(1)
            ((runner, _),) = agent.local_tasks()
            assert runner.is_started  # a session that stops nothing doesn't wait
            await manager.hang_up()
            replaced = [desiring(an_assignment(state=TaskState.RUNNING), TaskState.SHUTDOWN)] if is_listed else []
            await manager.accept(*replaced, specs=[a_spec()])
            await asyncio.sleep(stop_seconds - 0.1)
            assert runner.assignment.desired is TaskState.RUNNING
            await asyncio.sleep(0.2)
            assert runner.assignment.desired > TaskState.COMPLETE

    scenario(main)


def test_restarted_agent_reports_missed_exits_and_starts_no_task_twice() -> None:
    async def main(host: FakeHost, manager: ScriptedManager) -> None:
        crashing = a_spec("img:exits-7-after-30s")
        tasks = [an_assignment("t1"), an_assignment("t2", spec=crashing)]
        async with an_agent(host, manager), asyncio.TaskGroup() as group:
            await manager.accept(*tasks, specs=[a_spec(), crashing])
            listener = await listening(group, manager)
            await until(lambda: host.starts.total() == 2)
            await asyncio.sleep(1)
            listener.cancel()
        await asyncio.sleep(60)
        manager.reports.clear()
        async with an_agent(host, manager), asyncio.TaskGroup() as group:
            known = [an_assignment("t1", state=TaskState.RUNNING), an_assignment("t2", spec=crashing, state=TaskState.RUNNING)]
            await manager.accept(*known, specs=[a_spec(), crashing])
            listener = await listening(group, manager)
            await until(lambda: bool(manager.states("t2")))
            assert manager.last("t2").state == TaskState.FAILED
            assert manager.last("t2").exit_code == 7
            await asyncio.sleep(60)
            listener.cancel()
        assert host.starts == {"t1": 1, "t2": 1}

    scenario(main)


def test_agent_adopts_its_tasks_without_a_manager() -> None:
    async def main(host: FakeHost, manager: ScriptedManager) -> None:
        spec = a_spec("img:exits-3-after-30s")
        async with an_agent(host, manager), asyncio.TaskGroup() as group:
            await manager.accept(an_assignment(spec=spec), specs=[spec])
            listener = await listening(group, manager)
            await until(lambda: host.starts.total() == 1)
            await asyncio.sleep(1)
            listener.cancel()
        manager.reachable = False
        async with an_agent(host, manager):
            await until(lambda: host.states.load()[0].status.state == TaskState.FAILED)

    scenario(main)


@pytest.mark.parametrize("turns", range(8))
def test_agent_stops_when_cancelled_just_as_its_manager_disconnects(turns: int) -> None:
    async def main(host: FakeHost, manager: ScriptedManager) -> None:
        async with asyncio.timeout(120), an_agent(host, manager):
            await manager.accept(an_assignment(), specs=[a_spec()])
            await asyncio.sleep(1)
            await manager.hang_up()
            for _ in range(turns):
                await asyncio.sleep(0)

    scenario(main)


def test_agent_keeps_tasks_running_and_resends_statuses_after_a_lost_connection() -> None:
    async def main(host: FakeHost, manager: ScriptedManager) -> None:
        async with an_agent(host, manager), asyncio.TaskGroup() as group:
            await manager.accept(an_assignment(), specs=[a_spec()])
            await listening(group, manager)
            await until(lambda: bool(manager.reports) and manager.last().state == TaskState.RUNNING)
            manager.reachable = False
            await manager.hang_up()
            await asyncio.sleep(600)
            manager.reachable = True
            status = manager.last()
            manager.reports.clear()
            await manager.accept(desiring(an_assignment(), TaskState.RUNNING), specs=[a_spec()])
            listener = await listening(group, manager)
            await until(lambda: bool(manager.reports))
            assert manager.last() == status, "the missed status is resent unchanged"
            listener.cancel()
        assert host.starts[T1] == 1

    scenario(main)


def test_agent_does_not_resend_statuses_that_the_manager_already_has() -> None:
    async def main(host: FakeHost, manager: ScriptedManager) -> None:
        async with an_agent(host, manager), asyncio.TaskGroup() as group:
            await manager.accept(an_assignment(), specs=[a_spec()])
            await listening(group, manager)
            await until(lambda: bool(manager.reports) and manager.last().state == TaskState.RUNNING)
            known = manager.last()
            await manager.hang_up()
            manager.reports.clear()
            again = an_assignment()
            await manager.accept(type(again)(**{**_fields(again), "status": known}), specs=[a_spec()])
            listener = await listening(group, manager)
            await asyncio.sleep(60)
            assert manager.reports == []
            listener.cancel()

    scenario(main)


def _fields(record: object) -> dict[str, object]:
    return {name: getattr(record, name) for name in record.__struct_fields__}  # type: ignore[attr-defined]


def test_agent_removes_a_task_that_is_missing_from_a_complete_assignment_set() -> None:
    async def main(host: FakeHost, manager: ScriptedManager) -> None:
        async with an_agent(host, manager), asyncio.TaskGroup() as group:
            await manager.accept(an_assignment("t1"), an_assignment("t2"), specs=[a_spec()])
            await listening(group, manager)
            await until(lambda: host.starts.total() == 2)
            await manager.hang_up()
            await manager.accept(an_assignment("t2"), specs=[a_spec()])
            listener = await listening(group, manager)
            await until(lambda: list(host.containers) == ["t2"])
            await until(lambda: len(host.states.load()) == 1)
            listener.cancel()

    scenario(main)


def test_agent_removes_unassigned_leftover_containers() -> None:
    async def main(host: FakeHost, manager: ScriptedManager) -> None:
        host.create(TaskId("left-over"))
        async with an_agent(host, manager), asyncio.TaskGroup() as group:
            await asyncio.sleep(5)
            assert "left-over" in host.containers, "nothing is removed before the first assignments"
            await manager.accept(an_assignment(), specs=[a_spec()])
            listener = await listening(group, manager)
            await until(lambda: "left-over" not in host.containers and T1 in host.containers)
            listener.cancel()

    scenario(main)


def test_gap_in_assignment_sequence_numbers_restarts_the_session() -> None:
    async def main(host: FakeHost, manager: ScriptedManager) -> None:
        async with an_agent(host, manager), asyncio.TaskGroup() as group:
            await manager.accept()
            await manager.send(assignments(3, an_assignment(), specs=[a_spec()], complete=False))
            await manager.accept(an_assignment(), specs=[a_spec()])
            listener = await listening(group, manager)
            await until(lambda: host.starts.total() == 1)
            listener.cancel()

    scenario(main)


def test_task_starts_when_its_secret_arrives_and_the_secret_is_never_saved() -> None:
    async def main(host: FakeHost, manager: ScriptedManager) -> None:
        spec = a_spec(secrets=[b"key"])
        async with an_agent(host, manager), asyncio.TaskGroup() as group:
            await manager.accept(an_assignment(spec=spec), specs=[spec])
            listener = await listening(group, manager)
            await until(lambda: bool(manager.reports) and "1 configs or secrets" in manager.last().message)
            await manager.send(assignments(2, files=[b"key"], complete=False))
            await until(lambda: host.starts.total() == 1)
            listener.cancel()
        assert b"key" not in repr(host.states.load()).encode()

    scenario(main)


def test_agent_sends_heartbeats_and_includes_the_description_when_it_changes() -> None:
    async def main(host: FakeHost, manager: ScriptedManager) -> None:
        async with an_agent(host, manager), asyncio.TaskGroup() as group:
            await manager.accept()
            listener = await listening(group, manager)
            await asyncio.sleep(16)
            assert [msgspec.structs.replace(beat, at=Instant(0)) for beat in manager.others] == [
                Heartbeat(number=number) for number in (2, 3, 4)
            ]
            host.description = msgspec.structs.replace(host.description, hostname="renamed")
            await asyncio.sleep(30)
            described = [beat.description for beat in manager.others if beat.description]
            assert [one.hostname for one in described] == ["renamed"]
            listener.cancel()

    scenario(main)


def test_agent_describes_the_node_once_docker_becomes_available() -> None:
    async def main(host: FakeHost, manager: ScriptedManager) -> None:
        host.engine_up = False
        async with an_agent(host, manager), asyncio.TaskGroup() as group:
            await manager.accept()
            listener = await listening(group, manager)
            assert manager.hellos[0].description.executors == ()
            host.engine_up = True
            await until(lambda: any(beat.description for beat in manager.others), seconds=6)
            listener.cancel()

    scenario(main)


def test_agent_reconnects_after_the_manager_sends_goodbye() -> None:
    async def main(host: FakeHost, manager: ScriptedManager) -> None:
        async with an_agent(host, manager):
            await manager.accept()
            await manager.send(Goodbye(reason="the manager is stopping"))
            await manager.accept()
            assert len(manager.hellos) == 2

    scenario(main)


def test_agent_retries_connecting_forever_with_bounded_backoff() -> None:
    async def main(host: FakeHost, manager: ScriptedManager) -> None:
        manager.reachable = False
        attempts: list[float] = []
        connect = manager.connect

        async def counted() -> object:
            attempts.append(asyncio.get_running_loop().time())
            return await connect()

        manager.connect = counted  # type: ignore[method-assign]
        async with an_agent(host, manager):
            await asyncio.sleep(120)
        pauses = [later - earlier for earlier, later in itertools.pairwise(attempts)]
        assert 0.05 <= pauses[0] <= 0.1
        assert all(4.0 <= pause <= 8.0 for pause in pauses[-5:])

    scenario(main)


def test_log_stream_respects_its_flow_control_window_and_can_be_cancelled() -> None:
    def lines_sent(manager: ScriptedManager, request: int) -> int:
        return sum(len(block.lines) for block in manager.others if isinstance(block, LogBlock) and block.request == request)

    async def main(host: FakeHost, manager: ScriptedManager) -> None:
        async with an_agent(host, manager), asyncio.TaskGroup() as group:
            await manager.accept(an_assignment(), specs=[a_spec()])
            listener = await listening(group, manager)
            await until(lambda: host.starts.total() == 1)
            host.containers[T1].lines = [(Instant(n + 1), b"line") for n in range(2 * LOG_WINDOW)]
            await manager.send(LogRequest(request=4, task_id=T1, follow=True))
            await asyncio.sleep(1)
            assert lines_sent(manager, 4) == LOG_WINDOW
            await manager.send(LogRequest(request=4, task_id=T1, more=10))
            await asyncio.sleep(1)
            assert lines_sent(manager, 4) == LOG_WINDOW + 10
            await manager.send(LogRequest(request=4, task_id=T1, cancel=True))
            await manager.send(LogRequest(request=5, task_id=T1, tail=2))
            await asyncio.sleep(1)
            assert (lines_sent(manager, 4), lines_sent(manager, 5)) == (LOG_WINDOW + 10, 2)
            assert manager.others[-1] == LogChunk(request=5)
            listener.cancel()

    scenario(main)


def test_log_stream_sends_batches_as_the_manager_asks_for_them() -> None:
    async def main(host: FakeHost, manager: ScriptedManager) -> None:
        async with an_agent(host, manager), asyncio.TaskGroup() as group:
            await manager.accept(an_assignment(), specs=[a_spec()])
            listener = await listening(group, manager)
            await until(lambda: host.starts.total() == 1)
            host.containers[T1].lines = [(Instant(n + 1), b"line") for n in range(LOG_WINDOW + 100)]
            await manager.send(LogRequest(request=4, task_id=T1))
            await asyncio.sleep(1)
            assert [len(block.lines) for block in manager.others] == [LOG_WINDOW]
            await manager.send(LogRequest(request=4, task_id=T1, more=LOG_WINDOW))
            await asyncio.sleep(1)
            assert [len(block.lines) for block in manager.others[:2]] == [LOG_WINDOW, 100]
            assert manager.others[2] == LogChunk(request=4)
            listener.cancel()

    scenario(main)


def test_log_stream_of_an_unknown_task_ends_with_an_error() -> None:
    async def main(host: FakeHost, manager: ScriptedManager) -> None:
        async with an_agent(host, manager), asyncio.TaskGroup() as group:
            await manager.accept()
            listener = await listening(group, manager)
            await manager.send(LogRequest(request=1, task_id=TaskId("nobody")))
            await until(lambda: bool(manager.others))
            assert "not on this node" in manager.others[0].error
            listener.cancel()

    scenario(main)


def test_partitioned_node_stops_tasks_with_the_fence_option_when_its_heartbeat_lease_expires() -> None:
    async def main(host: FakeHost, manager: ScriptedManager) -> None:
        fenced = msgspec.structs.replace(a_spec(), fence=True)
        tasks = [an_assignment("t1", spec=fenced), an_assignment("t2")]
        async with an_agent(host, manager), asyncio.TaskGroup() as group:
            await manager.accept(*tasks, specs=[fenced, a_spec()])
            listener = await listening(group, manager)
            await until(lambda: manager.states("t1")[-1:] == manager.states("t2")[-1:] == [TaskState.RUNNING])
            await asyncio.sleep(60)
            assert manager.last("t1").state == TaskState.RUNNING, "a manager that answers renews the lease"
            manager.reachable = False
            listener.cancel()
            await manager.hang_up()
            since = asyncio.get_running_loop().time()
            await until(lambda: host.states.load()[0].status.state == TaskState.FAILED)
            assert asyncio.get_running_loop().time() - since < 15
            await asyncio.sleep(60)
            kept = {task.assignment.id: task.status for task in host.states.load()}
            assert "fenced" in kept[T1].error
            assert kept[TaskId("t2")].state == TaskState.RUNNING

    scenario(main)


def test_lease_expires_if_a_connected_manager_does_not_acknowledge_heartbeats() -> None:
    async def main(host: FakeHost, manager: ScriptedManager) -> None:
        fenced = msgspec.structs.replace(a_spec(), fence=True)
        async with an_agent(host, manager), asyncio.TaskGroup() as group:
            await manager.accept(an_assignment(spec=fenced), specs=[fenced])
            manager.renews = False
            listener = await listening(group, manager)
            await until(lambda: [task.status.state for task in host.states.load()] == [TaskState.FAILED], 16)
            assert "fenced" in host.states.load()[0].status.error
            listener.cancel()

    scenario(main)


FENCED = msgspec.structs.replace(a_spec(), fence=True)


async def run_fenced(host: FakeHost, manager: ScriptedManager) -> None:
    """Run a fenced task, then kill the agent and make the manager unreachable."""
    async with an_agent(host, manager), asyncio.TaskGroup() as group:
        await manager.accept(an_assignment(spec=FENCED), specs=[FENCED])
        listener = await listening(group, manager)
        await until(lambda: TaskState.RUNNING in manager.states())
        await asyncio.sleep(60)
        manager.reachable = False
        listener.cancel()


def states(host: FakeHost) -> list[TaskState]:
    return [task.status.state for task in host.states.load()]


def test_agent_restart_during_a_partition_does_not_postpone_stopping_tasks_with_the_fence_option() -> None:
    async def main(host: FakeHost, manager: ScriptedManager) -> None:
        await run_fenced(host, manager)
        await asyncio.sleep(16)
        async with an_agent(host, manager):
            await until(lambda: states(host) == [TaskState.FAILED], 2)
            assert "fenced" in host.states.load()[0].status.error

    scenario(main)


def test_tasks_with_the_fence_option_survive_an_agent_restart_until_the_heartbeat_lease_expires() -> None:
    async def main(host: FakeHost, manager: ScriptedManager) -> None:
        await run_fenced(host, manager)
        await asyncio.sleep(3)
        async with an_agent(host, manager):
            await asyncio.sleep(5)
            assert states(host) == [TaskState.RUNNING]
            await until(lambda: states(host) == [TaskState.FAILED], 10)

    scenario(main)


def test_agent_reports_a_docker_outage_or_full_disk_within_seconds() -> None:
    async def main(host: FakeHost, manager: ScriptedManager) -> None:
        def reported() -> tuple[str, bool]:
            beats = [message for message in manager.others if isinstance(message, Heartbeat)]
            trouble = beats[-1].trouble if beats else None
            return (trouble.reason, trouble.lasting) if trouble is not None else ("", False)

        async with an_agent(host, manager), asyncio.TaskGroup() as group:
            await manager.accept()
            assert manager.hellos[-1].trouble is None
            listener = await listening(group, manager)
            host.engine_up = False
            await until(lambda: reported() == ("no answer from its engine", False), 4)
            await until(lambda: reported() == ("no answer from its engine", True), 15)
            host.engine_up = True
            await until(lambda: reported() == ("", False), 12)
            host.states.full = True
            await until(lambda: "data directory" in reported()[0], 4)
            listener.cancel()

    scenario(main)


def test_heartbeat_lease_that_could_not_be_saved_is_expired_after_an_agent_restart() -> None:
    async def main(host: FakeHost, manager: ScriptedManager) -> None:
        async with an_agent(host, manager), asyncio.TaskGroup() as group:
            await manager.accept(an_assignment(spec=FENCED), specs=[FENCED])
            listener = await listening(group, manager)
            await until(lambda: TaskState.RUNNING in manager.states())
            host.states.full = True
            await asyncio.sleep(60)
            assert states(host) == [TaskState.RUNNING]
            host.states.full = manager.reachable = False
            listener.cancel()
        async with an_agent(host, manager):
            await until(lambda: states(host) == [TaskState.FAILED], 2)

    scenario(main)


def test_task_with_the_fence_option_does_not_start_after_a_reboot_until_a_manager_responds() -> None:
    async def main(host: FakeHost, manager: ScriptedManager) -> None:
        await run_fenced(host, manager)
        prepared = an_assignment("t2", spec=FENCED, state=TaskState.READY)
        host.states.save(StoredTask(assignment=prepared, spec=FENCED, status=prepared.status))
        host.reboot()
        clock = VirtualClock()
        clock.boots += 1
        async with an_agent(host, manager, clock) as agent, asyncio.TaskGroup() as group:
            await until(lambda: "waiting tasks: 1 (the first needs a lease)" in agent.message)
            await asyncio.sleep(60)
            assert host.starts == {T1: 1}
            manager.reachable = True
            await manager.accept(prepared, specs=[FENCED])
            listener = await listening(group, manager)
            await until(lambda: manager.states("t2")[-1:] == [TaskState.RUNNING])
            listener.cancel()

    scenario(main)


def test_task_with_the_fence_option_is_stopped_if_a_suspend_outlasts_the_heartbeat_lease() -> None:
    class SleepyClock(VirtualClock):
        slept_seconds = 0.0

        def elapsed(self) -> Duration:
            return Duration(super().elapsed() + seconds(self.slept_seconds))

    async def main(host: FakeHost, manager: ScriptedManager) -> None:
        clock = SleepyClock()
        async with an_agent(host, manager, clock), asyncio.TaskGroup() as group:
            await manager.accept(an_assignment(spec=FENCED), specs=[FENCED])
            listener = await listening(group, manager)
            await until(lambda: TaskState.RUNNING in manager.states())
            listener.cancel()
            clock.slept_seconds = 3600.0
            await until(lambda: states(host) == [TaskState.FAILED], 2)

    scenario(main)


def test_agent_reconnects_if_the_manager_goes_silent_on_an_open_connection() -> None:
    async def main(host: FakeHost, manager: ScriptedManager) -> None:
        async with an_agent(host, manager), asyncio.TaskGroup() as group:
            await manager.accept(an_assignment(), specs=[a_spec()])
            manager.renews = False
            listener = await listening(group, manager)
            async with asyncio.timeout(17):
                await manager.accept(an_assignment(), specs=[a_spec()])
            assert len(manager.hellos) == 2
            assert host.starts == {T1: 1}
            listener.cancel()

    scenario(main)


def test_agent_reports_tasks_blocked_on_secrets_after_a_reboot_without_a_manager() -> None:
    async def main(host: FakeHost, manager: ScriptedManager) -> None:
        spec = a_spec(secrets=[b"key"])
        prepared = an_assignment(spec=spec, state=TaskState.READY)
        status = msgspec.structs.replace(prepared.status, state=TaskState.READY)
        host.states.save(StoredTask(assignment=prepared, spec=spec, status=status))
        manager.reachable = False
        async with an_agent(host, manager) as agent:
            await until(lambda: "waiting tasks: 1 (the first needs 1 configs or secrets)" in agent.message)
            assert agent.message.startswith("not connected to a manager: ")
            assert host.starts.total() == 0
            manager.reachable = True
            async with asyncio.TaskGroup() as group:
                await manager.accept(prepared, specs=[spec], files=[b"key"])
                listener = await listening(group, manager)
                await until(lambda: host.starts.total() == 1)
                assert agent.message == ""
                listener.cancel()

    scenario(main)


def test_new_task_waits_for_an_abandoned_task_in_the_same_slot_to_stop() -> None:
    """This happens when a node is removed from the cluster and joins again while its old tasks are still stopping."""
    slow = a_spec("img:stops-in-8s")

    async def main(host: FakeHost, manager: ScriptedManager) -> None:
        async with an_agent(host, manager), asyncio.TaskGroup() as group:
            await manager.accept(an_assignment(spec=slow), specs=[slow])
            listener = await listening(group, manager)
            await until(lambda: bool(manager.reports) and manager.last().state == TaskState.RUNNING)
            await manager.send(assignments(2, an_assignment("t2", spec=slow), removed=["t1"]))
            await until(lambda: manager.states("t2")[-1:] == [TaskState.READY])
            await until(lambda: "previous task in this slot" in manager.last("t2").message)
            assert host.containers[T1].running
            await until(lambda: manager.last("t2").state == TaskState.RUNNING)
            assert T1 not in host.containers
            listener.cancel()

    scenario(main)


@pytest.mark.parametrize("fence", [True, False])
def test_only_a_task_with_the_fence_option_loses_its_longer_grace_period_with_the_lease(fence: bool) -> None:
    async def main(host: FakeHost, manager: ScriptedManager) -> None:
        spec = msgspec.structs.replace(a_spec("worker:works-in-600s"), fence=fence)
        task = an_assignment(spec=spec)
        async with an_agent(host, manager), asyncio.TaskGroup() as group:
            await manager.accept(task, specs=[spec])
            listener = await listening(group, manager)
            await until(lambda: manager.states()[-1:] == [TaskState.RUNNING])
            listener.cancel()
            await manager.hang_up()
            stopping = msgspec.structs.replace(task, desired=TaskState.SHUTDOWN, extended_grace_ns=seconds(900))
            await manager.accept(stopping, specs=[spec])
            listener = await listening(group, manager)
            await asyncio.sleep(60)
            assert host.containers[T1].running
            manager.renews = False
            await asyncio.sleep(17)
            assert host.containers[T1].running != fence
            listener.cancel()

    scenario(main)
