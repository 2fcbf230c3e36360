"""Encoding and decoding of netlink messages. The only module that imports pyroute2 (design/networks).

Only pyroute2's message classes are used. Its sockets run an asyncio loop, can't be called from a running one, and reopen
themselves in each calling thread, in that thread's network namespace.
"""

from __future__ import annotations

import _socket
import socket
import struct
from collections.abc import Iterator, Mapping
from functools import cache
from typing import Any

from stackd.util.imports import IMPORT_LOCK, defer_package_init

REQUEST, ACK, DUMP = 0x1, 0x5, 0x301
CREATE, CREATE_NEW, CREATE_OR_REPLACE, APPEND = 0x405, 0x605, 0x505, 0xC05
"""Combinations of the NLM_F_* flags. All but REQUEST and DUMP ask for an acknowledgement."""

HEADER_BYTES = 16
NESTED = 0x8000
_TYPE_MASK = 0x3FFF
_CONNTRACK, _NFTABLES = 0x100, 0xA00
"""The netfilter subsystems, as the high byte of a message type."""


def encode(kind: str, flags: int, fields: Mapping[str, object], **attributes: object) -> bytes:
    """Encode a netlink message of a type such as "RTM_NEWLINK". Fields and attributes have pyroute2's names; attributes that
    are None are omitted.
    """
    number, message_class = _message_types()[kind]
    message = message_class()
    message["header"].update(type=number, flags=flags, sequence_number=1)
    message.update(fields, **nested(**attributes))
    message.encode()
    return bytes(message.data)


def nested(**attributes: object) -> dict[str, object]:
    """Build the value of a netlink attribute that contains other attributes."""
    return {"attrs": [[name, value] for name, value in attributes.items() if value is not None]}


def decode(kind: str, data: bytes) -> Any:
    """Decode one message, including its header, into pyroute2's class for the type `kind`."""
    message = _message_types()[kind][1](data)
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
def _message_types() -> dict[str, tuple[int, Any]]:
    """Return the kernel's number and pyroute2's class for each message type.

    pyroute2 is imported at the first request, because commands and daemons without privileges may never make one.
    """
    with IMPORT_LOCK:
        socket.inet_ntop = _socket.inet_ntop  # pysyncobj installs a Windows-only version, which pyroute2 would bind
        defer_package_init("pyroute2")  # it imports all of the library, which takes 8 MiB more than the message classes
        from pyroute2.netlink import rtnl
        from pyroute2.netlink.nfnetlink import nfctsocket, nfgen_msg, nftsocket
        from pyroute2.netlink.rtnl.fibmsg import fibmsg
        from pyroute2.netlink.rtnl.ifaddrmsg import ifaddrmsg
        from pyroute2.netlink.rtnl.ifinfmsg import ifinfmsg
        from pyroute2.netlink.rtnl.ndmsg import ndmsg
        from pyroute2.netlink.rtnl.rtmsg import rtmsg

    classes = {"LINK": ifinfmsg, "ADDR": ifaddrmsg, "ROUTE": rtmsg, "NEIGH": ndmsg, "RULE": fibmsg}
    routing = {f"RTM_{action}{name}": classes[name] for name in classes for action in ("NEW", "DEL", "GET")}
    return {
        **{kind: (getattr(rtnl, kind), message_class) for kind, message_class in routing.items()},
        "IPCTNL_MSG_CT_GET": (_CONNTRACK | 1, nfgen_msg),
        "NFT_MSG_GETGEN": (_NFTABLES | 16, nfgen_msg),
        "NFNL_MSG_BATCH_BEGIN": (0x10, nfgen_msg),
        "NFNL_MSG_BATCH_END": (0x11, nfgen_msg),
        "IPCTNL_MSG_CT_NEW": (_CONNTRACK | nfctsocket.IPCTNL_MSG_CT_NEW, nfctsocket.nfct_msg),
        "NFT_MSG_NEWTABLE": (_NFTABLES | nftsocket.NFT_MSG_NEWTABLE, nftsocket.nft_table_msg),
        "NFT_MSG_DELTABLE": (_NFTABLES | nftsocket.NFT_MSG_DELTABLE, nftsocket.nft_table_msg),
        "NFT_MSG_NEWCHAIN": (_NFTABLES | nftsocket.NFT_MSG_NEWCHAIN, nftsocket.nft_chain_msg),
        "NFT_MSG_NEWRULE": (_NFTABLES | nftsocket.NFT_MSG_NEWRULE, nftsocket.nft_rule_msg),
    }
