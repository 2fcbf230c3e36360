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
from stackd.ingress.acme_challenges import ACME_TLS_PROTOCOL, TLS_ALPN_01, is_challenge_certificate
from stackd.ingress.dns_check import find_addresses

PROBE_TIMEOUT_SECONDS = 5.0
PATH = "/.well-known/acme-challenge/"
_MAX_RESPONSE_BYTES = 4096

Resolve = Callable[[str], list[str]]


class DnsNotReady(StackdError):
    """The DNS records of a host name aren't ready for an ACME challenge yet."""

    def __init__(self, message: str) -> None:
        super().__init__("entry.name.elsewhere", message)


def addresses_of(host: str) -> list[str]:
    """Return the IP addresses of a host name as others see them, or an empty list if it doesn't resolve.

    A server that is named like its site resolves that name to itself, as cloud-init's hosts file does with 127.0.1.1.
    """
    try:
        found = sorted({str(entry[4][0]) for entry in socket.getaddrinfo(host, 80, type=socket.SOCK_STREAM)})
    except OSError:
        return []
    if not any(map(_is_local, found)) or host in found or "." not in host:
        return found
    by_hand = [address for address in found if not ip_address(address).is_loopback]
    if by_hand and not any(map(_is_local, by_hand)):  # a second line in the hosts file, for a router without hairpin NAT
        return by_hand
    return find_addresses(host) or found


def check_reachable(
    host: str,
    token: str,
    key_authorization: str,
    ingress_addresses: Collection[str],
    challenge: str,
    resolve: Resolve = addresses_of,
) -> None:
    """Check, before ordering a certificate, that a host name leads to this cluster. Raises DnsNotReady unless the name resolves
    to one of `ingress_addresses` or serves the expected ACME challenge response.

    A matching address is enough, because some routers don't support hairpin NAT. Loopback, link-local, unspecified and
    multicast addresses are never contacted.
    """
    found = resolve(host)
    if (
        found
        and not any(map(_is_local, found))
        and (set(found) & set(ingress_addresses) or _serves_challenge(host, found[0], token, key_authorization, challenge))
    ):
        return
    resolution = f"the name resolves to {format_addresses(found)}" if found else "the name has no address"
    ours = f", but this cluster is at {format_addresses(sorted(ingress_addresses))}" if ingress_addresses else ""
    message = f"waiting for DNS: {resolution}{ours}. Set an A record; the ACME server has not been contacted yet"
    if ingress_addresses and any(map(_is_public, found)) and not any(map(_is_public, ingress_addresses)):
        line = f"{min(ingress_addresses)} {host}"
        message += f". If a router forwards that address here, but only from outside, add `{line}` to each manager's /etc/hosts"
    if any(map(_is_local, found)):
        message += ". If the record exists, remove the name from each manager's /etc/hosts"
    raise DnsNotReady(message)


def format_addresses(addresses: Sequence[str]) -> str:
    """Format addresses as `192.0.2.1, 192.0.2.2 and 192.0.2.3`."""
    *others, last = addresses
    return f"{', '.join(others)} and {last}" if others else last


def _is_public(text: str) -> bool:
    try:
        return ip_address(text).is_global
    except ValueError:  # a node may advertise a name
        return False


def _is_local(text: str) -> bool:
    address = ip_address(text.partition("%")[0])
    return address.is_loopback or address.is_link_local or address.is_unspecified or address.is_multicast


def _serves_challenge(host: str, address: str, token: str, key_authorization: str, challenge: str) -> bool:
    """Return True if the server at `address` gives the expected response to an ACME challenge for `host`, when requested in the
    way that the ACME server would.
    """
    return (
        _serves_tls_challenge(host, address, key_authorization)
        if challenge == TLS_ALPN_01
        else _serves_http_challenge(host, address, token, key_authorization)
    )


def _serves_tls_challenge(host: str, address: str, key_authorization: str) -> bool:
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE  # the challenge certificate is self-signed
    context.set_alpn_protocols([ACME_TLS_PROTOCOL])
    try:
        with (
            socket.create_connection((address, 443), PROBE_TIMEOUT_SECONDS) as plain,
            context.wrap_socket(plain, server_hostname=host) as secure,
        ):
            return is_challenge_certificate(secure.getpeercert(binary_form=True) or b"", key_authorization)
    except OSError:
        return False


def _serves_http_challenge(host: str, address: str, token: str, key_authorization: str) -> bool:
    connection = http.client.HTTPConnection(address, 80, timeout=PROBE_TIMEOUT_SECONDS)
    try:
        connection.request("GET", f"{PATH}{token}", headers={"Host": host})
        return connection.getresponse().read(_MAX_RESPONSE_BYTES).strip() == key_authorization.encode()
    except OSError, http.client.HTTPException:
        return False
    finally:
        connection.close()
