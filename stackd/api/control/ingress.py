"""The Control service method that returns the root CA of the HTTPS certificates that the cluster issues itself."""

from __future__ import annotations

from stackd.api.rpc.method import Empty, Message, Unary, methods_in
from stackd.engine.state.values import UserRole


class NamesRoot(Message, frozen=True, kw_only=True):
    """The root certificate in PEM form, and the id of the cluster."""

    pem: bytes
    cluster: str


NAMES_ROOT = Unary("Control.NamesRoot", Empty, NamesRoot, needs=UserRole.VIEWER)

NAME_METHODS = methods_in(globals())
