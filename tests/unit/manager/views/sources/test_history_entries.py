"""The history has one entry for each commit, whose state is that of all the stacks that it changed."""

from __future__ import annotations

import asyncio

from tests.support.builders.ordered_stacks import platform, with_ordered_team
from tests.support.builders.planned_source import app

TYPO = "services: {web: {image: 'web:9', replcas: 2}}\n"


async def entries(team) -> list[dict]:
    return (await team.read("history"))["entries"]


async def results(team, commit: str) -> set[str]:
    """Return each result that the JSON of `stackd history` has for the steps of a commit."""
    steps = [item for item in (await team.read("history"))["items"] if item["commit"] == commit]
    steps.append(await team.read(f"history {commit}"))
    return {result for step in steps for result in (step["result"], step["ending"]["state"])}


async def standing(team) -> str:
    return (await team.read("status"))["sources"][0]["standing"]


def states(entry: dict) -> dict[str, str]:
    return {line["stack"]: line["state"] for line in entry["stacks"]}


def test_a_commit_that_is_deployed_in_steps_is_one_entry() -> None:
    async def story(team):
        commit = await team.push(platform=platform(2), shop=app("web:2"))
        listed = await team.read("history")
        entry, first = listed["entries"]
        steps = [item["id"] for item in reversed(listed["items"]) if item["commit"] == commit]
        assert len(steps) == 2
        assert (entry["commit"], entry["state"], entry["revisions"]) == (commit, "converged", steps)
        assert [(line["stack"], line["revision"]) for line in entry["stacks"]] == [("platform", steps[0]), ("shop", steps[1])]
        assert (entry["is_current"], entry["is_last_working"]) == (True, True)
        assert (first["is_current"], first["is_last_working"], first["state"]) == (False, False, "converged")

        lines = (await team.run("history --limit 1", 0)).splitlines()[1:]
        assert [line.split()[0] for line in lines] == [commit[:12], "platform", "shop"]
        page = await team.run(f"history {commit}", 0)
        assert " ~ platform_web " in page
        assert " ~ shop_web " in page
        assert "Previously" not in page

    with_ordered_team(story)


def test_a_commit_with_a_skipped_stack_has_not_converged() -> None:
    async def story(team):
        commit = await team.push(shop=app("web:2"), blog=TYPO)
        entry, first = await entries(team)
        assert (entry["state"], states(entry)) == ("refused", {"blog": "refused", "shop": "converged"})
        assert (entry["is_last_working"], first["is_last_working"]) == (False, True)
        assert await results(team, commit) == {"refused"}
        assert "partly deployed" in await team.run("history", 0)
        assert "replcas" in await team.run(f"history {commit}", 0)

        await team.push(shop=app("web:3"))
        beside, entry, _ = await entries(team)
        assert (beside["state"], states(beside)) == ("converged", {"shop": "converged"})
        assert states(entry) == {"blog": "refused", "shop": "converged"}

        await team.push(blog=app("web:2"))
        fix, _, entry, _ = await entries(team)
        assert states(fix) == {"blog": "converged"}
        assert entry["state"] != "converged"
        assert await results(team, commit) == {entry["state"]}
        assert states(entry) == {"blog": "refused", "shop": "converged"}

    with_ordered_team(story, "on_error: skip-stack\n")


def test_a_commit_converges_once_its_last_stack_is_approved() -> None:
    async def story(team):
        await team.run("approve main --yes --detach")
        await asyncio.sleep(60)
        commit = await team.push(shop=app("web:2"), blog=app("web:2"))
        entry = (await entries(team))[0]
        assert (entry["state"], states(entry)) == ("waiting", {"blog": "converged", "shop": "waiting"})
        assert await results(team, commit) == {"waiting"}

        await team.run("approve main --yes --detach", 0)
        await asyncio.sleep(60)
        (entry,) = [entry for entry in await entries(team) if entry["commit"] == commit]
        assert (entry["state"], states(entry)) == ("converged", {"blog": "converged", "shop": "converged"})
        assert "ann" in entry["approved_by"]
        assert await results(team, commit) == {"converged"}

    with_ordered_team(story, "stacks: {shop: {approval: manual}}\n")


def test_a_rollback_has_its_own_entry_and_makes_the_commit_a_retry() -> None:
    async def story(team):
        commit = await team.push(shop=app("web:2"))
        await team.run("rollback shop --yes --detach", 0)
        await asyncio.sleep(60)
        rollback, undone, first = await entries(team)
        assert (rollback["kind"], rollback["back_from"], states(rollback)) == ("rollback", commit, {"shop": "converged"})
        assert (undone["state"], undone["earlier_state"], undone["is_retry"]) == ("rolled_back", "converged", True)
        assert [entry["is_last_working"] for entry in (rollback, undone, first)] == [False, False, True]
        assert "ann" in (await team.run("history", 0)).splitlines()[1]

        releases = (await team.read("history shop"))["items"]
        assert [(item["is_last_working"], item["is_retry"]) for item in releases] == [
            (True, False),
            (False, True),
            (False, False),
        ]

    with_ordered_team(story)


def test_a_source_has_not_converged_while_a_stack_is_rolled_back() -> None:
    async def story(team):
        await team.push(shop=app("web:2"))
        await team.run("rollback shop --yes --detach", 0)
        await asyncio.sleep(60)
        assert await standing(team) == "rolled_back"
        await team.push(blog=app("web:2"))
        assert await standing(team) == "rolled_back"
        await team.push(shop=app("web:3"))
        assert await standing(team) == "converged"

    with_ordered_team(story)
