"""Reads and edits the A and AAAA records of one name, in the child process of `dns_provider`. All calls block.

Providers differ in what they do and report, so an edit counts only if the next listing shows it, and nothing else has gone.
"""

from __future__ import annotations

import ipaddress
from typing import Any, NamedTuple, Protocol

DEFAULT_TTL_SECONDS = 60

MAX_ADDRESSES = 100
"""Maximum number of addresses at one name, all of which the cluster stores."""

KINDS = ("A", "AAAA")


class Listing(NamedTuple):
    """The addresses of a name, and the longest time for which a resolver may keep one."""

    addresses: tuple[str, ...]
    ttl_seconds: int


class AddressEdit(NamedTuple):
    """A change of a name's addresses. It was decided for those in `expected`, and isn't made if there are others by now."""

    expected: tuple[str, ...]
    add: tuple[str, ...] = ()
    remove: tuple[str, ...] = ()


class Provider(Protocol):
    """The methods of a provider of dns-lexicon."""

    def list_records(self, rtype: str, name: str) -> list[dict[str, Any]]: ...

    def create_record(self, rtype: str, name: str, content: str) -> bool: ...

    def delete_record(self, *, rtype: str, name: str, content: str) -> bool: ...


class RecordError(Exception):
    """The provider has answered, but the records aren't as they should be."""


def kind_of(address: str) -> str:
    return "AAAA" if ":" in address else "A"


def read_addresses(provider: Provider, name: str, ttl_seconds: int) -> Listing:
    """Return a name's addresses. `ttl_seconds` is that of new records. Raises RecordError, and the provider's own errors."""
    return _listing(_read(provider, name), ttl_seconds)


def edit_addresses(provider: Provider, name: str, ttl_seconds: int, edit: AddressEdit) -> Listing:
    """Make an edit, and return the addresses afterwards. Raises RecordError, and the provider's own errors."""
    before = _read(provider, name)
    if before.keys() != set(edit.expected):
        raise RecordError(f"the records of {name} were changed meanwhile")
    for address in edit.remove:  # first, so that a zone that takes no more records still loses a dead address
        if provider.delete_record(rtype=kind_of(address), name=name, content=before[address]["content"]) is False:
            raise RecordError(f"the provider refused to remove {address} from {name}")
    for address in edit.add:
        if provider.create_record(rtype=kind_of(address), name=name, content=address) is False:
            raise RecordError(f"the provider refused to add {address} to {name}")
    after = _read(provider, name)
    if lost := sorted(before.keys() - after.keys() - set(edit.remove)):
        raise RecordError(f"{name} has also lost {', '.join(lost)}; the provider may not support several records at one name")
    if ignored := sorted((set(edit.add) - after.keys()) | (set(edit.remove) & after.keys())):
        raise RecordError(f"the provider accepted the change of {', '.join(ignored)}, but {name} doesn't show it")
    return _listing(after, _listing(before, ttl_seconds).ttl_seconds)  # resolvers have the former records


def _read(provider: Provider, name: str) -> dict[str, dict[str, Any]]:
    """Return a name's records by address. Providers have their own spellings of IPv6 addresses."""
    found = {}
    for kind in KINDS:
        for record in provider.list_records(kind, name):
            try:
                found[str(ipaddress.ip_address(record["content"]))] = record
            except ValueError:
                raise RecordError(f"{name} is an alias of {record['content']}; delete that record first") from None
    if len(found) > MAX_ADDRESSES:
        raise RecordError(f"{name} has more than {MAX_ADDRESSES} addresses")
    return found


def _listing(records: dict[str, dict[str, Any]], ttl_seconds: int) -> Listing:
    ttls = [str(record.get("ttl")) for record in records.values()]  # some providers have none, or a word for their default
    return Listing(tuple(sorted(records)), max([ttl_seconds, *(int(ttl) for ttl in ttls if ttl.isdecimal())]))
