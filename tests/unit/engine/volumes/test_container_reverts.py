"""No automatic return leaves data behind in a new container. A rollback by hand names it."""

import pytest
from msgspec.structs import replace

from stackd.base.time import MINUTE
from stackd.engine.state.releases.history import current_manifest
from stackd.manager.deploy.later_data import left_data_warnings, service_rollback_warning
from stackd.manager.views.loss_costs import loss_costs
from stackd.manager.views.releases.leftovers import remains_of
from stackd.spec.stack import FailureAction
from stackd.spec.stack.service import OnFailure, UnlessData
from tests.support.builders.engine import QUICK, a_spec
from tests.unit.engine.volumes.containers_support import DATABASE, ContainerCluster, of_a_file

WATCHED = replace(QUICK, monitor_ns=MINUTE)
ROLLS_BACK = replace(WATCHED, failure_action=FailureAction.ROLLBACK)
REVERTS = of_a_file(has_compose_restart=True, on_failure=OnFailure.REVERT_UNLESS_DATA, update=WATCHED)
DEFAULTS = replace(REVERTS, update=ROLLS_BACK)


def after_failed_release(wanted, *folders):
    cluster = ContainerCluster(wanted)
    cluster.write("old")
    cluster.rounds(2, MINUTE)
    cluster.release(a_spec("v2"))
    cluster.write("new", *folders)
    cluster.kill()
    cluster.wait()
    return cluster


@pytest.mark.parametrize("wanted", [REVERTS, DEFAULTS], ids=["revert", "failure-action"])
def test_revert_takes_the_old_container_back(wanted):
    cluster = after_failed_release(wanted)
    assert (cluster.images(), cluster.read()) == (["v1"], ["old"])


@pytest.mark.parametrize("wanted", [REVERTS, DEFAULTS], ids=["revert", "failure-action"])
def test_release_stays_if_its_container_has_data(wanted):
    cluster = after_failed_release(wanted, DATABASE)
    assert (cluster.images(), cluster.read()) == (["v2"], ["new"])
    assert "because their new containers have data: shop_web" in remains_of(cluster.view, "shop").message


def test_written_failure_action_rolls_back_and_keeps_the_container():
    cluster = after_failed_release(replace(DEFAULTS, despite_data=(UnlessData.FAILURE_ACTION,)), DATABASE)
    assert (cluster.images(), cluster.read()) == (["v1"], ["old"])
    assert ["new"] in [cluster.files[task_id] for task_id in cluster.held()]


def test_rollback_names_the_data_that_it_leaves():
    cluster = ContainerCluster()
    first = current_manifest(cluster.view, "shop")
    cluster.release(a_spec("v2"))
    assert not service_rollback_warning(cluster.view, cluster.service())
    cluster.write("new", DATABASE)
    warning = service_rollback_warning(cluster.view, cluster.service())
    assert warning.startswith("shop_web leaves the database /data/shop.db behind in its present container, which is kept")
    assert list(left_data_warnings(cluster.view, [first])) == [warning]
    assert list(left_data_warnings(cluster.view, [replace(first, services=())])) == [warning]
    assert not list(left_data_warnings(cluster.view, [current_manifest(cluster.view, "shop")]))


def test_data_in_a_container_is_a_cost_of_losing_its_node():
    cluster = ContainerCluster()
    cluster.write("order", DATABASE)
    (lost,) = (lost for lost in loss_costs(cluster.view) if lost.cost.kind == "data")
    assert lost.node == cluster.task.node_id
    assert lost.cost.effect == "shop_web loses the database /data/shop.db, outside its volumes"
