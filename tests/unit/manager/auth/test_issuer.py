"""Tests of certificate issuing and of the join handlers."""

from __future__ import annotations

import asyncio
import random
from dataclasses import dataclass, field

import msgspec
import pytest

from stackd import __version__
from stackd.api.transport.join_protocol import JoinRequest, JoinResponse, Redirect, RenewalRequest
from stackd.base.errors import Refused, StackdError, Unavailable
from stackd.base.ids import NodeId
from stackd.base.time import DAY, HOUR, Duration, Instant
from stackd.engine.admit.inputs import CreateAuthority, FullPass, Input, RegisterNode, Reply, UpdateCluster, UpdateNode
from stackd.engine.state.model import CertificateAuthority
from stackd.engine.state.networks.encryption import NO_NFTABLES, NOT_ROOT
from stackd.engine.state.networks.network_keys import KEY
from stackd.engine.state.nodes.features import OVERLAY_FEATURE
from stackd.engine.state.store import Store, encode_transaction
from stackd.engine.state.values import SYSTEM, Availability, Role, UserRole
from stackd.engine.state.values.tunnel_stage import ERROR
from stackd.engine.step import step
from stackd.manager.auth.issuer import Issuer, effective_role, new_authority, roots_of
from stackd.manager.cluster.join import JoinHandlers
from stackd.manager.core.peers import ManagerPeers
from stackd.security.authority import CertificateAuthority as Signer
from stackd.security.authority import RootCertificate
from stackd.security.identity import NodeIdentity, NodeKey, UserIdentity, read_certificate, verify_certificate
from stackd.security.keys import KEY_BYTES, Purpose, RootKey
from stackd.security.tokens import JoinToken
from tests.support.builders.engine import a_description, a_node

SEALER = RootKey(bytes(KEY_BYTES)).sealer(Purpose.AUTHORITY)
NOW = Instant(1_800_000_000 * 10**9)
FOUNDED = Instant(NOW - 300 * DAY)
NODE = NodeId("n1")


class FixedClock:
    def now(self) -> Instant:
        return NOW


@dataclass
class Members:
    """Fake Raft membership with the attributes that `ManagerPeers` reads."""

    known_leader: str = "m1"
    known_addresses: dict[str, str] = field(default_factory=lambda: {"m1": "10.0.0.1:2378", "m2": "10.0.0.2:2378"})


class IssuerHarness:
    """An issuer and join handlers on a store, with a writer that has no log."""

    def __init__(self) -> None:
        self.store = Store()
        self.entropy = random.Random(1)
        self.members = Members()
        self.issuer = Issuer(lambda: self.store.view.authority, SEALER, FixedClock())
        managers = ManagerPeers(NodeId("m1"), self.members)  # type: ignore[arg-type]  # only two attributes are read
        self.joiners = JoinHandlers(lambda: self.store.view, self.submit, self.issuer, managers, FixedClock())
        asyncio.run(self.submit(FullPass()))
        asyncio.run(self.submit(CreateAuthority(authority=new_authority(SEALER, "c1", FOUNDED), principal=SYSTEM)))

    @property
    def row(self) -> CertificateAuthority:
        return self.issuer.row

    async def submit(self, command: Input) -> Reply:
        decision = step(self.store.view, [command], NOW, self.entropy)
        if decision.transaction is not None:
            self.store.apply(self.store.index + 1, encode_transaction(decision.transaction))
        return decision.replies[0]

    def join(self, key: NodeKey, secret: str, **fields: object) -> JoinResponse | Redirect:
        fields.setdefault("version", __version__)
        fields.setdefault("peer", "10.0.0.9")
        request = JoinRequest(secret=secret, request=key.request(), hostname="box", **fields)
        return asyncio.run(self.joiners.join(request))

    def joined(self, key: NodeKey, role: Role, **fields: object) -> JoinResponse:
        answer = self.join(key, self.issuer.token(role).secret, **fields)
        assert isinstance(answer, JoinResponse)
        return answer


@pytest.fixture
def desk() -> IssuerHarness:
    return IssuerHarness()


def rotating(issuer: Issuer) -> Issuer:
    """Return an issuer for the same CA with a root rotation in progress."""
    row = msgspec.structs.replace(issuer.row, rotation=issuer.rotation_to(b"", b""))
    return Issuer(lambda: row, SEALER, FixedClock())


