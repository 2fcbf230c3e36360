"""Tests of two environments of one repository on one cluster."""

from __future__ import annotations

import msgspec
import pytest

from stackd.api.control.revisions import DIFF, ROLLBACK_REVISION, DiffRequest, RollbackRevisionRequest
from stackd.base.errors import StackdError
from stackd.engine.admit.inputs import PutSource
from stackd.engine.outcome.revisions import latest_revision
from stackd.engine.state.model import Source
from stackd.engine.state.sources.reasons import waiting_removals
from stackd.engine.state.values import SYSTEM, SourceKind, UserRole
from tests.support.builders.live_manager import ANN, play
from tests.support.builders.planned_source import PlannedSource, app

LISTED = {".stackd.yaml": "environments: {staging: {}, production: {}}\non_error: stop"}


def shop(mount="data:/data", volume="{}"):
    return LISTED | {"shop/stack.yaml": app(more=f"volumes: ['{mount}']") + f"volumes: {{data: {volume}}}"}


async def both(manager, files, production="production", suffix="-staging"):
    """Deploy `files` as production and then as staging. Return the error of the latter, if any."""
    await (await PlannedSource(manager, "production").add(environment=production)).push(files)
    try:
        await (await PlannedSource(manager, "staging").add(environment="staging", suffix=suffix)).push(files)
    except StackdError as error:
        return error
    return None


@pytest.mark.parametrize("production", ["production", ""])
@pytest.mark.parametrize(
    ("files", "shared"),
    [
        (shop(volume="{name: orders}"), "the volume orders"),
        (shop("/srv/shop:/data"), "the directory /srv/shop"),
        (shop(volume="{driver_opts: {type: none, o: bind, device: /srv/shop}}"), "the directory /srv/shop"),
    ],
)
def test_sharing_data_between_environments_is_refused_with_the_stack_file_line(files, shared, production):
    error = play(lambda manager: both(manager, files, production))
    (problem,) = error.problems
    assert (problem.code, problem.position.file, problem.position.line) == ("environment.shared", "shop/stack.yaml", 2)
    assert f"stack shop-staging would take {shared} from the" in problem.message

    async def only_in_the_cluster(manager):
        """Production's files no longer name the data, so only admission can know that it is in use."""
        await (await PlannedSource(manager, "production").add(environment=production)).push(files)
        staging = await PlannedSource(manager, "staging").add(environment="staging", suffix="-staging")
        with pytest.raises(StackdError) as refused:
            await staging.push(LISTED | {"shop/stack.yaml": app(), "shop/stack.staging.yaml": files["shop/stack.yaml"]})
        return refused.value.problems[0].message

    assert f"shop-staging_web would share {shared} with stack shop" in play(only_in_the_cluster).replace('"', "")


@pytest.mark.parametrize(
    "files",
    [
        shop(),
        shop(volume="{external: true}"),
        shop("/srv/shop:/data:ro"),
        shop("/srv/${STACKD_ENVIRONMENT}:/data"),
        shop("/run/agent.sock:/agent.sock"),
    ],
)
def test_environments_may_have_separate_or_explicitly_shared_volumes_and_directories(files):
    assert play(lambda manager: both(manager, files)) is None


def test_a_second_environment_without_a_suffix_does_not_replace_the_first():
    error = play(lambda manager: both(manager, shop(), suffix=""))
    assert (error.code, "--suffix -staging" in error.hint) == ("environment.conflict", True)


def test_changing_the_stack_name_suffix_of_a_git_source_needs_approval_to_remove_the_old_stacks():
    async def story(manager):
        source = await PlannedSource(manager).add(environment="staging")
        await source.push(LISTED | {"shop.yaml": app()})
        await (await source.add(environment="staging", suffix="-s")).sync()
        stacks = sorted(row.name for row in manager.view.stacks.values())
        return stacks, waiting_removals(manager.view.source_statuses["main"])

    assert play(story) == (["shop", "shop-s"], ("shop",))


def test_restarting_the_daemon_with_its_git_option_keeps_the_environment():
    async def story(manager):
        await PlannedSource(manager).add(environment="staging", suffix="-s")
        await manager.submit(PutSource(source=Source(name="main", kind=SourceKind.GIT, location="x"), principal=SYSTEM))
        return manager.view.sources.get("main")

    source = play(story)
    assert (source.environment, source.suffix) == ("staging", "-s")


def test_diff_of_two_git_sources_ignores_their_stack_name_suffixes():
    overlay = "services: {web: {environment: {LOG: debug}, deploy: {replicas: 2}}}"
    files = shop() | {"shop/stack.staging.yaml": overlay, "mail/stack.staging.yaml": app()}

    async def story(manager):
        await both(manager, files)
        callers = (ANN, msgspec.structs.replace(ANN, role=UserRole.VIEWER))
        views = [await manager.calls.call(DIFF, DiffRequest(before="staging", after="production"), one) for one in callers]
        return [[(one.service, one.action, one.field, one.before, one.after) for one in view.changes] for view in views]

    full, for_viewer = play(story)
    assert full == [
        ("mail_web", "remove", "", "", ""),
        ("shop_web", "update", "deploy.replicas", "2", "1"),
        ("shop_web", "update", "environment.LOG", "debug", "(unset)"),
        ("shop_web", "update", "x-stackd.unhealthy", "keep", "(unset)"),
    ]
    assert for_viewer == [*full[:2], ("shop_web", "update", "environment.LOG", "", ""), full[3]]


def test_name_that_matches_both_a_revision_and_a_git_source_selects_the_revision():
    async def story(manager):
        await both(manager, shop())
        label = latest_revision(manager.view, "staging").label[:8]
        await (await PlannedSource(manager, label).add()).push({"wiki.yaml": app()})
        return label, (await manager.calls.call(DIFF, DiffRequest(before=label, after="production"), ANN)).before.commit

    label, commit = play(story)
    assert commit.startswith(label)


def test_commits_that_both_environments_have_deployed_are_not_mixed_up():
    async def story(manager):
        await both(manager, shop())
        first = latest_revision(manager.view, "staging").label
        await PlannedSource(manager, "production").push(shop() | {"wiki.yaml": app()})
        request = DiffRequest(before=first, after=latest_revision(manager.view, "production").label)
        assert (await manager.calls.call(DIFF, request, ANN)).before.source == "production"
        with pytest.raises(StackdError, match="production, staging have each deployed it"):
            await manager.calls.call(ROLLBACK_REVISION, RollbackRevisionRequest(revision=first), ANN)

    play(story)
