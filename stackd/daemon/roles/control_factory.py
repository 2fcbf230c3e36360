"""A factory that builds the handlers of the Control gRPC service (the CLI's API) on a manager."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

from stackd import __version__
from stackd.api.control.service import DOWN, DownProgress, DownRequest
from stackd.api.rpc.method import Caller
from stackd.api.rpc.metrics import CallObserver
from stackd.api.rpc.router import handles
from stackd.base.errors import Refused, Unavailable
from stackd.daemon.options import UpOptions
from stackd.daemon.roles.sources import SourceController
from stackd.manager.builds.progress import BuildProgress
from stackd.manager.control.build import Control
from stackd.manager.control.handlers import ManagerIdentity
from stackd.manager.deploy.image_tags import TagResolver
from stackd.manager.images.built import record_image
from stackd.manager.images.content_replicator import ContentReplicator
from stackd.manager.manager import Manager
from stackd.security.keyring import NodeKeys
from stackd.util.build_commit import build_commit

if TYPE_CHECKING:
    from stackd.daemon.metrics import Metrics  # prometheus_client is loaded only if metrics are enabled


LEAD_SECONDS = 15.0
"""Time that `stackd down` waits for this manager to become the Raft leader. A cluster's only manager is elected within a second
or two.
"""


class NodeControl(Control):
    """A manager's Control API handlers, which let `stackd down` remove all stacks and tasks only in a single-node cluster."""

    @handles(DOWN)
    async def down(self, request: DownRequest, caller: Caller) -> AsyncIterator[DownProgress]:
        if request.remove and len(self._view.nodes) <= 1:
            await self._wait_for_leadership()
        nodes = len(self._view.nodes)
        if request.remove and nodes > 1:
            hint = "remove the stacks with `stackd stack rm`, or remove this node with `stackd cluster leave`"
            raise Refused(
                "daemon.down.in_cluster",
                f"the cluster has {nodes} nodes, and `down` would stop the tasks on all of them",
                hint=hint,
            )
        async for progress in super().down(request, caller):
            yield progress

    async def _wait_for_leadership(self) -> None:
        """Wait for leadership, because only then does a newly started manager know all nodes and tasks. Raises Unavailable on
        timeout.
        """
        try:
            async with asyncio.timeout(LEAD_SECONDS):
                await self._writer.wait_ready()
        except TimeoutError as error:
            hint = "start the other managers; run `stackd cluster info` to see which are unreachable"
            raise Unavailable(
                "manager.no_leader", "cannot remove anything: this manager is not the leader", hint=hint
            ) from error


@dataclass(frozen=True, slots=True)
class ControlFactory:
    """Builds the handlers of the RPC service that the CLI calls on a manager. `node_idle` waits until
    this node's agent has removed all tasks, and `stop` stops the daemon. `metrics` is None if metrics are disabled.
    """

    options: UpOptions
    node_idle: Callable[[], Awaitable[None]]
    stop: Callable[[], Awaitable[None]]
    metrics: Metrics | None = None

    def control(
        self,
        manager: Manager,
        keys: NodeKeys,
        following: SourceController,
        contents: ContentReplicator,
        tags: TagResolver,
        builds: BuildProgress,
    ) -> NodeControl:
        """Build a manager's handlers for the Control gRPC service, which the CLI calls."""
        return NodeControl(
            identity=ManagerIdentity(
                node_id=manager.managers.me,
                version=__version__,
                commit=build_commit(),
                data_dir=str(self.options.data_dir),
                pid=os.getpid(),
            ),
            writer=manager.writer,
            sealer=keys.cluster,
            sources=following,
            session_of=manager.role.session,
            node_idle=self.node_idle,
            stop=self.stop,
            have_contents=contents.ensure_local,
            replicate=contents.replicate,
            accept_uploads=contents.accept_uploads,
            tags=tags,
            planner=manager.planner,
            usage=manager.usage,
            last_snapshot=following.last_snapshot,
            record_image=partial(record_image, manager.writer, contents),
            builds=builds,
        )

    @property
    def called(self) -> CallObserver | None:
        """Return the callback that records each RPC call, or None if metrics are disabled."""
        return self.metrics.called if self.metrics is not None else None
