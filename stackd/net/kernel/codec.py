"""Encoding and decoding of netlink messages. The only module that imports pyroute2 (docs/design/020-netlink.md).

Only pyroute2's message classes are used. Its sockets run an asyncio loop, can't be called from a running one, and reopen
themselves in each calling thread, in that thread's network namespace.
"""

from __future__ import annotations

import _socket
import importlib.util
import pkgutil
import socket
import struct
import sys
from collections.abc import Iterator, Mapping
from functools import cache
from typing import Any

from stackd.util.imports import IMPORT_LOCK

REQUEST, ACK, DUMP = 0x1, 0x5, 0x301
CREATE, CREATE_NEW, CREATE_OR_REPLACE, APPEND = 0x405, 0x605, 0x505, 0xC05
"""Combinations of the NLM_F_* flags. All but REQUEST and DUMP ask for an acknowledgement."""

HEADER_BYTES = 16
NESTED = 0x8000
_TYPE_MASK = 0x3FFF

_RTNETLINK_OBJECTS = (
    ("LINK", 16, "ifinfmsg"),
    ("ADDR", 20, "ifaddrmsg"),
    ("ROUTE", 24, "rtmsg"),
    ("NEIGH", 28, "ndmsg"),
    ("RULE", 32, "fibmsg"),
)
_MESSAGE_TYPES = {
    **{
        f"RTM_{action}{name}": (first + offset, f"rtnl.{message}:{message}")
        for name, first, message in _RTNETLINK_OBJECTS
        for offset, action in enumerate(("NEW", "DEL", "GET"))
    },
    "NFNL_MSG_BATCH_BEGIN": (0x10, "nfnetlink:nfgen_msg"),
    "NFNL_MSG_BATCH_END": (0x11, "nfnetlink:nfgen_msg"),
    "IPCTNL_MSG_CT_GET": (0x101, "nfnetlink:nfgen_msg"),
    "IPCTNL_MSG_CT_NEW": (0x100, "nfnetlink.nfctsocket:nfct_msg"),
    "NFT_MSG_NEWTABLE": (0xA00, "nfnetlink.nftsocket:nft_table_msg"),
    "NFT_MSG_DELTABLE": (0xA02, "nfnetlink.nftsocket:nft_table_msg"),
    "NFT_MSG_NEWCHAIN": (0xA03, "nfnetlink.nftsocket:nft_chain_msg"),
    "NFT_MSG_NEWRULE": (0xA06, "nfnetlink.nftsocket:nft_rule_msg"),
    "NFT_MSG_GETGEN": (0xA10, "nfnetlink:nfgen_msg"),
}
"""The kernel's number of each message type, and its class below `pyroute2.netlink`."""


def encode(kind: str, flags: int, fields: Mapping[str, object], **attributes: object) -> bytes:
    """Encode a netlink message of a type such as "RTM_NEWLINK". Fields and attributes have pyroute2's names; attributes that
    are None are omitted.
    """
    number, class_path = _MESSAGE_TYPES[kind]
    message = _message_class(class_path)()
    message["header"].update(type=number, flags=flags, sequence_number=1)
    message.update(fields, **nested(**attributes))
    message.encode()
    return bytes(message.data)


def nested(**attributes: object) -> dict[str, object]:
    """Build the value of a netlink attribute that contains other attributes."""
    return {"attrs": [[name, value] for name, value in attributes.items() if value is not None]}


def decode(kind: str, data: bytes) -> Any:
    """Decode one message, including its header, into pyroute2's class for the type `kind`."""
    message = _message_class(_MESSAGE_TYPES[kind][1])(data)
    message.decode()
    return message


def raw_message(kind: int, flags: int, body: bytes) -> bytes:
    """Put a netlink header before an encoded body. For hot paths, where `encode` is too slow."""
    return struct.pack("=IHHII", HEADER_BYTES + len(body), kind, flags, 1, 0) + body


def raw_attribute(kind: int, data: bytes) -> bytes:
    """Encode one netlink attribute by hand, for hot paths where pyroute2 is too slow."""
    return struct.pack("=HH", 4 + len(data), kind) + data + bytes(-len(data) % 4)


def split_attributes(data: bytes, offset: int = 0) -> dict[int, bytes]:
    """Return a netlink message's raw attributes from `offset` on, by number. For large or periodic dumps, where `decode` is too
    slow.
    """
    attributes = {}
    while offset + 4 <= len(data):
        length, kind = struct.unpack_from("=HH", data, offset)
        attributes[kind & _TYPE_MASK] = data[offset + 4 : offset + length]
        offset += max(4, (length + 3) & ~3)
    return attributes


def split_messages(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the type and the bytes of each message in a datagram."""
    offset = 0
    while offset < len(data):
        length, kind = struct.unpack_from("=IH", data, offset)
        yield kind, data[offset : offset + length]
        offset += (length + 3) & ~3


@cache
def _message_class(path: str) -> Any:
    """Import one of pyroute2's message classes, without the rest of the library.

    The package's `__init__.py` imports every protocol, a database and mock objects, which take 6 MiB and 0.2 s. So the package
    is registered without running that file.
    """
    with IMPORT_LOCK:
        socket.inet_ntop = _socket.inet_ntop  # pysyncobj installs a Windows-only version, which pyroute2 would bind
        if "pyroute2" not in sys.modules and (package := importlib.util.find_spec("pyroute2")):
            sys.modules["pyroute2"] = importlib.util.module_from_spec(package)
        return pkgutil.resolve_name(f"pyroute2.netlink.{path}")
