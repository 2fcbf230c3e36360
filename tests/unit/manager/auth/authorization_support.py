"""Helpers that `test_authorization.py` shares with other tests."""

from __future__ import annotations

from stackd.api.rpc.method import AnyMethod, Caller
from stackd.api.transport.mtls import Peer
from stackd.base.errors import Refused
from stackd.base.ids import NodeId
from stackd.base.records import encode
from stackd.base.time import DAY, Instant
from stackd.engine.state.model import CertificateAuthority, Node, Row, User
from stackd.engine.state.store import Store, Transaction
from stackd.engine.state.values import Role, UserRole
from stackd.engine.state.view import TABLE_OF
from stackd.manager.auth.authorization import Authorizer
from stackd.security.identity import CertificateInfo, Identity, NodeIdentity

WORKER = Node(id=NodeId("w1"), created_at=Instant(0))
MANAGER = Node(id=NodeId("m1"), created_at=Instant(0), role=Role.MANAGER)
ANN = User(name="ann", role=UserRole.DEPLOYER, created_at=Instant(0))


class State:
    def __init__(self) -> None:
        self.store = Store()
        self.access = Authorizer(lambda: self.store.view)
        authority = CertificateAuthority(
            cluster="c1", root_pem=b"", issuer="k", sealed_key=b"", sealed_secrets=b"", created_at=Instant(0)
        )
        self.write(authority, WORKER, MANAGER, ANN)

    def write(self, *rows: Row, delete: tuple[Row, ...] = ()) -> None:
        deletes = tuple((TABLE_OF[type(row)], row.key) for row in delete)
        entry = encode(Transaction(now=Instant(1), puts=rows, deletes=deletes))
        self.access.notice(self.store.apply(self.store.index + 1, entry))

    def caller(self, peer: Peer, method: AnyMethod, named: Caller | None = None) -> Caller:
        """Identify and authorize a peer, and return the caller."""
        caller = self.access.identify(peer, named)
        self.access.check(caller, method)
        return caller

    def allows(self, peer: Peer, method: AnyMethod, named: Caller | None = None) -> bool:
        try:
            self.caller(peer, method, named)
        except Refused as refusal:
            return refusal.code != "api.access.denied"
        return True


def a_peer(identity: Identity) -> Peer:
    return Peer(CertificateInfo(identity, serial=1, not_before=Instant(0), not_after=Instant(DAY), issuer_key="k"), "10.0.0.1")


def node(name: str, role: Role, cluster: str = "c1") -> Peer:
    return a_peer(NodeIdentity(NodeId(name), role, cluster))
