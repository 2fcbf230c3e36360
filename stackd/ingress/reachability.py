"""Checks that a host name resolves to this cluster before a certificate is ordered. ACME servers rate-limit failed
validations.
"""

from __future__ import annotations

import http.client
import socket
import ssl
from collections.abc import Callable, Collection, Sequence
from ipaddress import ip_address

from stackd.base.errors import StackdError
from stackd.ingress.acme_challenges import BY_TLS, TLS_WORD, is_shown_by

ASK_SECONDS = 5.0
PATH = "/.well-known/acme-challenge/"
_LONGEST = 4096

Resolve = Callable[[str], list[str]]


class Elsewhere(StackdError):
    """The DNS records of a host name aren't ready for an ACME challenge yet."""

    def __init__(self, message: str) -> None:
        super().__init__("entry.name.elsewhere", message)


def addresses_of(host: str) -> list[str]:
    """Return the IP addresses of a host name, or an empty list if it doesn't resolve."""
    try:
        return sorted({str(found[4][0]) for found in socket.getaddrinfo(host, 80, type=socket.SOCK_STREAM)})
    except OSError:
        return []


def check(
    host: str, token: str, answer: str, entries: Collection[str], challenge: str, resolve: Resolve = addresses_of
) -> None:
    """Raise DnsNotReady unless the host serves our challenge response or resolves to an ingress node.

    The address alone is enough, because some routers don't support hairpin NAT. Loopback, link-local, unspecified and multicast
    addresses are never contacted.
    """
    found = resolve(host)
    if (
        found
        and not any(map(_is_local, found))
        and (set(found) & set(entries) or _is_ours(host, found[0], token, answer, challenge))
    ):
        return
    points = f"the name resolves to {in_words(found)}" if found else "the name has no address"
    ours = f", but this cluster is at {in_words(sorted(entries))}" if entries else ""
    raise Elsewhere(f"waiting for DNS: {points}{ours}. Set an A record; the ACME server has not been contacted yet")


def in_words(addresses: Sequence[str]) -> str:
    """Format addresses as `192.0.2.1, 192.0.2.2 and 192.0.2.3`."""
    *others, last = addresses
    return f"{', '.join(others)} and {last}" if others else last


def _is_local(text: str) -> bool:
    address = ip_address(text.partition("%")[0])
    return address.is_loopback or address.is_link_local or address.is_unspecified or address.is_multicast


def _is_ours(host: str, address: str, token: str, answer: str, challenge: str) -> bool:
    """Return True if `address` serves our challenge response, requested in the way that the ACME server would."""
    return _proves(host, address, answer) if challenge == BY_TLS else _shows(host, address, token, answer)


def _proves(host: str, address: str, answer: str) -> bool:
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE  # the challenge certificate is self-signed
    context.set_alpn_protocols([TLS_WORD])
    try:
        with (
            socket.create_connection((address, 443), ASK_SECONDS) as plain,
            context.wrap_socket(plain, server_hostname=host) as secure,
        ):
            return is_shown_by(secure.getpeercert(binary_form=True) or b"", answer)
    except OSError:
        return False


def _shows(host: str, address: str, token: str, answer: str) -> bool:
    connection = http.client.HTTPConnection(address, 80, timeout=ASK_SECONDS)
    try:
        connection.request("GET", f"{PATH}{token}", headers={"Host": host})
        return connection.getresponse().read(_LONGEST).strip() == answer.encode()
    except (OSError, http.client.HTTPException):
        return False
    finally:
        connection.close()
