"""Handlers that list and remove volumes, and release the tasks that use a volume from the node that has its data."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable

from stackd.api.control.volumes import (
    RELEASE_VOLUME,
    REMOVE_VOLUME,
    VOLUMES,
    ReleaseVolumeRequest,
    RemoveVolumeRequest,
    Volumes,
)
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import handles
from stackd.api.views import VolumeView
from stackd.base.errors import NotFound
from stackd.base.ids import NodeId
from stackd.engine.admit.commands.volumes.containers import service_to_release
from stackd.engine.admit.inputs import ReleaseVolume, RemoveVolume
from stackd.engine.admit.policy.effects import check_volume_change
from stackd.engine.state.mirrors.members import unused_copies
from stackd.engine.state.mirrors.tasks import mirror_holding
from stackd.engine.state.status import Volume
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import blank_copy
from stackd.manager.auth.scope_check import outside_limit
from stackd.manager.core.lookup import find_node
from stackd.manager.volumes.copy_lookup import only_copy

Command = Callable[..., Awaitable[None]]


class VolumeHandlers:
    """RPC handlers for volumes."""

    def __init__(self, view: Callable[[], View], command: Command, show: Callable[[], list[VolumeView]]) -> None:
        self._show = show
        self._view = view
        self._command = command

    @handles(VOLUMES)
    async def volumes(self, request: Empty, caller: Caller) -> Volumes:
        return Volumes(items=tuple(sorted(self._show(), key=lambda copy: (copy.name, copy.node, copy.node_id))))

    @handles(RELEASE_VOLUME)
    async def release_volume(self, request: ReleaseVolumeRequest, caller: Caller) -> Empty:
        to = find_node(self._view(), request.to).id if request.to else NodeId("")
        if to:  # the services would run on other data, or on another node
            check_volume_change(self._view(), caller.principal, caller.role, request.name, "switch the copy of")
        service = service_to_release(self._view(), request.name)
        if service is None:
            node = self._copy(request.name, request.node).node_id if request.node else NodeId("")
        else:
            if caller.limit is not None and not caller.limit.covers(service.stack):  # the scope has taken it for a volume
                raise outside_limit(caller.principal.name, caller.limit, f'access the service "{service.name}"')
            node = find_node(self._view(), request.node).id if request.node else NodeId("")
        await self._command(ReleaseVolume(name=request.name, principal=caller.principal, to=to, node=node))
        return Empty()

    @handles(REMOVE_VOLUME)
    async def remove_volume(self, request: RemoveVolumeRequest, caller: Caller) -> Empty:
        copy = self._copy(request.name, request.node, _copies_in_mirrors(self._view(), request.name, request.node))
        await self._command(RemoveVolume(name=copy.name, node=copy.node_id, principal=caller.principal))
        return Empty()

    def _copy(self, name: str, node: str, others: Iterable[Volume] = ()) -> Volume:
        """Return a volume's copy on a node. The node is looked up in the volume's records, because it may have left.

        `others` count if no record matches.
        """
        copies = [copy for copy in self._view().copies_of(name) if node in ("", copy.node_id, copy.hostname)]
        copies = copies or [copy for copy in others if node in ("", copy.node_id, copy.hostname)]
        if not copies:
            raise NotFound(
                "volume.unknown", f'no matching copy of volume "{name}"', hint="run `stackd volume ls` to list volumes"
            )
        return only_copy(self._view(), copies, node)


def _copies_in_mirrors(view: View, name: str, node: str) -> list[Volume]:
    """Return stand-ins for the data that mirrors have of a volume. Only a command that names a node can mean a second copy."""
    nodes = {node_id for _, node_id in unused_copies(view, name)}
    if (mirror := mirror_holding(view, name)) is not None:
        nodes.update(mirror.nodes if node else [mirror.order.primary])
    return [blank_copy(view, name, node_id) for node_id in sorted(nodes)]
