"""Tells nodes when an ended container's files need no longer be kept. Nodes apply the limits of age and space themselves.

A container that a replica may start again stays in any case (`Assignments.held_containers`), and only its warning ends.
"""

from __future__ import annotations

from contextlib import suppress

from stackd.api.agent.layers import ReleaseLayersRequest
from stackd.api.agent.messages import RELEASE_LAYERS
from stackd.base.errors import Unavailable
from stackd.engine.state.model import Service, Stack
from stackd.engine.state.status import NodeStatus
from stackd.engine.state.volumes.layers import wanted_folders
from stackd.manager.core.controller import Controller
from stackd.manager.core.writer import Writer
from stackd.manager.dispatcher.session import SessionLookup

INTERVAL_SECONDS = 60.0


class KeptLayers:
    """The leader's control loop that releases the containers of removed stacks, and those with only disposable files."""

    def __init__(self, writer: Writer, session_of: SessionLookup) -> None:
        self._writer = writer
        self._session_of = session_of
        self.controller = Controller("kept-layers", self.reconcile, (NodeStatus, Service, Stack), INTERVAL_SECONDS)

    async def reconcile(self) -> None:
        view = self._writer.view
        for status in view.node_statuses.values():
            ended = (layer for layer in status.description.layers if layer.ended_at)
            if names := tuple(layer.name for layer in ended if not wanted_folders(view, layer)):
                with suppress(Unavailable):  # a later pass finds the node connected
                    self._session_of(status.id).queries.tell(RELEASE_LAYERS, ReleaseLayersRequest(names=names))
