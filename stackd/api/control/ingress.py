"""The Control service method that returns the root CA of the HTTPS certificates that the cluster issues itself."""

from __future__ import annotations

from stackd.api.rpc.method import Empty, Message, Unary, methods_in
from stackd.api.rpc.scope import PUBLIC
from stackd.engine.state.values import UserRole


class IngressRootCa(Message, frozen=True, kw_only=True):
    """The root certificate in PEM form, and the id of the cluster."""

    pem: bytes
    cluster: str


INGRESS_ROOT_CA = Unary("Control.NamesRoot", Empty, IngressRootCa, needs=UserRole.VIEWER, scope=PUBLIC)

INGRESS_METHODS = methods_in(globals())
