"""Status never advises a sync that would bring back the version from which a person has rescued a service."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from stackd.api.control.applications import ApplicationState
from stackd.base.time import SECOND
from stackd.engine.admit.inputs import RollbackService, ScaleService
from stackd.engine.state.model import Source
from stackd.engine.state.values import SourceKind
from stackd.manager import views
from stackd.manager.views.applications.listing import application_views
from stackd.spec.stack import FailureAction, Placement, UpdateConfig
from tests.support.builders.engine import BAD, CRASHING, TEST_USER, ToyCluster, a_spec, settings

PAUSES = settings(2, update=UpdateConfig(monitor_ns=SECOND, failure_action=FailureAction.PAUSE))
BY_HAND = {"principal": TEST_USER, "override": True}


def deploy(cluster, spec):
    """Deploy a commit in which only shop_web differs from the others."""
    shop = cluster.deployment(("web", spec, PAUSES), ("db", a_spec(), settings()), stack="shop", source="main")
    blog = cluster.deployment(("web", a_spec(), settings()), stack="blog", source="main")
    cluster.submit(replace(shop, stacks=(*shop.stacks, *blog.stacks)))
    cluster.rounds(15, SECOND)


def a_cluster():
    cluster = ToyCluster()
    cluster.put(Source(name="main", kind=SourceKind.GIT, location="x"))
    deploy(cluster, a_spec("v1"))
    return cluster


def rolled_back_from(spec):
    cluster = a_cluster()
    deploy(cluster, spec)
    cluster.submit(RollbackService(name="shop_web", **BY_HAND))
    cluster.rounds(20, SECOND)
    return cluster


def status_of(cluster):
    return views.status_view(cluster.view, leader="host1", version="1", looks={})


@pytest.mark.parametrize(
    ("spec", "cause"),
    [
        (a_spec(BAD), "no such image"),
        (a_spec(CRASHING), "can't be started"),
        (a_spec("v2", placement=Placement(constraints=("node.labels.typo==x",))), "constraint"),
    ],
)
def test_a_service_that_was_rolled_back_from_a_failure_keeps_its_cause_and_asks_for_a_fix(spec, cause):
    cluster = rolled_back_from(spec)
    status = status_of(cluster)
    (problem,) = status.problems
    assert problem.what == "shop_web was rolled back by hand"
    assert cause in problem.why
    assert (problem.remedies, problem.is_ended_by_sync) == (("push a fix with `git push`",), False)
    states = {stack.name: stack.state for stack in application_views(cluster.view, status)}
    assert states == {"shop": ApplicationState.ROLLED_BACK, "blog": ApplicationState.LIVE}

    deploy(cluster, a_spec("v3"))
    assert status_of(cluster).problems == ()


def test_a_rollback_from_a_version_that_ran_names_the_sync_only_as_another_remedy():
    (problem,) = status_of(rolled_back_from(a_spec("v2"))).problems
    assert "sync" not in problem.next
    assert problem.other_steps == ("if the version in shop.yaml was not at fault, run `stackd sync main --stack shop`",)


def test_the_way_to_undo_another_change_spares_the_rescued_service():
    cluster = rolled_back_from(a_spec(BAD))
    for name in ("shop_db", "blog_web"):
        cluster.submit(ScaleService(name=name, replicas=2, **BY_HAND))
    cluster.rounds(10, SECOND)
    problems = {problem.subject: problem for problem in status_of(cluster).problems}
    assert problems["shop_db"].next == "push a fix with `git push`; a sync would bring back what shop_web has left"
    assert problems["blog_web"].next == "run `stackd sync main --stack blog` to undo the change"
    assert not any(problem.is_ended_by_sync for problem in problems.values())


def test_a_sync_ends_an_ordinary_change_by_hand():
    cluster = a_cluster()
    cluster.submit(ScaleService(name="blog_web", replicas=2, **BY_HAND))
    cluster.rounds(10, SECOND)
    (problem,) = status_of(cluster).problems
    assert (problem.next, problem.is_ended_by_sync) == ("run `stackd sync main` to undo the change", True)
