"""Tests of the verdict on a canary, of the counts that it is based on, and of what users are told."""

from __future__ import annotations

import asyncio
import random

import pytest

from stackd.base.levels import FEATURE_LEVEL
from stackd.base.time import SECOND, Instant
from stackd.cli.wait.progress import PlainProgress
from stackd.engine.admit.inputs import JudgeCanary, RaiseLevel
from stackd.engine.slots.health import service_condition
from stackd.engine.state.values.canary import CanaryVerdict
from stackd.ingress.traffic import TrafficMeter, TrafficReport
from stackd.manager.core.canary_counts import CanaryTraffic, Comparison, Tally
from stackd.manager.core.ingress_activity import IngressActivity
from stackd.manager.ingress.canary_judge import CanaryJudge
from stackd.manager.ingress.canary_verdict import judge
from stackd.manager.notify.topics import topics_of
from stackd.manager.views.services.listing import service_view
from stackd.manager.views.services.problems import service_problem
from stackd.manager.views.services.why import why_view
from stackd.spec.stack import Route
from stackd.spec.stack.canary import CanarySettings
from tests.support.builders.engine import ToyCluster, a_spec, settings
from tests.support.builders.live_manager import play
from tests.support.builders.network import FRONT, a_spec_on
from tests.support.builders.routes import RoutedCluster
from tests.support.simulator.canaries import with_canary
from tests.support.simulator.stacks import a_service, a_stack

PASSED, UNJUDGED, FAILED = CanaryVerdict


def traffic(*reports):
    """Return the traffic of reports, one a second, each given as (requests, errors, old requests, old errors)."""
    found = CanaryTraffic()
    for second, counts in enumerate(reports):
        found.add(Instant(second * SECOND), Comparison(Tally(*counts[:2]), Tally(*counts[2:])))
    return found


@pytest.mark.parametrize(
    ("counts", "verdict", "words"),
    [
        ((31, 7, 96, 0), FAILED, "its canary answered 7 of 31 requests with 5xx, compared with 0 of 96 for the old tasks"),
        ((5, 5, 15, 0), FAILED, "5 of 5"),
        ((0, 0, 60, 0), FAILED, "answered no request"),
        ((212, 0, 655, 3), PASSED, "new: 0 of 212 requests failed, old: 3 of 655"),
        ((10**6, 5000, 3 * 10**6, 0), PASSED, "new: 5000 of"),
        ((4, 0, 12, 0), UNJUDGED, "4 requests"),
        ((2, 2, 6, 0), UNJUDGED, "2 requests, of which 2 failed"),
        ((0, 0, 5, 0), UNJUDGED, "0 requests"),
        ((50, 50, 0, 0), UNJUDGED, "too few requests to the old tasks"),
        ((200, 200, 600, 600), UNJUDGED, "the old tasks fail too"),
    ],
)
def test_canary_passes_fails_or_is_not_judged_according_to_its_request_counts(counts, verdict, words):
    found, result = judge(traffic(counts), old_tasks=3, is_due=True)
    assert (found, words in result) == (verdict, True), result


@pytest.mark.parametrize(
    ("old_rate", "new_rate", "stopped"), [(0.03, 0.03, range(2)), (0.5, 0.5, range(2)), (0.005, 0.05, [20])]
)
def test_canaries_with_a_higher_error_rate_are_stopped_within_two_minutes_and_equal_ones_rarely_are(
    old_rate, new_rate, stopped
):
    rng = random.Random(1)

    def is_stopped():
        seen = CanaryTraffic()
        for second in range(120):
            new, old = (Tally(n, sum(rng.random() < rate for _ in range(n))) for n, rate in ((5, new_rate), (15, old_rate)))
            seen.add(Instant(second * SECOND), Comparison(new, old))
            if judge(seen, old_tasks=3, is_due=False):
                return True
        return False

    assert sum(is_stopped() for _ in range(20)) in stopped


def test_canary_that_starts_slowly_is_not_failed_for_an_outage_that_also_affects_the_old_tasks():
    assert judge(traffic((0, 0, 600, 0), (5, 5, 15, 15)), old_tasks=3, is_due=False) is None


def test_requests_that_arrive_before_a_canary_runs_do_not_count_as_unanswered():
    cluster, config, counts = ToyCluster(), settings(2, canary=CanarySettings(time_ns=SECOND)), IngressActivity().canaries
    cluster.run(a_spec("v1"), config)
    cluster.settle()
    (old, _) = cluster.running()
    cluster.run(a_spec("v2"), config)
    counts.record(cluster.now, [(old.id, (600, 0, 0, 0))], cluster.view)
    cluster.rounds(20)
    rollout = cluster.view.rollouts.get(old.service_id)
    assert judge(counts.of(rollout), old_tasks=2, is_due=True) == (UNJUDGED, "0 requests")
    counts.record(cluster.now, [(old.id, (600, 0, 0, 0))], cluster.view)
    assert judge(counts.of(rollout), old_tasks=2, is_due=True)[0] is FAILED


