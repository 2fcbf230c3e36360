"""Parses the short port syntax: `80`, `8080:80/tcp`, `127.0.0.1:8080:80`, `9000-9002:80-82`.

The address may be empty, as in `"${BIND:-}:8080:80"`. The port is then published on all addresses.
"""

from __future__ import annotations

import ipaddress
import re

from stackd.base.errors import StackdError
from stackd.spec.document import PortDocument
from stackd.spec.nodes import shortened

LARGEST_PORT = 65535
PROTOCOLS = ("tcp", "udp", "sctp")

_LONGEST = 100
"""Maximum length of a port specification, enough for an IPv6 address and two ranges."""

_SHORT = re.compile(
    # An empty or unbracketed IPv6 address is distinguished from a port by the two parts that follow it.
    r"(?:(?P<ip>\[[0-9a-fA-F:.]+\]|[0-9]*\.[0-9.]*|(?:[0-9a-fA-F]*:[0-9a-fA-F:.]*)?(?=:[0-9-]*:)):)?"
    r"(?:(?P<published>[0-9]{1,5}(?:-[0-9]{1,5})?)?:)?"
    r"(?P<target>[0-9]{1,5}(?:-[0-9]{1,5})?)"
    r"(?:/(?P<protocol>[A-Za-z]*))?"
)
_FORM = 'use "[ip:][published:]target[/protocol]", such as "8080:80"'


def ports(text: str) -> tuple[PortDocument, ...]:
    """Parse a port in short syntax, expanding ranges to single ports. Raises StackdError `spec.port.bad`."""
    found = _SHORT.fullmatch(text) if len(text) <= _LONGEST else None
    if found is None:
        raise _bad(text, "is not a valid port specification", _FORM)
    targets = _range(text, found["target"])
    chosen = found["published"] not in (None, "0")
    published = _range(text, found["published"]) if chosen else [0] * len(targets)
    if len(targets) == 1:
        targets *= len(published)  # several published ports may map to one target
    if len(targets) != len(published):
        raise _bad(
            text, f"maps {len(published)} published ports to {len(targets)} target ports", "use ranges of the same length"
        )
    protocol = (found["protocol"] or "tcp").lower()
    if protocol not in PROTOCOLS:
        raise _bad(text, f'has an unknown protocol "{protocol}"', "use tcp, udp or sctp")
    host_ip = host_address(found["ip"].strip("[]")) if found["ip"] else ""
    # Sort a range as the Docker CLI does: by target port, compared as strings.
    pairs = sorted(zip(published, targets, strict=True), key=lambda pair: str(pair[1]))
    return tuple(
        PortDocument(mode="ingress", target=target, published=outside, protocol=protocol, host_ip=host_ip)
        for outside, target in pairs
    )


def host_address(text: str) -> str:
    """Parse the host IP that a port binds to. 0.0.0.0 is kept: it means all IPv4 addresses, whatever dockerd's default is."""
    try:
        address = ipaddress.ip_address(text)
    except ValueError as exc:
        raise _bad(text, "is not a valid host IP address", "use an address such as 127.0.0.1 or [::1]") from exc
    return str(address)


def _range(text: str, part: str) -> list[int]:
    first, _, last = part.partition("-")
    low, high = int(first), int(last or first)
    if not 1 <= low <= high <= LARGEST_PORT:
        raise _bad(text, f"has a port outside 1-{LARGEST_PORT}, or a reversed range", _FORM)
    return list(range(low, high + 1))


def _bad(text: str, reason: str, hint: str) -> StackdError:
    return StackdError("spec.port.bad", f'"{shortened(text)}" {reason}', hint=hint)
