"""The cluster's internal CA for host names that no public CA certifies: `app.localhost`, `shop.test`, `wiki.internal`.

Name constraints limit its root to these top-level domains, so a leaked key cannot be used against other domains. It is separate
from the CA for nodes and users.
"""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from functools import lru_cache

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from stackd.base.errors import StackdError
from stackd.base.time import DAY, SECOND, Duration, Instant
from stackd.security.authority import BACKDATED_NS, key_id

PRIVATE_TLDS = ("localhost", "test", "internal")
"""Top-level domains reserved for private use (by RFC 6761, and by ICANN for `internal`)."""

ROOT_LIFE_NS = Duration(10 * 365 * DAY)
LEAF_LIFE_NS = Duration(90 * DAY)

_PEM = serialization.Encoding.PEM
_KEY = re.compile(rb"-----BEGIN [A-Z ]*PRIVATE KEY-----.*?-----END [A-Z ]*PRIVATE KEY-----", re.DOTALL)


def is_private_name(host: str) -> bool:
    """Return True if `host` is under `.localhost`, `.test` or `.internal`. No public CA certifies such names, so the cluster
    issues their HTTPS certificates itself.
    """
    return host.rpartition(".")[2] in PRIVATE_TLDS


def new_root(cluster: str, now: Instant, former_key: bytes = b"") -> tuple[bytes, bytes]:
    """Create the root certificate and private key, both as PEM, of the CA that issues HTTPS certificates for private host names
    such as `app.localhost`. A renewal keeps `former_key`, so that clients who trust the former root need no change until
    that expires.
    """
    key = _load_key(former_key) if former_key else ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, f"stackd names of cluster {cluster[:12]}")])
    builder = (
        _builder(name, name, key.public_key(), now, ROOT_LIFE_NS)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_key_usage(signs=True), critical=True)
        .add_extension(x509.NameConstraints([x509.DNSName(tld) for tld in PRIVATE_TLDS], None), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )
    return builder.sign(key, hashes.SHA256()).public_bytes(_PEM), _key_pem(key)


def issue(root_pem: bytes, root_key: bytes, host: str, now: Instant) -> tuple[bytes, bytes]:
    """Issue a certificate for `host`, and return it with its key as PEM. Raises StackdError("security.root.key_damaged")."""
    root, signer = x509.load_pem_x509_certificate(root_pem), _load_key(root_key)
    key = ec.generate_private_key(ec.SECP256R1())
    identifier = bytes.fromhex(key_id(signer.public_key()))
    builder = (
        _builder(x509.Name([]), root.subject, key.public_key(), now, LEAF_LIFE_NS)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_key_usage(signs=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(host)]), critical=True)
        .add_extension(x509.AuthorityKeyIdentifier(identifier, None, None), critical=False)
    )
    return builder.sign(signer, hashes.SHA256()).public_bytes(_PEM), _key_pem(key)


@lru_cache(256)
def certificate_expiry(pem: bytes) -> Instant:
    """Return the expiry time of the first certificate in a PEM bundle, which must include its private key.

    Raises StackdError("security.chain.bad").
    """
    try:
        chain = x509.load_pem_x509_certificates(pem)
        found = _KEY.search(pem)
        key = serialization.load_pem_private_key(found[0] if found else b"", None)
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        raise StackdError(
            "security.chain.bad", "the data does not contain both a PEM certificate and its private key"
        ) from error
    form = serialization.PublicFormat.SubjectPublicKeyInfo
    if key.public_key().public_bytes(_PEM, form) != chain[0].public_key().public_bytes(_PEM, form):
        raise StackdError("security.chain.bad", "the private key does not match the first certificate")
    return Instant(int(chain[0].not_valid_after_utc.timestamp()) * SECOND)


def _load_key(pem: bytes) -> ec.EllipticCurvePrivateKey:
    key = serialization.load_pem_private_key(pem, None)
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise StackdError(
            "security.root.key_damaged", "the private key of the cluster's internal CA is not an elliptic-curve key"
        )
    return key


def _builder(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePublicKey, now: Instant, life_ns: Duration
) -> x509.CertificateBuilder:
    begin = datetime.fromtimestamp((now - BACKDATED_NS) // SECOND, UTC)
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(begin)
        .not_valid_after(begin + timedelta(seconds=(life_ns + BACKDATED_NS) // SECOND))
    )


def _key_usage(*, signs: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs,
        key_cert_sign=signs,
        crl_sign=signs,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _key_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(_PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
