"""Edits address records with signed dynamic updates (RFC 2136), in the child process of `dns_provider`. All calls block.

dns-lexicon's provider `ddns` can't list records in version 3.28, and ignores a server's refusal.
"""

from __future__ import annotations

from typing import Any

import dns.exception
import dns.message
import dns.query
import dns.rcode
import dns.rdatatype
import dns.update

from stackd.ingress.address_records import RecordError

QUERY_TIMEOUT_SECONDS = 10


class DynamicZone:
    """A zone on its primary name server, with the methods of `address_records.Provider`."""

    def __init__(self, zone: str, server: str, keyring: Any, ttl_seconds: int) -> None:
        self._zone = zone
        self._server = server
        self._keyring = keyring
        self._ttl_seconds = ttl_seconds

    def list_records(self, rtype: str, name: str) -> list[dict[str, Any]]:
        if not self._exists(name):
            return []
        query = dns.message.make_query(name, rtype)
        query.use_tsig(self._keyring)  # a server may choose its view of the zone by the key
        answer = self._send(query).answer
        if aliases := [records[0] for records in answer if records.rdtype == dns.rdatatype.CNAME]:
            raise RecordError(f"{name} is an alias of {aliases[0]}; list that name instead, or delete the CNAME record")
        return [{"content": record.to_text(), "ttl": records.ttl} for records in answer for record in records]

    def create_record(self, rtype: str, name: str, content: str) -> bool:
        update = self._update()
        update.add(f"{name}.", self._ttl_seconds, rtype, content)
        self._send(update)
        return True

    def delete_record(self, *, rtype: str, name: str, content: str) -> bool:
        update = self._update()
        update.delete(f"{name}.", rtype, content)
        self._send(update)
        return True

    def _exists(self, name: str) -> bool:
        """Return True if the name has records of its own. A query would also be answered with those of a wildcard."""
        update = self._update()
        update.present(f"{name}.")
        return self._send(update, also_valid=dns.rcode.NXDOMAIN).rcode() == dns.rcode.NOERROR

    def _update(self) -> dns.update.UpdateMessage:
        return dns.update.UpdateMessage(self._zone, keyring=self._keyring)

    def _send(self, message: dns.message.Message, also_valid: dns.rcode.Rcode = dns.rcode.NOERROR) -> dns.message.Message:
        try:
            response = dns.query.tcp(message, self._server, timeout=QUERY_TIMEOUT_SECONDS)
        except dns.exception.FormError as error:  # Knot doesn't sign its refusal
            raise RecordError(f"the name server may not have the zone {self._zone}, or not allow this key: {error}") from None
        if response.rcode() not in (dns.rcode.NOERROR, also_valid):
            raise RecordError(f"the name server answered {dns.rcode.to_text(response.rcode())} for the zone {self._zone}")
        return response
