"""What answers Control on this node, whatever the node is at the moment: made anew for each role, out of what stays."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from stackd import __version__
from stackd.api.control.service import DOWN, DownProgress, DownRequest, VersionResponse
from stackd.api.rpc.method import Caller
from stackd.api.rpc.metrics import Called
from stackd.api.rpc.router import Calls, answers, handlers_of
from stackd.base.errors import Refused, Unavailable
from stackd.daemon.options import UpOptions
from stackd.daemon.roles.base import Bystander
from stackd.daemon.roles.sources import Following
from stackd.manager.control.handlers import Control, Identity
from stackd.manager.deploy.image_tags import Tags
from stackd.manager.images.content_replicator import Contents
from stackd.manager.manager import Manager
from stackd.security.keyring import NodeKeys

if TYPE_CHECKING:
    from stackd.daemon.metrics import Metrics  # its library is loaded only by a daemon that answers Prometheus


LEAD_SECONDS = 15.0
"""The only manager of a cluster leads after a second or two."""


class NodeControl(Control):
    """Control of a manager. Taking everything down is for the only node of a cluster."""

    @answers(DOWN)
    async def down(self, request: DownRequest, caller: Caller) -> AsyncIterator[DownProgress]:
        if request.remove and len(self._view.nodes) <= 1:
            await self._wait_until_known()
        nodes = len(self._view.nodes)
        if request.remove and nodes > 1:
            hint = "remove the stacks (`stackd stack rm`), or take this node out (`stackd cluster leave`)"
            raise Refused("daemon.down.in_cluster", f"this is one of {nodes} nodes, and `down` would end them all", hint=hint)
        async for progress in super().down(request, caller):
            yield progress

    async def _wait_until_known(self) -> None:
        """A manager that has just started knows all nodes, and what there is to remove, once it leads. Raises Unavailable."""
        try:
            async with asyncio.timeout(LEAD_SECONDS):
                await self._writer.wait_ready()
        except TimeoutError as error:
            hint = "start the other managers; `stackd cluster info` says which ones this one doesn't reach"
            raise Unavailable(
                "manager.no_leader", "this manager doesn't lead, so it can't remove anything", hint=hint
            ) from error


@dataclass(frozen=True, slots=True)
class ControlFactory:
    """`node_idle` returns once this node's agent has removed everything; `stop` ends the daemon. `metrics` is there if somebody
    may ask for them."""

    options: UpOptions
    node_idle: Callable[[], Awaitable[None]]
    stop: Callable[[], Awaitable[None]]
    metrics: Metrics | None = None

    def control(self, manager: Manager, keys: NodeKeys, following: Following, contents: Contents, tags: Tags) -> NodeControl:
        """Control of a manager."""
        return NodeControl(
            identity=Identity(
                node_id=manager.managers.me, version=__version__, data_dir=str(self.options.data_dir), pid=os.getpid()
            ),
            writer=manager.writer,
            keeper=keys.cluster,
            sources=following,
            logs=manager.role,
            node_idle=self.node_idle,
            stop=self.stop,
            have_contents=contents.have,
            tags=tags,
        )

    def bystander(self, why: Refused, node_id: str = "") -> Calls:
        """The calls of a node that is no manager, which refuses with `why`."""
        version = VersionResponse(version=__version__, data_dir=str(self.options.data_dir), pid=os.getpid(), node_id=node_id)
        return Calls(handlers_of(Bystander(why, version, self.stop)), otherwise=why, called=self.called)

    @property
    def called(self) -> Called | None:
        """Told of each call."""
        return self.metrics.called if self.metrics is not None else None
