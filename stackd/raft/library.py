"""Loads a private copy of pysyncobj and disconnects it from the clock, the network, the disk and pickle.

The library's main module is loaded a second time, outside `sys.modules`, so the patches to its globals (clock, pickle, journal)
affect only `hardened.py`. Its transport, poller and node IDs are replaced through its own arguments.
"""

from __future__ import annotations

import functools
import importlib.util
import threading
import zlib
from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from types import ModuleType
from typing import Any, NoReturn

from pysyncobj.node import Node as LibraryNode
from pysyncobj.transport import Transport
from pysyncobj.version import VERSION

from stackd.raft.journal import Journal
from stackd.raft.message import AnyMessage, LogEntry
from stackd.raft.settings import Settings

LIBRARY_VERSION = "0.3.17"
if VERSION != LIBRARY_VERSION:
    raise ImportError(f"stackd requires pysyncobj {LIBRARY_VERSION}, but {VERSION} is installed")

_thread_state = threading.local()


def set_thread_clock(clock: Callable[[], float]) -> None:
    """Set the clock that pysyncobj uses in the current thread."""
    _thread_state.clock = clock


def _now() -> float:
    return float(_thread_state.clock())


class _NoPickle:
    """A replacement for the pickle module that fails on any use. Unpickling would run code from a peer or from disk."""

    def __getattr__(self, name: str) -> NoReturn:
        raise RuntimeError(f"pysyncobj tried to use pickle.{name}, which is disabled")


def _load() -> ModuleType:
    spec = importlib.util.find_spec("pysyncobj.syncobj")
    if spec is None or spec.loader is None:
        raise ImportError("cannot find the module pysyncobj.syncobj")
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    # The library reads the time from a global function. Each thread drives one node at a time, so use that node's clock.
    module.monotonicTime = _now  # type: ignore[attr-defined]
    # Use the journal object that we pass in; the library expects a file name.
    module.createJournal = lambda journal: journal  # type: ignore[attr-defined]
    # The library prefixes each command with a type byte, but our entries have none. The only command that the library creates
    # itself is the no-op that starts a term, which must be empty.
    module._bchr = lambda kind: b""  # type: ignore[attr-defined]
    module.pickle = _NoPickle()  # type: ignore[attr-defined]
    return module


_module: Any = _load()

SyncObj: Any = _module.SyncObj
SyncObjConf: Any = _module.SyncObjConf


class LibraryNodeId(LibraryNode):  # type: ignore[misc]
    """A pysyncobj node whose hash is the same in every process, so that sets of nodes iterate in a reproducible order."""

    def __init__(self, node: str) -> None:
        super().__init__(node)
        self._hash = zlib.crc32(node.encode())

    def __hash__(self) -> int:
        return self._hash

    @staticmethod
    @functools.cache
    def of(node: str) -> LibraryNodeId:
        """Return the cached pysyncobj node object for a node ID. Handling each Raft message takes several such lookups."""
        return LibraryNodeId(node)


class CallbackTransport(Transport):  # type: ignore[misc]
    """A pysyncobj transport that passes outgoing messages to a callback."""

    def __init__(self, on_send: Callable[[str, dict[str, Any]], None]) -> None:
        super().__init__(None, None, [])
        self._on_send = on_send

    def send(self, node: LibraryNode, message: dict[str, Any]) -> bool:
        self._on_send(node.id, message)
        return True


class NullPoller:
    """A pysyncobj poller that does nothing, because the Raft node polls the network itself."""

    def poll(self, timeout: float) -> None:
        pass


@dataclass(frozen=True, slots=True)
class RaftContext:
    """The dependencies and callbacks that a Raft node passes to `HardenedSyncObj`, its patched pysyncobj core."""

    me: str
    journal: Journal
    settings: Settings
    clock: Callable[[], float]
    random: Random
    send: Callable[[str, AnyMessage], None]
    """Queues a message to be sent once the state that it depends on is durable."""
    apply: Callable[[LogEntry], None]
    """Receives each committed entry. Must not raise."""
    replicate: Callable[[bool], None]
    """Sends missing entries to followers. If the argument is True, also sends a heartbeat to the other followers."""
