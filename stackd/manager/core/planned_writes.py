"""Writes that happen only while a reviewed plan still describes them (design/sources).

Planning is too slow for the writer loop. So a plan is made beside it, and the loop checks the plan's `Precondition`.

The entries of a cluster file are in the plan's digest, but not in the precondition. Nothing is reserved, so other stacks can
still take the room that the plan counted on.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass

from stackd.engine.admit.inputs import Input, Reply
from stackd.engine.admit.precondition import Precondition, StalePlan
from stackd.engine.state.view import View
from stackd.manager.core.reply import accepted
from stackd.manager.core.writer import Writer

PLAN_ATTEMPTS = 4
"""Maximum number of plans for one write. Most changes during planning leave the effect as it was, and need no new review."""

Write = Callable[[], Awaitable[object]]


@dataclass(frozen=True, slots=True)
class ConditionalWriter:
    """A writer whose submissions raise StalePlan unless `precondition` holds. None always holds."""

    writer: Writer
    precondition: Precondition | None

    @property
    def view(self) -> View:
        return self.writer.view

    async def submit_all(self, inputs: Sequence[Input]) -> tuple[Reply, ...]:
        return await self.writer.submit_all(inputs, self.precondition)

    async def execute(self, *inputs: Input) -> None:
        for reply in await self.submit_all(inputs):
            accepted(reply)


async def write_as_planned(plan: Callable[[], Awaitable[Write]]) -> None:
    """Plan and write until the state has stood still in between. `plan` raises if its result isn't the reviewed one, and
    otherwise returns the conditional write.
    """
    for _attempt in range(PLAN_ATTEMPTS):
        write = await plan()
        with suppress(StalePlan):
            await write()
            return
    raise StalePlan
