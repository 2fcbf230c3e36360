"""What users and visitors see of releases with `x-stackd.ready`. Answers come from the programs that really run."""

import asyncio
import json
from functools import partial
from unittest import mock

import pytest

from stackd.engine.orchestrate.ready_requests import ready_request
from stackd.engine.slots.slots import is_live
from tests.explore.ready_support import WARM_UP_SECONDS, Site
from tests.support.simulator.loop import run

CAUSE = "shop_web.1 answers GET /up with status 500"
PAUSES = {"deploy": {"update_config": {"order": "stop-first", "failure_action": "pause"}}}


def stack(image, *, others=None, keys=None, ready="/up", **extension):
    web = {"image": image, "x-stackd": {"route": "shop.example.com:8000", **extension}, **(keys or {})}
    if ready:
        web["x-stackd"]["ready"] = ready
    return json.dumps({"services": {"web": web, **(others or {})}})


def tiers(back, keys=None, front="proxy:1", **extension):
    others = {"back": {"image": back, "expose": [8000], "x-stackd": extension, **(keys or {})}}
    return stack(front, others=others, keys={"depends_on": ["back"]})


def play(first, story):
    async def main():
        site = Site()
        with mock.patch("stackd.agent.tasks.ready_probe.ask", site.ask):
            async with site.running():
                site.first = await site.apply(first)
                site.visitor = asyncio.create_task(site.visit())
                try:
                    await story(site)
                finally:
                    site.visitor.cancel()

    run(main())


@pytest.mark.parametrize(
    "options",
    [{}, {"keys": {"deploy": {"replicas": 3}}}, {"keys": {"healthcheck": {"test": "true"}}}, {"update": {"canary": True}}],
    ids=["one", "three", "healthy", "canary"],
)
def test_a_release_that_answers_500_gets_no_visitor_and_fails_after_a_minute(options):
    async def story(site):
        old = site.of("web")
        released = await site.apply(stack("errors:2", **options), code=6)
        assert 60 < released.seconds < 80
        assert CAUSE in released.output
        assert "KeyError: 'SECRET_KEY'" in released.output
        (evidence,) = (evidence for revision in site.simulated.view.revisions.values() for evidence in revision.evidence)
        assert "KeyError: 'SECRET_KEY'" in evidence.last_lines
        assert (site.of("web"), site.seen) == (old, {200})

    play(stack("app:1", **options), story)


@pytest.mark.parametrize("seconds", [20, 600])
def test_a_progress_deadline_in_the_file_replaces_the_minute(seconds):
    async def story(site):
        text = stack("errors:2", update={"progress_deadline": f"{seconds}s"})
        released = await site.apply(text, "--timeout", "20m", code=6)
        assert seconds < released.seconds < seconds + 20

    play(stack("app:1", ready=None), story)


def test_a_slow_old_version_answers_before_it_is_stopped():
    """Otherwise it would count as failing too, and the broken release would only warn."""
    stops_first = {"deploy": {"update_config": {"order": "stop-first"}}}

    async def story(site):
        site.answer_seconds = 8
        await site.apply(stack("errors:2", keys=stops_first), code=6)
        assert site.images() == ["app:1"]

    play(stack("app:1", keys=stops_first), story)


def test_a_task_that_never_answers_fails_at_the_deadline():
    async def story(site):
        released = await site.apply(stack("hangs:2", update={"progress_deadline": "90s"}), code=6)
        assert "does not answer GET /up" in released.output
        assert 90 < released.seconds < 110
        assert site.seen == {200}

    play(stack("app:1"), story)


def test_a_good_release_takes_as_long_as_without_the_key_and_the_requests_end_with_it():
    async def story(site):
        without = await site.apply(stack("app:2", ready=None))
        released = await site.apply(stack("app:3"))
        assert released.seconds == pytest.approx(without.seconds, abs=1.5)
        site.requests.clear()
        await asyncio.sleep(60)
        assert site.requests == []

    play(stack("app:1", ready=None), story)


@pytest.mark.parametrize(
    ("release", "name", "seconds"),
    [
        (stack, "web", 0),
        (partial(tiers, ready={"path": "/up", "port": 8000}), "back", 0),
        (partial(stack, ready=None), "web", 3),
        (partial(stack, keys={"ports": ["8080:8000"]}), "web", 3),
    ],
    ids=["routed", "inner", "undeclared", "published"],
)
def test_a_passing_answer_brings_visitors_before_the_loading_time_is_over(release, name, seconds):
    async def story(site):
        releasing = asyncio.create_task(site.apply(release("app:2")))
        new = await site.until_serving(name, "app:2")
        assert site.now() - new.started_at - new.program.load_seconds == pytest.approx(seconds, abs=0.5)
        await asyncio.sleep(new.started_at + 8.5 - site.now())
        assert len(site.serving(name)) == 2
        await releasing

    play(release("app:1"), story)


