"""Isolation of unexpected exceptions in the orchestration engine, so that each affects only one object. The engine does no I/O
and cannot log, so it stores or returns them as text.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from stackd.base.ids import ServiceId
from stackd.base.truncation import truncate_middle
from stackd.engine.state.draft import Draft
from stackd.engine.state.status import NetworkStatus

FAULT = "engine.fault"
"""Error code and event kind of an internal error."""

Guard = Callable[[ServiceId, Callable[[], None]], None]
"""Runs work for one service. If the work raises, its writes are undone, and only that service is frozen."""

_ERROR_LENGTH = 300


def describe_fault(error: BaseException) -> str:
    """Return the type and message of an exception as a short text that can always be encoded."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return truncate_middle(f"{type(error).__name__}: {error}".encode(errors="backslashreplace").decode(), _ERROR_LENGTH)


def allocate_contained(draft: Draft, status: NetworkStatus, allocate: Callable[[], bool]) -> bool:
    """Run `allocate`, which assigns subnets to one network, and return its result. If it raises, undo its writes, store the
    error in the network's status and return False, so that other networks are unaffected.
    """
    savepoint = draft.savepoint()
    try:
        return allocate()
    except Exception as error:  # the other networks must still be allocated
        draft.rollback(savepoint)
        draft.put(msgspec.structs.replace(status, reason=FAULT, error=describe_fault(error)))
        return False
