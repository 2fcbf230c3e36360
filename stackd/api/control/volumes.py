"""Control service methods that list, release and remove volumes."""

from __future__ import annotations

from stackd.api.control.scopes import NAMED_VOLUME
from stackd.api.rpc.method import Empty, Message, Unary, methods_in
from stackd.api.rpc.scope import FILTERED
from stackd.api.views import VolumeView
from stackd.engine.state.values import UserRole


class Volumes(Message, frozen=True, kw_only=True):
    items: tuple[VolumeView, ...]


class ReleaseVolumeRequest(Message, frozen=True, kw_only=True):
    """Request to unpin a volume's services from the node that has its data, so that they can start elsewhere: without the data,
    or with the copy on the node `to` (name or ID). `node` limits that to the users of one node's copy.
    """

    name: str
    to: str = ""
    node: str = ""


class RemoveVolumeRequest(Message, frozen=True, kw_only=True):
    """Request to delete the copy of a volume on a node (name or ID, or "" if there is only one copy)."""

    name: str
    node: str = ""


VOLUMES = Unary("Control.Volumes", Empty, Volumes, needs=UserRole.VIEWER, scope=FILTERED)
RELEASE_VOLUME = Unary("Control.ReleaseVolume", ReleaseVolumeRequest, Empty, needs=UserRole.DEPLOYER, scope=NAMED_VOLUME)
REMOVE_VOLUME = Unary("Control.RemoveVolume", RemoveVolumeRequest, Empty, needs=UserRole.DEPLOYER, scope=NAMED_VOLUME)

VOLUME_METHODS = methods_in(globals())
