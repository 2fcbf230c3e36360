"""Previews of node commands, during which a service may cease to exist."""

import pytest

from stackd.engine.admit.inputs import RemoveService, UpdateNode
from stackd.engine.state.values import Availability
from stackd.manager.deploy.command_plans import plan_commands
from tests.support.builders.engine import TEST_USER
from tests.unit.engine.jobs.one_offs_support import NAME, start, with_service


def preview(cluster, availability):
    (node,) = cluster.view.nodes.values()
    command = UpdateNode(id=node.id, availability=availability, principal=TEST_USER)
    return plan_commands(cluster.store.fork(), [command], lambda: False).lines


@pytest.mark.parametrize("availability", Availability)
def test_only_the_preview_of_a_drain_names_a_running_one_off_task(availability):
    cluster = with_service()
    start(cluster)
    cluster.until(lambda: cluster.running(NAME))
    assert (f"~ {NAME}" in preview(cluster, availability)) == (availability is Availability.DRAIN)


def test_preview_of_a_drain_leaves_out_a_service_that_is_being_removed():
    cluster = with_service()
    cluster.submit(RemoveService(name="shop_web", principal=TEST_USER))
    assert preview(cluster, Availability.DRAIN) == ("No task starts or stops.",)
