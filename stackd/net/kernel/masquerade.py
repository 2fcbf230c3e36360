"""Outbound NAT for tasks on hosts that have neither libnftables nor `nft`: one masquerade rule, sent over netlink.

Where nftables is installed, the same rule is part of the table in `ports/rules.py`, which replaces this one. Errors are raised
as OSError with the kernel's errno.
"""

from __future__ import annotations

import socket
from ipaddress import IPv4Network

from stackd.net.kernel.codec import ACK, APPEND, CREATE, REQUEST, encode, nested
from stackd.net.kernel.netlink import NETLINK_NETFILTER, NetlinkSocket

_IPV4 = {"nfgen_family": socket.AF_INET}
_NFTABLES = {"res_id": 10}
_POSTROUTING, _PRIORITY_SRCNAT = 4, 100
_NETWORK_HEADER, _SOURCE_OFFSET, _ADDRESS_BYTES = 1, 12, 4
_OIFNAME, _NAME_BYTES = 7, 16
_EQUAL, _NOT_EQUAL = 0, 1
_REGISTER = 1


def load(table: str, subnet: IPv4Network) -> None:
    """Replace `table` with one rule: masquerade packets from `subnet` unless they leave by the bridge named `table`."""
    _commit(*_drop(table), *_masquerade(table, subnet))


def drop(table: str) -> None:
    """Delete an nftables table with its contents, if it exists."""
    _commit(*_drop(table))


def is_supported() -> bool:
    """Return True if the kernel accepts the masquerade rule. The probe adds and deletes it in one transaction."""
    name = "stackd-trial"
    try:
        _commit(*_masquerade(name, IPv4Network("192.0.2.0/24")), *_drop(name))
    except OSError:
        return False
    return True


def _drop(table: str) -> tuple[bytes, bytes]:
    """Return the netlink messages that delete an nftables table. It is added first, so that the deletion can't fail."""
    return _add_table(table), encode("NFT_MSG_DELTABLE", ACK, _IPV4, NFTA_TABLE_NAME=table)


def _add_table(table: str) -> bytes:
    return encode("NFT_MSG_NEWTABLE", CREATE, _IPV4, NFTA_TABLE_NAME=table)


def _masquerade(table: str, subnet: IPv4Network) -> tuple[bytes, bytes, bytes]:
    hook = nested(NFTA_HOOK_HOOKNUM=_POSTROUTING, NFTA_HOOK_PRIORITY=_PRIORITY_SRCNAT)
    chain = {"NFTA_CHAIN_TABLE": table, "NFTA_CHAIN_NAME": "postrouting", "NFTA_CHAIN_HOOK": hook, "NFTA_CHAIN_TYPE": "nat"}
    mask, zero = nested(NFTA_DATA_VALUE=subnet.netmask.packed), nested(NFTA_DATA_VALUE=bytes(_ADDRESS_BYTES))
    expressions = [
        _expression("payload", dreg=_REGISTER, base=_NETWORK_HEADER, offset=_SOURCE_OFFSET, len=_ADDRESS_BYTES),
        _expression("bitwise", sreg=_REGISTER, dreg=_REGISTER, len=_ADDRESS_BYTES, mask=mask, xor=zero),
        _compare(_EQUAL, subnet.network_address.packed),
        _expression("meta", dreg=_REGISTER, key=_OIFNAME),
        _compare(_NOT_EQUAL, table.encode().ljust(_NAME_BYTES, b"\0")),
        _expression("masq"),
    ]
    rule = {"NFTA_RULE_TABLE": table, "NFTA_RULE_CHAIN": "postrouting", "NFTA_RULE_EXPRESSIONS": expressions}
    return (
        _add_table(table),
        encode("NFT_MSG_NEWCHAIN", CREATE, _IPV4, **chain),
        encode("NFT_MSG_NEWRULE", APPEND, _IPV4, **rule),
    )


def _compare(operator: int, value: bytes) -> dict[str, object]:
    return _expression("cmp", sreg=_REGISTER, op=operator, data=nested(NFTA_DATA_VALUE=value))


def _expression(name: str, **attributes: object) -> dict[str, object]:
    data = nested(**{f"NFTA_{name}_{key}".upper(): value for key, value in attributes.items()})
    return nested(NFTA_EXPR_NAME=name, NFTA_EXPR_DATA=data)


def _commit(*changes: bytes) -> None:
    """Apply the nftables `changes` over netlink in one transaction."""
    begin, end = (encode(kind, REQUEST, _NFTABLES) for kind in ("NFNL_MSG_BATCH_BEGIN", "NFNL_MSG_BATCH_END"))
    with NetlinkSocket(NETLINK_NETFILTER) as netlink:
        netlink.send_batch(b"".join((begin, *changes, end)))
