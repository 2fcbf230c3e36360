"""A member keeps its address when it is replaced on its node (design/volumes)."""

import pytest
from msgspec.structs import replace

from stackd.engine.admit.inputs import ForceUpdate
from stackd.engine.state.task_state import TaskState
from stackd.spec.stack import ContainerSpec, Mount, MountType, UpdateOrder
from tests.support.builders.engine import BAD, QUICK, TEST_USER, ToyCluster, settings
from tests.support.builders.network import FRONT, a_spec_on, address_of


class Members(ToyCluster):
    """Three replicas on a network. No two running tasks may ever have one address."""

    def __init__(self, volume="data-{{.Task.Slot}}", **options):
        super().__init__(3)
        self.mounts = (Mount(type=MountType.VOLUME, source=volume, target="/data"),) if volume else ()
        self.options = options
        self.release("v1")
        self.settle()

    def release(self, image):
        spec = replace(a_spec_on(FRONT.name), container=ContainerSpec(image=image, mounts=self.mounts))
        self.deploy(("web", spec, settings(3, **self.options)), objects={"networks": (FRONT,)})

    def _decide(self, inputs):
        decision = super()._decide(inputs)
        running = [address_of(task) for task in self.view.tasks.values() if self.state(task) is TaskState.RUNNING]
        assert len(set(running)) == len(running)
        return decision

    def addresses(self):
        return {task.slot: address_of(task) for task in self.running()}


def test_members_keep_their_addresses_through_a_release_a_restart_and_a_crash():
    cluster = Members()
    before = cluster.addresses()
    cluster.release("v2")
    cluster.settle()
    assert (cluster.images(), cluster.addresses()) == (["v2"] * 3, before)
    cluster.submit(ForceUpdate(name="shop_web", principal=TEST_USER))
    cluster.settle()
    cluster.report(cluster.running()[0], TaskState.FAILED)
    cluster.settle()
    assert cluster.addresses() == before


def test_release_that_cannot_be_prepared_stops_no_member_and_costs_no_address():
    cluster = Members()
    before, tasks = cluster.addresses(), cluster.running()
    cluster.release(BAD)
    cluster.rounds(20)
    assert cluster.running() == tasks
    cluster.release("v2")
    cluster.settle()
    assert cluster.addresses() == before


@pytest.mark.parametrize(
    "options",
    [
        {"volume": ""},
        {"volume": "", "update_group": "db", "update": replace(QUICK, order=UpdateOrder.START_FIRST)},
    ],
    ids=["no member", "start-first"],
)
def test_other_tasks_get_new_addresses(options):
    cluster = Members(**options)
    before = cluster.addresses()
    cluster.release("v2")
    cluster.settle()
    assert set(cluster.addresses().values()).isdisjoint(before.values())
