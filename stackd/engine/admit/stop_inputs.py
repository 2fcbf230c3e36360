"""The engine's command to stop or start stacks and services."""

from __future__ import annotations

from typing import ClassVar

from stackd.base.records import Record
from stackd.engine.state.values import Principal


class SetStopped(Record):
    """Command to stop these stacks and services, or to start them again. A repetition has no effect."""

    needs_level: ClassVar[int] = 7

    stopped: bool
    principal: Principal
    stacks: tuple[str, ...] = ()
    services: tuple[str, ...] = ()
