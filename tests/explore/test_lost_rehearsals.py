"""The volumes of a rehearsal that was lost with the cluster's state."""

import pytest

from stackd.engine.state.values.data_identity import DataIdentity
from tests.explore.restores_support import User
from tests.explore.run import Step
from tests.explore.search import simulation
from tests.explore.shapes import SHAPES
from tests.explore.world import NODES
from tests.support.simulator.host import FakeVolume


@pytest.fixture
def user():
    with simulation(SHAPES["migrated"], seed=1) as (run, advance):
        yield User(run, advance)
        assert run.violations == {}


def rehearsal_volumes(user):
    return {name: one for node in NODES for name, one in user.world.disk(node).items() if name.startswith("rehearsal-")}


@pytest.mark.parametrize("loss", ["rebuild-on-disks", "restore-cluster"])
def test_a_lost_rehearsals_volume_is_deleted_by_its_mark_and_not_by_its_name(user, loss):
    user.play("save-cluster")
    user.advance(user.world.start("rehearse", "app", "--detach"))
    user.wait(1)
    (downloading,) = rehearsal_volumes(user).values()
    assert (downloading.rows, downloading.mark.is_scratch) == ((), True)
    user.wait(4)
    user.world.disk(1)["rehearsal-abcdef_app_data"] = FakeVolume((1,), mark=DataIdentity(lineage="own"))
    user.advance(user.run.perform(Step(loss)))
    user.wait(30)
    assert list(rehearsal_volumes(user)) == ["rehearsal-abcdef_app_data"]


def test_a_scratch_volume_that_a_service_mounts_is_kept_and_loses_its_mark(user):
    found = user.world.disk(0)["app_data"] = FakeVolume((1,), mark=DataIdentity(lineage="old", is_scratch=True))
    user.wait(45)
    assert user.world.disk(0)["app_data"] is found
    assert not found.mark.is_scratch
