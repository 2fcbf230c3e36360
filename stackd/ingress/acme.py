"""The records, errors and keys of ACME (RFC 8555). Only a cluster that orders certificates imports `acme_client`."""

from __future__ import annotations

from dataclasses import dataclass, field

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from stackd.base.errors import StackdError
from stackd.base.time import SECOND, Instant

LETS_ENCRYPT = "https://acme-v02.api.letsencrypt.org/directory"
"""Directory URL of Let's Encrypt. It is used only by clusters that configure an ACME email address but no other ACME server."""

LETS_ENCRYPT_STAGING = "https://acme-staging-v02.api.letsencrypt.org/directory"

RATE_LIMITED = "rateLimited"
BAD_NONCE = "badNonce"


class AcmeError(StackdError):
    """The ACME server rejected a request or is unreachable.

    `kind` is the error type of RFC 8555, section 6.7, or "". `after_seconds` is the Retry-After delay, or 0 if none was sent.
    `is_rejection` is False for a failure of the server or the network, after which the same request may succeed.
    """

    def __init__(self, message: str, kind: str = "", after_seconds: int = 0, *, is_server_error: bool = False) -> None:
        self.is_rejection = kind not in ("", BAD_NONCE) and not is_server_error
        super().__init__("entry.acme.refused" if self.is_rejection else "entry.acme.silent", message)
        self.kind = kind
        self.after_seconds = after_seconds


@dataclass(frozen=True, slots=True)
class Order:
    """An ACME order. `status` is pending, ready, processing, valid or invalid."""

    url: str
    status: str
    authorization: str
    finalize: str
    certificate: str = ""


@dataclass(frozen=True, slots=True)
class Challenge:
    """An ACME challenge, which proves control of a host name. The HTTP response, TLS certificate or DNS record that answers it
    is derived from `key_authorization`. `error` says why validation failed.
    """

    url: str
    status: str
    token: str
    key_authorization: str
    error: str = ""


@dataclass(frozen=True, slots=True)
class ExternalAccount:
    """The key ID and MAC key with which a CA binds a new ACME account to a customer (RFC 8555, 7.3.4)."""

    key_id: str
    mac_key: bytes = field(repr=False)


def new_key() -> bytes:
    """Generate a PEM private key for an ACME account or a certificate."""
    key = ec.generate_private_key(ec.SECP256R1())
    form = serialization.PrivateFormat.PKCS8
    return key.private_bytes(serialization.Encoding.PEM, form, serialization.NoEncryption())


def is_from_staging(chain: bytes) -> bool:
    """Return True if the test CA of Let's Encrypt has issued a chain's leaf certificate."""
    try:
        return "(STAGING) Let's Encrypt" in x509.load_pem_x509_certificates(chain)[0].issuer.rfc4514_string()
    except ValueError:
        return False


def validity_period(chain: bytes) -> tuple[Instant, Instant]:
    """Return the start and end of the validity period of a chain's leaf certificate."""
    found = x509.load_pem_x509_certificates(chain)[0]
    begin, end = found.not_valid_before_utc, found.not_valid_after_utc
    return Instant(int(begin.timestamp()) * SECOND), Instant(int(end.timestamp()) * SECOND)