def test_node_certificate_has_the_node_role_cluster_and_configured_lifetime(desk: IssuerHarness) -> None:
    key = NodeKey.create()
    presented = verify_certificate(desk.issuer.issue_node(key.request(), NODE, Role.WORKER), desk.issuer.roots, NOW)
    assert presented.identity == NodeIdentity(NODE, Role.WORKER, "c1")
    assert presented.issuer_key == desk.row.issuer
    assert presented.not_after == NOW + 90 * DAY


def test_user_certificate_names_the_user_and_is_not_a_node_certificate(desk: IssuerHarness) -> None:
    certificate = desk.issuer.issue_user(NodeKey.create().request(), "ann", UserRole.DEPLOYER, HOUR)
    presented = verify_certificate(certificate, desk.issuer.roots, NOW)
    assert presented.identity == UserIdentity("ann", UserRole.DEPLOYER, "c1")
    with pytest.raises(StackdError, match="expected a node certificate"):
        _ = presented.node


def test_root_key_and_join_secrets_are_not_stored_in_plaintext(desk: IssuerHarness) -> None:
    stored = msgspec.msgpack.encode(desk.row)
    assert b"PRIVATE KEY" not in stored
    assert not any(desk.issuer.token(role).secret.encode() in stored for role in Role)


def test_join_token_grants_its_role_and_contains_the_root_ca_digest(desk: IssuerHarness) -> None:
    for role in Role:
        token = desk.issuer.token(role)
        assert JoinToken.parse(str(token)) == token
        assert desk.issuer.role_of(token.secret) is role
        assert RootCertificate.trusted_by_digest(desk.issuer.roots, token.digest)
    assert desk.issuer.role_of("0" * 25) is None


def test_rotating_one_join_token_keeps_the_other_valid(desk: IssuerHarness) -> None:
    worker, manager = desk.issuer.token(Role.WORKER), desk.issuer.token(Role.MANAGER)
    changed = msgspec.structs.replace(desk.row, sealed_secrets=desk.issuer.with_new_token(Role.WORKER))
    after = Issuer(lambda: changed, SEALER, FixedClock())
    assert after.role_of(worker.secret) is None
    assert after.role_of(manager.secret) is Role.MANAGER
    assert after.token(Role.WORKER).digest == worker.digest


def test_certificate_issued_during_root_rotation_is_valid_under_both_roots(desk: IssuerHarness) -> None:
    after, key = rotating(desk.issuer), NodeKey.create()
    certificate = after.issue_node(key.request(), NODE, Role.WORKER)
    rotation = after.row.rotation
    assert rotation is not None
    for roots in (desk.row.root_pem, rotation.root_pem, after.roots):
        assert verify_certificate(certificate, roots, NOW).issuer_key == rotation.issuer
    assert after.roots == desk.row.root_pem + rotation.root_pem
    assert after.token(Role.WORKER).digest == RootCertificate(desk.row.root_pem).digest


def test_user_supplied_root_signs_certificates(desk: IssuerHarness) -> None:
    brought = Signer.create(NOW)
    row = new_authority(SEALER, "c1", NOW, root=brought.root.pem, key=brought.key_pem())
    issuer = Issuer(lambda: row, SEALER, FixedClock())
    certificate = issuer.issue_node(NodeKey.create().request(), NODE, Role.WORKER)
    assert verify_certificate(certificate, brought.root.pem, NOW).issuer_key == brought.root.public_key_id
    with pytest.raises(Refused) as caught:
        issuer.rotation_to(brought.root.pem, brought.key_pem())
    assert caught.value.code == "cluster.root.same"


def test_issuer_refuses_to_sign_without_the_root_key(desk: IssuerHarness) -> None:
    row = msgspec.structs.replace(desk.row, sealed_key=b"")
    with pytest.raises(Refused) as caught:
        Issuer(lambda: row, SEALER, FixedClock()).issue_node(NodeKey.create().request(), NODE, Role.WORKER)
    assert caught.value.code == "cluster.root.no_key"


def test_issuer_refuses_join_tokens_before_the_cluster_has_a_ca() -> None:
    with pytest.raises(Refused) as caught:
        Issuer(lambda: None, SEALER, FixedClock()).token(Role.WORKER)
    assert caught.value.code == "cluster.authority.missing"


# Joining.


