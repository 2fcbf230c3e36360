"""What the status and a commit's page say about the stacks beside a change that waits."""

from __future__ import annotations

import asyncio

import pytest

from stackd.api.control.applications import DEPLOYMENT, DeploymentRequest
from tests.support.builders.gated_source import database
from tests.support.builders.live_manager import ANN
from tests.support.builders.ordered_stacks import with_ordered_team
from tests.support.builders.planned_source import app

pytestmark = pytest.mark.slow

TYPO = "services: {web: {image: 'web:9', replcas: 2}}\n"


async def approve(team) -> None:
    await team.run("approve main --yes --detach", 0)
    await asyncio.sleep(90)


async def unsettled(team) -> dict[str, str]:
    status = await team.read("status")
    found = {row["name"]: row["state"] for row in status["applications"] if row["state"] != "live"}
    assert {row["name"] for row in status["stacks"] if row["sync"] != "synced"} == found.keys()
    return found


async def deployment(team, commit: str):
    return await team.calls.call(DEPLOYMENT, DeploymentRequest(source="main", commit=commit[:7]), ANN)


def test_the_approval_of_a_whole_commit_concerns_only_the_stacks_that_it_changes() -> None:
    async def story(team):
        await approve(team)
        commit = await team.push(shop=app("web:2"))
        assert await unsettled(team) == {"shop": "needs_approval"}
        assert (await deployment(team, commit)).waiting_commit == commit
        await team.push(blog=app("web:2"))
        assert await unsettled(team) == {"shop": "needs_approval", "blog": "needs_approval"}
        await approve(team)
        assert await unsettled(team) == {}
        assert (await deployment(team, commit)).waiting_commit == ""

        await team.push(blog=app())  # a definition that the cluster still stores
        assert await unsettled(team) == {"blog": "needs_approval"}

    with_ordered_team(story, "{}\n", needs_approval=True)


@pytest.mark.parametrize("on_failure", ["revert", "keep"])
@pytest.mark.parametrize("is_whole", [True, False], ids=["source", "stack"])
def test_nobody_is_told_to_push_a_fix_that_waits_for_approval(on_failure: str, is_whole: bool) -> None:
    async def remedies(team) -> str:
        problems = (await team.read("status"))["problems"]
        return " ".join(step for problem in problems for step in (problem["next"], *problem["other_steps"]))

    async def story(team):
        await approve(team)
        await team.push(shop=app("bad"))
        await approve(team)
        await team.push(blog=app("web:2"))
        assert "push a fix" in await remedies(team)
        await team.push(shop=app("web:2"))
        assert "push a fix" not in await remedies(team)
        assert "a newer change is waiting for approval; run `stackd approve main`" in await remedies(team)

    settings = f"on_failure: {on_failure}\n" + ("" if is_whole else "stacks: {shop: {approval: manual}}\n")
    with_ordered_team(story, settings, needs_approval=is_whole)


def test_a_skipped_stack_says_whether_others_wait_for_it() -> None:
    async def problems(team) -> dict[str, dict]:
        return {problem["stack"]: problem for problem in (await team.read("status"))["problems"]}

    async def story(team):
        await team.push(platform=TYPO)
        assert (await problems(team))["platform"]["effect"] == "the other stacks are not affected"
        await team.push(shop=app("web:2"))
        found = await problems(team)
        assert found["platform"]["effect"] == "changes to other stacks are waiting for it"
        assert found["shop"]["choices"][1] == "run `stackd approve main --now --stack shop` to let it go first"

    with_ordered_team(story)


@pytest.mark.parametrize("settings", ["{}\n", "revert_group: all\n", "on_error: stop\n"])
def test_the_status_explains_a_stop_for_data_once_however_many_stacks_it_holds(settings: str) -> None:
    others = [f"app{number}" for number in range(8)]

    async def story(team):
        await team.push(db=database("data"), **dict.fromkeys(others, app()))
        await team.push(db=database("files"), **dict.fromkeys(others, app("web:2")))
        shown = await team.run("status")
        assert shown.count("--abandon-volume") == 1, shown

    with_ordered_team(story, settings)


def test_a_commit_offers_its_rollback_while_it_fails_and_a_return_once_it_is_replaced() -> None:
    async def offers(team, commit: str) -> tuple[tuple[str, ...], bool]:
        found = await deployment(team, commit)
        return found.stacks_to_roll_back, found.may_return

    async def story(team):
        good = await team.push(shop=app("web:2"))
        assert await offers(team, good) == ((), False)
        broken = await team.push(shop=app("bad", "deploy: {update_config: {failure_action: pause}}"), blog=app("web:2"))
        assert await offers(team, broken) == (("shop",), False)
        assert await offers(team, good) == ((), True)
        await team.push(shop=app("web:3"))
        assert await offers(team, broken) == ((), False)

    with_ordered_team(story, "on_failure: keep\n")
