"""Tests that the excerpts of logs which the dashboard gets hide their stack's values."""

from __future__ import annotations

import pytest

from stackd.api.control.revisions import EvidenceView
from stackd.api.views import ProblemView
from stackd.manager import views
from stackd.redaction.excerpts import ExcerptMask
from stackd.spec.stack import ContainerSpec, TaskSpec
from tests.support.builders.engine import ToyCluster, settings

KEY = "sk_live_4eC39HqLyjW"
OTHER_KEY = "blog_7Tq2Zx91Lm"


@pytest.fixture
def cluster() -> ToyCluster:
    cluster = ToyCluster()
    for stack, key in (("shop", KEY), ("blog", OTHER_KEY)):
        cluster.deploy(("web", TaskSpec(container=ContainerSpec(image="v1", env=(f"KEY={key}",))), settings()), stack=stack)
    cluster.settle()
    return cluster


def masked(cluster: ToyCluster, response):
    return ExcerptMask(cluster.view, lambda sealed, _digest: sealed)(response)


def a_problem(**fields) -> ProblemView:
    return ProblemView(level="act", kind="failing", subject="shop_web", what="it fails", **fields)


@pytest.mark.parametrize(
    ("line", "shown"),
    [
        (f"bad key {KEY}", "bad key (hidden)"),
        (f"\x1b[31mbad key\x1b[0m {KEY[:5]}\x1b[1m{KEY[5:]}", "bad key (hidden)"),
        ("no answer from postgres://shop:f0rmer@db/shop", "no answer from postgres://shop:(hidden)@db/shop"),
        (f"a guess: {OTHER_KEY}", f"a guess: {OTHER_KEY}"),
    ],
)
def test_excerpt_hides_the_values_of_its_own_stack_and_confirms_no_other(cluster, line, shown):
    assert masked(cluster, a_problem(stack="shop", evidence=(line,))).evidence == (shown,)


def test_failure_in_the_history_is_masked_by_the_stack_of_its_task(cluster):
    message = f"unhealthy container: refused {KEY}"
    failure = EvidenceView(task="shop_web.1", node="", at=None, message=message, exit_code=1, last_lines=(KEY,))
    (shown,) = masked(cluster, (failure,))
    assert (shown.message, shown.last_lines) == ("unhealthy container: refused (hidden)", ("(hidden)",))


def test_output_of_a_health_check_is_dropped_if_its_stack_is_unknown(cluster):
    assert masked(cluster, a_problem(why=f"unhealthy container: {KEY}")).why == "unhealthy container"


def test_view_without_an_excerpt_stays_the_same_object(cluster):
    task = views.task_view(cluster.view, cluster.running()[0])
    assert masked(cluster, task) is task
