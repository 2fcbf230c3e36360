"""Tests that start-first and rollback yield to an image's VOLUME, but only where `update.unless_data` names them."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from stackd.base.ids import NodeId
from stackd.base.time import SECOND
from stackd.engine.admit.inputs import RegisterNode
from stackd.engine.state.nodes.features import SPEC_FEATURES
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values.data_identity import DataMount
from stackd.engine.state.volumes.persistent_volumes import kept_volume_name
from stackd.spec.stack import Lifecycle
from stackd.spec.stack.service import UnlessData
from tests.support.builders.engine import FLAPPING, ToyCluster, a_description, a_spec, settings
from tests.unit.engine.volumes.unless_data_support import SAFE


@pytest.mark.parametrize("has_volume", [True, False])
@pytest.mark.parametrize("keys", [tuple(UnlessData), ()])
def test_old_code_never_runs_beside_or_after_a_release_on_a_kept_volume(has_volume, keys):
    cluster, chosen = ToyCluster(), settings(update=SAFE, rollback=SAFE, unless_data=keys)
    features = tuple(SPEC_FEATURES.values())
    cluster.submit(RegisterNode(id=NodeId("node1"), description=replace(a_description(1), features=features)))
    cluster.run(replace(a_spec(), lifecycle=Lifecycle.RECOVERING), chosen)
    cluster.rounds(10, SECOND)
    (old,) = cluster.running("shop_web")
    if has_volume:
        name = kept_volume_name(old.service_id, "shop_web", old.slot, "/data")
        cluster.report(old, TaskState.RUNNING, data=(DataMount(name=name, target="/data"),))
    cluster.run(replace(a_spec(FLAPPING), lifecycle=Lifecycle.RECOVERING), chosen)
    is_new_started, old_code_ran = False, False
    for _ in range(40):
        cluster.round(SECOND)
        running = {task.spec for task in cluster.running("shop_web")}
        is_new_started |= bool(running - {old.spec})
        old_code_ran |= is_new_started and old.spec in running
    expected = ("paused", False) if has_volume and keys else ("rollback_completed", True)
    assert (cluster.view.rollouts[old.service_id].state, old_code_ran) == expected
