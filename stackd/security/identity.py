"""Node and user identities in X.509 certificates: private keys, signing requests, verification and renewal times.

Subjects follow Swarm (semantics 20): CN is the node ID, OU is the role, and O is the cluster ID. A user certificate has the
user's name and role instead, and the generation of the user's record as serialNumber. A certificate only limits what a caller
may do; the replicated state decides whether a node is still a member and which role it has now.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from random import Random
from typing import assert_never

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID
from cryptography.x509.verification import Criticality, ExtensionPolicy, Policy, PolicyBuilder, Store, VerificationError

from stackd.base.errors import StackdError
from stackd.base.ids import NodeId, new_id
from stackd.base.time import SECOND, Duration, Instant
from stackd.engine.state.values import Role, UserRole

_UNITS = {Role.MANAGER: "stackd-manager", Role.WORKER: "stackd-worker"}
_USER_UNITS = {role: f"stackd-{role}" for role in UserRole}
_LIMITED = "-limited"
"""Suffix of the OU of a user who is limited to some stacks. Releases that can't enforce the limit reject the unknown OU."""
_ROLES = {unit: role for role, unit in _UNITS.items()}
_USER_ROLES = {unit: role for role, unit in _USER_UNITS.items()}

AUTHORITY_NAME = "stackd-ca"
"""TLS server name under which managers serve certificate requests."""


@dataclass(frozen=True, slots=True)
class NodeIdentity:
    """The node ID, role and cluster in a node certificate."""

    node_id: NodeId
    role: Role
    cluster: str

    @property
    def server_names(self) -> tuple[str, ...]:
        """Return the DNS names for the node's TLS certificate: one for its role (such as `stackd-worker`), its node ID and, for
        a manager, `stackd-ca`.
        """
        names = (_UNITS[self.role], str(self.node_id))
        return (*names, AUTHORITY_NAME) if self.role is Role.MANAGER else names


@dataclass(frozen=True, slots=True)
class UserIdentity:
    """The user name, role and cluster ID in a user's TLS client certificate.

    `generation` distinguishes this user from earlier users of the same name. It is 0 if the certificate doesn't include one.
    `is_limited` means that the user was limited to some stacks when the certificate was issued.
    """

    name: str
    role: UserRole
    cluster: str
    generation: int = 0
    is_limited: bool = False

    @property
    def server_names(self) -> tuple[str, ...]:
        return ()


Identity = NodeIdentity | UserIdentity


@dataclass(frozen=True, slots=True)
class CertificateInfo:
    """The identity, validity period and issuer key of a parsed certificate."""

    identity: Identity
    serial: int
    not_before: Instant
    not_after: Instant
    issuer_key: str
    """The hexadecimal ID of the CA key that signed the certificate (its X.509 authority key identifier), or "" if it has
    none.
    """

    @property
    def node(self) -> NodeIdentity:
        """Return the node identity. Raises StackdError("security.certificate.bad") for a user certificate."""
        if not isinstance(self.identity, NodeIdentity):
            raise StackdError(
                "security.certificate.bad", f"expected a node certificate, but got the certificate of {self.name}"
            )
        return self.identity

    @property
    def name(self) -> str:
        """Return the certificate's subject for display: "node ID" or "user NAME"."""
        identity = self.identity
        return f"node {identity.node_id}" if isinstance(identity, NodeIdentity) else f"user {identity.name}"

    def expired(self, now: Instant) -> bool:
        return now >= self.not_after

    def is_valid(self, now: Instant) -> bool:
        """Return False if the certificate has expired, or isn't valid yet because its issuer's clock was ahead."""
        return self.not_before <= now < self.not_after


class NodeKey:
    """A node's private key. It never leaves the node; only certificate signing requests are sent."""

    def __init__(self, key: ec.EllipticCurvePrivateKey) -> None:
        self._key = key

    def __repr__(self) -> str:
        return "NodeKey()"

    @classmethod
    def create(cls) -> NodeKey:
        return cls(ec.generate_private_key(ec.SECP256R1()))

    @classmethod
    def load(cls, pem: bytes) -> NodeKey:
        """Load a node key from PEM. Raises StackdError("security.node_key.damaged")."""
        try:
            key = serialization.load_pem_private_key(pem, None)
        except (ValueError, TypeError, UnsupportedAlgorithm) as exc:
            raise StackdError("security.node_key.damaged", f"cannot parse the node's private key: {exc}") from exc
        if not isinstance(key, ec.EllipticCurvePrivateKey):
            raise StackdError("security.node_key.damaged", "the node's private key is not an elliptic-curve key")
        return cls(key)

    def pem(self) -> bytes:
        """Return the unencrypted private key as PEM, for use by TLS libraries."""
        return self._key.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )

    def request(self) -> bytes:
        """Return a PEM certificate signing request. Its subject is a placeholder, which the CA replaces."""
        name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "request")])
        return x509.CertificateSigningRequestBuilder().subject_name(name).sign(self._key, hashes.SHA256()).public_bytes(
            serialization.Encoding.PEM
        )  # fmt: skip

    def matches_certificate(self, certificate_pem: bytes) -> bool:
        """Return True if the first certificate in the PEM data was issued for this key."""
        return _parse_first_certificate(certificate_pem).public_key() == self._key.public_key()


