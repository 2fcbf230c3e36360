"""Wiring of the handlers that make up the `stackd.v1.Control` service.

Reads are served from the live view. Writes become inputs of the writer loop and return once they are durable. Handlers make no
decisions themselves.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection

from stackd.api.rpc.router import handlers_of
from stackd.manager.control.dashboard import PictureDesk
from stackd.manager.control.docker_api import DockerDesk
from stackd.manager.control.exec import ExecDesk
from stackd.manager.control.handlers import DaemonHandlers, Identity, SourceControl
from stackd.manager.control.log_handlers import LogHandlers
from stackd.manager.control.networks import NetworkDesk
from stackd.manager.control.objects import Objects
from stackd.manager.control.services import ServiceHandlers
from stackd.manager.control.stacks import StackHandlers
from stackd.manager.control.status import StatusHandlers
from stackd.manager.control.swarm_migration import SwarmDesk
from stackd.manager.control.why import WhyDesk
from stackd.manager.core.interfaces import FileKeeper
from stackd.manager.core.writer import Writer
from stackd.manager.deploy.apply import DeployDesk, OffLoop
from stackd.manager.deploy.image_tags import Tags
from stackd.manager.deploy.revisions import HaveContents, RevisionDesk
from stackd.manager.deploy.sops_keys import FileKeyDesk
from stackd.manager.dispatcher.session import SessionLookup
from stackd.manager.images.registry_logins import RegistryDesk
from stackd.manager.ingress.handlers import NamesDesk
from stackd.manager.notify.handlers import NewsDesk
from stackd.manager.sources.handlers import SourceDesk
from stackd.manager.volumes.backup_handlers import BackupDesk
from stackd.manager.volumes.backups import VolumeBackups
from stackd.manager.volumes.handlers import VolumeDesk


async def _no_contents(contents: Collection[str]) -> None:
    assert not contents


class Control(DaemonHandlers):
    """The complete Control service. `handlers` maps each RPC to its handler."""

    def __init__(
        self,
        *,
        identity: Identity,
        writer: Writer,
        keeper: FileKeeper,
        sources: SourceControl,
        session_of: SessionLookup,
        node_idle: Callable[[], Awaitable[None]],
        stop: Callable[[], Awaitable[None]],
        off_loop: OffLoop = asyncio.to_thread,
        have_contents: HaveContents = _no_contents,
        tags: Tags | None = None,
    ) -> None:
        """`node_idle` waits until the local agent has removed all tasks, and `stop` shuts the daemon down.

        `off_loop` runs a blocking function in a thread; the simulator, which has no threads, calls it directly. `tags` resolves
        image tags to digests.
        """
        super().__init__(identity, writer, sources, node_idle, stop)
        tags = tags or Tags(lambda: writer.view)
        view, execute = (lambda: writer.view), writer.execute
        objects = Objects(view, execute, keeper)
        backups = VolumeBackups(view, execute, keeper, session_of)
        status = StatusHandlers(identity, writer, keeper, sources, tags, backups)
        self.handlers = handlers_of(
            self,
            status,
            objects,
            ServiceHandlers(writer, tags),
            StackHandlers(writer),
            LogHandlers(writer, session_of),
            DeployDesk(writer, keeper, off_loop, tags),
            RevisionDesk(writer, have_contents),
            VolumeDesk(view, execute),
            FileKeyDesk(view, execute, keeper),
            SourceDesk(view, lambda: status.current().sources, execute, keeper),
            RegistryDesk(view, execute, keeper),
            NewsDesk(view, execute, keeper, off_loop),
            DockerDesk(writer, identity.node_id, execute, objects, tags),
            NetworkDesk(view, session_of),
            ExecDesk(view, execute, session_of),
            WhyDesk(view),
            PictureDesk(writer, identity.node_id, status.current),
            BackupDesk(view, execute, keeper, backups),
            NamesDesk(view),
            SwarmDesk(view, session_of),
        )
