"""Properties of the DNS resolver, checked with dnspython: responses are always valid, and tables don't depend on update
order.
"""

from __future__ import annotations

import tempfile
from pathlib import Path

import dns.exception
import dns.flags
import dns.message
import dns.name
import dns.opcode
import dns.rcode
import dns.rdataclass
import msgspec
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from stackd.base.ids import NetworkId
from stackd.net.dns.message import parse_query
from stackd.net.dns.resolver import error_response, resolve_query
from stackd.net.dns.table import DnsTable, TaskDnsView
from stackd.net.dns.table_files import DnsTableFiles
from tests.support.builders.dns import a_member, a_network, a_query, a_service, a_table

pytestmark = pytest.mark.slow

VIEW = TaskDnsView(
    "shop",
    (
        a_table(
            a_service("shop", "web", "10.0.0.2", "10.0.0.3", v4="10.0.0.9"),
            a_service("shop", "db", *(a_member("db", slot, f"10.0.1.{slot}", v6=f"fd00::{slot}") for slot in range(1, 60))),
        ),
    ),
)
NAMES = (
    "web",
    "tasks.web",
    "db",
    "web.front",
    "_http._tcp.db",
    "2.0.0.10.in-addr.arpa",
    "3.1.0.10.in-addr.arpa",
    "example.org",
)
SERVICES = ("web", "db", "api")


@st.composite
def damaged(draw: st.DrawFn) -> bytes:
    """Generate a DNS query that is truncated, extended or corrupted."""
    edns = draw(st.sampled_from((-1, 0)))
    query = dns.message.make_query(draw(st.sampled_from(NAMES)), draw(st.integers(0, 300)), use_edns=edns)
    data = bytearray(query.to_wire())
    for _ in range(draw(st.integers(0, 4))):
        data[draw(st.integers(0, len(data) - 1))] = draw(st.integers(0, 255))
    return bytes(data[: draw(st.integers(0, len(data) + 20))]) + draw(st.binary(max_size=8))


@given(st.one_of(st.binary(max_size=80), damaged()), st.booleans())
@example(b"", False)
@example(a_query("web")[:12], False)
@example(a_query("web").replace(b"\x03web", b"\xc0\x0c\x03w"), False)
@example(a_query("_x._tcp"), False)
def test_dns_resolver_returns_a_valid_response_or_none_for_any_input(data: bytes, stream: bool) -> None:
    response = resolve_query(data, VIEW, stream=stream)
    if response is None:
        response = error_response(data)
    if not response:
        return
    message = dns.message.from_wire(response)
    assert response[:2] == data[:2]
    assert message.flags & dns.flags.QR
    if not stream:
        assert len(response) <= max(512, _max_udp_bytes(data))


def _max_udp_bytes(data: bytes) -> int:
    try:
        return dns.message.from_wire(data).payload
    except dns.exception.DNSException, ValueError:
        return 512


@given(damaged())
def test_dns_query_parser_agrees_with_dnspython(data: bytes) -> None:
    try:
        theirs = dns.message.from_wire(data)
    except dns.exception.DNSException, ValueError:
        return
    usual = theirs.opcode() == dns.opcode.QUERY and not theirs.flags & dns.flags.QR and len(theirs.question) == 1
    if not usual or theirs.question[0].rdclass != dns.rdataclass.IN:
        return
    ours = parse_query(data)
    assert ours.name == theirs.question[0].name.canonicalize().to_wire()
    assert (ours.kind, ours.has_edns) == (theirs.question[0].rdtype, theirs.edns >= 0)


@given(
    st.lists(
        st.tuples(
            st.sampled_from(SERVICES), st.lists(st.integers(2, 9), max_size=3, unique=True), st.sampled_from(("", "10.0.0.1"))
        )
    )
)
def test_dns_table_after_incremental_updates_equals_a_freshly_built_one(history: list[tuple[str, list[int], str]]) -> None:
    table, now = DnsTable(), {}
    table.apply(a_network())
    for name, members, v4 in history:
        service = a_service(
            "shop", name, *(f"10.0.{SERVICES.index(name)}.{number}" for number in members), v4=v4 if name == "web" else ""
        )
        if members:
            table.put(service)
            now[name] = service
        else:
            table.remove(service.id)
            now.pop(name, None)
    fresh = a_table(*now.values())
    for name in ("web", "db", "tasks.api", "2.0.0.10.in-addr.arpa", "5.2.0.10.in-addr.arpa", "1.0.0.10.in-addr.arpa"):
        for kind in (1, 12):
            answers = [
                resolve_query(a_query(name, kind), TaskDnsView("shop", (which,)), stream=True) for which in (table, fresh)
            ]
            assert _summary(answers[0]) == _summary(answers[1])


MEMBERS = st.builds(
    a_member,
    st.just("web"),
    st.integers(1, 4),
    st.sampled_from(("", "10.0.0.2", "10.0.0.3")),
    balanced=st.booleans(),
    hostname=st.sampled_from(("", "host", "web", "old")),
)
VERSIONS = st.tuples(
    st.lists(MEMBERS, unique_by=lambda member: member.slot), st.sampled_from(((), ("old",))), st.sampled_from(("shop", "mall"))
)


@given(st.lists(VERSIONS, min_size=2, max_size=4))
def test_dns_names_and_file_of_a_changing_service_equal_those_of_its_last_version(versions) -> None:
    services = [
        msgspec.structs.replace(a_service(stack, "web", *sorted(members, key=lambda one: one.slot), aliases=aliases), id="s")
        for members, aliases, stack in versions
    ]
    with tempfile.TemporaryDirectory() as directory:
        table, files = a_table(), DnsTableFiles(Path(directory))
        for service in services:
            table.put(service)
            files.save(NetworkId("changed"), table)
        fresh = a_table(services[-1])
        files.save(NetworkId("fresh"), fresh)
        assert table._entries == fresh._entries
        assert files.path(NetworkId("changed")).read_text() == files.path(NetworkId("fresh")).read_text()
    table.remove(services[-1].id)
    assert not table._entries


def _summary(data: bytes | None) -> object:
    if data is None:
        return None
    message = dns.message.from_wire(data)
    return message.rcode(), {str(item) for group in message.answer for item in group}
