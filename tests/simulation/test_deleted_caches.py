"""Real agents on simulated disks create a deleted cache again, but never in the place of data."""

import asyncio

import pytest
from msgspec.structs import replace

from stackd.engine.state.task_state import TaskState
from stackd.spec.stack import ServiceSettings, ServiceSpec, StackSpec, WhenLost
from stackd.spec.stack.service import LogsAndCaches
from tests.simulation.data_identity_support import problems, restart, running
from tests.support.simulator.cluster import SimulatedCluster
from tests.support.simulator.loop import run
from tests.unit.engine.volumes.disposable_support import CACHE, LOGS, NAMED_CACHE
from tests.unit.engine.volumes.task_data_support import COMPOSE, FOLDER
from tests.unit.engine.volumes.volumes_support import a_database


def a_service(mount, name="web", **settings):
    return ServiceSpec(name=name, task=a_database("app:1", mount, **COMPOSE), settings=ServiceSettings(**settings))


def after_deletion(*deployments):
    """Deploy each tuple of services, then wipe the disk and end the tasks. Return how many run, the problems' codes, and
    whether the node has rejected a task.
    """

    async def main():
        async with SimulatedCluster(1, nodes=1).running() as cluster:
            await cluster.wait_for_nodes()
            for services in deployments:
                await cluster.deploy(StackSpec(name="shop", services=services))
                await asyncio.sleep(25)
            (node,) = cluster.nodes
            assert node.host.volumes
            node.host.volumes.clear()
            await restart(node)
            has_rejected = any(status.state is TaskState.REJECTED for status in cluster.view.statuses.values())
            return len(running(node)), [problem.code for problem in problems(cluster)], has_rejected

    return run(main())


@pytest.mark.parametrize("service", [a_service(LOGS), a_service(CACHE), a_service(NAMED_CACHE, when_lost=WhenLost.EMPTY)])
def test_the_first_attempt_starts_without_the_deleted_files(service):
    assert after_deletion((service,)) == (1, [], False)


def test_a_running_tasks_node_learns_that_its_logs_have_become_data():
    pinned = a_service(LOGS, logs_and_caches=LogsAndCaches.DATA)
    assert after_deletion((a_service(LOGS),), (pinned,)) == (0, ["volume.disputed"], True)


def test_a_log_folder_is_not_created_inside_missing_data_which_would_then_seem_to_be_back():
    web = a_service(replace(LOGS, source="/srv/db/logs"))
    assert after_deletion((a_service(FOLDER, "db"), web)) == (0, ["volume.disputed"], True)
