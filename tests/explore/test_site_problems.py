"""What users are told when a release takes their site down, or makes it answer with errors."""

import asyncio
import json

import pytest

from stackd.api.views import ProblemView
from stackd.ingress.traffic import TrafficReport
from stackd.manager.notify.topics import topics_of
from stackd.manager.views.services.outages import lead_with_outages
from tests.released.untidy.cluster import Program, ProgramCluster
from tests.support.simulator.loop import run

HOST = "shop.example.com"
CRASH = "web:exits-1-after-0s"
GOOD, BAD, SOME_BAD = (10, 0, 0, 0), (0, 0, 0, 10), (7, 0, 0, 3)


class VisitedCluster(ProgramCluster):
    def _wire_manager(self, writer, clock):
        self.activity = writer.ingress_activity
        return super()._wire_manager(writer, clock)

    async def report_responses(self, counts_by_image):
        """Report the responses of the newest process each second, as a proxy would."""
        while True:
            await asyncio.sleep(1)
            image = max(process.container.image for process in self.processes())
            self.activity.record(TrafficReport(routes=((HOST, counts_by_image[image]),)), {HOST}, self.simulated.view)

    async def apply(self, image, **keys):
        web = {"image": image, "x-stackd": {"route": {"host": HOST, "port": 8000, "tls": "off"}}, **keys}
        stack = {"services": {"web": web}, "volumes": {"data": {}}}
        return await self.run_on_file("apply", json.dumps(stack))

    async def outages(self):
        return [problem for problem in await self.problems() if problem["down"]]


PROGRAMS = {
    "web": Program(ports=(8000,)),
    "slow": Program(ports=(8000,), load_seconds=20),
    "stuck": Program(ports=(8000,), load_seconds=200),
}


def play(story, first="web:1", **keys):
    async def main():
        async with VisitedCluster(PROGRAMS, nodes=1).running() as cluster:
            if first:
                assert (await cluster.apply(first, **keys)).exit_code == 0
            await story(cluster)

    run(main())


@pytest.mark.parametrize(
    ("before", "after", "warns"),
    [(GOOD, BAD, True), (GOOD, SOME_BAD, True), (GOOD, GOOD, False), (SOME_BAD, SOME_BAD, False), (BAD, BAD, False)],
)
def test_result_warns_only_if_the_release_has_turned_good_answers_into_errors(before, after, warns):
    async def story(cluster):
        counts = {"web:1": before, "web:2": after}
        visitors = asyncio.create_task(cluster.report_responses(counts))
        await asyncio.sleep(20)
        applied = await cluster.apply("web:2")
        assert (applied.exit_code, "answers with server errors" in applied.output) == (0, warns), applied.output
        await asyncio.sleep(30)
        assert bool(await cluster.outages()) == (after == BAD)
        counts["web:2"] = GOOD
        await asyncio.sleep(30)
        assert await cluster.problems() == []
        visitors.cancel()

    play(story)


def test_errors_that_begin_long_after_a_release_are_not_blamed_on_it():
    async def story(cluster):
        counts = {"web:1": GOOD, "web:2": GOOD}
        visitors = asyncio.create_task(cluster.report_responses(counts))
        await cluster.apply("web:2")
        await asyncio.sleep(60)
        counts["web:2"] = BAD
        await asyncio.sleep(30)
        (problem,) = await cluster.problems()
        assert problem["what"] == f"{HOST} is down: shop_web answers most requests with a server error"
        visitors.cancel()

    play(story)


def test_problem_of_a_failed_release_leads_with_the_host_name_for_as_long_as_it_is_down():
    async def story(cluster):
        await cluster.apply(CRASH, volumes=["data:/data"])
        for _ in range(10):
            (main,) = [problem for problem in await cluster.problems() if not problem["is_consequence"]]
            assert main["what"].startswith(f"{HOST} is down: shop_web")
            await asyncio.sleep(3)
        await cluster.run("rollback", "shop", "--yes")
        assert await cluster.outages() == []

    play(story, volumes=["data:/data"])


