"""Tests of `${STACKD_COMMIT}`, whose new value alone is no change."""

from __future__ import annotations

import pytest

from stackd.api.control.builds import BUILD_ORDERS, BuildsRequest
from stackd.base.errors import SpecErrors
from stackd.base.levels import FEATURE_LEVEL
from tests.explore import virtual_cli
from tests.support.builders.live_manager import ANN, play
from tests.support.builders.planned_source import STOPS, PlannedSource
from tests.unit.manager.sources.builds.builds_support import Project, image, pipeline

USES_ID = "environment: {RELEASE: '${STACKD_COMMIT}'}"
BUILT = f"services: {{web: {{build: {{context: src, args: [STACKD_COMMIT]}}, x-stackd: {{build_env_file: .env}}, {USES_ID}}}}}"


@pytest.fixture(autouse=True)
def _virtual_commands(monkeypatch):
    for name, value in virtual_cli.REPLACEMENTS.items():
        monkeypatch.setattr(name, value)


def blog(version, keys=""):
    services = f"web: {{image: 'blog:{version}', {USES_ID}, {keys}}}, other: {{image: other, {USES_ID}}}"
    return {"blog/stack.yaml": f"services: {{{services}}}"}


def container(project, service="blog_web"):
    return project.view.specs[project.view.service_named(service).spec].spec.container


def release(project, service="blog_web"):
    return dict(item.split("=") for item in container(project, service).env)["RELEASE"]


async def started(manager):
    project = Project(manager)
    await project.add("main")
    return project


@pytest.mark.parametrize("settings", ["{}", "on_error: skip-stack"])
def test_a_service_has_the_id_of_the_commit_that_last_changed_it(settings):
    async def story(manager):
        project = await started(manager)
        first = await project.push(blog(1) | {".stackd.yaml": settings})
        await project.run("sync main --wait", 0)
        tasks = project.tasks()
        await project.push({"README": "1"})
        assert not (await project.sources["main"].plan()).changes
        assert len(project.view.stored_releases("blog")) == 1
        await project.push(blog(1, "deploy: {labels: [a=b], placement: {constraints: ['node.labels.a != b']}}"))
        assert (release(project), project.tasks()) == (first, tasks)

        second = await project.push(blog(2, "command: run $STACKD_COMMIT, labels: [v=$STACKD_COMMIT]"))
        assert (release(project), release(project, "blog_other")) == (second, first)
        assert container(project).command == ("run", second)
        assert ("v", second) in container(project).labels

    play(story)


def test_a_rollback_brings_its_id_back_and_a_new_id_lifts_no_hold():
    async def story(manager):
        project = await started(manager)
        first = await project.push(blog(1))
        await project.push(blog(2))
        await project.run("rollback blog --yes", 0)
        await project.poll()
        tasks = project.tasks()
        await project.push({"README": "1"})
        assert (release(project), project.image("blog_web")) == (first, "blog:1")
        await project.push(blog(1))
        assert project.tasks() == tasks
        assert await project.push(blog(3)) == release(project)

    play(story)


def test_a_new_id_keeps_a_manual_change_and_its_repair_has_the_old_id():
    async def story(manager):
        project = await started(manager)
        first = await project.push(blog(1))
        await project.run("service update blog_web --image blog:manual --override", 0)
        await project.push({"README": "1"})
        assert project.image("blog_web") == "blog:manual"
        await project.sources["main"].sync(force=True)
        assert (release(project), project.image("blog_web")) == (first, "blog:1")

    play(story)


def test_a_new_id_keeps_the_digest_of_a_plan_and_asks_for_no_approval():
    async def story(manager):
        project = await started(manager)
        first = await project.push(blog(1) | {".stackd.yaml": "stacks: {blog: {approval: manual}}"})
        digest = (await project.sources["main"].plan()).digest
        await project.push({"README": "1"})
        assert (await project.sources["main"].plan()).digest == digest
        await project.approve()
        await project.push({"README": "2"})
        assert (release(project), project.waits()) == (first, [])

    play(story)


def test_a_build_and_its_service_agree_on_the_id_although_another_commit_arrives():
    async def story(manager):
        project = await Project(manager).start()
        first = await project.push({"shop/stack.yaml": BUILT, "shop/.env": "VITE_RELEASE=v-${STACKD_COMMIT}"})
        await project.push({"README": "1"})
        (order,) = (await project.calls.call(BUILD_ORDERS, BuildsRequest(source="main", level=FEATURE_LEVEL), ANN)).items
        assert (order.args, order.env_file.text) == ((("STACKD_COMMIT", first),), f"VITE_RELEASE=v-{first}\n")
        old_client = project.calls.call(BUILD_ORDERS, BuildsRequest(source="main"), ANN)
        assert await project.refusal(old_client) == "build.key.unsupported"
        await project.build("2")
        await project.push({"README": "2"})
        assert (release(project, "shop_web"), project.wanted()) == (first, [])

    play(story)


def test_an_image_with_an_id_is_promoted():
    async def story(manager):
        project = await pipeline(manager, "promote: stack,")
        commit = await project.push({"shop/stack.yaml": BUILT})
        await project.build("2", "staging")
        await project.push({"README": "1"})
        await project.poll(500)
        assert (project.image(), release(project, "shop_web")) == (image("2", "shop-staging"), commit)

    play(story)


def test_a_users_variable_of_that_name_wins():
    async def story(manager):
        project = await started(manager)
        await project.push(blog(1) | {"blog/.env": "STACKD_COMMIT=mine"})
        assert release(project) == "mine"
        project.sources["main"].variables["STACKD_COMMIT"] = "daemon"
        await project.push({"blog/.env": None})
        assert release(project) == "daemon"

    play(story)


@pytest.mark.parametrize(
    "text",
    [
        "services: {web: {image: 'a:${STACKD_COMMIT}'}}",
        "services: {web: {image: 'a:${STACKD_COMMIT:-latest}'}}",
        "services: {web: {image: a, deploy: {labels: [a=v$STACKD_COMMIT]}}}",
        "services: {web: {image: a, labels: &both [a=v$STACKD_COMMIT], deploy: {labels: *both}}}",
        "{services: {web: {image: a, configs: [c]}}, configs: {c: {environment: STACKD_COMMIT}}}",
    ],
)
def test_the_id_is_refused_where_nothing_would_fill_it_in(text):
    async def story(manager):
        source = await PlannedSource(manager).add()
        source.commit({"blog/stack.yaml": text} | STOPS)
        with pytest.raises(SpecErrors) as raised:
            await source.plan()
        assert [problem.code for problem in raised.value.problems] == ["spec.variable.commit"]

    play(story)
