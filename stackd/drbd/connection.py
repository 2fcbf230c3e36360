"""Asks the kernel to connect a copy to its peer, through generic netlink (linux/drbd_genl.h).

`drbdsetup connect` takes the shared secret only on its command line, which every user of the host can read.
"""

from __future__ import annotations

import errno
import os
import socket
import struct
from dataclasses import dataclass

from stackd.net.kernel.codec import HEADER_BYTES, NESTED, REQUEST, raw_attribute, raw_message, split_attributes
from stackd.net.kernel.netlink import NetlinkSocket

TIMEOUT_VARIABLE = "STACKD_MIRROR_TIMEOUT"
"""The environment variable with the seconds after which a silent peer counts as lost."""
DEFAULT_TIMEOUT_SECONDS = 7
_TIMEOUTS = range(3, 61)

_NETLINK_GENERIC, _NLMSG_ERROR = 16, 2
_CONTROL_FAMILY, _GET_FAMILY, _FAMILY_ID, _FAMILY_NAME = 0x10, 3, 1, 2
_GENERIC_HEADER = struct.Struct("=BBxx")
_DRBD_HEADER = struct.Struct("=Ii")
_DRBD_VERSION, _CONNECT, _NO_MINOR = 1, 10, 0xFFFFFFFF
_SUCCESSES = range(1, 102)
"""Lower codes are refused changes of state, and higher ones are invalid requests."""
_CONTEXT, _RESOURCE, _OWN_ADDRESS, _PEER_ADDRESS = 2, 2, 3, 4
_NET_OPTIONS = 5
_OPTION_NUMBERS = {
    "shared-secret": 1,
    "cram-hmac-alg": 2,
    "csums-alg": 5,
    "protocol": 6,
    "connect-int": 7,
    "timeout": 8,
    "ping-int": 9,
    "ping-timeout": 10,
    "ko-count": 13,
    "max-buffers": 14,
    "after-sb-0pri": 17,
    "after-sb-1pri": 18,
    "after-sb-2pri": 19,
    "rr-conflict": 20,
    "socket-check-timeout": 34,
}
_PROTOCOL_C, _DISCONNECT = 3, 0


@dataclass(frozen=True, slots=True)
class Ends:
    """The two IPv4 addresses of a link, and the port on both."""

    address: str
    peer_address: str
    port: int


def timeout_seconds() -> int:
    """Return the time after which a silent peer counts as lost. Raises OSError if the environment has an invalid one."""
    text = os.environ.get(TIMEOUT_VARIABLE) or str(DEFAULT_TIMEOUT_SECONDS)
    if not text.isdecimal() or int(text) not in _TIMEOUTS:
        raise OSError(errno.EINVAL, f"{TIMEOUT_VARIABLE} must be a number of seconds from {_TIMEOUTS[0]} to {_TIMEOUTS[-1]}")
    return int(text)


def link_options(secret: str, seconds: int) -> dict[str, str | int]:
    """Return the options of a link, under drbdsetup's names, for a peer that may be silent for `seconds`."""
    tenths = 10 * seconds
    return {
        "protocol": _PROTOCOL_C,
        "shared-secret": secret,
        "cram-hmac-alg": "sha256",
        "csums-alg": "sha256",
        "after-sb-0pri": _DISCONNECT,
        "after-sb-1pri": _DISCONNECT,
        "after-sb-2pri": _DISCONNECT,
        "rr-conflict": _DISCONNECT,
        "ping-int": seconds - seconds * 3 // 7,
        "ping-timeout": 10 * (seconds * 3 // 7),
        "timeout": tenths * 6 // 7,
        "ko-count": 4,  # a peer that answers, but whose disk hangs, is dropped after this many time-outs
        "connect-int": seconds // 2,
        "socket-check-timeout": tenths // 14,  # each attempt to connect waits this long
        "max-buffers": 8192,  # half of these pages can be caught up in each tenth of a second
    }


def connect(resource: str, ends: Ends, secret: str) -> None:
    """Make the kernel look for the peer. The link comes up later, if at all."""
    context = {
        _RESOURCE: _value(resource),
        _OWN_ADDRESS: _socket_address(ends.address, ends.port),
        _PEER_ADDRESS: _socket_address(ends.peer_address, ends.port),
    }
    options = {_OPTION_NUMBERS[name]: _value(value) for name, value in link_options(secret, timeout_seconds()).items()}
    body = _DRBD_HEADER.pack(_NO_MINOR, 0) + _nested(_CONTEXT, context) + _nested(_NET_OPTIONS, options)
    with NetlinkSocket(_NETLINK_GENERIC) as netlink:
        found = _ask(netlink, _CONTROL_FAMILY, _GET_FAMILY, raw_attribute(_FAMILY_NAME, _value("drbd")))
        (family,) = struct.unpack("=H", split_attributes(found)[_FAMILY_ID])
        _, code = _DRBD_HEADER.unpack_from(_ask(netlink, family, _CONNECT, body))
    if code not in _SUCCESSES:
        raise OSError(errno.EIO, f"the kernel's DRBD refuses to connect, with its error {code}")


def _ask(netlink: NetlinkSocket, family: int, command: int, body: bytes) -> bytes:
    kind, answer = netlink.ask(raw_message(family, REQUEST, _GENERIC_HEADER.pack(command, _DRBD_VERSION) + body))
    if kind == _NLMSG_ERROR:
        code = -struct.unpack_from("=i", answer, HEADER_BYTES)[0]
        raise OSError(code, f"the kernel's DRBD refuses to connect: {os.strerror(code)}")
    return answer[HEADER_BYTES + _GENERIC_HEADER.size :]


def _nested(kind: int, attributes: dict[int, bytes]) -> bytes:
    return raw_attribute(kind | NESTED, b"".join(raw_attribute(number, data) for number, data in attributes.items()))


def _value(value: str | int) -> bytes:
    return value.encode() + b"\0" if isinstance(value, str) else struct.pack("=I", value)


def _socket_address(address: str, port: int) -> bytes:
    return struct.pack("=H", socket.AF_INET) + struct.pack("!H4s8x", port, socket.inet_pton(socket.AF_INET, address))
