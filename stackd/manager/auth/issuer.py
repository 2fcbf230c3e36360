"""The cluster's certificate authority (CA): unseals the stored root key, signs certificates, and prepares rotations.

Every manager has the cluster key and can therefore sign. This lets a manager whose certificate expired while the cluster was
off renew it before contacting any peer (see `Issuer.issue_node`). The role in a node's certificate always comes from the store,
never from the node's request.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

import msgspec

from stackd.base.errors import Refused, StackdError
from stackd.base.ids import NodeId
from stackd.base.records import Record, decoder, encode
from stackd.base.time import Clock, Duration, Instant
from stackd.engine.state.model import CertificateAuthority, User
from stackd.engine.state.values import Role, RootRotation, UserRole
from stackd.engine.state.view import View
from stackd.manager.auth.revocation import generation_of
from stackd.raft.sealing import Sealer
from stackd.security.authority import NODE_LIFE_NS, RootCertificate, check_unexpired, prefer_extended, roots_expiry
from stackd.security.authority import CertificateAuthority as Signer
from stackd.security.identity import NodeIdentity, UserIdentity
from stackd.security.tokens import JoinSecrets, JoinToken, new_secret

_ROOT_KEY = b"root key:"
_SECRETS = b"join secrets"


class _Secrets(Record):
    """The secrets of the worker and manager join tokens, in the form in which they are encrypted for storage."""

    worker: str
    manager: str


_decode_secrets = decoder(_Secrets).decode


class Issuer:
    """The cluster's certificate authority, which signs node and user certificates. `row` returns the stored CA record, and
    `sealer` encrypts and decrypts the CA's secrets with the key that all managers share.
    """

    def __init__(self, row: Callable[[], CertificateAuthority | None], sealer: Sealer, clock: Clock) -> None:
        self._row = row
        self._sealer = sealer
        self._clock = clock
        self._signer: tuple[tuple[bytes, bytes], Signer] | None = None
        """The last decrypted CA signer and its certificates. Cached because decrypting costs more than signing."""

    @property
    def row(self) -> CertificateAuthority:
        """Return the CA record. Raises Refused("cluster.authority.missing") if the cluster has no CA yet."""
        row = self._row()
        if row is None:
            hint = "run `stackd cluster init` on this node to create the cluster's certificates"
            raise Refused("cluster.authority.missing", "the cluster has no certificates yet", hint=hint)
        return row

    @property
    def roots(self) -> bytes:
        """Return the trusted root CA certificates (PEM): the current one, whose digest is in the join tokens, followed by the
        new one during a rotation.
        """
        return roots_of(self.row)

    def token(self, role: Role, entry: str = "") -> JoinToken:
        """Return the join token for a role. Raises StackdError("security.seal.broken")."""
        row = self.row
        secrets = self._secrets(row)
        return JoinToken(RootCertificate(row.root_pem).digest, secrets.secret_for(role, entry))

    def role_of(self, secret: str, entry: str = "") -> Role | None:
        """Return the node role (worker or manager) that the secret part of a join token grants, or None if the secret is
        wrong.
        """
        return self._secrets(self.row).role_of(secret, entry)

    def issue_node(self, request: bytes, node_id: NodeId, role: Role) -> bytes:
        """Issue a node certificate (PEM, followed by the intermediate if there is one).

        Raises StackdError("security.request.bad"), or Refused("cluster.root.no_key") if the cluster lacks the root's private
        key.
        """
        row = self.row
        identity = NodeIdentity(node_id, role, row.cluster)
        return self._current_signer(row).issue(request, identity, self._clock.now(), row.certificate_life_ns)

    def issue_listener(self, request: bytes, node_id: NodeId, hosts: Sequence[str], life_ns: Duration) -> bytes:
        """Issue a TLS server certificate for a network listener of this manager, valid for the addresses and names in `hosts`.
        Raises StackdError for a bad signing request or a missing root key.
        """
        row = self.row
        identity = NodeIdentity(node_id, Role.MANAGER, row.cluster)
        return self._current_signer(row).issue(request, identity, self._clock.now(), life_ns, hosts)

    def issue_user(
        self, request: bytes, name: str, role: UserRole, life_ns: Duration, generation: int = 0, *, is_limited: bool = False
    ) -> bytes:
        """Issue a user's client certificate. `generation` ties it to the current user record, so that it stays revoked if the
        user is removed and added again. Raises StackdError for a bad signing request or a missing root key.
        """
        row = self.row
        identity = UserIdentity(name, role, row.cluster, generation, is_limited)
        return self._current_signer(row).issue(request, identity, self._clock.now(), life_ns)

    def issue_login(self, request: bytes, user: User, life_ns: Duration) -> bytes:
        """Issue the certificate of a user who has logged in with an OIDC token. Unlike other certificates, it may be valid for
        less than an hour.
        """
        row = self.row
        identity = UserIdentity(user.name, user.role, row.cluster, generation_of(user), user.limit is not None)
        return self._current_signer(row).issue(request, identity, self._clock.now(), life_ns, min_life_ns=life_ns)

    # New values for the CA record.

    def with_new_token(self, role: Role) -> bytes:
        """Return the encrypted join token secrets, with a new secret for `role`."""
        old = self._secrets(self.row)
        worker = new_secret() if role is Role.WORKER else old.worker
        return _seal_secrets(self._sealer, JoinSecrets(worker, new_secret() if role is Role.MANAGER else old.manager))

    def with_new_tokens(self) -> bytes:
        """Return new encrypted secrets for both join tokens. Tokens contain the root CA's digest, so they change with the
        root.
        """
        return _seal_secrets(self._sealer, _new_secrets())

    def rotation_to(self, root: bytes, key: bytes) -> RootRotation:
        """Prepare a root CA rotation by cross-signing the given root certificate (PEM) with the current one. If `root` is b"",
        generate a new root.

        Raises the errors of parsing the root, or Refused("cluster.root.same") if it is the current root.
        """
        row, now = self.row, self._clock.now()
        check_unexpired(row.root_pem, now)
        new = _given_or_new(root, key, now)
        if new.root.public_key_id == row.issuer:
            raise Refused("cluster.root.same", "the cluster already uses this root certificate")
        crossed = self._load(row.root_pem, row.sealed_key, row.issuer, b"").cross_sign(new)
        return RootRotation(
            root_pem=new.root.pem,
            sealed_key=_seal_key(self._sealer, new),
            crossed_pem=crossed.intermediate,
            issuer=new.root.public_key_id,
            started_at=now,
        )

    def extended_roots(self) -> bytes:
        """Return `roots`, with each expired one signed again. Only commands that hold a manager's files may call this."""
        row, now = self.row, self._clock.now()
        return b"".join(
            one.root_pem
            if roots_expiry(one.root_pem) > now
            else self._load(one.root_pem, one.sealed_key, one.issuer, b"").extended_root(now).pem
            for one in (row, row.rotation)
            if one is not None
        )

    def _current_signer(self, row: CertificateAuthority) -> Signer:
        """Return the current signer. During a rotation this is the new root, cross-signed by the old root."""
        new = row.rotation
        if new is not None:
            return self._load(new.root_pem, new.sealed_key, new.issuer, new.crossed_pem)
        return self._load(row.root_pem, row.sealed_key, row.issuer, b"")

    def _load(self, root: bytes, sealed_key: bytes, issuer: str, crossed: bytes) -> Signer:
        if not sealed_key:
            raise Refused(
                "cluster.root.no_key",
                "cannot sign certificates: the cluster does not have the private key of its root certificate",
                hint="run `stackd cluster ca rotate` to replace the root",
            )
        if self._signer is None or self._signer[0] != (root, crossed):
            key = self._sealer.open(sealed_key, _ROOT_KEY + issuer.encode())
            self._signer = (root, crossed), Signer.load(RootCertificate(root), key, crossed)
        return self._signer[1]

    def _secrets(self, row: CertificateAuthority) -> JoinSecrets:
        opened = self._sealer.open(row.sealed_secrets, _SECRETS)
        try:
            secrets: _Secrets = _decode_secrets(opened)
        except msgspec.DecodeError as exc:
            raise StackdError("security.seal.broken", "cannot decode the join secrets") from exc
        return JoinSecrets(worker=secrets.worker, manager=secrets.manager)