def test_jump_of_the_leaders_clock_does_not_end_the_time_of_a_canary():
    async def story(manager):
        await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
        await manager.apply(a_stack("shop", a_service(replicas=2)))
        await manager.settle()
        await manager.apply(a_stack("shop", with_canary(a_service(image="img:v2", replicas=2), time_seconds=60)))
        await asyncio.sleep(5)
        old = next(task for task in manager.view.tasks.values() if not task.is_canary)
        manager.writer.ingress_activity.record(TrafficReport(compared=((old.id, (600, 0, 0, 0)),)), (), manager.view)
        manager.writer._clock.drift = 3600 * SECOND
        judging = asyncio.create_task(CanaryJudge(manager.writer).controller.run())
        for wait_seconds, verdict in ((20, None), (40, FAILED)):
            await asyncio.sleep(wait_seconds)
            assert manager.view.rollouts.get(old.service_id).canary.verdict is verdict
        judging.cancel()

    play(story)


def test_an_hour_without_errors_does_not_hide_a_canarys_recent_failures():
    verdict, result = judge(traffic(*[(5, 0, 15, 0)] * 3600, *[(5, 5, 15, 0)] * 3), old_tasks=3, is_due=False)
    assert (verdict, "15 of the last 155" in result) == (FAILED, True)


def test_traffic_comparison_counts_only_the_responses_since_the_canary_was_added():
    meter, first, second = TrafficMeter(), ("b0", frozenset({"new.80"})), ("b0", frozenset({"newer.80"}))
    assert not meter.record_compared({first: {("b0", "old.80"): (900, 0, 0, 0)}})
    assert meter.record_compared({first: {("b0", "old.80"): (903, 0, 0, 0), ("b0", "new.80"): (0, 0, 0, 1)}})
    assert dict(meter.take().compared) == {"old": (3, 0, 0, 0), "new": (0, 0, 0, 1)}
    assert not meter.record_compared({second: {("b0", "old.80"): (990, 0, 0, 0)}})


def test_ingress_nodes_are_told_which_task_is_the_canary_until_it_becomes_a_regular_task():
    shop = RoutedCluster()
    cluster, config = shop.cluster, settings(2, routes=(Route(host="a.test", port=80),), canary=CanarySettings(time_ns=SECOND))
    shop.deploy(web=config)
    cluster.deploy(("web", a_spec_on("shop_front", image="v2"), config), objects={"networks": (FRONT,)})
    cluster.rounds(20)
    (canary,) = [one.task for one in shop.routes()["a.test"].servers if one.is_canary]
    (old, *_) = [task.id for task in cluster.live() if not task.is_canary]
    shop.table.record(TrafficReport(compared=((canary, (7, 0, 1, 2)), (old, (30, 0, 0, 0)), ("gone", (0, 0, 0, 9)))))
    shown = service_view(shop.view, cluster.service(), None, cluster.now, shop.activity.canaries)
    assert (shown.message, shown.updated) == ("canary 0:01 of 0:01; new: 2 of 10 requests failed, old: 0 of 30", 0)
    cluster.submit(JudgeCanary(service_id=cluster.service().id, generation=1, verdict=PASSED, result=""))
    assert [one.is_canary for one in shop.routes()["a.test"].servers if one.task == canary] == [False]


def test_canary_that_waits_for_approval_appears_in_stackd_status_stackd_why_and_notifications():
    cluster, config = ToyCluster(), settings(2, canary=CanarySettings(time_ns=SECOND, waits=True))
    cluster.run(a_spec("v1"), config, source="ops")
    cluster.settle()
    cluster.run(a_spec("v2"), config, source="ops")
    cluster.rounds(20)
    view, service = cluster.view, cluster.service()
    assert service_problem(view, service, service_condition(view, service)) is None
    cluster.submit(JudgeCanary(service_id=service.id, generation=1, verdict=UNJUDGED, result="4 requests"))
    why = why_view(view, service, None, cluster.now, IngressActivity().canaries)
    assert why.sentence.startswith("shop_web: canary is waiting for a decision")
    assert why.problem.next == "run `stackd service resume shop_web` to continue, or `stackd rollback shop` to abort"
    (topic,) = topics_of(view, [why.problem])
    assert (topic.is_urgent, topic.news.event, topic.news.why) == (True, "approval", "canary not judged: 4 requests")


def test_plain_progress_output_prints_a_canarys_request_counts_only_occasionally(capsys):
    seconds = iter(range(100))
    display = PlainProgress(lambda: next(seconds))
    for second in range(20):
        display.show(
            {"web": f"canary 0:{second:02} of 2:00; new: 0 of {second} requests failed, old: 0 of 9"}, {"web": "observing"}
        )
    display.show({"web": "rollback started"}, {})
    assert [line[:11] for line in capsys.readouterr().err.splitlines()] == ["canary 0:00", "canary 0:15", "rollback st"]
