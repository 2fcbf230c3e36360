"""A commit that changes only another environment's files of a stack is judged by that stack."""

import pytest

from tests.support.builders.planned_source import PAUSES, app


@pytest.mark.parametrize(("update", "code", "result"), [(PAUSES, 5, "failed"), ("", 6, "rolled_back")])
def test_an_overlay_of_another_environment_is_judged_by_its_stack(tell, update, code, result):
    async def story(team):
        async def expect(commit, code, result):
            await team.wait(commit, code)
            newest = (await team.read("history"))["items"][0]
            assert (newest["commit"], newest["result"]) == (commit, result)

        await team.push(blog=app("bad", update))
        await expect(await team.push(**{"shop.staging": app("app:2")}), 0, "converged")
        await expect(await team.push(**{"blog.staging": app("app:2")}), code, result)
        await expect(await team.push(), code, result)

    tell(story, "{environments: {staging: {}}, revert_group: all}")


def test_a_stack_that_waits_since_an_earlier_commit_holds_up_no_commit_of_others(tell):
    async def story(team):
        await team.wait(await team.commit(blog=app("app:2")), 3)
        await team.wait(await team.commit(**{"shop.staging": app("app:2")}), 0)
        await team.wait(await team.commit(**{"blog.staging": app("app:3")}), 3)

    tell(story, "{environments: {staging: {}}, stacks: {blog: {approval: manual}}}")
