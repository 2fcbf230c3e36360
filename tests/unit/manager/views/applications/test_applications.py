"""What the dashboard and the commands say about an application, from a push to its result."""

import json
import re
from importlib import resources

import pytest
from msgspec.structs import replace

from stackd.api.control.applications import (
    APPLICATIONS,
    DEPLOYMENT,
    IMAGE_LABELS,
    VARIABLES,
    ApplicationState,
    DeploymentRequest,
    VariablesRequest,
)
from stackd.api.control.dashboard import WATCH_DASHBOARD
from stackd.api.control.service import REMOVE_SERVICE, STATUS, NameRequest
from stackd.api.rpc.method import Empty
from stackd.manager.notify.topics import topics_of
from stackd.manager.views.applications.listing import application_views
from tests.support.builders.live_manager import ANN, first, play
from tests.support.builders.planned_source import PlannedSource, app
from tests.support.builders.variables import encrypted
from tests.unit.manager.auth.stack_limits_support import CI
from tests.unit.manager.builds.runner_support import list_undeployed_commits
from tests.unit.manager.deploy.sops_support import key_of
from tests.unit.manager.sources.builds.builds_support import FILES, Project, image


async def started(manager, files=None):
    """Return a project whose first commit waits for the builder, and that commit."""
    project = Project(manager)
    await project.add("main", builder="host1")
    list_undeployed_commits(project.sources["main"])
    return project, await project.push(FILES | (files or {}))


async def push_typo(project):
    await project.refusal(project.push({"blog/stack.yaml": "services: {web: {imag: x}}"}))
    return project.view.source_statuses["main"].seen


async def applications(project, user=ANN):
    (update,) = await first(project.calls.stream(WATCH_DASHBOARD, Empty(), user), 1)
    return {stack["name"]: stack for stack in json.loads(update.news)["stacks"]}


async def summary(project, stack="shop"):
    """Return a stack's state, its live commit and its newer one, on which the dashboard and `status` must agree."""
    row = (await applications(project))[stack]
    listed = json.loads(await project.run("status -o json", 0))["applications"]
    assert {key: row[key] for key in ("name", "state", "url", "live", "newer")} in listed
    commit = row["live"]["commit"][:12] if row["live"] else ""
    assert re.search(rf"{stack} +{ApplicationState(row['state']).words} +{commit}", await project.run("status", 0))
    return row["state"], *(row[key] and row[key]["commit"] for key in ("live", "newer"))


async def deployment(project, commit, user=ANN):
    return await project.calls.call(DEPLOYMENT, DeploymentRequest(source="main", commit=commit[:7]), user)


async def alerted_commits(project):
    status = await project.calls.call(STATUS, Empty(), ANN)
    return [(topic.source, topic.news.commit) for topic in topics_of(project.view, status.problems) if topic.is_urgent]


def test_state_and_live_commit_follow_builds_a_rollout_and_a_rollback():
    async def story(manager):
        project, one = await started(manager)
        assert await summary(project) == ("building", None, one)
        await project.run_builder("1")
        assert await summary(project) == ("live", one, None)

        broken = await project.push({"shop/src/code": "broken"})
        await project.fail_builder()
        assert await summary(project) == ("build_failed", one, broken)
        assert await summary(project, "blog") == ("live", one, None)
        assert await alerted_commits(project) == [("main", broken)]

        two = await project.push({"shop/src/code": "2"})
        await project.run_builder("2")
        await project.run("rollback shop --yes", 0)
        assert await summary(project) == ("rolled_back", one, two)
        assert (await deployment(project, two)).items[0].rolled_back_by
        assert [build.state for build in (await deployment(project, broken)).items[0].builds] == ["failed"]

        refused = await push_typo(project)
        assert await summary(project, "blog") == ("sync_failed", one, refused)

        manager.node_works = False
        project.sources["main"].commit({"blog/stack.yaml": app("blog:2", "deploy: {update_config: {order: start-first}}")})
        await project.poll(1)
        assert await summary(project, "blog") == ("deploying", one, project.view.source_statuses["main"].seen)

    play(story)


def test_only_a_stack_with_healthy_services_is_live():
    async def story(manager):
        async def state(**changes):
            status = await manager.calls.call(STATUS, Empty(), ANN)
            status = replace(status, stacks=(replace(status.stacks[0], **changes),))
            return application_views(manager.writer.view, status)[0].state

        project, _ = await started(manager)
        assert [await state(), await state(health="unknown")] == ["live", "unknown"]
        await project.calls.call(REMOVE_SERVICE, NameRequest(name="blog_web", override=True), ANN)
        assert await state() == "removing"
        await manager.until(lambda: not manager.view.services)
        assert await state() == "empty"

    play(story)


