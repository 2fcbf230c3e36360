"""The cluster's certificate authority (CA): root certificates, certificate issuance and cross-signing.

A root is a self-signed ECDSA P-256 certificate, valid for twenty years. The names in a certificate signing request (CSR) are
ignored: the cluster assigns each node's identity and role (semantics 20). During root rotation, the old root cross-signs the
new one as an intermediate, so nodes that trust only the old root accept new certificates. The caller passes the time, and this
module does no I/O.
"""

from __future__ import annotations

import hashlib
import hmac
import ipaddress
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import lru_cache

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from stackd.base.errors import StackdError
from stackd.base.formatting import describe_expiry
from stackd.base.ids import NodeId
from stackd.base.time import DAY, HOUR, SECOND, Duration, Instant
from stackd.engine.state.values import Role
from stackd.security.identity import Identity, NodeIdentity, NodeKey, subject_of, verify_certificate
from stackd.security.tokens import base36_digest

ROOT_NAME = "stackd-ca"
ROOT_LIFE_NS = Duration(20 * 365 * DAY)
NODE_LIFE_NS = Duration(90 * DAY)
MIN_LIFE_NS = Duration(HOUR)
"""Minimum certificate lifetime. A shorter one would cause constant renewals."""
MIN_ROOT_LIFE_NS = Duration(365 * DAY)
BACKDATED_NS = Duration(HOUR)
"""Certificates are backdated by this much, so that a node with a slow clock accepts a newly issued one."""

EXTENSION_NS = Duration(30 * DAY)
"""Lifetime of a recovered root: long enough to reach every node and rotate it."""

RECOVER_HINT = "if the clock is right, stop the daemon of each manager and run `stackd cluster ca recover` there"

_USABLE_ROOT_HINT = "use a root certificate without path length or name constraints; `openssl req -x509` creates one"


@dataclass(frozen=True, slots=True)
class RootCertificate:
    """A root CA certificate without its private key. `pem` contains exactly one certificate."""

    pem: bytes

    @classmethod
    def parse(cls, pem: bytes, now: Instant) -> RootCertificate:
        """Parse and validate a user-supplied root certificate.

        Raises StackdError with security.root.damaged (not exactly one PEM certificate), .not_a_root (not a self-signed CA) or
        .expiring (valid for less than a year).
        """
        certificate = _parse_single_certificate(pem)
        _public_key(certificate)
        if not _is_root(certificate):
            raise StackdError("security.root.not_a_root", "the certificate is not a self-signed certificate authority")
        if certificate.not_valid_after_utc < _utc(Instant(now + MIN_ROOT_LIFE_NS)):
            until = certificate.not_valid_after_utc.date().isoformat()
            raise StackdError(
                "security.root.expiring", f"the root certificate expires on {until}; it must be valid for at least a year"
            )
        return cls(certificate.public_bytes(serialization.Encoding.PEM))

    @classmethod
    def trusted_by_digest(cls, pems: bytes, digest: str) -> RootCertificate:
        """Return the root in `pems` that matches a join token's digest. Raises StackdError("security.root.other") if none
        does.
        """
        for root in split_roots(pems):
            if hmac.compare_digest(root.digest, digest):
                return root
        raise StackdError(
            "security.root.other",
            "the join token does not match this cluster's root CA",
            hint="check the address, and print the token again on a manager; the root CA may have been rotated",
        )

    @property
    def digest(self) -> str:
        """Return the certificate's SHA-256 digest in base 36, as used in join tokens."""
        return base36_digest(
            hashlib.sha256(_parse_single_certificate(self.pem).public_bytes(serialization.Encoding.DER)).digest()
        )

    @property
    def until(self) -> Instant:
        return Instant(int(_parse_single_certificate(self.pem).not_valid_after_utc.timestamp()) * SECOND)

    @property
    def public_key_id(self) -> str:
        """Return the subject key identifier of the root certificate's public key, in hexadecimal. A cross-signed copy of the
        root has the same one, and issued certificates carry it as their authority key identifier.
        """
        return key_id(_public_key(_parse_single_certificate(self.pem)))


