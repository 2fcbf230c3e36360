"""Makes the backups and moves of members take turns with each other, and with releases and drains (design/volumes)."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import suppress
from itertools import count

from msgspec.structs import replace

from stackd.base.errors import Refused, StackdError, Unavailable
from stackd.engine.admit.commands.services.member_stops import MEMBER_MISSING
from stackd.engine.admit.inputs import HoldCopy
from stackd.engine.state.services.member_groups import has_members
from stackd.engine.state.status import Volume
from stackd.engine.state.view import View
from stackd.manager.core.interfaces import Execute
from stackd.util.shielding import shielded

WAIT_SECONDS_MAX = 900
"""Time after which a command stops waiting for its turn. It asks once a second."""


_tokens = count(1)


class MemberHold:
    """The turn of one backup or move. Use it with `aclosing`. It does nothing for a copy that belongs to no member."""

    def __init__(self, view: View, command: Execute, copy: Volume, *, is_backup: bool) -> None:
        self._command = command
        self._hold = HoldCopy(name=copy.name, node=copy.node_id, token=next(_tokens), is_backup=is_backup)
        self._is_member = any(has_members(view, row) for one in copy.holders if (row := view.service_named(one.service)))

    async def take(self) -> None:
        """Take the turn, or confirm that it may go on. Raises Refused if another member is missing."""
        if self._is_member:
            await self._command(self._hold)

    async def wait(self) -> AsyncGenerator[str]:
        """Take the turn as soon as possible, and yield each new reason for waiting."""
        reason = ""
        for _ in range(WAIT_SECONDS_MAX):
            try:
                await self.take()
                return
            except StackdError as error:
                if error.code != MEMBER_MISSING:
                    raise
                before, reason = reason, f"{error.message}; {error.hint}"
            if reason != before:
                yield reason
            await asyncio.sleep(1)
        raise Refused(
            MEMBER_MISSING, f"cannot {'back up' if self._hold.is_backup else 'move'} {self._hold.name}: gave up {reason}"
        )

    async def aclose(self) -> None:
        if self._is_member:
            with suppress(Unavailable):  # the next leader ends all holds
                await shielded(self._command(replace(self._hold, is_held=False)))
