"""Which pull requests have the places of previews, and what the comment of a failed one says."""

import asyncio
from contextlib import suppress

import pytest
from msgspec.structs import replace

from stackd.api.control.service import STATUS
from stackd.api.control.sources import REMOVE_SOURCE, RemoveSourceRequest
from stackd.api.rpc.method import Empty
from stackd.base.errors import StackdError
from stackd.engine.admit.inputs import RecordBuildFailure, RemoveStack, ReportTasks
from stackd.engine.state.model.builds import FailureKind
from stackd.engine.state.sources.builds import builds_of
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import SYSTEM
from tests.support.builders.gated_source import database
from tests.support.builders.live_manager import NODE, play
from tests.support.builders.planned_source import app
from tests.support.state_checks import check_state
from tests.unit.manager.previews.previews_support import Repository

pytestmark = pytest.mark.slow

REFUSED = app(more="prots: []")
BUILT = "services: {web: {build: .}}"


async def push(repository, number, stack=None, settings=""):
    """Let a preview read a commit, which the forge then reports too. Return its short ID."""
    branch = repository.branch(number, stack, settings)
    branch.commit({"Dockerfile": "FROM scratch"})
    with suppress(StackdError):
        await branch.sync()
    await asyncio.sleep(60)
    commit = (await branch.snapshot()).label
    repository.forge.open(number, f"change-{number}", commit)
    return commit[:12]


async def fail_build(manager, number, kind=FailureKind.PASSING):
    (build,) = builds_of(manager.view, f"main-pr-{number}")
    failure = RecordBuildFailure(build=build.key, attempt=build.attempt, error="no", last_lines=(), principal=SYSTEM, kind=kind)
    await manager.writer.execute(failure)


@pytest.mark.parametrize("is_refused", [True, False])
def test_a_preview_that_never_existed_takes_no_place_until_its_next_push(forge, is_refused):
    async def story(manager):
        repository = await Repository(manager, forge).start(1, max_count=1)
        if is_refused:
            await push(repository, 1, REFUSED)
        else:
            await push(repository, 1, BUILT, "build: true")
            await fail_build(manager, 1)
        assert await repository.open(2) == [2]
        comment = repository.comment(1)
        assert ('unknown key "prots"' if is_refused else "failed: shop-pr-1_web") in comment
        assert ("stackd logs --build shop-pr-1" in comment) != is_refused
        assert "The next push tries again" in comment

        forge.close(2)
        repository.change_leader()
        assert (await repository.poll(), repository.comment(1)) == ([], comment)
        assert await repository.open(3) == [3]
        forge.open(1, "change-1", "b" * 40)
        assert await repository.poll() == [3]
        assert "waiting until" in repository.comment(1)
        forge.close(3)
        assert await repository.poll() == [1]
        assert check_state(manager.view) == []

    play(story)


@pytest.mark.parametrize("case", ["unread", "building", "full disk", "approval", "pushed again", "deployed before", "volume"])
def test_every_other_preview_keeps_its_place(forge, case):
    async def story(manager):
        repository = await Repository(manager, forge).start(1, max_count=1)
        if case in ("building", "full disk"):
            await push(repository, 1, BUILT, "build: true")
        if case == "full disk":
            await fail_build(manager, 1, FailureKind.BUILDER_FULL)
        if case == "approval":
            await push(repository, 1, settings="approval: manual")
        if case == "deployed before":
            await push(repository, 1)
        if case == "volume":
            await push(repository, 1, database("data"))
            await manager.writer.execute(RemoveStack(name="shop-pr-1", principal=SYSTEM, override=True))
            assert (repository.stacks, len(manager.view.volumes)) == (["shop"], 1)
        if case in ("pushed again", "deployed before", "volume"):
            await push(repository, 1, REFUSED)
        if case == "pushed again":
            forge.open(1, "change-1", "b" * 40)
        assert await repository.open(2) == [1]

    play(story)


def test_a_failed_preview_stays_while_nobody_needs_its_place_and_new_settings_bring_it_back(forge):
    async def story(manager):
        repository = await Repository(manager, forge).start(1, 2, max_count=2)
        for number in (1, 2):
            await push(repository, number, REFUSED)
        assert await repository.poll() == [1, 2]
        assert await repository.open(3) == [2, 3]
        await repository.set(max_count=3)
        assert await repository.poll() == [1, 2, 3]

    play(story)


def test_a_reset_keeps_its_place(forge):
    async def story(manager):
        repository = await Repository(manager, forge).start(1, max_count=1)
        await push(repository, 1)
        await repository.open(2)
        before = manager.view.sources["main-pr-1"].preview_of.id
        await repository.call(REMOVE_SOURCE, RemoveSourceRequest(name="main-pr-1"))
        assert (await repository.poll(), repository.stacks) == ([1], ["shop"])
        await push(repository, 1)
        assert manager.view.stacks["shop-pr-1"].preview.id != before
        assert check_state(manager.view) == []

    play(story)


def with_migration(version):
    web = "depends_on: {migrate: {condition: service_completed_successfully}}, x-stackd: {route: 'pr-1.example.org:80'}"
    job = "deploy: {mode: replicated-job, restart_policy: {condition: none}}"
    return app(f"app:{version}", web) + f"  migrate: {{image: 'app:{version}', {job}}}\n"


async def end_migration(manager, state):
    task = max(manager.tasks("shop-pr-1_migrate"), key=lambda task: task.created_at)
    status = replace(manager.view.statuses[task.id], state=state, exit_code=int(state is TaskState.FAILED))
    await manager.submit(ReportTasks(node_id=NODE, statuses=(status,)))
    await asyncio.sleep(120)


@pytest.mark.parametrize("settings", ["", "on_failure: revert"])
def test_a_failed_migration_is_named_with_its_log_and_the_commit_that_serves(forge, settings):
    async def story(manager):
        repository = await Repository(manager, forge).start(1)

        async def release(version, state):
            commit = await push(repository, 1, with_migration(version), settings)
            await end_migration(manager, state)
            await repository.poll()
            return commit

        await release(1, TaskState.FAILED)
        assert "pr-1.example.org serves nothing" in repository.comment(1)
        working = await release(2, TaskState.COMPLETE)
        assert ("**live**" in repository.comment(1), "failed" in repository.comment(1)) == (True, False)
        failed = await release(3, TaskState.FAILED)
        comment = repository.comment(1)
        assert (f"at {failed}" in comment, f"pr-1.example.org serves {working}" in comment) == (True, True)
        assert "failed: shop-pr-1_migrate" in comment
        assert "```sh\nstackd logs shop-pr-1_migrate\n" in comment

        await push(repository, 1, REFUSED)
        await repository.poll()
        assert ("migrate" in repository.comment(1), f"serves {working}" in repository.comment(1)) == (False, True)

    play(story)


def test_the_steps_for_a_preview_without_a_builder_change_its_parent(forge):
    async def story(manager):
        repository = await Repository(manager, forge).start(1)
        await push(repository, 1, BUILT, "build: true")
        (problem,) = (await repository.call(STATUS, Empty())).problems
        assert problem.next == "run `stackd source update main --auto-builder`"
        assert problem.other_steps == ("run `stackd source update main --builder NODE`",)

    play(story)
