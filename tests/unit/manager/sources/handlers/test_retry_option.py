"""`--retry` tries a failed release again, and a command without it says that the failure is old."""

import asyncio
import re
from datetime import UTC, datetime, timedelta

import pytest

from stackd.base.time import SECOND
from tests.support.builders.planned_source import PAUSES, PlannedSource, app
from tests.support.builders.team import CI

pytestmark = pytest.mark.slow

ROLLS_BACK = "deploy: {update_config: {failure_action: rollback}}"


def running(team, service="shop_web"):
    view = team.manager.view
    tasks = [task for task in team.manager.tasks(service) if view.status_of(task.id).state.name == "RUNNING"]
    return {view.specs[task.spec].spec.container.image for task in tasks}


@pytest.mark.parametrize("option", ["", "--commit {}", "--stack shop"])
@pytest.mark.parametrize(("more", "reverts", "code"), [(PAUSES, False, 5), ("", False, 6), (PAUSES, True, 6)])
def test_repeated_job_names_the_option_and_that_tries_again(tell, option, more, reverts, code):
    async def story(team):
        line = "sync main --wait " + option.format(await team.commit(shop=app("bad", more)))
        assert "nothing was tried again" not in await team.run(line, code)
        await asyncio.sleep(60)
        assert "nothing was tried again" not in await team.run(f"{line} --retry", code)
        await asyncio.sleep(60)
        team.manager.broken = set()
        hint = re.search(r"old, and nothing was tried again: to do that, run `stackd (.+?)`", await team.run(line, code))
        assert "Retrying shop." in await team.run(hint[1], 0)
        assert running(team) == {"bad"}
        assert "no failed release" in await team.run(f"{line} --retry", 0)

    tell(story, reverts=reverts)


def test_only_the_callers_stacks_or_commit_are_retried(tell):
    async def story(team):
        first = await team.push(shop=app("bad"))
        second = await team.push(shop=app("bad", "hostname: second"))
        third = await team.push(blog=app("bad"))
        team.manager.broken = set()
        await team.run(f"sync main --commit {first} --retry")
        await team.run("sync main --stack blog --retry", user=CI)
        await team.run("sync main --retry", user=CI)
        assert running(team) == running(team, "blog_web") == {"app:1"}
        await team.run(f"sync main --commit {second} --retry", 0, CI)
        await team.wait(third, 6)
        assert (running(team), running(team, "blog_web")) == ({"bad"}, {"app:1"})

    tell(story, reverts=True)


@pytest.mark.parametrize(("settings", "code"), [("", 0), ("revert_group: all", 6)])
def test_rollback_by_a_person_is_not_undone_for_a_readme_commit(tell, settings, code):
    async def story(team):
        await team.push(shop=app("app:2"))
        await team.run("rollback shop --yes", 0)
        await team.push()
        await team.run("sync main --retry", code)
        assert running(team) == {"app:1"}
        await team.run("sync main --stack shop --retry", 0)
        assert running(team) == {"app:2"}

    tell(story, settings)


@pytest.mark.parametrize(("more", "reverts"), [("", False), (ROLLS_BACK, False), ("", True)])
@pytest.mark.parametrize("gate", ["window", "suspension"])
def test_retry_passes_no_closed_gate(tell, more, reverts, gate):
    async def story(team):
        await team.push(shop=app("bad", more))
        if gate == "window":
            opens = datetime.fromtimestamp(team.manager.view.now / SECOND, UTC) + timedelta(hours=2)
            await team.push(**{".stackd": f"windows: [{{from: '{opens:%H}:00', to: '{opens:%H}:30'}}]"})
        else:
            await team.run("source suspend main", 0)
        before = team.manager.service()
        await team.run("sync main --stack shop --retry", 3)
        assert team.manager.service() == before

    tell(story, reverts=reverts)


def test_apply_retries_a_paused_update_only_when_asked(tell, tmp_path):
    file = tmp_path / "wiki.yaml"

    async def story(team):
        file.write_text(app())
        await team.run(f"apply -f {file}", 0)
        file.write_text(app("bad", PAUSES))
        assert "nothing was tried again" not in await team.run(f"apply -f {file}", 5)
        team.manager.broken = set()
        assert "nothing was tried again" in await team.run(f"apply -f {file}", 5)
        await team.run(f"apply -f {file} --retry", 0)
        assert running(team, "wiki_web") == {"bad"}

    tell(story)


def test_stack_that_was_reverted_for_another_can_return_alone(tell):
    async def story(team):
        commit = await team.push(shop=app("bad"), blog=app("app:2"))
        await team.run("sync main --stack blog --retry", 0)
        await asyncio.sleep(60)
        assert (running(team), running(team, "blog_web")) == ({"app:1"}, {"app:2"})
        await team.wait(commit, 6)

    tell(story, reverts=True)


def test_retry_needs_no_name_while_there_is_one_source(tell):
    async def story(team):
        await team.push(shop=app("app:2"))
        await team.run("rollback shop --yes", 0)
        assert "Retrying shop." in await team.run("sync --retry", 0)
        await team.run("sync --wait --stack shop", 0)
        await PlannedSource(team.manager, "staging").add(suffix="-staging")
        assert "one of main, staging" in await team.run("sync --retry", 64)

    tell(story)
