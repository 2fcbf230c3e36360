"""ACME challenge types and their responses (RFC 8555, section 8; RFC 8737). No I/O."""

from __future__ import annotations

import base64
import hashlib
from datetime import UTC, datetime, timedelta

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from stackd.engine.state.values import Acme

HTTP_01, TLS_ALPN_01, DNS_01 = "http-01", "tls-alpn-01", "dns-01"
CHALLENGES = (HTTP_01, TLS_ALPN_01, DNS_01)

ACME_TLS_PROTOCOL = "acme-tls/1"
"""ALPN protocol name that an ACME server requests in a tls-alpn-01 challenge."""

_ACME_IDENTIFIER_OID = x509.ObjectIdentifier("1.3.6.1.5.5.7.1.31")
_DER_OCTET_STRING = b"\x04\x20"
"""DER header of a 32-byte OCTET STRING."""

_VALIDITY = timedelta(days=7)


def challenge_for(host: str, acme: Acme) -> str:
    """Return the ACME challenge type to use for a host name. Wildcards require dns-01, so return "" for a wildcard if the user
    has configured neither a DNS provider nor a hook.
    """
    if host.startswith("*"):
        return DNS_01 if acme.hook or acme.dns_provider else ""
    return acme.challenge or HTTP_01


def dns_record_name(host: str) -> str:
    """Return the name of the TXT record for a dns-01 challenge. `*.example.com` and `example.com` share one record."""
    return f"_acme-challenge.{host.removeprefix('*.')}"


def dns_record_value(key_authorization: str) -> str:
    """Return the value of the dns-01 TXT record for a key authorization."""
    return base64.urlsafe_b64encode(_digest(key_authorization)).rstrip(b"=").decode()


def make_challenge_certificate(host: str, key_authorization: str) -> bytes:
    """Create the self-signed certificate for a tls-alpn-01 challenge. Return it with its private key, as PEM."""
    key, now, empty_name = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC), x509.Name([])
    certificate = (
        x509.CertificateBuilder()
        .subject_name(empty_name)
        .issuer_name(empty_name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - _VALIDITY)
        .not_valid_after(now + _VALIDITY)
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(host)]), critical=True)
        .add_extension(
            x509.UnrecognizedExtension(_ACME_IDENTIFIER_OID, _DER_OCTET_STRING + _digest(key_authorization)), critical=True
        )
        .sign(key, hashes.SHA256())
    )
    form = serialization.PrivateFormat.PKCS8
    pem = key.private_bytes(serialization.Encoding.PEM, form, serialization.NoEncryption())
    return pem + certificate.public_bytes(serialization.Encoding.PEM)


def is_challenge_certificate(certificate: bytes, key_authorization: str) -> bool:
    """Return True if a DER certificate answers an ACME tls-alpn-01 challenge, that is, contains the digest of the challenge's
    `key_authorization`.
    """
    return _DER_OCTET_STRING + _digest(key_authorization) in certificate


def _digest(key_authorization: str) -> bytes:
    return hashlib.sha256(key_authorization.encode()).digest()
