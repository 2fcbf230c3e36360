"""A build that its surroundings have failed succeeds later without a person."""

import asyncio
from itertools import pairwise

import pytest

from stackd.manager.builds.builders import plan_builds
from stackd.manager.notify.pending import statuses_due
from stackd.manager.notify.topics import topics_of
from stackd.manager.views.sources.builds import build_problems
from tests.unit.manager.builds.runner_support import with_builder
from tests.unit.manager.sources.builds.builds_support import image

CHANGE = {"shop/src/code": "2"}


def test_the_first_failure_is_reported_and_a_retry_deploys_the_commit():
    async def story(project, builder):
        project.sources["main"].commit(CHANGE)
        assert "it broke; it will be retried automatically (retry 1 of 5)" in await project.run("sync main --wait", 5)
        builder.code = None
        await asyncio.sleep(30)
        await project.poll()
        assert project.image() == image("built")
        await project.run("sync main --wait", 0)

    with_builder(story)


def test_retries_slow_down_and_end_without_another_alert_or_commit_status():
    async def story(project, builder):
        reported = set()

        def observe(_changes):
            view = project.view
            alerts = [topic.key for topic in topics_of(view, build_problems(view))]
            statuses = [record.key for _, record in statuses_due(view, view.sources["main"], (), view.now)]
            reported.add((*alerts, *statuses))

        await project.push(CHANGE)
        project.manager.writer.listen(observe)
        await asyncio.sleep(9000)
        pauses = [round(later - earlier) - builder.seconds for earlier, later in pairwise(builder.starts)]
        assert pauses == [15, 60, 300, 1200, 3600]
        assert len(reported) == 1
        assert "won't be retried" in await project.run("status", 0)
        assert "retry 1 of 5" in await project.run("sync --retry", 5)

    with_builder(story)


@pytest.mark.parametrize("code", ["build.memory", "build.timeout", ""])
def test_only_a_new_commit_repeats_a_build_that_may_harm_its_host(code):
    async def story(project, builder):
        builder.code = code
        await project.push(CHANGE)
        await project.poll()
        assert len(builder.starts) == 1
        builder.code = None
        await project.push({"README": "Try again"})
        await project.poll()
        assert project.image() == image("built")

    with_builder(story)


def test_a_full_disk_is_tried_again_each_time_that_it_has_more_room():
    async def story(project, builder):
        builder.code = "build.disk"
        await project.push(CHANGE)
        assert "once there is more room" in await project.run("status", 0)
        for attempts in range(1, 9):
            assert len(builder.starts) == attempts
            builder.room_bytes += 20 << 20
            await asyncio.sleep(60)

    with_builder(story)


@pytest.mark.parametrize("command", ["source suspend main", "rollback shop --yes"])
def test_no_timer_retries_after_a_person_has_stepped_in(command):
    async def story(project, builder):
        builder.code = None
        await project.push(CHANGE)
        await project.poll()
        builder.code = "build.failed"
        await project.push({"shop/src/code": "3"})
        builder.starts.clear()
        await project.run(command, 0)
        await project.poll(600)
        assert not builder.starts

    with_builder(story)


def test_a_running_retry_gives_way_to_another_build():
    async def story(project, builder):
        await project.push(CHANGE | {"admin/stack.yaml": "services: {web: {build: ../shop/src}}"})
        builder.seconds = 1000
        await asyncio.sleep(60)
        (retry,) = plan_builds(project.view, ()).jobs
        assert retry.build.stack == "admin"
        await project.run("sync --retry --stack shop --timeout 5s", 4)
        assert [job.build.stack for job in plan_builds(project.view, {retry.id}).jobs] == ["shop"]

    with_builder(story)
