"""What events and the history say about a commit that has reached only some of its stacks."""

from __future__ import annotations

import pytest

from stackd.base.errors import StackdError
from tests.support.builders.live_manager import play
from tests.support.builders.planned_source import PlannedSource, app


async def push_with_error(source, files):
    with pytest.raises(StackdError, match="skipped stack shop"):
        await source.push(files)
    await source.manager.settle()


def last_result(manager):
    *_, event = (event for event in manager.view.events_after(0) if event.kind.startswith("revision."))
    return event.kind, event.message


def test_the_event_of_a_commit_names_the_stacks_that_were_refused() -> None:
    async def story(manager) -> None:
        source = await PlannedSource(manager).add()
        await source.push({"shop.yaml": app(), "blog.yaml": app()})
        assert last_result(manager) == ("revision.converged", "all services have converged")
        await push_with_error(source, {"shop.yaml": app(more="replcas: 2")})
        assert last_result(manager) == ("revision.left_out", "no stack has changed; not deployed: shop")
        await push_with_error(source, {"blog.yaml": app("app:2")})
        assert last_result(manager) == ("revision.converged", "all services have converged; not deployed: shop")

    play(story)
