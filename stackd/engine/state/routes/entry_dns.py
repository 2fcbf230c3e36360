"""Lookups of the DNS names and the public addresses that an admin has listed."""

from __future__ import annotations

import ipaddress

from stackd.base.records import Pairs
from stackd.engine.state.model import PUBLIC_ADDRESS_LABEL
from stackd.engine.state.values.entry_dns import EntryName
from stackd.engine.state.view import View


def listed_names(view: View) -> tuple[str, ...]:
    return view.cluster.ingress.entry_dns if view.cluster is not None else ()


def entry_names(view: View) -> list[EntryName]:
    """Return what is stored of each name that is listed or still has records of stackd, in alphabetical order."""
    stored = {row.name: row for row in view.cluster.entry_names} if view.cluster is not None else {}
    return [stored.get(name) or EntryName(name=name) for name in sorted({*stored, *listed_names(view)})]


def awaits_claim(view: View, name: str) -> bool:
    """Return True if a name's records must be left alone, because the cluster that this one was restored from may keep them."""
    cluster = view.cluster
    return cluster is not None and cluster.data_history.may_be_copy and name not in cluster.claimed_entry_names


def written_addresses(labels: Pairs) -> list[str]:
    """Return the items of a node's label for its public addresses, as they were written."""
    items = dict(labels).get(PUBLIC_ADDRESS_LABEL, "").split(",")
    return [item.strip() for item in items if item.strip()]


def public_addresses(labels: Pairs) -> tuple[str, ...]:
    """Return the public addresses of a node with these labels. Only a label from an earlier release can have invalid ones."""
    return tuple(sorted(set(filter(None, map(normalize_address, written_addresses(labels))))))


def normalize_address(text: str) -> str:
    """Return the usual spelling of an IP address, or "" if it isn't one to which another host could connect."""
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        return ""
    is_local = address.is_loopback or address.is_link_local or "%" in text
    is_special = address.is_unspecified or address.is_multicast or address.is_reserved
    is_mapped = isinstance(address, ipaddress.IPv6Address) and address.ipv4_mapped is not None
    return "" if is_local or is_special or is_mapped else str(address)
