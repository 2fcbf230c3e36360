"""Builds TLS 1.3 `ssl.SSLContext` objects from in-memory certificates and keys.

The `ssl` module loads certificates only from files, so they are passed through a memfd that has no name on disk. A client on
macOS uses a private temporary file.
"""

from __future__ import annotations

import ssl
import tempfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Protocol

from stackd.base.errors import StackdError
from stackd.base.time import SECOND, Instant
from stackd.security.identity import CertificateInfo, identity_of
from stackd.util.syscalls import HAS_MEMFD, memfd_create

_NO_CHECK_TIME = 0x200000
"""OpenSSL's X509_V_FLAG_NO_CHECK_TIME, for which the `ssl` module has no name."""


class CertificateBundle(Protocol):
    """A certificate, its private key and the trusted root certificates, all as PEM."""

    @property
    def certificate(self) -> bytes: ...
    @property
    def key(self) -> bytes: ...
    @property
    def roots(self) -> bytes: ...


def mutual_context(material: CertificateBundle, *, server: bool) -> ssl.SSLContext:
    """Return a mutual TLS context that presents our certificate and requires one from a trusted root.

    Host names are not checked; the caller must check the peer's identity. Raises StackdError("security.certificate.bad").
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if server else ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_verify_locations(cadata=material.roots.decode())
    return _load_certificate(context, material)


def server_context(current_material: Callable[[], CertificateBundle]) -> ssl.SSLContext:
    """Return a server TLS context that does not request client certificates.

    `current_material` is called for each connection, so the certificate can be replaced while the server runs.
    """
    contexts: dict[bytes, ssl.SSLContext] = {}

    def current_context() -> ssl.SSLContext:
        material = current_material()
        if material.certificate not in contexts:
            contexts.clear()
            contexts[material.certificate] = _load_certificate(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), material)
        return contexts[material.certificate]

    def select_context(connection: ssl.SSLObject, _name: str | None, _context: ssl.SSLContext) -> None:
        connection.context = current_context()

    first = _load_certificate(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), current_material())
    first.sni_callback = select_context
    return first


def client_context(roots: bytes, *, ignores_dates: bool = False) -> ssl.SSLContext:
    """Return a client TLS context without a certificate, which verifies the server's host name and chain against `roots`.

    `ignores_dates` is only for finding out whether this host's clock is wrong.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.load_verify_locations(cadata=roots.decode())
    if ignores_dates:
        context.verify_flags |= _NO_CHECK_TIME
    return context


def unverified_context() -> ssl.SSLContext:
    """Return a client TLS context that accepts any server.

    Use it only for data that is verified another way, such as a root certificate checked against a join token's digest.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def read_verified(certificate: Mapping[str, Any]) -> CertificateInfo:
    """Parse a peer certificate that TLS has verified, given in the format of `ssl.SSLSocket.getpeercert`.

    That format omits the issuer's key ID. Raises StackdError("security.certificate.bad").
    """
    subject = [pair for part in certificate.get("subject", ()) for pair in part]

    def values(key: str) -> list[str]:
        return [value for name, value in subject if name == key]

    identity = identity_of(values("organizationName"), values("organizationalUnitName"), values("commonName"))
    return CertificateInfo(
        identity=identity,
        serial=int(certificate["serialNumber"], 16),
        not_before=_instant(certificate["notBefore"]),
        not_after=_instant(certificate["notAfter"]),
        issuer_key="",
    )


def _instant(text: str) -> Instant:
    return Instant(ssl.cert_time_to_seconds(text) * SECOND)


def _load_certificate(context: ssl.SSLContext, material: CertificateBundle) -> ssl.SSLContext:
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    try:
        with _as_file(material.certificate + b"\n" + material.key) as path:
            context.load_cert_chain(path)
    except ssl.SSLError as exc:
        raise StackdError("security.certificate.bad", f"cannot load the TLS certificate and key: {exc.reason}") from exc
    return context


@contextmanager
def _as_file(data: bytes) -> Iterator[str]:
    """Yield a path from which only this user can read `data`."""
    with open(memfd_create("certificate"), "wb") if HAS_MEMFD else tempfile.NamedTemporaryFile() as file:
        file.write(data)
        file.flush()
        yield f"/proc/self/fd/{file.fileno()}" if HAS_MEMFD else file.name