def test_joining_node_gets_the_role_of_its_token(desk: IssuerHarness) -> None:
    key = NodeKey.create()
    answer = desk.joined(key, Role.WORKER, availability="drain")
    node = desk.store.view.nodes.get(answer.node_id)
    assert node is not None
    assert (node.role, node.availability) == (Role.WORKER, Availability.DRAIN)
    presented = verify_certificate(answer.certificate, answer.roots, NOW)
    assert presented.identity == NodeIdentity(node.id, Role.WORKER, "c1")
    assert answer.managers == ("10.0.0.1:2377", "10.0.0.2:2377")
    assert (answer.cluster, answer.peer) == ("c1", "10.0.0.9")


def test_retried_join_with_the_same_key_gives_the_same_node(desk: IssuerHarness) -> None:
    key = NodeKey.create()
    first, second = desk.joined(key, Role.WORKER), desk.joined(key, Role.WORKER)
    assert first.node_id == second.node_id
    assert len(desk.store.view.nodes) == 1
    assert desk.joined(NodeKey.create(), Role.WORKER).node_id != first.node_id


def test_rejoining_node_keeps_its_stored_role_regardless_of_the_token(desk: IssuerHarness) -> None:
    key = NodeKey.create()
    desk.joined(key, Role.WORKER)
    assert read_certificate(desk.joined(key, Role.MANAGER).certificate).node.role is Role.WORKER


def test_join_with_a_wrong_token_is_refused(desk: IssuerHarness) -> None:
    with pytest.raises(Refused) as caught:
        desk.join(NodeKey.create(), "0" * 25)
    assert caught.value.code == "cluster.token.wrong"
    assert len(desk.store.view.nodes) == 0


def test_joining_node_is_told_the_clusters_data_path_port(desk: IssuerHarness) -> None:
    asyncio.run(desk.submit(UpdateCluster(principal=SYSTEM, data_path_port=7789)))
    assert desk.joined(NodeKey.create(), Role.WORKER).data_path_port == 7789


@pytest.mark.parametrize(("version", "named"), [("1.6.0", "stackd 1.6.0"), ("", "a stackd before 2.0")])
def test_outdated_node_cannot_join(desk: IssuerHarness, version: str, named: str) -> None:
    with pytest.raises(Refused, match=f"node box runs {named}, but stackd {__version__}") as refused:
        desk.joined(NodeKey.create(), Role.WORKER, version=version)
    assert refused.value.code == "cluster.join.outdated"
    assert "to stackd 2.0 first" in refused.value.hint
    assert len(desk.store.view.nodes) == 0


NO_WG = "wg is missing"
CAN_ENCRYPT = (OVERLAY_FEATURE, f"{KEY}key")
CANNOT_ENCRYPT = (OVERLAY_FEATURE, f"{ERROR}{NO_WG}")


def start_cluster(desk: IssuerHarness, features: tuple[str, ...], *, encrypts: bool = True) -> None:
    node = a_node(1)
    description = msgspec.structs.replace(a_description(1), features=features)
    register = RegisterNode(id=node.id, description=description, node=node, address="10.0.0.1", version=__version__)
    asyncio.run(desk.submit(register))
    assert asyncio.run(desk.submit(UpdateCluster(principal=SYSTEM, encrypts_traffic=encrypts))).changed


@pytest.mark.parametrize(("features", "error", "named"), [(CAN_ENCRYPT, NO_WG, "box"), (CANNOT_ENCRYPT, "", "host1")])
def test_join_is_refused_if_either_side_cannot_encrypt(
    desk: IssuerHarness, features: tuple[str, ...], error: str, named: str
) -> None:
    start_cluster(desk, features)
    with pytest.raises(Refused, match=f"and node {named} cannot: {NO_WG}$") as refused:
        desk.joined(NodeKey.create(), Role.WORKER, encryption_error=error)
    assert "`stackd cluster update --no-encrypt-traffic`" in refused.value.hint
    assert len(desk.store.view.nodes) == 1


@pytest.mark.parametrize(
    ("features", "encrypts", "fields"),
    [
        pytest.param(CAN_ENCRYPT, True, {"encryption_error": ""}, id="both can"),
        pytest.param(CANNOT_ENCRYPT, False, {"encryption_error": NO_WG}, id="clear text is chosen"),
        pytest.param(CANNOT_ENCRYPT, True, {"encryption_error": NOT_ROOT}, id="rootless"),
        pytest.param(CANNOT_ENCRYPT, True, {"encryption_error": NO_NFTABLES}, id="no nftables"),
        pytest.param(CANNOT_ENCRYPT, True, {"encryption_error": NO_WG, "peer": "127.0.0.1"}, id="loopback"),
        pytest.param((), True, {"encryption_error": NO_WG}, id="rootless manager"),
    ],
)
def test_join_needs_wireguard_only_for_traffic_that_is_to_be_encrypted(
    desk: IssuerHarness, features: tuple[str, ...], encrypts: bool, fields: dict[str, str]
) -> None:
    start_cluster(desk, features, encrypts=encrypts)
    desk.joined(NodeKey.create(), Role.WORKER, **fields)
    assert len(desk.store.view.nodes) == 2


