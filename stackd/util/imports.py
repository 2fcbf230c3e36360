"""Lazy imports while the daemon runs, for large modules that only some nodes need."""

from __future__ import annotations

import asyncio
import threading
from importlib import import_module

IMPORT_LOCK = threading.RLock()
"""Must be held for a large import outside the event loop's thread. The modules of some libraries import each other, so two
threads that import them at once can get half-initialized modules.
"""


async def import_in_thread(*modules: str) -> None:
    """Import modules without blocking the event loop, so that a later `import` statement finds them loaded."""
    await asyncio.to_thread(import_serially, *modules)


def import_serially(*modules: str) -> None:
    """Import modules under a lock, so that only one thread at a time imports large modules."""
    with IMPORT_LOCK:
        for name in modules:
            import_module(name)
