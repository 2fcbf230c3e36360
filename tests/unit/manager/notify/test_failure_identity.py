"""A failed release is notified once, but its message never stands in for the outage of another service."""

import pytest
from msgspec.structs import replace

from stackd.api.views import ACT, ProblemView
from stackd.base.time import SECOND
from stackd.manager.notify import topics
from stackd.manager.notify.schedule import NotificationSchedule
from tests.support.builders.engine import ToyCluster


def failure_of(subject, kind):
    return ProblemView(level=ACT, kind=kind, subject=subject, what="", why="", since=None, stack="shop", failure="release-2")


WEB = failure_of("shop_web", "failing")
WORKER = failure_of("shop_worker", "paused")
HOLD = failure_of("main", "held")
WEB_ALONE = replace(WEB, failure="")


@pytest.mark.parametrize(
    ("later_lists", "messages"),
    [
        pytest.param([[replace(WEB, kind="paused")]], [], id="same_service"),
        pytest.param([[HOLD]], [], id="revert"),
        pytest.param([[WORKER, replace(WEB, is_consequence=True)]], [], id="same_cause"),
        pytest.param([[WORKER, WEB_ALONE]], ["problem shop_worker"], id="other_cause"),
        pytest.param([[WORKER]], ["problem shop_worker", "recovered shop_web"], id="other_service"),
        pytest.param([[HOLD, WEB_ALONE], [HOLD]], ["problem main", "recovered shop_web"], id="revert_for_another_cause"),
    ],
)
def test_problem_that_comes_to_describe_a_failure_is_notified_unless_it_continues_the_first(monkeypatch, later_lists, messages):
    monkeypatch.setattr(topics, "targets_of", lambda *_: ("chat",))
    cluster = ToyCluster()
    cluster.run()
    schedule, sent, received = NotificationSchedule(), [], []
    for second, problems in enumerate([[WEB], *later_lists, later_lists[-1]]):
        current = topics.topics_for_channel(cluster.view, topics.CLUSTER, problems, sent)
        due = schedule.due(current, (), sent, second * SECOND)
        sent = [*(record for _, record in due.news), *due.kept]
        received += [f"{news.event} {news.subject}" for news, _ in due.news]
    assert received == ["problem shop_web", *messages]
