"""The call of the Control service that is about host names: the root that signs for those of the cluster's own."""

from __future__ import annotations

from stackd.api.rpc.method import Empty, Message, Unary, methods_in
from stackd.engine.state.values import UserRole


class NamesRoot(Message, frozen=True, kw_only=True):
    """The root certificate in PEM form, and the id of the cluster."""

    pem: bytes
    cluster: str


NAMES_ROOT = Unary("Control.NamesRoot", Empty, NamesRoot, needs=UserRole.VIEWER)

NAME_METHODS = methods_in(globals())
