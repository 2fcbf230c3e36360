"""Tests of the problems and alerts before and after an automatic restore."""

import pytest

from stackd.base.formatting import format_time
from stackd.base.time import MINUTE, SECOND, Instant
from stackd.engine.admit.inputs import RecordRestore, ReleaseVolume, ReportNode, ResumeBackups
from stackd.engine.state.status import VolumeBackup
from stackd.engine.state.values import SYSTEM, NodeState
from stackd.manager.notify.schedule import NotificationSchedule
from stackd.manager.notify.topics import topics_of
from stackd.manager.views.services.auto_restores import auto_restore_problems
from stackd.manager.views.services.why import why_view
from stackd.manager.volumes.auto_restore import choose_restore_node, find_lost_volumes
from stackd.spec.stack import WhenLost
from tests.support.builders.engine import settings
from tests.unit.engine.volumes.volumes_support import number_of
from tests.unit.manager.volumes.auto_restore_support import a_cluster

BACKED_UP_AT = Instant(1)


def problems(cluster):
    return list(auto_restore_problems(cluster.view, cluster.now))


def restore(cluster, *, is_automatic=True):
    node = choose_restore_node(cluster.view, cluster.services())
    backup = VolumeBackup(target="nas", at=BACKED_UP_AT, snapshot="a")
    for name in ("data", "wal"):
        cluster.submit(RecordRestore(name=name, node=node, backup=backup, principal=SYSTEM, replaces_lost_data=is_automatic))
        cluster.submit(ReleaseVolume(name=name, to=node, principal=SYSTEM))


def test_the_announcement_has_the_time_at_which_the_restore_is_due():
    cluster = a_cluster()
    (down,) = cluster.view.nodes_in(NodeState.DOWN)
    due_at = down.at + 10 * MINUTE
    (problem,) = problems(cluster)
    assert problem.what == f"stackd restores volume data and volume wal of shop_web from a backup at {format_time(due_at)}"
    assert problem.effect == f"the writes since {format_time(BACKED_UP_AT)} will be missing"
    assert problem.why.endswith(" old")
    assert not any(find_lost_volumes(cluster.view, due_at - SECOND))
    assert any(find_lost_volumes(cluster.view, due_at))


def test_why_has_the_announcement_and_offers_no_empty_volume():
    cluster = a_cluster()
    explained = why_view(cluster.view, cluster.services()[0], now=cluster.now)
    assert list(explained.warnings) == problems(cluster)
    assert "volume restore" in explained.problem.why
    assert "volume abandon" not in repr(explained)


@pytest.mark.parametrize("options", [{"when_lost": WhenLost.WAIT}, {"backed_up": False}])
def test_a_service_that_waits_gets_no_announcement_and_may_start_empty(options):
    cluster = a_cluster(**options)
    assert problems(cluster) == []
    assert "volume abandon" in why_view(cluster.view, cluster.services()[0]).problem.why


def test_nothing_is_announced_while_the_host_answers_or_once_the_node_is_back():
    cluster = a_cluster()
    (down,) = cluster.view.nodes_in(NodeState.DOWN)
    cluster.submit(ReportNode(id=down.id, state=NodeState.DOWN, host_answers=True))
    assert problems(cluster) == []
    cluster.recover(number_of(down.id))
    assert problems(cluster) == []


def test_the_announcement_says_if_no_node_can_restore():
    cluster = a_cluster()
    for status in list(cluster.view.nodes_in(NodeState.READY)):
        cluster.describe_node(number_of(status.id), features=())
    assert "waits for a node that has restic" in problems(cluster)[0].effect


def test_alerts_report_the_restore_before_and_after_and_resolve_it_when_the_user_has_checked():
    cluster, schedule, sent = a_cluster(), NotificationSchedule(), []

    def alerts():
        due = schedule.due(topics_of(cluster.view, problems(cluster)), (), sent, cluster.now)
        sent[:] = [*due.kept, *(record for _, record in due.news)]
        return [news for news, _ in due.news]

    (before,) = alerts()
    assert "from a backup at" in before.what
    cluster.round(10 * MINUTE)
    assert alerts() == []
    restore(cluster)
    period = f"from {format_time(BACKED_UP_AT)} to {format_time(cluster.view.now)}"
    assert sorted(news.what for news in alerts()) == [
        f"shop_web lacks the writes to volume {name} {period}" for name in ("data", "wal")
    ]
    for name in ("data", "wal"):
        cluster.submit(ResumeBackups(name=name, principal=SYSTEM))
    assert [news.event for news in alerts()] == ["recovered"]


def test_a_restore_by_hand_is_not_reported():
    cluster = a_cluster()
    restore(cluster, is_automatic=False)
    assert problems(cluster) == []


def test_no_writes_are_missing_once_the_old_copy_is_in_use_again():
    cluster = a_cluster()
    (down,) = cluster.view.nodes_in(NodeState.DOWN)
    restore(cluster)
    assert len(problems(cluster)) == 2
    cluster.run(cluster.view.specs.get(cluster.services()[0].spec).spec, settings(0, when_lost=WhenLost.RESTORE))
    cluster.recover(number_of(down.id))
    cluster.settle()
    for name in ("data", "wal"):
        assert cluster.submit(ReleaseVolume(name=name, to=down.id, principal=SYSTEM)).changed
    assert problems(cluster) == []