def test_limited_user_follows_a_commit_of_a_shared_source_without_seeing_its_other_stacks():
    async def story(manager):
        project, commit = await started(manager)
        building = await deployment(project, commit, CI)
        assert [(entry.result, entry.builds[0].state) for entry in building.items] == [("waiting", "building")]
        await project.run_builder("1")
        done = await deployment(project, commit, CI)
        assert (done.items, [release.result for release in done.releases]) == ((), ["converged"])
        assert building.built_stacks == done.built_stacks == ("shop",)

        refused = await deployment(project, await push_typo(project), CI)
        foreign = await project.push({"blog/stack.yaml": "services: {web: {build: .}}", "blog/Dockerfile": "FROM scratch"})
        seen = [building, done, refused, await deployment(project, foreign, CI)]
        await project.run_builder("b")
        seen += [await deployment(project, foreign, CI), await applications(project, CI)]
        seen.append(await project.calls.call(IMAGE_LABELS, Empty(), CI))
        seen.append(await project.calls.call(APPLICATIONS, Empty(), CI))
        assert [application.name for application in seen[-1].applications] == ["shop"]
        assert "blog" not in repr(seen)
        assert (await deployment(project, foreign)).built_stacks == ("blog",)
        assert await project.refusal(project.calls.call(VARIABLES, VariablesRequest(stack="blog"), CI)) == "api.access.denied"

    play(story)


def test_commands_show_a_built_image_by_its_commit_unless_its_name_is_asked_for():
    async def story(manager):
        project, one = await started(manager)
        await project.run_builder("1")
        two = await project.push({"shop/src/code": "2"})
        await project.run_builder("2")
        lists = ("ps", "service ls", "history shop")
        for line in (*lists, f"history {two}", "diff", "rollback shop --dry-run"):
            text = await project.run(line, 0)
            assert f"shop@{two[:7]}" in text, line
            assert image("2") not in text, line
            document = await project.run(f"{line} -o json", 0)
            assert image("2") in document, line
            assert "shop@" not in document, line
        for line in ("ps -o wide", "ps --no-trunc", "service inspect shop_web"):
            assert image("2") in await project.run(line, 0)
        assert f"Image: shop@{two[:7]}" in await project.run("service inspect shop_web", 0)
        assert f"shop@{one[:7]} -> shop@{two[:7]}" in await project.run("events", 0)

        await project.build("again", is_rebuild=True)
        assert f"shop@{two[:7]} -> shop@{two[:7]}+" in await project.run(f"history {two}", 0)

    play(story)


@pytest.mark.parametrize("root", ["", "my ops"])
def test_variables_are_named_with_the_path_of_their_file_in_the_repository(root):
    async def story(manager):
        source = await PlannedSource(manager).add(path=root)
        values = encrypted("TOKEN=s3cret\nPASSWORD=s3cret\n", recipient=await key_of(manager)).decode()
        stack = app(more="environment: {TOKEN: '${TOKEN}', URL: 'db:${PASSWORD}', MODE: s3cret}")
        files = {"shop/stack.yaml": stack, "shop/.env.enc": values, "blog/stack.yaml": app()}
        await source.push({f"{root}/{path}".lstrip("/"): text for path, text in files.items()})
        return [await manager.calls.call(VARIABLES, VariablesRequest(stack=name), ANN) for name in ("shop", "blog")]

    shop, blog = play(story)
    command = "stackd secret edit " + ("'my ops/%s/.env.enc'" if root else "%s/.env.enc")
    assert [(file.names, file.edit_command) for file in shop.files] == [(("PASSWORD", "TOKEN"), command % "shop")]
    assert (shop.others, shop.add_command) == (("MODE", "URL"), "")
    assert blog.add_command == command % "blog"
    assert "s3cret" not in repr(shop)


@pytest.mark.parametrize(
    ("path", "is_known"), [(".env.enc", True), ("db.env", True), ("config/db.env", True), ("a/very/long/way/to/db.env", False)]
)
def test_env_file_that_is_delivered_whole_gets_a_command_only_with_its_true_path(path, is_known):
    async def story(manager):
        source = await PlannedSource(manager).add()
        values = encrypted("TOKEN=s3cret\n", recipient=await key_of(manager)).decode()
        await source.push({"shop.yaml": app(more=f"env_file: {path}"), path: values})
        return await manager.calls.call(VARIABLES, VariablesRequest(stack="shop"), ANN)

    (file,) = play(story).files
    assert (file.names, file.edit_command) == (("TOKEN",), f"stackd secret edit {path}" if is_known else "")


def test_dashboard_and_commands_have_the_same_words_for_each_state():
    script = resources.files("stackd.web").joinpath("page/js/applications.js").read_text()
    words = dict(re.findall(r"^  (\w+): \['\w+', '(.+)'\],$", script, re.MULTILINE))
    assert words == {state.value: state.words.capitalize() for state in ApplicationState}
