"""Control service methods that list and create networks, and renew the keys that encrypt them."""

from __future__ import annotations

from stackd.api.control.service import NameRequest
from stackd.api.rpc.method import Empty, Message, Unary, methods_in
from stackd.api.rpc.scope import CHECKED_ON_ADMISSION, FILTERED
from stackd.api.views import NetworkKeysView, NetworkNodeView, NetworkView
from stackd.engine.state.values import UserRole
from stackd.spec.stack import NetworkSpec


class Networks(Message, frozen=True, kw_only=True):
    items: tuple[NetworkView, ...]


class NetworkNodes(Message, frozen=True, kw_only=True):
    items: tuple[NetworkNodeView, ...]


class NetworkRequest(Message, frozen=True, kw_only=True):
    """Request to create a network."""

    spec: NetworkSpec


NETWORKS = Unary("Control.Networks", Empty, Networks, needs=UserRole.VIEWER, scope=FILTERED)
NETWORK_NODES = Unary("Control.NetworkNodes", NameRequest, NetworkNodes, needs=UserRole.VIEWER)
NETWORK_KEYS = Unary("Control.NetworkKeys", Empty, NetworkKeysView, needs=UserRole.VIEWER)
RENEW_NETWORK_KEYS = Unary("Control.RenewNetworkKeys", Empty, NetworkKeysView)
CREATE_NETWORK = Unary(
    "Control.CreateNetwork", NetworkRequest, NetworkView, needs=UserRole.DEPLOYER, scope=CHECKED_ON_ADMISSION
)

NETWORK_METHODS = methods_in(globals())
