"""Previews follow the pull requests of loopback forges, and the changes of their source."""

import time

import pytest

from stackd.api.control import sources
from stackd.api.control.service import APPLY, STATUS, ApplyRequest
from stackd.api.rpc.method import Empty
from stackd.base.errors import StackdError
from stackd.base.time import HOUR, MINUTE
from stackd.engine.admit.inputs import FullPass
from stackd.engine.state.sources.cluster_file_entries import stored_entries
from stackd.manager.notify.topics import channels_of, topics_of
from stackd.manager.sources.options import SyncOptions
from tests.support.builders.live_manager import play
from tests.support.builders.planned_source import PlannedSource, app
from tests.support.builders.spec import load
from tests.support.servers.forge import TOKEN, forge_server
from tests.support.state_checks import check_state
from tests.unit.manager.previews.previews_support import Repository

pytestmark = pytest.mark.slow

EACH_FORGE = pytest.mark.parametrize("forge", ["github", "gitlab", "gitea"], indirect=True)


@EACH_FORGE
def test_a_pull_request_has_one_preview_and_one_comment_until_it_is_closed(forge):
    async def story(manager):
        forge.open(9, "main", "9" * 40, fork=True)
        repository = await Repository(manager, forge).start(1, 2)
        await repository.branch(1).push({})
        repository.change_leader()
        await manager.submit(FullPass())
        assert (await repository.poll(), repository.stacks) == ([1, 2], ["shop", "shop-pr-1"])
        assert "**live**" in repository.comment(1)
        assert "sources.main-pr-1" not in stored_entries(manager.view)
        before = forge.writes, manager.writer.applied.index
        repository.change_leader()
        await repository.poll()
        assert (forge.writes, manager.writer.applied.index) == before

        forge.close(1, is_merged=True)
        forge.close(2)
        repository.change_leader()
        assert (await repository.poll(), repository.stacks) == ([], ["shop"])
        await manager.settle()
        assert "removed" in repository.comment(1)
        assert {row.source for row in manager.view.revisions.values()} == {"main"}
        assert {row.stack.name for row in manager.view.manifests.values()} == {"shop"}
        assert len(forge.comments[9]) == 1
        assert check_state(manager.view) == []

    play(story)


@EACH_FORGE
def test_an_outage_or_an_incomplete_list_removes_no_preview(forge):
    async def story(manager):
        repository = await Repository(manager, forge).start(1, 2)
        for code in (500, 404, 401, 200):
            forge.failures = [(code, {}, "trouble")]
            assert await repository.poll() == [1, 2]
            status = await repository.call(STATUS, Empty())
            assert (status.health, status.sync, len(status.problems)) == ("healthy", "synced", 1)
        forge.unlisted[1] = forge.pulls.pop(1)
        assert await repository.poll() == [1, 2]
        assert not (await repository.call(STATUS, Empty())).problems
        del forge.unlisted[1]
        assert await repository.poll() == [2]

    play(story)


@pytest.mark.parametrize(
    ("forge", "code", "headers"),
    [
        ("github", 403, {"x-ratelimit-remaining": "0", "x-ratelimit-reset": "{reset}"}),
        ("github", 429, {"retry-after": "1800"}),
        ("gitlab", 429, {"RateLimit-Remaining": "0", "RateLimit-Reset": "{reset}", "Retry-After": "1800"}),
        ("gitlab", 429, {"RateLimit-Remaining": "0", "RateLimit-Reset": "{reset}"}),
    ],
    indirect=["forge"],
)
def test_a_rate_limit_is_waited_out(forge, code, headers):
    async def story(manager):
        repository = await Repository(manager, forge).start(1)
        sent = {name: value.format(reset=int(time.time()) + 1800) for name, value in headers.items()}
        forge.failures = [(code, sent, "rate limit exceeded")]
        assert await repository.open(2) == await repository.poll(20 * MINUTE) == [1]
        assert await repository.poll(11 * MINUTE) == [1, 2]

    play(story)


@pytest.mark.parametrize("forge", ["gitlab"], indirect=True)
def test_the_end_of_a_window_that_has_requests_left_is_not_waited_for(forge):
    async def story(manager):
        repository = await Repository(manager, forge).start(1)
        forge.failures = [(429, {"RateLimit-Remaining": "595", "RateLimit-Reset": str(int(time.time()) + 1800)}, "too many")]
        assert await repository.open(2) == [1]
        assert await repository.poll(2 * MINUTE) == [1, 2]

    play(story)


@EACH_FORGE
def test_a_new_token_is_checked_without_a_comment(forge):
    async def story(manager):
        repository = await Repository(manager, forge).start(1)

        async def warnings():
            return [warning.message for warning in (await repository.set(token=TOKEN)).warnings]

        writes = forge.writes
        assert await warnings() == []
        forge.may_comment = False
        (warning,) = await warnings()
        assert "may not comment" in warning
        assert (await repository.set(max_count=2)).warnings == ()
        if forge.kind != "gitea":
            forge.tells_scopes = False
            (warning,) = await warnings()
            assert "couldn't check" in warning
        assert forge.writes == writes

    play(story)


