"""Helpers that `test_monitor.py` shares with other tests."""

from msgspec.structs import replace

from stackd import __version__
from stackd.agent.usage.minutes import OpenMinutes
from stackd.api.agent.messages import NODE_HISTORY
from stackd.api.agent.usage import TaskCounters, UsageReport
from stackd.api.agent.usage_history import NodeHistoryReport
from stackd.base.errors import Unavailable
from stackd.base.time import SECOND
from stackd.daemon.listeners.service_metrics import service_metrics
from stackd.engine.admit.inputs import RegisterNode
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Role
from stackd.manager.control.stats import StatsHandlers
from stackd.manager.usage.monitor import INTERVAL_SECONDS, UsageMonitor
from stackd.usage_history.extract import extract
from stackd.usage_history.frames import Cursor
from tests.support.builders.engine import ToyCluster, a_description, a_node, settings
from tests.support.simulator.loop import run


class Leader:
    """Stands in for the writer of a two-node cluster. Each task uses half a CPU and 1,000 bytes, and sends 10 a second."""

    is_leader = True

    def __init__(self):
        self.cluster = cluster = ToyCluster(nodes=0, checked=False)
        cluster.alive.add("node1")
        manager = replace(a_node(1), role=Role.MANAGER)
        cluster.submit(RegisterNode(id=manager.id, description=a_description(1), node=manager, version=__version__))
        cluster.join(2)
        cluster.run(wanted=settings(2))
        cluster.settle()
        self.view, self.away = cluster.view, set()
        self.minutes = OpenMinutes(Cursor())
        self.monitor = UsageMonitor(self, lambda node_id: Node(self, node_id))
        self.handlers = StatsHandlers(self, self.monitor)

    @property
    def now(self):
        return self.cluster.now

    def listen(self, listener):
        self.listener = listener

    def poll(self, times=1):
        async def polls():
            for _ in range(times):
                self.cluster.now += INTERVAL_SECONDS * SECOND
                await self.monitor.poll()

        run(polls())

    def metrics(self):
        samples = (one for family in service_metrics(self.view, self.monitor) for one in family.samples)
        return {one.name.removeprefix("stackd_service_"): one.value for one in samples if one.labels["service"] == "shop_web"}


class Node:
    def __init__(self, leader, node_id):
        self.leader, self.id = leader, node_id
        self.queries = self

    def supports(self, query):
        return True

    async def ask(self, query, request, seconds=None):
        if self.id in self.leader.away:
            raise Unavailable("manager.node.silent", "the node does not respond")
        if query is NODE_HISTORY:
            return NodeHistoryReport(found=extract(self.leader.minutes.frames(), request.query))
        view, now = self.leader.view, self.leader.now
        statuses = (view.status_of(task.id) for task in view.tasks_of_node(self.id))
        ages = {status.id: now - status.running_at for status in statuses if status.state is TaskState.RUNNING}
        tasks = (
            TaskCounters(id=one, cpu_ns=age // 2, memory_bytes=1000, sent_bytes=age * 10 // SECOND) for one, age in ages.items()
        )
        return UsageReport(request=1, at_ns=now, tasks=tuple(tasks))
