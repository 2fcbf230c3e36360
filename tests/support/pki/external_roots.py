"""Builds root certificates like those from an external CA, whose extensions differ from stackd's own roots."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from stackd.base.time import SECOND, Instant

LIFE = timedelta(days=3650)


def a_root(
    now: Instant, *extensions: x509.ExtensionType, path_length: int | None = None, critical: bool = True
) -> tuple[bytes, bytes]:
    """Return a root certificate and its key as PEM. By default it has no key usage, like `openssl req -x509` output."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "Example Root")])
    start = datetime.fromtimestamp(now // SECOND - 60, UTC)
    builder = (
        x509.CertificateBuilder(subject_name=name, issuer_name=name, public_key=key.public_key(), serial_number=7)
        .not_valid_before(start)
        .not_valid_after(start + LIFE)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(key.public_key()), critical=False)
        .add_extension(x509.BasicConstraints(ca=True, path_length=path_length), critical=critical)
    )
    for extension in extensions:
        builder = builder.add_extension(extension, critical=True)
    pem = builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)
    private = key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return pem, private


def key_usage(*, key_cert_sign: bool) -> x509.KeyUsage:
    extensions = (
        "content_commitment",
        "key_encipherment",
        "data_encipherment",
        "key_agreement",
        "encipher_only",
        "decipher_only",
    )
    return x509.KeyUsage(
        digital_signature=True, key_cert_sign=key_cert_sign, crl_sign=key_cert_sign, **dict.fromkeys(extensions, False)
    )