def test_a_pull_request_beyond_the_limit_waits_for_a_place(forge):
    async def story(manager):
        repository = await Repository(manager, forge).start(1, 2, 3, max_count=2)
        assert await repository.open(4) == [2, 3]
        assert "waiting until" in repository.comment(4)
        forge.close(2)
        assert await repository.poll() == [3, 4]
        await repository.set(max_count=1)
        assert await repository.poll() == [4]

    play(story)


def test_a_broken_preview_sends_no_alert_and_leaves_the_cluster_healthy(forge):
    async def story(manager):
        repository = await Repository(manager, forge).start(1, 2)
        with pytest.raises(StackdError):
            await repository.branch(1, app(more="prots: []")).push({})
        unplaceable = app(more="deploy: {placement: {constraints: [node.labels.a == b]}}")
        await repository.branch(2, unplaceable, "notify: [chat]").sync()
        await repository.poll()
        assert 'unknown key "prots"' in repository.comment(1)
        status = await repository.call(STATUS, Empty())
        assert (status.health, status.sync, status.converged) == ("healthy", "synced", True)
        assert status.problems
        assert topics_of(manager.view, status.problems) == channels_of(manager.view) == []

    play(story)


def test_previews_follow_the_approval_signers_and_suspension_of_their_source(forge):
    async def story(manager):
        repository = await Repository(manager, forge).start(1)
        await repository.update(needs_approval=True, signers="keys")
        assert manager.view.sources["main-pr-1"].signers == "keys"
        with pytest.raises(StackdError, match="is the preview of a pull request"):
            await repository.update("main-pr-1", needs_approval=False)
        branch = repository.branch(1)
        await branch.push({})
        await repository.poll()
        assert ("stackd approve main-pr-1" in repository.comment(1), repository.stacks) == (True, ["shop"])
        commit = (await branch.snapshot()).label
        await repository.call(sources.APPROVE_SOURCE, sources.ApproveSourceRequest(name="main-pr-1", commit=commit))

        await repository.call(sources.SUSPEND_SOURCE, sources.SuspendSourceRequest(name="main"))
        assert await repository.open(2) == [1]
        with pytest.raises(StackdError, match="suspended"):
            await branch.push({})
        await repository.call(sources.RESUME_SOURCE, sources.ResumeSourceRequest(name="main"))
        assert await repository.poll() == [1, 2]
        await branch.push({})
        assert repository.stacks == ["shop", "shop-pr-1"]

    play(story)


@pytest.mark.parametrize("ending", ["off", "removed", "moved"])
def test_previews_end_with_their_source(forge, ending):
    async def story(manager):
        repository = await Repository(manager, forge).start(1)
        await repository.branch(1).push({})
        if ending == "off":
            await repository.set(off=True)
        elif ending == "removed":
            await repository.call(sources.REMOVE_SOURCE, sources.RemoveSourceRequest(name="main"))
        else:
            with forge_server("github") as other:
                await repository.update(location=f"{other.address}/acme/old.git")
                await repository.poll()
                await repository.poll()
            assert "no token" in manager.view.source_statuses["main"].preview_error
        assert (await repository.poll(), repository.stacks) == ([], ["shop"])
        assert "removed" in repository.comment(1)

    play(story)


def test_a_stack_or_source_with_the_name_of_a_preview_is_neither_adopted_nor_removed(forge):
    async def story(manager):
        await PlannedSource(manager, "main-pr-2").add()
        repository = await Repository(manager, forge).start(1, 2)
        await repository.call(APPLY, ApplyRequest(stacks=(load(app(), name="shop-pr-1").spec,), files=("a",), preview_ns=HOUR))
        before = manager.view.stacks["shop-pr-1"]
        for adopt in (False, True):
            with pytest.raises(StackdError, match="is not this pull request's"):
                await repository.branch(1).sync(adopt=adopt)
        assert "another source" in repository.comment(2)
        forge.close(1)
        forge.close(2)
        assert await repository.poll() == []
        assert (manager.view.stacks["shop-pr-1"], "main-pr-2" in manager.view.sources) == (before, True)

    play(story)


@pytest.mark.parametrize("moment", ["snapshot", "_replicate"])
def test_a_commit_of_a_pull_request_that_is_closed_meanwhile_is_not_deployed(forge, moment):
    async def story(manager):
        repository = await Repository(manager, forge).start(1)
        branch = repository.branch(1)
        step = getattr(branch, moment)

        async def close_after_step(*arguments):
            result = await step(*arguments)
            forge.close(1)
            await repository.poll()
            return result

        setattr(branch, moment, close_after_step)
        with pytest.raises(StackdError):
            await branch.watcher().sync_now(SyncOptions())
        assert (repository.stacks, "main-pr-1" in manager.view.source_statuses) == (["shop"], False)

    play(story)


def test_bad_settings_change_nothing(forge):
    async def story(manager):
        repository = await Repository(manager, forge).start()
        before = manager.view.sources["main"]
        for name, value, message in (
            ("hosts", ("example.org",), "not a host name with"),
            ("hosts", ("*.{number}.example.org",), "not a host name with"),
            ("max_count", 0, "1 to 20"),
            ("memory_bytes", 512, "so little memory"),
            ("key", "", "name of their key"),
            ("forge", "svn", "unknown forge"),
            ("token", "wrong", "HTTP 401"),
            ("registries", ("registry.example.org",), "has none"),
        ):
            with pytest.raises(StackdError, match=message):
                await repository.set(**{name: value})
        assert manager.view.sources["main"] == before

    play(story)
