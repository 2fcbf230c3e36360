"""A changed service of a needed stack that may be a migration is asked about once, and its harmless twins never."""

from pathlib import Path

import pytest

from tests.explore import virtual_cli
from tests.support.builders.live_manager import play
from tests.support.builders.ordered_stacks import NEEDS, with_applying_team
from tests.support.builders.planned_source import PlannedSource, app

ONCE = 'restart: "no"'
DATABASE = app("db:1")
QUESTION = "may be a migration"


def platform(keys, *, image="tool:1", web=DATABASE):
    return f"{web}  migrate: {{image: '{image}', {keys}}}\n"


def asks(text, settings=NEEDS, before=None):
    """Return True if the plan of a commit with this platform has the question."""

    async def story(manager):
        source = await PlannedSource(manager).add()
        if before is not None:
            await source.push({"platform.yaml": before, "shop.yaml": app()})
        source.commit({"platform.yaml": text, "shop.yaml": app(), ".stackd.yaml": settings})
        plans.append(str(await source.plan()))

    plans = []
    play(story)
    assert "error[" not in plans[0]
    return QUESTION in plans[0]


@pytest.mark.parametrize(
    ("text", "settings"),
    [
        (platform(ONCE), NEEDS),
        (platform(ONCE), NEEDS + "dialect: compose\n"),
        (platform("deploy: {restart_policy: {condition: none}}"), NEEDS),
        (platform(f"{ONCE}, command: [psql, -f, /schema.sql]", image="postgres:17"), NEEDS),
        (platform(ONCE, image="acme/postgres-migrations:1"), NEEDS),
        (platform(ONCE, web=app("db:1", "depends_on: [migrate]")), NEEDS),
    ],
    ids=["plain", "compose", "swarm", "client", "named-after-database", "only-started"],
)
def test_service_that_is_never_restarted_is_asked_about(text, settings):
    assert asks(text, settings)


@pytest.mark.parametrize(
    "text",
    [
        platform("restart: always"),
        platform(f"{ONCE}, deploy: {{mode: replicated-job}}"),
        platform(f"{ONCE}, deploy: {{mode: replicated}}"),
        platform(f"{ONCE}, deploy: {{replicas: 0}}"),
        platform(f"{ONCE}, x-stackd: {{schedule: '0 3 * * *'}}"),
        platform(f"{ONCE}, expose: [8080]"),
        platform(f"{ONCE}, healthcheck: {{test: [CMD, 'true']}}"),
        platform(ONCE, image="redis:8"),
        platform(ONCE, web=app("db:1", "depends_on: {migrate: {condition: service_completed_successfully}}")),
        platform(ONCE, web=app("db:1", "depends_on: {migrate: {condition: service_healthy}}")),
    ],
    ids=["restarted", "job", "server", "off", "scheduled", "port", "check", "store", "awaited", "healthy"],
)
def test_service_whose_file_shows_what_it_is_passes(text):
    assert not asks(text)


def test_stack_that_nobody_needs_passes():
    assert not asks(platform(ONCE), "stacks: {platform: {needs: [shop]}}\n")


def test_deployed_service_is_asked_about_only_when_it_changes():
    assert not asks(platform(ONCE, web=app("db:2")), before=platform(ONCE))
    assert asks(platform(ONCE, image="tool:2"), before=platform(ONCE))


def test_apply_asks_also_without_the_users_and_accepts_the_answer(monkeypatch, tmp_path):
    async def story(team):
        Path("shop.yaml").write_text(app())
        Path("platform.yaml").write_text(platform(ONCE))
        await team.run("apply -f .", 0)
        Path(".stackd.yaml").write_text(NEEDS)
        Path("platform.yaml").write_text(platform(ONCE, image="tool:2"))
        assert QUESTION in await team.run("apply -f .", 3)
        assert QUESTION in await team.run("validate -f .", 1)
        Path("platform.yaml").write_text(platform(ONCE))
        await team.run("apply -f .", 0)
        Path("platform.yaml").write_text(platform(ONCE, image="migration:2"))
        assert QUESTION in await team.run("apply -f platform.yaml", 3)
        Path("platform.yaml").write_text(platform(f"{ONCE}, deploy: {{mode: replicated-job}}", image="migration:2"))
        await team.run("apply -f platform.yaml", 0)
        assert team.manager.view.service_named("platform_migrate").is_deployed_job

    for name, value in virtual_cli.REPLACEMENTS.items():
        monkeypatch.setattr(name, value)
    monkeypatch.chdir(tmp_path)
    with_applying_team(story)
