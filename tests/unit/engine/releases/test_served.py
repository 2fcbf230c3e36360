"""Reverts and rollbacks return to what has served, whatever the results of the releases say."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from stackd.api.control.releases import RollbackStackRequest
from stackd.base.time import SECOND
from stackd.engine.admit.inputs import (
    ForceUpdate,
    ReportTasks,
    RollbackService,
    ScaleService,
    SetSpec,
    SetStopped,
    StageContent,
)
from stackd.engine.state.model import SpecRow
from stackd.engine.state.task_state import TaskState
from stackd.manager.deploy.releases import _target_warnings, plan_stack_rollback
from stackd.spec.stack import UpdateConfig
from stackd.spec.stack.digest import spec_digest
from tests.support.builders.engine import BAD, FLAPPING, TEST_USER, ToyCluster, a_spec, settings

pytestmark = pytest.mark.slow


def release(cluster, *, reverts=False, **images):
    cluster.deploy(*((name, a_spec(image), settings(1)) for name, image in images.items()), reverts=reverts)
    cluster.rounds(40)


def with_releases(*images, **options):
    cluster = ToyCluster(**options)
    for image in images:
        release(cluster, web=image)
    return cluster


def submit(cluster, command):
    assert cluster.submit(command).changed
    cluster.rounds(40)


def update(cluster, image):
    spec = a_spec(image)
    cluster.submit(StageContent(specs=(SpecRow(digest=spec_digest(spec), spec=spec),)))
    submit(cluster, SetSpec(name="shop_web", spec=spec_digest(spec), settings=settings(1), principal=TEST_USER))


def roll_back(cluster):
    """Preview a rollback and then name its release, as the command does. Return its warnings."""
    plan = plan_stack_rollback(cluster.view, RollbackStackRequest(stack="shop"))
    warnings = list(_target_warnings(cluster.view, plan))
    confirmed = plan_stack_rollback(cluster.view, RollbackStackRequest(stack="shop", to=str(plan.target.number)))
    submit(cluster, replace(confirmed.command, principal=TEST_USER))
    return warnings


def defined(cluster):
    return {row.name.removeprefix("shop_"): cluster.view.specs[row.spec].spec.container.image for row in cluster.services()}


@pytest.fixture(params=["revert", "rollback"])
def fail(request):
    """Return a function that deploys a bad release and goes back from it, automatically or by hand."""

    def fail(cluster, **images):
        release(cluster, reverts=request.param == "revert", web=BAD, **images)
        if request.param == "rollback":
            roll_back(cluster)

    return fail


def test_stopped_neighbour_hides_no_release(fail, monkeypatch):
    monkeypatch.setattr("stackd.engine.slots.releases.manifest_retention.KEPT_BYTES", 0)
    cluster = ToyCluster()
    release(cluster, web="v1", worker="v1")
    submit(cluster, SetStopped(services=("shop_worker",), stopped=True, principal=TEST_USER))
    for image in ("v2", "v3"):
        release(cluster, web=image, worker=image)
    fail(cluster, worker=BAD)
    assert defined(cluster) == {"web": "v3", "worker": "v1"}


def test_neighbour_that_never_worked_hides_no_release(fail):
    cluster = ToyCluster()
    for image in ("v1", "v2"):
        release(cluster, web=image, worker=BAD)
    fail(cluster, worker=BAD)
    assert cluster.images() == ["v2"]


def test_version_that_a_user_rolled_back_does_not_return(fail):
    cluster = with_releases("v1", "v2")
    submit(cluster, RollbackService(name="shop_web", principal=TEST_USER))
    fail(cluster)
    assert cluster.images() == ["v1"]


@pytest.mark.parametrize("released", ["v2", "flapping"])
def test_fix_by_hand_returns(fail, released):
    cluster = with_releases("v1", released)
    update(cluster, "fixed")
    fail(cluster)
    assert cluster.images() == ["fixed"]


def test_failed_rename_brings_back_the_old_name(fail):
    cluster = ToyCluster()
    release(cluster, site="v1", worker="v1")
    release(cluster, web="flapping", worker="v1")
    fail(cluster, worker="v1")
    assert defined(cluster) == {"site": "v1", "worker": "v1"}


def test_rollback_passes_over_a_release_of_which_only_half_worked():
    cluster = ToyCluster()
    release(cluster, web="v1", worker="v1")
    release(cluster, web="flapping", worker="v2")
    release(cluster, web=BAD, worker="v3")
    roll_back(cluster)
    assert defined(cluster) == {"web": "v1", "worker": "v1"}


@pytest.mark.parametrize("image", ["v3", BAD])
def test_rollback_first_undoes_a_service_update(image):
    cluster = with_releases("v1", "v2")
    update(cluster, image)
    for expected in ("v2", "v1"):
        roll_back(cluster)
        assert cluster.images() == [expected]


@pytest.mark.parametrize(("command", "fields"), [(ScaleService, {"replicas": 2}), (ForceUpdate, {}), (RollbackService, {})])
def test_other_commands_do_not_make_the_current_release_a_target(command, fields):
    cluster = with_releases("v1", "v2")
    submit(cluster, command(name="shop_web", principal=TEST_USER, **fields))
    roll_back(cluster)
    assert cluster.images() == ["v1"]


@pytest.mark.parametrize(
    ("before", "crashes", "afterwards", "expected"),
    [(0, 3, 0, "v1"), (0, 1, 0, "v2"), (600, 3, 0, "v2"), (0, 3, 600, "v2")],
    ids=["only crashed", "crashed once", "crashed later", "recovered"],
)
def test_rollback_skips_only_a_version_that_never_left_its_crash_loop(before, crashes, afterwards, expected):
    cluster = with_releases("v1")
    cluster.run(a_spec("v2"), settings(1))
    cluster.until(lambda: cluster.view.stored_releases("shop")[-1].has_worked)
    cluster.round(before * SECOND)
    for _ in range(crashes):
        (task,) = cluster.running()
        status = replace(cluster.view.status_of(task.id), state=TaskState.FAILED, at=cluster.now)
        cluster.submit(ReportTasks(node_id=task.node_id, statuses=(status,)))
        cluster.until(cluster.running)
    cluster.round(afterwards * SECOND)
    release(cluster, web=BAD)
    warnings = roll_back(cluster)
    assert cluster.images() == [expected]
    assert ("release 2 of shop is skipped: web only ever ran in a crash loop" in warnings) == (expected == "v1")


def test_failed_revert_is_corrected_with_the_version_that_it_displaced():
    cluster = ToyCluster()
    release(cluster, web="v1", worker="w1")
    cluster.deploy(
        ("web", a_spec("v2"), settings(1)), ("worker", a_spec(FLAPPING), settings(1, update=UpdateConfig())), reverts=True
    )
    cluster.broken.add("v1")
    cluster.rounds(100)
    assert defined(cluster) == {"web": "v2", "worker": "w1"}