def subject_of(identity: Identity) -> x509.Name:
    match identity:
        case NodeIdentity():
            unit, name, generation = _UNITS[identity.role], str(identity.node_id), 0
        case UserIdentity():
            unit = _USER_UNITS[identity.role] + (_LIMITED if identity.is_limited else "")
            name, generation = identity.name, identity.generation
        case other:
            assert_never(other)
    return x509.Name(
        [
            x509.NameAttribute(NameOID.ORGANIZATION_NAME, identity.cluster),
            x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, unit),
            x509.NameAttribute(NameOID.COMMON_NAME, name),
            *([x509.NameAttribute(NameOID.SERIAL_NUMBER, str(generation))] if generation else []),
        ]
    )


def request_matches_certificate(request_pem: bytes, certificate_pem: bytes) -> bool:
    """Return True if the signing request proves possession of the certificate's private key.

    Raises StackdError with security.request.bad or security.certificate.bad.
    """
    try:
        request = x509.load_pem_x509_csr(request_pem)
        return request.is_signature_valid and request.public_key() == _parse_first_certificate(certificate_pem).public_key()
    except (ValueError, UnsupportedAlgorithm) as exc:
        raise StackdError("security.request.bad", f"cannot parse the certificate request: {exc}") from exc


def node_id_of(request_pem: bytes) -> NodeId:
    """Derive a joining node's ID from the public key in its certificate signing request.

    A node that retries after a lost response therefore gets the same ID. Raises StackdError("security.request.bad").
    """
    try:
        key = x509.load_pem_x509_csr(request_pem).public_key()
    except (ValueError, UnsupportedAlgorithm) as exc:
        raise StackdError("security.request.bad", f"cannot parse the certificate request: {exc}") from exc
    encoded = key.public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)
    digest = hashlib.sha256(b"stackd/v1/node id" + encoded).digest()
    return NodeId(new_id(_FixedEntropy(int.from_bytes(digest))))


@dataclass(frozen=True, slots=True)
class _FixedEntropy:
    """A stand-in for a random number generator that returns the bits of a fixed number, so that a node ID can be derived from a
    hash.
    """

    number: int

    def getrandbits(self, k: int, /) -> int:
        return self.number % (1 << k)


def read_certificate(pem: bytes) -> CertificateInfo:
    """Parse the first certificate in `pem` without verifying its signature. Raises StackdError("security.certificate.bad")."""
    certificate = _parse_first_certificate(pem)
    return CertificateInfo(
        identity=_identity(certificate.subject),
        serial=certificate.serial_number,
        not_before=_instant(certificate.not_valid_before_utc),
        not_after=_instant(certificate.not_valid_after_utc),
        issuer_key=_issuer_key(certificate),
    )


def verify_certificate(pem: bytes, roots: bytes, now: Instant) -> CertificateInfo:
    """Parse a certificate and verify that it is valid at `now` and chains to one of `roots` (PEM).

    Intermediates may follow the certificate in `pem`. Raises StackdError with security.certificate.bad, .expired or .untrusted.
    """
    info = read_certificate(pem)
    if info.expired(now):
        raise StackdError("security.certificate.expired", f"the certificate of {info.name} has expired")
    certificate, *intermediates = x509.load_pem_x509_certificates(pem)
    moment = datetime.fromtimestamp(now / SECOND, certificate.not_valid_after_utc.tzinfo)
    try:
        store = Store(x509.load_pem_x509_certificates(roots))
        policy = PolicyBuilder().store(store).time(moment)
        policy = policy.extension_policies(ca_policy=_CA_EXTENSION_POLICY, ee_policy=ExtensionPolicy.webpki_defaults_ee())
        policy.build_client_verifier().verify(certificate, intermediates)
    except (VerificationError, InvalidSignature, ValueError) as exc:
        message = f"the certificate of {info.name} is not signed by this cluster"
        if now < info.not_before or _are_all_in_future(roots, moment):
            message = f"the certificate of {info.name} or its root isn't valid yet, so a clock is wrong"
        raise StackdError("security.certificate.untrusted", message) from exc
    return info


