"""Whether this host lets anybody make one more process."""

from __future__ import annotations

import threading

from stackd.engine.state.values import NodeTrouble


def trouble_of_host() -> NodeTrouble | None:
    """The trouble with a host on which no more processes can be made, None if they can. To the kernel a thread is one, under
    the same limits, and costs some 50 microseconds."""
    thread = threading.Thread(target=_nothing, name="trial", daemon=True)
    try:
        thread.start()
    except RuntimeError as error:
        if not is_out_of_processes(error):
            raise
        return NodeTrouble(reason="no more processes can be made on it")
    thread.join()
    return None


def is_out_of_processes(error: BaseException) -> bool:
    """Whether a thread could not be started: Python has no error of its own for that."""
    return isinstance(error, RuntimeError) and "start new thread" in str(error)


def _nothing() -> None:
    pass