def test_invalid_join_request_leaves_no_node_behind(desk: IssuerHarness) -> None:
    secret = desk.issuer.token(Role.WORKER).secret
    for request, code in (
        (JoinRequest(secret=secret, request=b"garbage", version=__version__), "security.request.bad"),
        (
            JoinRequest(secret=secret, request=NodeKey.create().request(), availability="maybe", version=__version__),
            "cluster.availability.bad",
        ),
    ):
        with pytest.raises(StackdError) as caught:
            asyncio.run(desk.joiners.join(request))
        assert caught.value.code == code
    assert len(desk.store.view.nodes) == 0


def test_follower_redirects_join_requests_to_the_leader(desk: IssuerHarness) -> None:
    desk.members.known_leader = "m2"
    assert desk.join(NodeKey.create(), "whatever") == Redirect(address="10.0.0.2:2379", sender="10.0.0.1:2377")


def test_join_is_unavailable_without_a_leader(desk: IssuerHarness) -> None:
    desk.members.known_leader = ""
    with pytest.raises(Unavailable) as caught:
        desk.join(NodeKey.create(), "whatever")
    assert caught.value.code == "manager.no_leader"


def test_join_handler_returns_all_trusted_roots(desk: IssuerHarness) -> None:
    assert desk.joiners.roots() == roots_of(desk.row)


def test_next_certificate_of_a_promoted_node_has_the_manager_role(desk: IssuerHarness) -> None:
    answer = desk.joined(NodeKey.create(), Role.WORKER)
    node_id = NodeId(answer.node_id)
    asyncio.run(desk.submit(UpdateNode(id=node_id, role=Role.MANAGER, principal=SYSTEM)))
    assert effective_role(desk.store.view, node_id) is Role.MANAGER
    assert effective_role(desk.store.view, NodeId("stranger")) is None


# Renewal of expired certificates.


def expired(desk: IssuerHarness, key: NodeKey, node_id: str) -> RenewalRequest:
    """Return the renewal request of a node whose certificate expired long ago."""
    identity = NodeIdentity(NodeId(node_id), Role.WORKER, "c1")
    signer = Signer.load(
        RootCertificate(desk.row.root_pem), SEALER.open(desk.row.sealed_key, b"root key:" + desk.row.issuer.encode())
    )
    certificate = signer.issue(key.request(), identity, Instant(NOW - 200 * DAY), Duration(90 * DAY))
    return RenewalRequest(certificate=certificate, request=key.request())


def test_cluster_member_can_renew_an_expired_certificate(desk: IssuerHarness) -> None:
    key = NodeKey.create()
    node_id = desk.joined(key, Role.WORKER).node_id
    answer = asyncio.run(desk.joiners.renew(expired(desk, key, node_id)))
    assert isinstance(answer, JoinResponse)
    assert verify_certificate(answer.certificate, answer.roots, NOW).node.node_id == node_id


def test_expired_certificate_is_not_renewed_without_its_key_or_for_a_removed_node(desk: IssuerHarness) -> None:
    key, thief = NodeKey.create(), NodeKey.create()
    node_id = desk.joined(key, Role.WORKER).node_id
    stolen = msgspec.structs.replace(expired(desk, key, node_id), request=thief.request())
    for request in (stolen, expired(desk, thief, "removed")):
        with pytest.raises(Refused) as caught:
            asyncio.run(desk.joiners.renew(request))
        assert caught.value.code == "api.access.denied"


def test_certificate_from_another_ca_is_not_renewed(desk: IssuerHarness) -> None:
    key = NodeKey.create()
    node_id = NodeId(desk.joined(key, Role.WORKER).node_id)
    foreign = Signer.create(NOW).issue(key.request(), NodeIdentity(node_id, Role.WORKER, "c1"), NOW)
    with pytest.raises(StackdError) as caught:
        asyncio.run(desk.joiners.renew(RenewalRequest(certificate=foreign, request=key.request())))
    assert caught.value.code == "security.certificate.untrusted"