def _are_all_in_future(roots: bytes, moment: datetime) -> bool:
    try:
        return all(moment < root.not_valid_before_utc for root in x509.load_pem_x509_certificates(roots))
    except ValueError:
        return False


def _require_ca(_policy: Policy, _certificate: x509.Certificate, extension: x509.BasicConstraints) -> None:
    if not extension.ca:
        raise ValueError("the issuer is not a certificate authority")


def _require_cert_sign(_policy: Policy, _certificate: x509.Certificate, extension: x509.KeyUsage | None) -> None:
    if extension is not None and not extension.key_cert_sign:
        raise ValueError("the issuer's key usage does not allow signing certificates")


_CA_EXTENSION_POLICY = (
    ExtensionPolicy.webpki_defaults_ca()
    .require_present(x509.BasicConstraints, Criticality.AGNOSTIC, _require_ca)
    .may_be_present(x509.KeyUsage, Criticality.AGNOSTIC, _require_cert_sign)
)
"""Extension policy for CA certificates: Web PKI rules, except that key usage is optional.

Roots created by `openssl req -x509` have no key usage, and TLS libraries accept them. RFC 5280, section 4.2.1.3, requires it
only where the CA's own certificate is to be validated.
"""


def renew_at(info: CertificateInfo, seed: int) -> Instant:
    """Return the time to renew a certificate, between 50% and 80% of its lifetime.

    The time depends on `seed`, so nodes that joined together do not renew together (semantics 20).
    """
    lifetime = info.not_after - info.not_before
    fraction = Random(f"{info.serial}/{seed}").uniform(0.5, 0.8)
    return Instant(info.not_before + round(lifetime * fraction))


RETRY_FIRST_NS = Duration(5 * SECOND)
RETRY_MAX_NS = Duration(3600 * SECOND)


def retry_after(attempt: int) -> Duration:
    """Return the exponential backoff delay before retrying a certificate renewal that has failed `attempt` times."""
    return Duration(min(RETRY_MAX_NS, RETRY_FIRST_NS * 2 ** min(attempt - 1, 20)))


def issuer_name_and_key(root: bytes) -> tuple[bytes, bytes]:
    """Return the subject and public key of a root certificate, both in DER."""
    certificate, encoding = _parse_first_certificate(root), serialization.Encoding.DER
    key = certificate.public_key().public_bytes(encoding, serialization.PublicFormat.SubjectPublicKeyInfo)
    return certificate.subject.public_bytes(), key


def _parse_first_certificate(pem: bytes) -> x509.Certificate:
    try:
        return x509.load_pem_x509_certificates(pem)[0]
    except ValueError as exc:
        raise StackdError("security.certificate.bad", f"cannot parse the certificate: {exc}") from exc


def identity_of(
    clusters: Sequence[str], units: Sequence[str], names: Sequence[str], generations: Sequence[str] = ()
) -> Identity:
    """Build a node or user identity from the fields of a certificate's subject: O (`clusters`), OU (`units`, the role), CN
    (`names`) and the optional serialNumber (`generations`, which distinguishes a user from earlier users of the same name).

    Raises StackdError("security.certificate.bad") unless there is exactly one O, OU and CN, and the OU is a stackd role.
    """
    if len(units) == len(names) == len(clusters) == 1:
        unit, name, cluster = units[0], names[0], clusters[0]
        if unit in _ROLES:
            return NodeIdentity(NodeId(name), _ROLES[unit], cluster)
        if (role := _USER_ROLES.get(unit.removesuffix(_LIMITED))) is not None:
            generation = next((int(text) for text in generations if text.isdecimal()), 0)
            return UserIdentity(name, role, cluster, generation, is_limited=unit.endswith(_LIMITED))
    raise StackdError(
        "security.certificate.bad", "the certificate's subject must contain a node ID or user name, a role and a cluster"
    )


def _identity(subject: x509.Name) -> Identity:
    def values(oid: x509.ObjectIdentifier) -> list[str]:
        return [str(attribute.value) for attribute in subject.get_attributes_for_oid(oid)]

    parts = (NameOID.ORGANIZATION_NAME, NameOID.ORGANIZATIONAL_UNIT_NAME, NameOID.COMMON_NAME, NameOID.SERIAL_NUMBER)
    return identity_of(*map(values, parts))


def _issuer_key(certificate: x509.Certificate) -> str:
    try:
        extension = certificate.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value
    except x509.ExtensionNotFound:
        return ""
    return (extension.key_identifier or b"").hex()


def _instant(moment: datetime) -> Instant:
    return Instant(int(moment.timestamp()) * SECOND)
