"""Ask DNS what an ACME server will find: a name's addresses, and the TXT record for a dns-01 challenge.

For that record it queries the zone's authoritative name servers, because recursive resolvers cache negative responses.
All calls block.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

QUERY_TIMEOUT_SECONDS = 2.0
MAX_NAME_SERVERS = 8
_MAX_CNAME_DEPTH = 8
_RESOLVED_STUB = "127.0.0.53"
_RESOLVED_UPSTREAMS = Path("/run/systemd/resolve/resolv.conf")


class DnsRecord(NamedTuple):
    """The type and the data of a DNS resource record, as a zone file has them."""

    kind: str
    text: str


def host_resolvers(file: Path = Path("/etc/resolv.conf")) -> tuple[str, ...]:
    """Return the addresses of this host's DNS resolvers, from resolv.conf."""
    try:
        lines = [line.split() for line in file.read_text().splitlines()]
    except OSError:
        lines = []
    return tuple(line[1] for line in lines if len(line) > 1 and line[0] == "nameserver") or ("127.0.0.1",)


def has_txt_record(name: str, text: str, known: Sequence[str] | None = None) -> bool | None:
    """Return True if every authoritative server that responds has the TXT record `text` for `name`.

    Return None if no server responds. `known` overrides the resolvers that are used to find the authoritative servers.
    """
    resolvers = host_resolvers() if known is None else known
    for _ in range(_MAX_CNAME_DEPTH):
        answers = [
            found for server in _authoritative_servers(name, resolvers) if (found := _query(server, name, "TXT")) is not None
        ]
        if not answers:
            return None
        alias = next((one.text for found in answers for one in found if one.kind == "CNAME"), "")
        if not alias:
            return all(any(one.kind == "TXT" and text in one.text for one in found) for found in answers)
        name = alias
    return False


def find_alias(name: str) -> str:
    """Return the target of a name's CNAME record, or "" if it has none."""
    return next((one.text for one in _resolve(name, "CNAME", host_resolvers()) if one.kind == "CNAME"), "")


def find_addresses(name: str) -> list[str]:
    """Return the addresses that DNS has for a name, whatever this host's /etc/hosts says."""
    resolvers = host_resolvers()
    if _RESOLVED_STUB in resolvers:  # systemd-resolved answers from that file too
        resolvers = host_resolvers(_RESOLVED_UPSTREAMS)
    return sorted({record.text for kind in ("A", "AAAA") for record in _resolve(name, kind, resolvers) if record.kind == kind})


def _authoritative_servers(name: str, resolvers: Sequence[str]) -> Iterator[str]:
    """Yield the addresses of the authoritative name servers for the zone that contains `name`."""
    labels = name.rstrip(".").split(".")
    for first in range(len(labels) - 1):
        servers = [one.text for one in _resolve(".".join(labels[first:]), "NS", resolvers) if one.kind == "NS"]
        if servers:
            for server in servers[:MAX_NAME_SERVERS]:
                yield from _addresses_of(server, resolvers)
            return


def _addresses_of(name: str, resolvers: Sequence[str]) -> Iterator[str]:
    for kind in ("A", "AAAA"):
        found = [one.text for one in _resolve(name, kind, resolvers) if one.kind == kind]
        if found:
            yield found[0]
            return


def _resolve(name: str, kind: str, resolvers: Sequence[str]) -> list[DnsRecord]:
    """Query the DNS resolvers in turn, and return the records from the first one that responds."""
    return next((found for server in resolvers if (found := _query(server, name, kind)) is not None), [])


def _query(server: str, name: str, kind: str) -> list[DnsRecord] | None:
    """Query one DNS server and return the answer records, or None if there is no valid response."""
    import dns.exception
    import dns.message
    import dns.query

    try:
        query = dns.message.make_query(name, kind, use_edns=0)
        response, _ = dns.query.udp_with_fallback(query, server, QUERY_TIMEOUT_SECONDS, ignore_unexpected=True)
    except OSError, EOFError, ValueError, dns.exception.DNSException:
        return None
    return [DnsRecord(records.rdtype.name, one.to_text()) for records in response.answer for one in records]
