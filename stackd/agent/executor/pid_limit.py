"""Detects that the host has reached its process limit."""

from __future__ import annotations

import threading

from stackd.engine.state.values import NodeCondition


def check_process_limit() -> NodeCondition | None:
    """Return an error condition if no more processes can be created, else None.

    The probe starts a thread, which counts against the same kernel limits and takes about 50 microseconds.
    """
    thread = threading.Thread(target=_nothing, name="trial", daemon=True)
    try:
        thread.start()
    except RuntimeError as error:
        if not is_out_of_processes(error):
            raise
        return NodeCondition(reason="no more processes can be created on this node")
    thread.join()
    return None


def is_out_of_processes(error: BaseException) -> bool:
    """Return True if `error` means that a thread could not be started. Python has no specific exception type for this."""
    return isinstance(error, RuntimeError) and "start new thread" in str(error)


def _nothing() -> None:
    pass
