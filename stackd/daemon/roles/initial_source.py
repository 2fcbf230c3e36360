"""Registers the git repository or directory given to `stackd up`, so that the cluster deploys from it. It is sent to the leader
once, right after startup.

It therefore takes effect when the user runs the command, and not on some later day when this manager becomes the leader.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable

from stackd.api.cluster import NAME_SOURCE, NameSourceRequest
from stackd.api.control.sources import MAIN
from stackd.api.transport.mtls import TlsMaterial
from stackd.api.transport.node_client import call_manager
from stackd.base.errors import Retry, StackdError
from stackd.base.ids import NodeId
from stackd.daemon.options import UpOptions
from stackd.engine.admit.inputs import PutSource
from stackd.engine.state.model import Source
from stackd.engine.state.values import SYSTEM, SourceKind
from stackd.gitops.git.remote import validate_remote
from stackd.manager.core.peers import ManagerPeers
from stackd.manager.core.reply import accepted
from stackd.manager.core.writer import Writer

log = logging.getLogger(__name__)

RETRY_SECONDS = 1.0
"""Retry interval for registering the git or directory source given to `stackd up`. An election may be in progress, or the disk
may be full.
"""


def source_from_options(options: UpOptions, node_id: NodeId) -> Source | None:
    """Return the record of the git repository or directory that the command line says to deploy from, or None. A path is made
    absolute, because a later start may have another working directory. Raises StackdError `source.url.*`.
    """
    if options.git is not None:
        return Source(
            name=MAIN,
            kind=SourceKind.GIT,
            location=validate_remote(options.git, allow_local=True).url,
            ref=options.ref,
            path=options.path,
            interval_ns=options.interval_ns,
            allowed=options.allowed or None,
        )
    if options.source_dir is not None:
        return Source(name=MAIN, kind=SourceKind.DIRECTORY, location=os.path.abspath(options.source_dir), node=node_id)
    return None


class InitialSourceRegistration:
    """Stores `asked`, the git repository or directory given to `stackd up`, in the cluster state so that stacks are deployed
    from it. `done` is set once it is stored, or at once if there is none.
    """

    def __init__(self, asked: Source | None) -> None:
        self.asked = asked
        self.done = asyncio.Event()
        if asked is None:
            self.done.set()

    async def record(self, writer: Writer) -> None:
        """Store the git or directory source given to `stackd up` while this manager is the leader. Raises the error if it is
        rejected.
        """
        while self.asked is not None and not self.done.is_set():
            try:
                accepted(await writer.submit(PutSource(source=self.asked, principal=SYSTEM)))
                self.done.set()
            except StackdError as error:
                if error.retry is Retry.NEVER:
                    raise
                log.info(
                    "failed to store the git or directory source, retrying: source=%s code=%s", self.asked.name, error.code
                )
                await asyncio.sleep(RETRY_SECONDS)

    async def send_to_leader(self, managers: ManagerPeers, material: Callable[[], TlsMaterial]) -> None:
        """Send the git or directory source given to `stackd up` to the leader, retrying as long as another manager is the
        leader.
        """
        while self.asked is not None and not self.done.is_set():
            try:
                if (leader := managers.remote_leader()) is not None:
                    await call_manager(str(leader), material(), NAME_SOURCE, _request(self.asked))
                    self.done.set()
                    return
            except StackdError as error:
                log.info(
                    "failed to send the git or directory source to the leader, retrying: source=%s code=%s reason=%s",
                    self.asked.name,
                    error.code,
                    error.message,
                )
            await asyncio.sleep(RETRY_SECONDS)


def _request(source: Source) -> NameSourceRequest:
    return NameSourceRequest(
        name=source.name,
        kind=source.kind,
        location=source.location,
        ref=source.ref,
        path=source.path,
        interval_ns=source.interval_ns,
        allowed=source.allowed,
    )