def test_site_is_not_called_down_while_the_old_version_serves_or_after_a_stop():
    async def story(cluster):
        await cluster.apply(CRASH, deploy={"update_config": {"failure_action": "pause"}})
        assert await cluster.problems()
        assert await cluster.outages() == []
        assert (await cluster.run("stop", "shop")).exit_code == 0
        assert await cluster.outages() == []

    play(story)


def test_alert_leads_with_the_routes_of_its_consequences_and_keeps_its_identity():
    async def story(cluster):
        view = cluster.simulated.view
        shared = {"level": "act", "subject": "shop", "failure": "f"}
        main = ProblemView(kind="stack-held", what="release 2 failed", **shared)
        errors = ProblemView(kind="errors", what="", down=("a.test", "b.test"), is_consequence=True, **shared)
        before, after, _ = topics_of(view, [main, *lead_with_outages(view, [main, errors])])
        assert after.news.what == "a.test and b.test are down: release 2 failed"
        assert after.key == before.key

    play(story)


ONE_GOOD, ONE_BAD, NOT_FOUND = (1, 0, 0, 0), (0, 0, 0, 1), (0, 0, 1, 0)


async def visit(cluster, *answers):
    for counts in answers:
        await asyncio.sleep(20)
        cluster.activity.record(TrafficReport(routes=((HOST, counts),)), {HOST}, cluster.simulated.view)


@pytest.mark.parametrize(
    ("later", "state"),
    [
        ([], "down"),
        ([NOT_FOUND], "down"),
        ([ONE_GOOD], "live"),
        ([ONE_GOOD, ONE_BAD], "down"),
        ([ONE_GOOD] * 3 + [ONE_BAD], "live"),
        ([ONE_GOOD] * 3 + [ONE_BAD] * 3, "down"),
    ],
)
def test_quiet_site_is_down_only_while_it_fails(later, state):
    async def story(cluster):
        await visit(cluster, BAD, *later)
        row = (await cluster.run("status")).output.splitlines()[1]
        assert row.split()[:3] == ["shop", state, f"http://{HOST}"]
        assert bool(await cluster.problems()) == (state == "down")

    play(story)


def test_errors_of_replaced_tasks_do_not_keep_a_site_without_visitors_down():
    async def story(cluster):
        await visit(cluster, BAD)
        await asyncio.sleep(20)
        assert await cluster.outages()
        await cluster.apply("web:2")
        assert await cluster.problems() == []

    play(story)


STOP_FIRST = {"deploy": {"update_config": {"order": "stop-first"}}}


async def states_while_applying(cluster, image, answer, seconds, **keys):
    """Return the application's states in turn, while visitors get this answer every 5 seconds."""
    applying = asyncio.create_task(cluster.apply(image, **keys))
    states = []
    for _ in range(seconds // 5):
        await asyncio.sleep(5)
        cluster.activity.record(TrafficReport(routes=((HOST, answer),)), {HOST}, cluster.simulated.view)
        states.append((await cluster.run("status")).output.splitlines()[1].split()[1])
    return applying, list(dict.fromkeys(states))


def test_site_is_down_during_a_release_once_requests_have_waited_in_vain():
    async def story(cluster):
        applying, states = await states_while_applying(cluster, "stuck:2", ONE_BAD, 45, **STOP_FIRST)
        assert states == ["deploying", "down"]
        (problem,) = await cluster.outages()
        assert problem["what"] == f"{HOST} is down: shop_web has no task that answers"
        assert "listen" in problem["why"]
        assert problem["level"] == "act"
        assert (await applying).exit_code == 0
        assert await cluster.problems() == []

    play(story, **STOP_FIRST)


@pytest.mark.parametrize(
    ("first", "image", "answer", "keys"),
    [
        ("", "stuck:1", ONE_BAD, STOP_FIRST),
        ("web:1", "slow:2", ONE_BAD, STOP_FIRST),
        ("web:1", "stuck:2", (0, 0, 0, 0), STOP_FIRST),
        ("web:1", "stuck:2", ONE_BAD, {}),
    ],
    ids=["first deployment", "short pause", "no visitors", "the old version serves"],
)
def test_release_is_no_outage(first, image, answer, keys):
    async def story(cluster):
        applying, states = await states_while_applying(cluster, image, answer, 45, **keys)
        assert "down" not in states
        await applying

    play(story, first, **keys)