@pytest.mark.parametrize("seconds", [2, 8, 13])
def test_an_early_answer_does_not_shorten_the_time_in_which_a_crash_fails_the_release(seconds):
    async def story(site):
        old = site.of("web")
        releasing = asyncio.create_task(site.apply(stack("app:2"), code=6))
        while not releasing.done():
            for process in site.of("web"):
                if process.container.image == "app:2" and site.now() >= process.started_at + seconds:
                    process.host.end(process.container, 1)
            await asyncio.sleep(0.1)
        await releasing
        assert site.images() == ["app:1"]
        assert (site.of("web") == old) is (seconds < 9)

    play(stack("app:1"), story)


def test_a_task_that_passes_only_at_first_loses_its_visitors_after_the_loading_time():
    async def story(site):
        old = site.of("web")
        releasing = asyncio.create_task(site.apply(stack("relapses:2"), code=6))
        await site.until_serving("web", "relapses:2")
        await asyncio.sleep(3.5)
        site.seen.clear()
        assert CAUSE in (await releasing).output
        assert (site.of("web"), site.seen) == (old, {200})

    play(stack("app:1"), story)


def test_a_plan_foresees_no_wait_for_answers():
    async def story(site):
        plans = [await site.run_on_file("plan", stack("app:2", ready=ready), "-o", "json") for ready in (None, "/up")]
        without, declared = ([line for line in plan.output.splitlines() if "seconds" in line] for plan in plans)
        assert without
        assert declared == without

    play(stack("app:1", ready=None), story)


def test_a_task_that_warms_up_gets_visitors_once_it_passes_also_after_a_restart_or_scaling():
    async def story(site):
        await site.apply(stack("warms:2"))
        await site.expect(0, site.run("restart", "shop"))
        await site.expect(0, site.run("service", "scale", "shop_web=2"))
        assert (site.images(), site.seen) == (["warms:2"] * 2, {200})

    play(stack("app:1"), story)


def test_adding_changing_and_removing_the_key_replaces_no_task():
    async def story(site):
        old = site.of("web")
        for ready in ("/up", {"path": "/other", "port": 8000}, None):
            assert "x-stackd.ready" in (await site.run_on_file("plan", stack("app:1", ready=ready))).output
            await site.apply(stack("app:1", ready=ready))
            assert site.of("web") == old

    play(stack("app:1", ready=None), story)


def test_the_only_task_gets_visitors_but_fails_its_release_and_a_retry():
    async def story(site):
        released = await site.apply(stack("errors:2", keys=PAUSES), code=5)
        assert CAUSE in released.output
        (new,) = site.serving("web")
        await asyncio.sleep(100)
        assert site.serving("web") == [new]
        await site.apply(stack("errors:2", keys=PAUSES), code=5)
        await site.run("service", "resume", "shop_web")
        await asyncio.sleep(100)
        assert "update paused" in (await site.run("status")).output
        await site.expect(0, site.run("rollback", "shop", "--yes"))
        assert site.images() == ["app:1"]

    play(stack("app:1", keys=PAUSES), story)


def test_a_held_task_gets_visitors_when_its_predecessor_dies():
    async def story(site):
        await site.apply(stack("errors:2"), "--detach")
        await asyncio.sleep(15)
        old, new = site.of("web")
        old.host.end(old.container, 1)
        await asyncio.sleep(1)
        assert site.serving("web") == [new]
        await asyncio.sleep(90)
        assert site.images() == ["app:1"]

    play(stack("app:1"), story)


def test_a_first_deployment_and_a_release_in_an_outage_only_warn():
    async def story(site):
        released = await site.apply(stack("errors:2"))
        assert released.seconds < 20
        for result in (site.first, released):
            assert "shop_web answers GET /up with status 500" in result.output
        assert "with status 500" not in (await site.apply(stack("app:3"))).output.rpartition("converged")[2]

    play(stack("errors:1"), story)


def test_an_old_version_that_hangs_delays_its_fix_only_briefly():
    async def story(site):
        assert (await site.apply(stack("app:2"))).seconds < 30

    play(stack("hangs:1"), story)


@pytest.mark.parametrize("delay", [0, 2], ids=["before the release", "during it"])
def test_an_outage_of_a_version_that_once_passed_fails_no_release_and_its_warning_ends_with_it(delay):
    async def story(site):
        asyncio.get_running_loop().call_later(delay, setattr, site, "has_outage", True)
        await site.apply(stack("app:2"))
        assert "ready" in [problem["kind"] for problem in await site.problems()]
        site.has_outage = False
        await asyncio.sleep(35)
        assert "ready" not in [problem["kind"] for problem in await site.problems()]

    play(stack("app:1"), story)


@pytest.mark.parametrize("command", ["rollback shop --yes", "service rollback shop_web", "restart shop"])
def test_a_restart_or_rollback_that_fails_the_request_succeeds_and_waits_once(command):
    options = {"keys": {"deploy": {"replicas": 3}}, "update": {"progress_deadline": "20s"}}

    async def story(site):
        await site.apply(stack("app:2", **options))
        old = site.of("web")
        asyncio.get_running_loop().call_later(2, setattr, site, "has_outage", True)
        result = await site.expect(0, site.run(*command.split()))
        assert result.seconds < 100
        assert not any(process in old for process in site.of("web"))

    play(stack("app:1", **options), story)


