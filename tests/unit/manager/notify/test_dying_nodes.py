"""A server that dies again soon after its return is announced again."""

from stackd.base.time import MINUTE, SECOND
from stackd.engine.admit.inputs import RegisterNode, ReportNode
from stackd.engine.state.values import HOST_SHUTDOWN, NodeState
from stackd.manager.notify.schedule import NotificationSchedule
from stackd.manager.notify.topics import topics_of
from stackd.manager.views.nodes.problems import node_problems
from tests.support.builders.engine import ToyCluster, a_description

DOWN = ["node host2 is down"]


class Watched:
    """A cluster that gets a new leader for each message, so that only the stored records count."""

    def __init__(self):
        self.cluster = ToyCluster(2)
        self.records = ()

    def after(self, time, event=None):
        self.cluster.round(time)
        if event:
            self.cluster.submit(event)
        view = self.cluster.view
        due = NotificationSchedule().due(topics_of(view, node_problems(view, view.now)), (), self.records, self.cluster.now)
        self.records = (*due.kept, *(record for _, record in due.news))
        return [news.headline for news, _ in due.news]


DIES = ReportNode(id="node2", state=NodeState.DOWN, message="heartbeat failure")
RETURNS = RegisterNode(id="node2", description=a_description(2))
SHUTS_DOWN = RegisterNode(id="node2", description=a_description(2), trouble=HOST_SHUTDOWN)


def test_each_death_is_announced_also_while_flapping_holds_back_the_recovery():
    watched = Watched()
    assert watched.after(MINUTE, DIES) == DOWN
    assert watched.after(MINUTE, RETURNS) == ["node host2 has recovered"]
    assert watched.after(MINUTE, DIES) == DOWN
    assert watched.after(MINUTE, RETURNS) == []
    assert watched.after(72 * SECOND, DIES) == DOWN
    assert watched.after(10 * MINUTE) == []


def test_a_node_that_dies_all_the_time_is_announced_every_two_minutes():
    watched = Watched()
    sent = [what for _ in range(14) for event in (DIES, RETURNS) for what in watched.after(15 * SECOND, event)]
    assert sent == [*DOWN, "node host2 has recovered", *DOWN * 4]


def test_the_silence_after_a_shutdown_is_no_second_death():
    watched = Watched()
    assert watched.after(MINUTE, SHUTS_DOWN) == DOWN
    assert watched.after(MINUTE, DIES) == []
    assert watched.after(10 * MINUTE) == []
