"""Tests of which volumes are restored automatically after their node is lost, and on which node."""

from __future__ import annotations

import pytest

from stackd.api.agent.volumes import BACKUP_FEATURE
from stackd.base.errors import StackdError
from stackd.base.time import MINUTE, Instant
from stackd.engine.admit.inputs import ReportNode, UpdateNode
from stackd.engine.admit.inputs.nodes import RebootStep
from stackd.engine.state.values import SYSTEM, NodeState
from stackd.engine.state.values.reboots import RebootStage
from stackd.manager.volumes.auto_restore import choose_restore_node, find_lost_volumes
from stackd.spec.stack import WhenLost
from tests.unit.manager.volumes.auto_restore_support import FlakyBackups, a_cluster


def test_all_volumes_of_a_service_are_restored_together_after_the_node_is_lost() -> None:
    cluster = a_cluster()
    now = cluster.view.now
    assert list(find_lost_volumes(cluster.view, now)) == []
    (found,) = find_lost_volumes(cluster.view, Instant(now + 10 * MINUTE))
    assert sorted(copy.name for copy in found.copies) == ["data", "wal"]
    gone = {copy.node_id for copy in found.copies}
    assert choose_restore_node(cluster.view, found.services) in {"node1", "node2"} - gone, (
        "host4 doesn't suit, host3 has no restic"
    )


def test_lost_volume_is_not_restored_without_a_backup_or_opt_in() -> None:
    for cluster in (a_cluster(WhenLost.WAIT), a_cluster(backed_up=False)):
        assert list(find_lost_volumes(cluster.view, Instant(cluster.view.now + 60 * MINUTE))) == []


@pytest.mark.parametrize("is_available", [True, False])
def test_interrupted_automatic_restore_continues_only_on_the_node_that_has_the_restored_volumes(is_available) -> None:
    cluster = a_cluster()
    cluster.join(5)
    cluster.describe_node(5, features=(BACKUP_FEATURE,))
    backups = FlakyBackups(cluster, wal=StackdError("backup.repository.failed", "the repository is unreachable"))
    backups.run_as_new_leader()
    (node,) = backups.restored.values()
    cluster.join(0)  # the first choice from now on
    cluster.describe_node(0, features=(BACKUP_FEATURE,))
    backups.errors.clear()
    if not is_available:
        cluster.drain(int(node.removeprefix("node")))
    backups.run_as_new_leader()
    assert backups.restored == ({"data": node, "wal": node} if is_available else {"data": node})
    if is_available:
        cluster.until(lambda: node in [task.node_id for task in cluster.running()])


def test_volume_is_lost_only_ten_minutes_after_its_host_has_ceased_to_answer() -> None:
    cluster = a_cluster()
    (down,) = cluster.view.nodes_in(NodeState.DOWN)
    cluster.submit(ReportNode(id=down.id, state=NodeState.DOWN, host_answers=True))
    cluster.round(60 * MINUTE)
    assert not any(find_lost_volumes(cluster.view, cluster.now))
    cluster.submit(ReportNode(id=down.id, state=NodeState.DOWN))
    assert not any(find_lost_volumes(cluster.view, cluster.now + 9 * MINUTE))
    assert any(find_lost_volumes(cluster.view, cluster.now + 10 * MINUTE))


def test_nothing_is_restored_for_a_node_that_is_being_rebooted() -> None:
    cluster = a_cluster()
    (down,) = cluster.view.nodes_in(NodeState.DOWN)
    cluster.submit(UpdateNode(id=down.id, principal=SYSTEM, reboot=RebootStep(stage=RebootStage.PREPARING)))
    assert not any(find_lost_volumes(cluster.view, cluster.now + 600 * MINUTE))
