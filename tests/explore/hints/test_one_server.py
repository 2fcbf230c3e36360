"""The hint of each problem that the owner of one server meets ends that problem."""

import pytest

from tests.explore.hints.server import Server
from tests.explore.hints.stories import STORIES
from tests.support.simulator.loop import run

CASES = [
    pytest.param(story, owner, id=f"{story.tell.__name__}-{owner}")
    for story in STORIES
    for owner in ("git", "apply")
    if owner == "git" or not story.needs_git
]


@pytest.mark.parametrize(("story", "owner"), CASES)
def test_a_hint_ends_its_problem(story, owner):
    async def main():
        async with Server(uses_git=owner == "git").running() as server:
            await story.tell(server, story.kind)
            assert story.kind in server.ended

    run(main())