class CertificateAuthority:
    """A root certificate with its private key, used to issue certificates.

    `intermediate` is the cross-signed root. It is set during root rotation, while nodes may still trust only the old root, and
    is appended to each issued certificate.
    """

    def __init__(self, root: RootCertificate, key: ec.EllipticCurvePrivateKey, intermediate: bytes = b"") -> None:
        self.root = root
        self.intermediate = intermediate
        self._certificate = _parse_single_certificate(root.pem)
        self._key = key

    def __repr__(self) -> str:
        return f"Authority({self.root.public_key_id})"

    @classmethod
    def create(cls, now: Instant) -> CertificateAuthority:
        """Create a CA with a new key and a self-signed root certificate."""
        key = ec.generate_private_key(ec.SECP256R1())
        name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, ROOT_NAME)])
        builder = _with_ca_extensions(
            _with_validity(x509.CertificateBuilder(), now, ROOT_LIFE_NS), key.public_key(), name, name
        )
        certificate = builder.sign(key, hashes.SHA256())
        return cls(RootCertificate(certificate.public_bytes(serialization.Encoding.PEM)), key)

    @classmethod
    def load(cls, root: RootCertificate, key_pem: bytes, intermediate: bytes = b"") -> CertificateAuthority:
        """Load a CA from its root and PEM key. Raises StackdError with security.root.key_damaged or .key_other (key
        mismatch).
        """
        try:
            key = serialization.load_pem_private_key(key_pem, None)
        except (ValueError, TypeError, UnsupportedAlgorithm) as exc:
            raise StackdError("security.root.key_damaged", f"cannot parse the root CA key: {exc}") from exc
        if not isinstance(key, ec.EllipticCurvePrivateKey):
            raise StackdError("security.root.key_damaged", "the root CA key is not an elliptic-curve key")
        if key_id(key.public_key()) != root.public_key_id:
            raise StackdError("security.root.key_other", "the private key does not match the root certificate")
        return cls(root, key, intermediate)

    @classmethod
    def from_user_root(cls, root_pem: bytes, key_pem: bytes, now: Instant) -> CertificateAuthority:
        """Load a user-supplied root CA certificate and key, after checking that nodes would accept the certificates it issues.

        The check also covers a later CA rotation, in which this root cross-signs its replacement. Raises StackdError with a
        security.root.* code: .unfit if the check fails, or another if the certificate or key is invalid.
        """
        authority = cls.load(RootCertificate.parse(root_pem, now), key_pem)
        test_identity, request = NodeIdentity(NodeId("n"), Role.MANAGER, "c"), NodeKey.create().request()
        for signer, subject in ((authority, "nodes"), (authority.cross_sign(cls.create(now)), "a replacement root")):
            try:
                verify_certificate(signer.issue(request, test_identity, now), authority.root.pem, now)
            except StackdError as exc:
                reason = f": {str(exc.__cause__).rpartition(': ')[2]}" if exc.__cause__ else ""
                raise StackdError(
                    "security.root.unfit",
                    f"this root CA cannot issue valid certificates for {subject}{reason}",
                    hint=_USABLE_ROOT_HINT,
                ) from exc
        return authority

    def key_pem(self) -> bytes:
        """Return the CA's unencrypted private key as PEM. The caller must encrypt it before storing it."""
        return self._key.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )

    def issue(
        self,
        request_pem: bytes,
        identity: Identity,
        now: Instant,
        life_ns: Duration = NODE_LIFE_NS,
        places: Sequence[str] = (),
        *,
        min_life_ns: Duration = MIN_LIFE_NS,
    ) -> bytes:
        """Sign a certificate request, and return a node or user certificate for `identity` as PEM. During a CA rotation, the
        cross-signed root follows it as an intermediate.

        The certificate never outlives the root. `places` are additional IP addresses and DNS names under which the node acts as
        a server. Raises StackdError with security.request.bad or security.root.expired.
        """
        check_unexpired(self.root.pem, now)
        request = _parse_verified_request(request_pem)
        names: list[x509.GeneralName] = [x509.DNSName(name) for name in identity.server_names]
        names += map(_subject_alt_name, places)
        usages = [ExtendedKeyUsageOID.CLIENT_AUTH, *([ExtendedKeyUsageOID.SERVER_AUTH] if names else [])]
        builder = _with_validity(
            x509.CertificateBuilder(), now, max(life_ns, min_life_ns), self._certificate.not_valid_after_utc
        )
        builder = (
            builder.subject_name(subject_of(identity))
            .issuer_name(self._certificate.subject)
            .public_key(request.public_key())
            .serial_number(x509.random_serial_number())
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(_key_usage(signs_certificates=False), critical=True)
            .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
            .add_extension(x509.SubjectAlternativeName(names or [x509.DirectoryName(subject_of(identity))]), critical=False)
            .add_extension(_authority_key_identifier(self._certificate), critical=False)
        )
        leaf = builder.sign(self._key, hashes.SHA256())
        return leaf.public_bytes(serialization.Encoding.PEM) + self.intermediate

    def cross_sign(self, new: CertificateAuthority) -> CertificateAuthority:
        """Cross-sign the root certificate of the CA `new` with this CA, for a root rotation. Return `new` with the result as
        its intermediate, so that nodes that trust only the old root accept its certificates.
        """
        new_certificate = new._certificate
        end = min(new_certificate.not_valid_after_utc, self._certificate.not_valid_after_utc)
        builder = (
            x509.CertificateBuilder()
            .not_valid_before(max(new_certificate.not_valid_before_utc, self._certificate.not_valid_before_utc))
            .not_valid_after(end)
        )
        builder = _with_ca_extensions(builder, new._key.public_key(), new_certificate.subject, self._certificate.subject)
        builder = builder.add_extension(_authority_key_identifier(self._certificate), critical=False)
        cross_signed = builder.sign(self._key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)
        return CertificateAuthority(new.root, new._key, cross_signed)

    def extended_root(self, now: Instant) -> RootCertificate:
        """Sign the root again with a later expiry, and otherwise unchanged. This revives no certificate, because none outlives
        the root that it was issued under.
        """
        old = self._certificate
        builder = (
            x509.CertificateBuilder()
            .subject_name(old.subject)
            .issuer_name(old.subject)
            .public_key(self._key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(old.not_valid_before_utc)  # a node's expired certificate is verified as of its last second
            .not_valid_after(_utc(Instant(now + EXTENSION_NS)))
        )
        for extension in old.extensions:
            if not isinstance(extension.value, x509.AuthorityKeyIdentifier):  # may name the old serial number
                builder = builder.add_extension(extension.value, extension.critical)
        return RootCertificate(builder.sign(self._key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM))


def split_roots(pems: bytes) -> list[RootCertificate]:
    """Return the certificates of a PEM bundle. Raises StackdError("security.root.damaged")."""
    try:
        certificates = x509.load_pem_x509_certificates(pems)
    except ValueError as exc:
        raise StackdError("security.root.damaged", f"cannot parse the root certificate: {exc}") from exc
    return [RootCertificate(one.public_bytes(serialization.Encoding.PEM)) for one in certificates]


@lru_cache(8)
def roots_expiry(pems: bytes) -> Instant:
    """Return the time from which none of the roots is valid."""
    return max(root.until for root in split_roots(pems))


def check_unexpired(pems: bytes, now: Instant) -> None:
    """Raise StackdError("security.root.expired") unless one of the roots is still valid."""
    if (until := roots_expiry(pems)) <= now:
        message = f"the cluster's root certificate {describe_expiry(until, now)}"
        raise StackdError("security.root.expired", message, hint=RECOVER_HINT)


def prefer_extended(pems: bytes, known: bytes) -> bytes:
    """Replace each root in `pems` by a certificate in `known` that has the same key and lasts longer. No key is added."""
    for root in split_roots(pems):
        versions = [root, *(one for one in split_roots(known) if one.public_key_id == root.public_key_id)]
        pems = pems.replace(root.pem, max(versions, key=lambda one: one.until).pem)
    return pems


def key_id(key: ec.EllipticCurvePublicKey) -> str:
    """Return the subject key identifier of a public key in hexadecimal (RFC 5280, section 4.2.1.2, method 1)."""
    return x509.SubjectKeyIdentifier.from_public_key(key).digest.hex()


def _subject_alt_name(text: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(text))
    except ValueError:
        return x509.DNSName(text)


def _parse_single_certificate(pem: bytes) -> x509.Certificate:
    try:
        certificates = x509.load_pem_x509_certificates(pem)
    except ValueError as exc:
        raise StackdError("security.root.damaged", f"cannot parse the root certificate: {exc}") from exc
    if len(certificates) != 1:
        raise StackdError("security.root.damaged", f"expected exactly one root certificate, found {len(certificates)}")
    return certificates[0]


def _is_root(certificate: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(certificate)
        return bool(certificate.extensions.get_extension_for_class(x509.BasicConstraints).value.ca)
    except InvalidSignature, ValueError, TypeError, x509.ExtensionNotFound:
        return False


def _parse_verified_request(pem: bytes) -> x509.CertificateSigningRequest:
    """Parse a certificate signing request, and verify that it is signed by its own elliptic-curve key."""
    try:
        request = x509.load_pem_x509_csr(pem)
        is_valid = request.is_signature_valid and isinstance(request.public_key(), ec.EllipticCurvePublicKey)
    except (ValueError, UnsupportedAlgorithm) as exc:
        raise StackdError("security.request.bad", f"cannot parse the certificate request: {exc}") from exc
    if not is_valid:
        raise StackdError("security.request.bad", "the certificate request is not signed by its own elliptic-curve key")
    return request


def _with_validity(
    builder: x509.CertificateBuilder, now: Instant, life_ns: Duration, latest: datetime | None = None
) -> x509.CertificateBuilder:
    end = _utc(Instant(now + life_ns))
    return builder.not_valid_before(_utc(Instant(now - BACKDATED_NS))).not_valid_after(min(end, latest) if latest else end)


def _with_ca_extensions(
    builder: x509.CertificateBuilder, key: ec.EllipticCurvePublicKey, subject: x509.Name, issuer: x509.Name
) -> x509.CertificateBuilder:
    return (
        builder.subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .add_extension(x509.BasicConstraints(ca=True, path_length=1), critical=True)
        .add_extension(_key_usage(signs_certificates=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
    )


def _authority_key_identifier(issuer: x509.Certificate) -> x509.AuthorityKeyIdentifier:
    """Return the authority key identifier for `issuer`, which distinguishes roots that have the same name."""
    return x509.AuthorityKeyIdentifier.from_issuer_public_key(_public_key(issuer))


def _public_key(certificate: x509.Certificate) -> ec.EllipticCurvePublicKey:
    key = certificate.public_key()
    if not isinstance(key, ec.EllipticCurvePublicKey):
        raise StackdError("security.root.damaged", "the root certificate's key is not an elliptic-curve key")
    return key


def _key_usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=True,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _utc(instant: Instant) -> datetime:
    """Convert an Instant to a UTC datetime, truncated to whole seconds as X.509 requires."""
    return datetime.fromtimestamp(0, UTC) + timedelta(seconds=instant // 1_000_000_000)
