"""A reconciler for virtual time. A real thread would report at a moment that depends on the machine's load."""

import asyncio

from stackd.util.reconciler import ReconcilerThread


class LoopReconciler[T](ReconcilerThread[T]):
    """Runs each requested pass on the event loop, and none on a timer."""

    def start(self):
        self._loop = asyncio.get_running_loop()

    def wake(self):
        self._loop.call_soon(self._run_pass)

    def _run_pass(self):
        if self._closed.is_set():
            return
        barriers = [self._barriers.popleft() for _ in range(len(self._barriers))]
        self._reconcile(True)
        for future in barriers:
            if future.set_running_or_notify_cancel():
                future.set_result(None)
