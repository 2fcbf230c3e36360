"""The engine's command to retry deployments whose tasks never started."""

from __future__ import annotations

from stackd.base.records import Record
from stackd.engine.state.values import Principal


class RetryServices(Record):
    """Command to deploy these services again, if they have failed before any of their new programs started."""

    names: tuple[str, ...]
    principal: Principal
