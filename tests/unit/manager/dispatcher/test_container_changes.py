"""A node is told which containers it holds and which one a task gets, and is told again when that changes."""

from msgspec.structs import replace

from stackd.base.levels import FEATURE_LEVEL, OLDEST_LEVEL
from stackd.engine.state.model import Cluster
from stackd.engine.state.model.containers import ReplicaContainers
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.volumes.outside_data import container_of
from tests.support.builders.manager import NOW, a_task
from tests.unit.manager.dispatcher.sessions_support import ROWS, scenario

CLUSTER = Cluster(id="c1", created_at=NOW, feature_level=FEATURE_LEVEL)


def a_record(**fields):
    container = container_of(a_task("t0", desired=TaskState.SHUTDOWN, **fields))
    return ReplicaContainers(service_id="s1", slot=1, node_id="", containers=(container,))


def named(message):
    return [task.predecessor for task in message.tasks], message.held_containers


def test_assigned_task_learns_of_a_container_that_is_recorded_later_or_no_longer():
    async def main(harness, connect):
        agent = connect()
        assert named(await agent.open()) == ([""], ())
        for rows, deleted in (([a_record(node="other")], []), ([], [a_record()])):
            harness.write(a_record())
            assert named(await agent.next()) == (["t0"], ("t0",))
            harness.write(*rows, delete=deleted)
            assert named(await agent.next()) == ([""], ())
        await agent.nothing_comes()

    scenario(main, CLUSTER, *ROWS)


def test_nothing_is_named_until_the_level_rises():
    async def main(harness, connect):
        agent = connect()
        assert named(await agent.open()) == ([None], None)
        harness.write(CLUSTER)
        assert named(await agent.next()) == ([""], ())

    scenario(main, replace(CLUSTER, feature_level=OLDEST_LEVEL), *ROWS)
