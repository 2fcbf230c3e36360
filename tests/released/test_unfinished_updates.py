"""An update that the engine of version 1.1 has begun finishes, wherever the upgrade interrupts it."""

import subprocess

import pytest

from stackd.base.time import SECOND
from stackd.engine.state.store import Store
from tests.released.releases import file_at
from tests.support.builders.engine import ToyCluster

pytestmark = [pytest.mark.needs("git"), pytest.mark.parametrize("release", ["b6e8b90"], indirect=True)]

PRINT_SNAPSHOTS = """
import sys
from stackd.engine.state.node_features import LEVEL_7_SPECS
from stackd.spec.stack import FailureAction, Healthcheck, UpdateOrder

executor, order, image = sys.argv[1:]
update = UpdateConfig(order=UpdateOrder(order), monitor_ns=2 * SECOND, failure_action=FailureAction.ROLLBACK)
cluster = ToyCluster(checked=False)
cluster.describe_node(1, executors=(executor,), features=(LEVEL_7_SPECS,))
for name in ("v1", image):
    cluster.settle()
    container = ContainerSpec(image=name, healthcheck=Healthcheck(test=("CMD", "true")))
    cluster.run(TaskSpec(container=container), settings(3, update=update))
while not cluster.health().converged:
    print(b"".join(cluster.store.freeze().chunks()).hex())
    while not cluster.round():
        pass
"""
"""Runs in the release, after the source of its own ToyCluster."""


@pytest.mark.parametrize("executor", ["docker", "fake"], ids=["with early checks", "without"])
@pytest.mark.parametrize(("order", "lowest"), [("stop-first", 2), ("start-first", 3)])
@pytest.mark.parametrize(("image", "final", "result"), [("v2", "v2", "completed"), ("flapping", "v1", "rollback_completed")])
def test_update_finishes_after_an_upgrade_at_any_step(release, executor, order, lowest, image, final, result):
    script = file_at(release.commit, "tests/support/builders/engine.py") + PRINT_SNAPSHOTS
    snapshots = subprocess.check_output([release.python, "-I", "-c", script, executor, order, image], text=True).split()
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
