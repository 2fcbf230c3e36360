"""Authorization of Raft peers, used as `raft.credentials.Credentials.name_of`.

TLS has already verified the certificate, and this module compares it with the store. A member must accept managers that it does
not know yet, because the leader may have joined while the member was offline. The issue time tells such a manager from a
removed one: a manager whose certificate is older than the local state would be known if it were still a member.

After a restart, the state lags behind the log until a leader tells the commit index. So the log's members count as known, or
a member could refuse the very leader that would bring it up to date.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Mapping
from typing import Any

from stackd.base.errors import StackdError
from stackd.engine.state.values import Role
from stackd.engine.state.view import View
from stackd.manager.auth.issuer import effective_role
from stackd.security.authority import BACKDATED_NS
from stackd.security.identity import NodeIdentity
from stackd.security.tls import read_verified


class PeerCheck:
    """Checks that a Raft peer is a manager of `cluster`, by the applied state and the log's `members`. Thread-safe."""

    def __init__(self, view: Callable[[], View], members: Callable[[], Container[str]], cluster: str) -> None:
        self._view = view
        self._members = members
        self._cluster = cluster

    def name_of(self, certificate: Mapping[str, Any]) -> str:
        """Return the node ID in a certificate from `ssl.SSLSocket.getpeercert`.

        Raises ValueError if the certificate does not belong to a manager of this cluster.
        """
        try:
            presented = read_verified(certificate)
        except StackdError as error:
            raise ValueError(error.message) from error
        identity = presented.identity
        if identity.cluster != self._cluster:
            raise ValueError(f"{presented.name} belongs to another cluster")
        if not isinstance(identity, NodeIdentity) or identity.role is not Role.MANAGER:
            raise ValueError(f"{presented.name} does not have a manager certificate")
        view = self._view()
        is_known = effective_role(view, identity.node_id) is Role.MANAGER or identity.node_id in self._members()
        if not is_known and presented.not_before + BACKDATED_NS <= view.now:
            raise ValueError(f"{presented.name} is no longer a manager of this cluster")
        return identity.node_id
