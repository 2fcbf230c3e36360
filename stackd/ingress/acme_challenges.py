"""ACME challenge types and their responses (RFC 8555, section 8; RFC 8737). No I/O."""

from __future__ import annotations

import base64
import hashlib
from datetime import UTC, datetime, timedelta

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from stackd.engine.state.values import Acme

BY_HTTP, BY_TLS, BY_DNS = "http-01", "tls-alpn-01", "dns-01"
CHALLENGES = (BY_HTTP, BY_TLS, BY_DNS)

TLS_WORD = "acme-tls/1"
"""ALPN protocol name that an ACME server requests in a tls-alpn-01 challenge."""

_IDENTIFIER = x509.ObjectIdentifier("1.3.6.1.5.5.7.1.31")
_OCTETS = b"\x04\x20"
"""DER header of a 32-byte OCTET STRING."""

_LIFE = timedelta(days=7)


def challenge_for(host: str, acme: Acme) -> str:
    """Return the ACME challenge type for a host name, or "" for a wildcard without a DNS hook: wildcards require dns-01."""
    if host.startswith("*"):
        return BY_DNS if acme.hook else ""
    return acme.challenge or BY_HTTP


def record_of(host: str) -> str:
    """Return the name of the TXT record for a dns-01 challenge. `*.example.com` and `example.com` share one record."""
    return f"_acme-challenge.{host.removeprefix('*.')}"


def text_of(answer: str) -> str:
    """Return the value of the dns-01 TXT record for a key authorization."""
    return base64.urlsafe_b64encode(_digest(answer)).rstrip(b"=").decode()


def chain_for(host: str, answer: str) -> bytes:
    """Create the self-signed certificate for a tls-alpn-01 challenge. Return it with its private key, as PEM."""
    key, now, nobody = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC), x509.Name([])
    certificate = (
        x509.CertificateBuilder()
        .subject_name(nobody)
        .issuer_name(nobody)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - _LIFE)
        .not_valid_after(now + _LIFE)
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(host)]), critical=True)
        .add_extension(x509.UnrecognizedExtension(_IDENTIFIER, _OCTETS + _digest(answer)), critical=True)
        .sign(key, hashes.SHA256())
    )
    form = serialization.PrivateFormat.PKCS8
    pem = key.private_bytes(serialization.Encoding.PEM, form, serialization.NoEncryption())
    return pem + certificate.public_bytes(serialization.Encoding.PEM)


def is_shown_by(certificate: bytes, answer: str) -> bool:
    """Return True if a DER certificate is the tls-alpn-01 response for this key authorization."""
    return _OCTETS + _digest(answer) in certificate


def _digest(answer: str) -> bytes:
    return hashlib.sha256(answer.encode()).digest()