@pytest.mark.parametrize("seconds", [2, 30])
def test_a_second_bad_release_is_compared_with_the_version_before_both(seconds):
    async def story(site):
        await site.apply(tiers("errors:2"), "--detach")
        await asyncio.sleep(seconds)
        await site.apply(tiers("errors:3"), code=6)
        await asyncio.sleep(30)
        assert site.images("back") == ["app:1"]

    play(tiers("app:1"), story)


def test_an_inner_tier_is_asked_with_the_host_name_in_front_of_it():
    ready = {"path": "/inner", "port": 8000}

    async def story(site):
        released = await site.apply(tiers("errors:2", ready=ready), code=6)
        assert "shop_back.1 answers GET /inner with status 500" in released.output
        assert site.seen == {200}
        assert {(name, request.host, request.scheme, request.path) for name, request in site.requests} == {
            ("shop_web", "shop.example.com", "https", "/up"),
            ("shop_back", "shop.example.com", "https", "/inner"),
        }

    play(tiers("app:1", ready=ready), story)


@pytest.mark.parametrize("command", ["apply", "service update"])
def test_a_tier_that_breaks_the_unchanged_routed_service_is_rolled_back(command):
    async def story(site):
        front = site.of("web")
        if command == "apply":
            released = await site.apply(tiers("errors:2"), code=6)
        else:
            released = await site.expect(6, site.run("service", "update", "--image", "errors:2", "shop_back"))
        assert "since the switch, shop_web.1 answers GET /up with status 502" in released.output
        assert command != "apply" or "shop_web.1 is not ready: it answers GET /up with status 502" in released.output
        assert (site.serving("web"), site.images("back")) == (front, ["app:1"])

    play(tiers("app:1"), story)


def test_such_a_tier_that_pauses_stays_failed_until_its_fix_and_is_no_rollback_target():
    async def story(site):
        await site.apply(tiers("errors:2", PAUSES), code=5)
        await asyncio.sleep(100)
        await site.apply(tiers("errors:2", PAUSES), code=5)
        await site.apply(tiers("app:3", PAUSES))
        await site.expect(0, site.run("rollback", "shop", "--yes"))
        assert site.images("back") == ["app:1"]

    play(tiers("app:1", PAUSES), story)


def test_a_paused_tier_recovers_when_the_request_passes_after_all():
    async def story(site):
        await site.apply(tiers("warms:2", PAUSES, update={"progress_deadline": "15s"}), code=5)
        await asyncio.sleep(WARM_UP_SECONDS)
        assert "paused" not in (await site.run("status")).output
        assert site.simulated.view.stacks.get("shop").release_check is None

    play(tiers("app:1", PAUSES), story)


@pytest.mark.parametrize("others", [{}, {"back": {"image": "app:1", "deploy": {"replicas": 0}}}], ids=["removed", "emptied"])
def test_a_release_that_replaces_no_task_is_checked_too(others):
    async def story(site):
        await site.apply(stack("proxy:1", others=others), code=6)
        await asyncio.sleep(20)
        assert site.images("back") == ["app:1"]

    play(stack("proxy:1", others={"back": {"image": "app:1"}}), story)


def test_the_minute_begins_when_the_dependencies_are_ready():
    async def story(site):
        released = await site.apply(tiers("slow:2", PAUSES, front="proxy:2", update={"wait_for_ports": True}))
        assert released.seconds > 100

    play(tiers("app:1", PAUSES), story)


@pytest.mark.parametrize("files", [stack, tiers], ids=["its own request", "the last request"])
@pytest.mark.parametrize(("image", "left"), [("warms:2", "warms:2"), ("errors:2", "app:1")])
def test_a_new_leader_judges_by_new_answers(files, image, left):
    async def story(site):
        await site.apply(files(image), "--detach")
        await asyncio.sleep(25)
        site.visitor.cancel()
        await site.simulated.kill_manager()
        await asyncio.sleep(70)
        await site.simulated.start_manager()
        await asyncio.sleep(100)
        assert site.images("web" if files is stack else "back") == [left]

    play(files("app:1"), story)


def test_a_failing_task_keeps_its_request_until_it_is_stopped_for_a_version_that_declares_none():
    """The order to stop follows the rollback in a later entry. A task without a request counts as ready at once."""
    unasked = []

    def watched_request(view, service, task):
        request = ready_request(view, service, task)
        answer = view.status_of(task.id).answer
        if request is None and is_live(task) and answer is not None and answer.fails:
            unasked.append(task)
        return request

    async def story(site):
        with mock.patch("stackd.manager.dispatcher.assignments.ready_request", watched_request):
            await site.apply(stack("errors:2"), code=6)
        assert (unasked, site.seen) == ([], {200})

    play(stack("app:1", ready=None), story)


def test_removing_the_key_releases_a_failing_task_at_once():
    async def story(site):
        await site.apply(stack("errors:2"), "--detach")
        await asyncio.sleep(20)
        assert site.seen == {200}
        await site.apply(stack("errors:2", ready=None), "--detach")
        began = site.now()
        await site.until_serving("web", "errors:2")
        assert site.now() - began < 1

    play(stack("app:1"), story)
