"""Latency measurement for RPC calls, whether they are handled locally, rejected or forwarded to the leader."""

from __future__ import annotations

import time
from collections.abc import Callable

from stackd.api.rpc.method import AnyMethod
from stackd.base.errors import StackdError

HERE, LEADER = "here", "leader"
OK = "ok"
_INTERNAL = "api.internal"

CallObserver = Callable[[str, str, str, float], None]
"""Callback that receives a call's method (`Control.Apply`), outcome (an error code, or ok), handling node (here or leader) and
duration in seconds. A stream is reported once, when it ends.
"""


class CallTimer:
    """Context manager that times one call. Set `answered` to LEADER if the call is forwarded."""

    def __init__(self, method: AnyMethod, called: CallObserver | None) -> None:
        self.answered = HERE
        self._method = method
        self._called = called

    def __enter__(self) -> CallTimer:
        self._started = time.monotonic()
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        if self._called is None:
            return
        outcome = OK
        if isinstance(error, StackdError):
            outcome = error.code
        elif isinstance(error, Exception):
            outcome = _INTERNAL
        self._called(f"{self._method.service}.{self._method.name}", outcome, self.answered, time.monotonic() - self._started)