def new_authority(sealer: Sealer, cluster: str, now: Instant, *, root: bytes = b"", key: bytes = b"") -> CertificateAuthority:
    """Create the CA record that lets nodes join, from the given root and key (PEM) or from new ones.

    Raises StackdError if the given root or key is unusable.
    """
    signer = _given_or_new(root, key, now)
    return CertificateAuthority(
        cluster=cluster,
        root_pem=signer.root.pem,
        issuer=signer.root.public_key_id,
        sealed_key=_seal_key(sealer, signer),
        sealed_secrets=_seal_secrets(sealer, _new_secrets()),
        created_at=now,
        certificate_life_ns=NODE_LIFE_NS,
    )


def check_root(root: bytes, key: bytes, now: Instant) -> None:
    """Validate a root certificate and its key (PEM) before any change is made. Raises StackdError if they are unusable."""
    Signer.from_user_root(root, key, now)


def roots_of(row: CertificateAuthority) -> bytes:
    """Return the trusted root certificates (PEM) of a CA record: the current one, followed by the new one during a rotation."""
    return row.root_pem + (row.rotation.root_pem if row.rotation is not None else b"")


def with_extended_roots(row: CertificateAuthority, trusted: bytes, now: Instant) -> CertificateAuthority:
    """Replace the expired roots of a CA record by their extensions among the roots that this manager trusts."""

    def extend(pem: bytes) -> bytes:
        return prefer_extended(pem, trusted) if trusted and roots_expiry(pem) <= now else pem

    rotation = row.rotation and msgspec.structs.replace(row.rotation, root_pem=extend(row.rotation.root_pem))
    return msgspec.structs.replace(row, root_pem=extend(row.root_pem), rotation=rotation)


def effective_role(view: View, node_id: NodeId) -> Role | None:
    """Return the role for a node's next certificate, or None if the node is not a cluster member.

    A demoted manager keeps the manager role until it has been removed from Raft.
    """
    node, status = view.nodes.get(node_id), view.node_statuses.get(node_id)
    if node is None:
        return None
    return Role.MANAGER if status is not None and status.manager is not None else node.role


def _given_or_new(root: bytes, key: bytes, now: Instant) -> Signer:
    return Signer.from_user_root(root, key, now) if root else Signer.create(now)


def _new_secrets() -> JoinSecrets:
    return JoinSecrets(worker=new_secret(), manager=new_secret())


def _seal_key(sealer: Sealer, signer: Signer) -> bytes:
    return sealer.seal(signer.key_pem(), _ROOT_KEY + signer.root.public_key_id.encode())


def _seal_secrets(sealer: Sealer, secrets: JoinSecrets) -> bytes:
    return sealer.seal(encode(_Secrets(worker=secrets.worker, manager=secrets.manager)), _SECRETS)
