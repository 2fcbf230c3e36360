"""Helpers that `test_monitor.py` shares with other tests."""

from stackd.api.agent.usage import TaskCounters, UsageReport
from stackd.api.control.stats import StatsHistoryRequest
from stackd.base.errors import Unavailable
from stackd.base.time import SECOND
from stackd.daemon.listeners.service_metrics import service_metrics
from stackd.engine.state.task_state import TaskState
from stackd.manager.control.stats import StatsHandlers
from stackd.manager.usage.monitor import INTERVAL_SECONDS, UsageMonitor
from tests.support.builders.engine import ToyCluster, settings
from tests.support.simulator.loop import run


class Leader:
    """Stands in for the writer of a two-node cluster. Each task uses half a CPU and 1,000 bytes, and sends 10 a second."""

    is_leader = True

    def __init__(self):
        self.cluster = cluster = ToyCluster(nodes=2, checked=False)
        cluster.run(wanted=settings(2))
        cluster.settle()
        self.view, self.away = cluster.view, set()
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

    def points(self, service=""):
        return run(self.handlers.history(StatsHistoryRequest(stack="shop", service=service), None)).points

    def metrics(self):
        samples = (one for family in service_metrics(self.view, self.monitor) for one in family.samples)
        return {one.name.removeprefix("stackd_service_"): one.value for one in samples if one.labels["service"] == "shop_web"}


class Node:
    def __init__(self, leader, node_id):
        self.leader, self.id = leader, node_id
        self.queries = self

    async def ask(self, query, request):
        if self.id in self.leader.away:
            raise Unavailable("manager.node.silent", "the node does not respond")
        view, now = self.leader.view, self.leader.now
        statuses = (view.status_of(task.id) for task in view.tasks_of_node(self.id))
        ages = {status.id: now - status.running_at for status in statuses if status.state is TaskState.RUNNING}
        tasks = (
            TaskCounters(id=one, cpu_ns=age // 2, memory_bytes=1000, sent_bytes=age * 10 // SECOND) for one, age in ages.items()
        )
        return UsageReport(request=1, at_ns=now, tasks=tuple(tasks))
