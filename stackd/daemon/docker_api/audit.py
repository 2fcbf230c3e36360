"""Audit events for requests that are passed to the local Docker Engine.

The Docker Engine must stay usable without a leader, because admins need it to repair a cluster. A request therefore waits only
briefly for its event, and the daemon's log names the request if the event can't be written.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from stackd.api.control.docker_api import RECORD_ENGINE_REQUEST, EngineRequestRecord
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import RpcRouter
from stackd.base.errors import StackdError
from stackd.daemon.docker_api.leader_retry import call_leader
from stackd.http.messages import RequestHead

log = logging.getLogger(__name__)

WAIT_SECONDS = 1.0
"""Time that a Docker Engine request waits for its audit event to be stored. After that, the event is written in the
background.
"""

_HARMLESS_POSTS = ("resize", "wait")
_FILE_READS = ("archive", "export")


def is_audited(head: RequestHead, path: tuple[str, ...]) -> bool:
    """Return True if a Docker Engine request belongs in the audit log: it changes something, opens a two-way connection, or
    copies files out of a container.
    """
    if "upgrade" in head.headers:
        return True
    step = path[2] if len(path) == 3 and path[0] in ("containers", "exec") else ""
    if head.method in ("GET", "HEAD"):
        return head.method == "GET" and step in _FILE_READS
    return head.method != "POST" or step not in _HARMLESS_POSTS


class EngineAudit:
    """Writes audit events for the requests that one listener proxies to the Docker Engine. `calls` returns the node's current
    RPC router.
    """

    def __init__(self, calls: Callable[[], RpcRouter], node_id: Callable[[], str]) -> None:
        self._calls = calls
        self._node_id = node_id
        self._writing: set[asyncio.Task[None]] = set()

    async def record(self, caller: Caller, method: str, path: str) -> None:
        """Write an audit event with a Docker request's method and path. The query and body are omitted, because they may
        contain passwords.
        """
        record = EngineRequestRecord(node=self._node_id(), request=f"{method} {path}")
        writing = asyncio.create_task(self._write(record, caller), name="audit of a Docker Engine request")
        self._writing.add(writing)
        writing.add_done_callback(self._writing.discard)
        await asyncio.wait([writing], timeout=WAIT_SECONDS)

    async def _write(self, record: EngineRequestRecord, caller: Caller) -> None:
        try:
            await call_leader(self._calls, RECORD_ENGINE_REQUEST, record, caller)
        except StackdError as error:
            log.warning(
                "cannot write the audit event of a Docker Engine request: who=%s request=%r reason=%s",
                caller.principal,
                record.request,
                error.message,
            )
