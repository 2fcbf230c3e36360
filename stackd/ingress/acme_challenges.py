"""How authorities see that a name is ours, and what they are shown (RFC 8555, section 8; RFC 8737). Without I/O."""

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
"""The protocol that an authority asks for, where browsers ask for `h2`."""

_IDENTIFIER = x509.ObjectIdentifier("1.3.6.1.5.5.7.1.31")
_OCTETS = b"\x04\x20"
"""Before 32 bytes in DER."""

_LIFE = timedelta(days=7)


def challenge_for(host: str, acme: Acme) -> str:
    """The one by which a name is proved; "" for a `*` without a program that changes DNS: there is no other way for that."""
    if host.startswith("*"):
        return BY_DNS if acme.hook else ""
    return acme.challenge or BY_HTTP


def record_of(host: str) -> str:
    """The name in DNS that an authority asks for, the same for `*.example.com` and `example.com`."""
    return f"_acme-challenge.{host.removeprefix('*.')}"


def text_of(answer: str) -> str:
    """The text that it is to have."""
    return base64.urlsafe_b64encode(_digest(answer)).rstrip(b"=").decode()


def chain_for(host: str, answer: str) -> bytes:
    """The certificate that an authority is shown at the port for https, with its key, in PEM form."""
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
    """Whether a certificate in DER form is the one for this answer."""
    return _OCTETS + _digest(answer) in certificate


def _digest(answer: str) -> bytes:
    return hashlib.sha256(answer.encode()).digest()
