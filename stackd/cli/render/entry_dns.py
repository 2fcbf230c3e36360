"""Text output for the DNS records that follow the entry nodes. No I/O."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from stackd.api.views import EntryNameView
from stackd.cli.render.formats import table
from stackd.cli.render.humanize import yes_no


def entry_dns_table(names: Sequence[EntryNameView]) -> str:
    return table(("DNS NAME", "ADDRESS", "NODE", "PUBLISHED", "MESSAGE"), [row for name in names for row in _rows(name)])


def _rows(name: EntryNameView) -> Iterator[tuple[str, ...]]:
    for record in name.records:
        yield name.name, record.address, record.node, yes_no(record.published), record.message
    for address in name.other_addresses:
        yield name.name, address, "", yes_no(True), "not kept by stackd"
    if name.error or not (name.records or name.other_addresses):
        yield name.name, "", "", "", name.error or "no address is known yet"
