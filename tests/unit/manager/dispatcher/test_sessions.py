"""Tests of dispatcher sessions in virtual time, with the test acting as the agent."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest
from msgspec.structs import replace

from stackd import __version__
from stackd.api.agent.logs import LOG_WINDOW, LogBlock, LogChunk, LogFilter, LogLine, LogRequest
from stackd.api.agent.messages import Goodbye, Heartbeat, TaskReports
from stackd.api.rpc.stream import StreamClosed
from stackd.base.errors import Unavailable
from stackd.base.ids import NodeId, TaskId
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.time import Instant
from stackd.engine.admit.inputs import RegisterNode, Rejected, ReportNode, ReportTasks
from stackd.engine.state.model import Cluster, Node
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import ManagerStatus, NodeDescription, NodeState
from stackd.manager.control.logs import read_task_log
from stackd.raft.consensus import NotLeader
from stackd.spec.stack import Mount, MountType
from tests.support.builders.manager import (
    NODE,
    NOW,
    DispatcherHarness,
    a_hello,
    a_node_status,
    a_secret,
    a_service,
    a_spec,
    a_spec_row,
    a_task,
    a_task_status,
)
from tests.unit.manager.dispatcher.sessions_support import ROWS, AgentEnd, scenario


def states(harness: DispatcherHarness) -> list[NodeState]:
    return [one.state for one in harness.inputs if isinstance(one, ReportNode)]


def test_connecting_agent_is_registered_and_receives_all_its_tasks() -> None:
    async def main(harness: DispatcherHarness, connect: Callable[[], AgentEnd]) -> None:
        complete = await connect().open()
        assert harness.inputs == [RegisterNode(id=NODE, description=NodeDescription(hostname="n1"), version=__version__)]
        assert [task.id for task in complete.tasks] == ["t1"]
        assert complete.tasks[0].name == "shop_web.1.t1"
        assert [content.spec for content in complete.specs] == [a_spec()]

    scenario(main, *ROWS, a_task("elsewhere", node="n2"), a_task("unplaced"))


def test_agent_of_a_rejected_node_is_told_the_reason() -> None:
    async def main(harness: DispatcherHarness, connect: Callable[[], AgentEnd]) -> None:
        harness.reply = Rejected(code="node.unknown", message="no such node")
        agent = connect()
        await agent.stream.send(a_hello())
        assert await agent.next() == Goodbye(reason="no such node")
        with pytest.raises(StreamClosed):
            await agent.next()

    scenario(main)


def test_dispatcher_closes_the_stream_of_an_agent_that_never_identifies_itself() -> None:
    async def main(harness: DispatcherHarness, connect: Callable[[], AgentEnd]) -> None:
        agent = connect()
        await asyncio.sleep(11)
        assert isinstance(await agent.next(), Goodbye)

    scenario(main)


def test_task_changes_are_sent_to_the_agent_but_status_changes_are_not() -> None:
    async def main(harness: DispatcherHarness, connect: Callable[[], AgentEnd]) -> None:
        agent = connect()
        await agent.open()
        harness.write(a_task_status(state=TaskState.RUNNING), a_task("elsewhere", node="n2"))
        await agent.nothing_comes()
        harness.write(a_task(desired=TaskState.SHUTDOWN))
        increment = await agent.next()
        assert (increment.sequence, increment.complete) == (2, False)
        assert [(task.id, task.desired) for task in increment.tasks] == [("t1", TaskState.SHUTDOWN)]
        harness.write(delete=[a_task()])
        increment = await agent.next()
        assert increment.removed == ("t1",)
        assert increment.dropped == (a_spec_row(a_spec()).digest,)

    scenario(main, *ROWS)


def test_assignment_changes_are_batched_for_a_slow_agent() -> None:
    async def main(harness: DispatcherHarness, connect: Callable[[], AgentEnd]) -> None:
        agent = connect()
        await agent.open()
        for number in range(50):
            harness.write(a_task(f"u{number:02}"), a_task_status(f"u{number:02}"))
        assert len((await agent.next()).tasks) == 50

    scenario(main, *ROWS)


def test_secrets_are_sent_once_and_only_to_nodes_with_a_live_task_that_uses_them() -> None:
    spec = a_spec(files=[b"key"])
    secret = a_secret(b"key")

    async def main(harness: DispatcherHarness, connect: Callable[[], AgentEnd]) -> None:
        agent = connect()
        complete = await agent.open()
        assert [(file.data, file.secret) for file in complete.files] == [(b"key", True)]
        assert b"key" not in repr(complete).encode()
        harness.write(a_task("t2", spec=spec), a_task_status("t2"))
        assert (await agent.next()).files == ()
        harness.write(a_task_status("t1", TaskState.FAILED))
        await agent.nothing_comes()
        harness.write(a_task("t2", spec=spec, desired=TaskState.SHUTDOWN))
        assert (await agent.next()).dropped == (secret.digest,)

    scenario(main, a_service(), a_spec_row(spec), secret, a_task(spec=spec), a_task_status())


def test_dispatcher_submits_the_latest_status_of_known_tasks_in_batches() -> None:
    rows = [row for n in range(300) for row in (a_task(f"t{n:03}"), a_task_status(f"t{n:03}"))]

    async def main(harness: DispatcherHarness, connect: Callable[[], AgentEnd]) -> None:
        agent = connect()
        await agent.open()
        ids = [f"t{n:03}" for n in range(300)]
        older = tuple(a_task_status(one, TaskState.READY) for one in ids)
        newer = tuple(a_task_status(one, TaskState.RUNNING) for one in (*ids, "foreign"))
        await agent.stream.send(TaskReports(statuses=older))
        await agent.stream.send(TaskReports(statuses=newer))
        await asyncio.sleep(0.1)
        reports = [one for one in harness.inputs if isinstance(one, ReportTasks)]
        assert all(len(one.statuses) <= 200 for one in reports)
        assert all(one.node_id == NODE for one in reports)
        stored = [harness.store.view.status_of(TaskId(one)).state for one in ids]
        assert stored == [TaskState.RUNNING] * 300
        assert "foreign" not in harness.store.view.statuses

    scenario(main, a_service(), a_spec_row(a_spec()), *rows)


def test_status_reports_are_retried_when_the_manager_is_overloaded() -> None:
    async def main(harness: DispatcherHarness, connect: Callable[[], AgentEnd]) -> None:
        agent = connect()
        await agent.open()
        harness.failure = Unavailable("manager.overloaded", "too much to do")
        await agent.stream.send(TaskReports(statuses=(a_task_status(state=TaskState.RUNNING),)))
        await asyncio.sleep(2)
        harness.failure = None
        await asyncio.sleep(2)
        assert harness.store.view.status_of(TaskId("t1")).state == TaskState.RUNNING

    scenario(main, *ROWS)


def test_agent_session_ends_when_the_manager_loses_leadership() -> None:
    async def main(harness: DispatcherHarness, connect: Callable[[], AgentEnd]) -> None:
        agent = connect()
        await agent.open()
        harness.failure = NotLeader("n2")
        await agent.stream.send(TaskReports(statuses=(a_task_status(state=TaskState.RUNNING),)))
        assert isinstance(await agent.next(), Goodbye)
        await asyncio.sleep(5)
        assert states(harness) == []
        harness.failure = None
        await asyncio.sleep(5)
        assert states(harness) == [NodeState.DISCONNECTED], "the verdict is not lost"

    scenario(main, *ROWS)


def test_node_without_heartbeats_is_marked_down() -> None:
    async def main(harness: DispatcherHarness, connect: Callable[[], AgentEnd]) -> None:
        agent = connect()
        await agent.open()
        await asyncio.sleep(14)
        assert states(harness) == []
        await asyncio.sleep(2)
        assert states(harness) == [NodeState.DOWN]
        assert isinstance(await agent.next(), Goodbye)

    scenario(main)


@pytest.mark.parametrize("pause", ["process", "disk"])
def test_leader_does_not_count_its_own_pause_against_a_node(pause) -> None:
    async def main(harness, connect):
        agent = connect()
        await agent.open()
        if pause == "process":
            asyncio.get_running_loop()._instants.now += 60
        else:
            harness.write_seconds = 60
            await agent.stream.send(Heartbeat(remark="something to store"))
            await asyncio.sleep(15)
            await agent.stream.close()
            harness.write_seconds = 0
            await asyncio.sleep(45)
        await asyncio.sleep(13)
        assert NodeState.DOWN not in states(harness)
        await asyncio.sleep(3)
        assert NodeState.DOWN in states(harness)

    scenario(main)


def test_silent_host_with_data_is_probed_until_it_stops_answering() -> None:
    async def main(harness, connect):
        harness.live_hosts.add("192.0.2.1")
        await asyncio.sleep(50)
        harness.live_hosts.clear()
        await asyncio.sleep(100)
        assert [one.host_answers for one in harness.inputs] == [True, True, False]

    spec, mounts = a_spec(), (Mount(type=MountType.VOLUME, source="data", target="/data"),)
    row = replace(a_spec_row(spec), spec=replace(spec, container=replace(spec.container, mounts=mounts)))
    running, node = replace(a_task_status(), state=TaskState.RUNNING), replace(a_node_status(), address="192.0.2.1")
    scenario(main, *ROWS, row, running, node)


def test_node_that_closes_its_stream_is_marked_disconnected_and_later_down() -> None:
    async def main(harness: DispatcherHarness, connect: Callable[[], AgentEnd]) -> None:
        agent = connect()
        await agent.open()
        await agent.stream.close()
        await asyncio.sleep(1)
        assert states(harness) == [NodeState.DISCONNECTED]
        await asyncio.sleep(15)
        assert states(harness) == [NodeState.DISCONNECTED, NodeState.DOWN]
        await asyncio.sleep(100)
        assert len(states(harness)) == 2

    scenario(main)


def test_grace_period_after_a_broken_connection_counts_from_the_last_message() -> None:
    async def main(harness: DispatcherHarness, connect: Callable[[], AgentEnd]) -> None:
        agent = connect()
        await agent.open()
        await asyncio.sleep(12)
        await agent.stream.close()
        await asyncio.sleep(2)
        assert states(harness) == [NodeState.DISCONNECTED]
        await asyncio.sleep(2)
        assert states(harness) == [NodeState.DISCONNECTED, NodeState.DOWN]

    scenario(main)


def test_node_that_reconnects_within_the_grace_period_is_not_marked_down() -> None:
    async def main(harness: DispatcherHarness, connect: Callable[[], AgentEnd]) -> None:
        agent = connect()
        await agent.open()
        await agent.stream.close()
        await asyncio.sleep(10)
        again = connect()
        await again.open()
        async with asyncio.TaskGroup() as group:
            beating = group.create_task(again.stay_alive())
            await asyncio.sleep(60)
            beating.cancel()
        assert states(harness) == [NodeState.DISCONNECTED]

    scenario(main)


def test_newer_agent_session_replaces_the_older_and_the_node_stays_ready() -> None:
    async def main(harness: DispatcherHarness, connect: Callable[[], AgentEnd]) -> None:
        first, second = connect(), connect()
        await first.open()
        await second.open()
        assert "newer session" in (await first.next()).reason
        await first.stream.close()
        await asyncio.sleep(5)
        assert states(harness) == []
        harness.write(a_task(), a_task_status(), a_spec_row(a_spec()))
        assert [task.id for task in (await second.next()).tasks] == ["t1"]

    scenario(main)


def test_new_leader_gives_known_nodes_twice_the_grace_period() -> None:
    async def main(harness: DispatcherHarness, connect: Callable[[], AgentEnd]) -> None:
        await asyncio.sleep(29)
        assert states(harness) == []
        await asyncio.sleep(2)
        assert [(one.id, one.state) for one in harness.inputs if isinstance(one, ReportNode)] == [("n1", NodeState.DOWN)]

    scenario(main, a_node_status(), a_node_status("n2", NodeState.DOWN))


def test_manager_node_unreachable_in_raft_gets_only_the_normal_grace_period() -> None:
    async def main(harness: DispatcherHarness, connect: Callable[[], AgentEnd]) -> None:
        await asyncio.sleep(5)
        harness.write(replace(a_node_status(), manager=ManagerStatus(address="10.0.0.1:2377", reachable=False)))
        await asyncio.sleep(9)
        assert states(harness) == []
        await asyncio.sleep(2)
        assert states(harness) == [NodeState.DOWN]

    scenario(main, a_node_status())


def test_changed_node_description_in_a_heartbeat_is_registered() -> None:
    async def main(harness: DispatcherHarness, connect: Callable[[], AgentEnd]) -> None:
        agent = connect()
        await agent.open()
        changed = NodeDescription(hostname="renamed")
        await agent.stream.send(Heartbeat(description=changed))
        await asyncio.sleep(0.1)
        assert harness.inputs[-1] == RegisterNode(id=NODE, description=changed, version=__version__)

    scenario(main)


def test_node_is_registered_again_when_the_cluster_record_changes() -> None:
    async def main(harness: DispatcherHarness, connect: Callable[[], AgentEnd]) -> None:
        await connect().open()
        harness.write(Cluster(id="c1", created_at=Instant(0), feature_level=FEATURE_LEVEL))
        await asyncio.sleep(0.1)
        assert [type(one) for one in harness.inputs] == [RegisterNode, RegisterNode]
        assert harness.inputs[0] == harness.inputs[1]

    scenario(main)


def test_stopping_the_dispatcher_sends_goodbye_without_marking_nodes_disconnected() -> None:
    async def main(harness: DispatcherHarness, connect: Callable[[], AgentEnd]) -> None:
        agents = [connect(), connect()]
        await agents[0].open("n1")
        await agents[1].open("n2")
        assert harness.dispatcher is not None
        await harness.dispatcher.stop("the manager is stopping", leader="n3")
        for agent in agents:
            assert await agent.next() == Goodbye(reason="the manager is stopping", leader="n3")
        late = connect()
        await late.stream.send(a_hello())
        assert isinstance(await late.next(), Goodbye)
        await asyncio.sleep(60)
        assert states(harness) == []

    scenario(main)


def test_large_configs_and_secrets_are_split_over_several_assignment_messages() -> None:
    contents = [bytes([n]) * 1_000_000 for n in range(10)]
    spec = a_spec(files=contents)

    async def main(harness: DispatcherHarness, connect: Callable[[], AgentEnd]) -> None:
        agent = connect()
        messages = [await agent.open(), await agent.next(), await agent.next()]
        assert [message.sequence for message in messages] == [1, 2, 3]
        assert sorted(file.data for message in messages for file in message.files) == sorted(contents)
        await agent.nothing_comes()

    blobs = [a_secret(data) for data in contents]
    scenario(main, a_service(), a_spec_row(spec), *blobs, a_task(spec=spec), a_task_status())


async def _read(harness: DispatcherHarness, into: list[LogLine], follow: bool = False, tail: int = -1) -> None:
    assert harness.dispatcher is not None
    async for block in read_task_log(
        harness.store.view, harness.dispatcher.session, a_task(), LogFilter(tail=tail), follow=follow
    ):
        into.extend(block)


IN_BLOCKS = tuple(LogBlock(request=1, lines=(LogLine(at=Instant(1), stream="stdout", line=b"x"),) * 128) for _ in range(4))


def test_agent_may_send_more_log_lines_as_earlier_ones_are_read() -> None:
    async def main(harness: DispatcherHarness, connect: Callable[[], AgentEnd]) -> None:
        agent = connect()
        await agent.open()
        lines: list[LogLine] = []
        async with asyncio.TaskGroup() as group:
            group.create_task(_read(harness, lines, follow=True, tail=5))
            request = await agent.next()
            assert request == LogRequest(request=1, task_id=TaskId("t1"), follow=True, tail=5)
            for message in IN_BLOCKS:
                await agent.stream.send(message)
            grants = [await agent.next(), await agent.next()]
            assert sum(grant.more for grant in grants) == LOG_WINDOW
            await agent.stream.send(LogChunk(request=1))
        assert lines == [LogLine(at=Instant(1), stream="stdout", line=b"x")] * LOG_WINDOW

    scenario(main, *ROWS)


def test_agent_that_exceeds_the_log_flow_control_window_is_disconnected() -> None:
    async def main(harness: DispatcherHarness, connect: Callable[[], AgentEnd]) -> None:
        agent = connect()
        await agent.open()
        reading = asyncio.ensure_future(_read(harness, []))
        await agent.next()
        await agent.stream.send(LogBlock(request=1, lines=IN_BLOCKS[0].lines * 5))
        assert "more log lines than it was granted" in (await agent.next()).reason
        with pytest.raises(Unavailable):
            await reading

    scenario(main, *ROWS)


def test_closing_a_log_reader_cancels_the_stream_on_the_agent() -> None:
    async def main(harness: DispatcherHarness, connect: Callable[[], AgentEnd]) -> None:
        agent = connect()
        await agent.open()
        async with asyncio.TaskGroup() as group:
            reader = group.create_task(_read(harness, []))
            await agent.next()
            reader.cancel()
            assert await agent.next() == LogRequest(request=1, task_id=TaskId("t1"), cancel=True)

    scenario(main, *ROWS)


def test_log_reader_gets_an_error_when_the_agent_disconnects() -> None:
    async def main(harness: DispatcherHarness, connect: Callable[[], AgentEnd]) -> None:
        agent = connect()
        await agent.open()
        reading = asyncio.ensure_future(_read(harness, []))
        await agent.next()
        await agent.stream.close()
        with pytest.raises(Unavailable, match="the connection to the node was lost"):
            await reading

    scenario(main, *ROWS)


def test_logs_of_a_disconnected_node_are_unavailable() -> None:
    async def main(harness: DispatcherHarness, connect: Callable[[], AgentEnd]) -> None:
        with pytest.raises(Unavailable) as caught:
            await _read(harness, [])
        assert caught.value.code == "manager.logs.unavailable"
        assert NodeId("n1") in caught.value.message

    scenario(main, *ROWS)


def test_node_marked_unknown_by_a_new_leader_must_open_a_new_session() -> None:
    async def main(harness: DispatcherHarness, connect: Callable[[], AgentEnd]) -> None:
        agent = connect()
        await agent.open()
        harness.write(a_node_status(state=NodeState.UNKNOWN))
        assert await agent.next() == Goodbye(reason="the new leader requires every node to register again")
        await connect().open()
        assert sum(isinstance(one, RegisterNode) for one in harness.inputs) == 2

    scenario(main, *ROWS)


def test_removing_a_node_ends_its_session() -> None:
    async def main(harness: DispatcherHarness, connect: Callable[[], AgentEnd]) -> None:
        agent = connect()
        await agent.open()
        harness.write(delete=[Node(id=NODE, created_at=NOW)])
        assert await agent.next() == Goodbye(reason="the node was removed from the cluster")

    scenario(main)


def test_node_removed_during_its_registration_gets_no_session() -> None:
    async def main(harness: DispatcherHarness, connect: Callable[[], AgentEnd]) -> None:
        harness.removes_at_once = True
        agent = connect()
        await agent.stream.send(a_hello())
        assert await agent.next() == Goodbye(reason="the node was removed from the cluster")

    scenario(main)


def test_entry_node_is_probed_after_it_has_been_marked_down():
    async def main(harness, connect):
        harness.live_hosts.add("192.0.2.1")
        await asyncio.sleep(35)
        assert [one.host_answers for one in harness.inputs] == [False, True]

    node = Node(id=a_node_status().id, created_at=0, labels=(("stackd.entry", "on"),))
    scenario(main, *ROWS, node, replace(a_node_status(), address="192.0.2.1"))


@pytest.mark.parametrize(
    ("status", "host_dies_at", "down_at"),
    [
        ({"is_daemon_stopping": True}, 999, 70),
        ({"is_daemon_stopping": True}, 0, 30),
        ({"is_daemon_stopping": True}, 35, 45),
        ({"version": "1.2.0"}, 999, 70),
        ({}, 999, 30),
    ],
)
def test_new_leader_waits_for_a_planned_restart_only_while_the_host_answers(status, host_dies_at, down_at):
    async def main(harness, connect):
        harness.live_hosts.add("192.0.2.1")
        asyncio.get_running_loop().call_later(host_dies_at, harness.live_hosts.clear)
        await asyncio.sleep(down_at - 1)
        assert states(harness) == []
        await asyncio.sleep(2)
        assert states(harness) == [NodeState.DOWN]

    cluster = Cluster(id="c1", created_at=NOW, feature_level=FEATURE_LEVEL)
    scenario(main, *ROWS, cluster, replace(a_node_status(), address="192.0.2.1", **status))
