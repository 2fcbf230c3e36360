"""An update that the engine of the previous release has begun finishes, wherever the upgrade interrupts it."""

import subprocess

import pytest

from stackd.base.time import SECOND
from stackd.engine.state.store import Store
from tests.support.builders.engine import ToyCluster

pytestmark = pytest.mark.needs("git")


@pytest.mark.parametrize("executor", ["docker", "fake"], ids=["with early checks", "without"])
@pytest.mark.parametrize(("order", "lowest"), [("stop-first", 2), ("start-first", 3)])
@pytest.mark.parametrize(("image", "final", "result"), [("v2", "v2", "completed"), ("flapping", "v1", "rollback_completed")])
def test_update_finishes_after_an_upgrade_at_any_step(release, executor, order, lowest, image, final, result):
    command = release.simulation("tests.released.update_snapshots")
    snapshots = subprocess.check_output([*command, executor, order, image], text=True).split()
    assert len(snapshots) > 3
    for snapshot in snapshots:
        cluster = ToyCluster(seed=2)
        cluster.store = Store.restore(bytes.fromhex(snapshot))
        cluster.now = cluster.view.now
        updated = {task.id for task in cluster.live() if cluster._image(task) == "v2"}
        cluster.new_leader()
        for _ in range(20):
            cluster.round(SECOND)
            assert len(cluster.running()) >= lowest
        (rollout,) = cluster.view.rollouts.values()
        assert (cluster.images(), rollout.state, rollout.done) == ([final] * 3, result, rollout.total)
        assert cluster.health().converged
        assert updated <= {task.id for task in cluster.live()}
