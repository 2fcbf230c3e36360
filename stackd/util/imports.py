"""Lazy imports while the daemon runs, for large modules that only some nodes need."""

from __future__ import annotations

import asyncio
import sys
import threading
from collections.abc import Awaitable, Callable
from importlib import import_module
from importlib.util import find_spec, module_from_spec

IMPORT_LOCK = threading.RLock()
"""Must be held for a large import outside the event loop's thread. The modules of some libraries import each other, so two
threads that import them at once can get half-initialized modules.
"""


async def import_in_thread(*modules: str, off_loop: Callable[..., Awaitable[object]] = asyncio.to_thread) -> None:
    """Import modules without blocking the event loop, so that a later `import` statement finds them loaded."""
    is_loaded = all(name in sys.modules for name in modules)
    if not is_loaded or IMPORT_LOCK.locked():  # a module is listed from the start of its import
        await off_loop(import_serially, *modules)


def import_serially(*modules: str) -> None:
    """Import modules under a lock, so that only one thread at a time imports large modules."""
    with IMPORT_LOCK:
        for name in modules:
            import_module(name)


def defer_package_init(name: str) -> None:
    """Let the modules of a top-level package be imported without its `__init__.py`, which must only export their names.

    That file runs when one of those names is first used, so the package works as usual for other code in the process.
    """
    if name in sys.modules or (spec := find_spec(name)) is None:
        return
    package = module_from_spec(spec)

    def initialize(attribute: str) -> object:
        if attribute.startswith("__") and attribute not in ("__all__", "__version__"):
            raise AttributeError(attribute)  # `inspect` and the import system probe all modules for such names
        if find_spec(f"{name}.{attribute}") is not None:
            return import_module(f"{name}.{attribute}")
        with IMPORT_LOCK:
            if vars(package).pop("__getattr__", None) and spec.loader is not None:
                spec.loader.exec_module(package)
        return getattr(package, attribute)

    vars(package)["__getattr__"] = initialize
    sys.modules[name] = package
