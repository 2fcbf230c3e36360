"""The DNS resolver's responses to a task's queries, parsed with dnspython."""

from __future__ import annotations

from collections import Counter

import dns.flags
import dns.message
import dns.rcode
import msgspec
import pytest
from msgspec.structs import replace

from stackd.net.dns import table as table_module
from stackd.net.dns.resolver import resolve_query
from stackd.net.dns.table import DnsTable, TaskDnsView
from tests.support.builders.dns import AAAA, ANY, PTR, SRV, TXT, A, a_member, a_network, a_query, a_service, a_table

WEB = a_service("shop", "web", "10.0.0.2", "10.0.0.3", v4="10.0.0.9")
DB = a_service("shop", "db", "10.0.1.2", "10.0.1.3", "10.0.1.4", aliases=("Postgres",))


def response_to(name: str, kind: int = A, *networks: DnsTable, stack: str = "shop") -> dns.message.Message | None:
    """Return the response that a task of `stack` gets, or None if the query would be forwarded."""
    wire = resolve_query(a_query(name, kind), TaskDnsView(stack, networks or (a_table(WEB, DB),)))
    return None if wire is None else dns.message.from_wire(wire)


def records_for(name: str, kind: int = A, *networks: DnsTable, stack: str = "shop") -> list[str] | None:
    """Return the sorted data of the answer records, or None if the query would be forwarded."""
    message = response_to(name, kind, *networks, stack=stack)
    return None if message is None else sorted(str(item) for group in message.answer for item in group)


@pytest.mark.parametrize("name", ["web", "shop_web", "WEB", "web.front", "shop_web.front"])
def test_service_name_resolves_to_its_virtual_ip(name: str) -> None:
    assert records_for(name) == ["10.0.0.9"]


@pytest.mark.parametrize("name", ["tasks.web", "tasks.shop_web", "tasks.web.front"])
def test_name_with_tasks_prefix_resolves_to_all_task_addresses(name: str) -> None:
    assert records_for(name) == ["10.0.0.2", "10.0.0.3"]


@pytest.mark.parametrize("name", ["db", "shop_db", "postgres", "tasks.db", "tasks.postgres"])
def test_service_without_a_virtual_ip_resolves_to_its_task_addresses(name: str) -> None:
    assert records_for(name) == ["10.0.1.2", "10.0.1.3", "10.0.1.4"]


def test_task_resolves_by_its_task_name_and_by_its_hostname() -> None:
    named = a_table(a_service("shop", "db", a_member("db", 1, "10.0.0.2", hostname="primary"), "10.0.0.3"))
    assert records_for(f"shop_db.1.{'db1'.ljust(25, '0')}", A, named) == ["10.0.0.2"]
    assert records_for("primary", A, named) == ["10.0.0.2"]
    assert records_for("db2000000000", A, named) == ["10.0.0.3"]  # the default hostname is the ID's prefix, as in Docker


def test_address_that_a_member_shares_with_its_prepared_successor_is_listed_once_and_outlasts_it() -> None:
    old, new = (a_member("db", number, "10.0.0.2", hostname="db-1") for number in (1, 2))
    table = a_table(a_service("shop", "db", old))
    name = table.owner(bytes([10, 0, 0, 2]))
    table.put(a_service("shop", "db", old, new))
    assert [len(entry.v4) for entry in table.find(b"\x04db-1\0")] == [1]
    table.put(a_service("shop", "db", old))
    assert table.owner(bytes([10, 0, 0, 2])) == name != b""


def test_hostname_shared_by_several_tasks_resolves_to_all_of_them() -> None:
    members = [a_member("db", slot, f"10.0.0.{slot}", hostname="db-host") for slot in (2, 3)]
    assert records_for("db-host", A, a_table(a_service("shop", "db", *members))) == ["10.0.0.2", "10.0.0.3"]


def test_task_outside_load_balancing_resolves_only_by_its_own_name() -> None:
    table = a_table(a_service("shop", "db", a_member("db", 1, "10.0.0.2", balanced=False, hostname="new"), "10.0.0.3"))
    assert records_for("db", A, table) == records_for("tasks.db", A, table) == ["10.0.0.3"]
    assert records_for("new", A, table) == ["10.0.0.2"]


def test_task_that_is_slow_to_listen_finds_itself_among_its_peers() -> None:
    table = a_table(
        a_service("shop", "db", replace(a_member("db", 1, "10.0.0.2", balanced=False), seeks_peers=True), "10.0.0.3")
    )
    assert records_for("tasks.db", A, table) == ["10.0.0.2", "10.0.0.3"]


def test_unknown_names_are_left_to_the_upstream_resolver() -> None:
    assert response_to("example.org") is None
    assert response_to("web.elsewhere") is None
    assert response_to("ebserver.front") is None


@pytest.mark.parametrize("kind", [AAAA, TXT, SRV, 65])
def test_known_name_without_the_requested_record_type_returns_an_empty_noerror_response(kind: int) -> None:
    message = response_to("web", kind)
    assert message is not None
    assert (message.rcode(), message.answer) == (dns.rcode.NOERROR, [])


def test_aaaa_and_any_queries_return_ipv6_addresses() -> None:
    table = a_table(a_service("shop", "web", a_member("web", 1, "10.0.0.2", v6="fd00::2"), v4="10.0.0.9", v6="fd00::9"))
    assert records_for("web", AAAA, table) == ["fd00::9"]
    assert records_for("tasks.web", AAAA, table) == ["fd00::2"]
    assert records_for("web", ANY, table) == ["10.0.0.9", "fd00::9"]


def test_service_without_ready_tasks_resolves_to_no_address() -> None:
    assert records_for("db", A, a_table(a_service("shop", "db"))) == []


# Stacks that share a network


def test_dns_prefers_the_service_of_the_querying_tasks_own_stack() -> None:
    shared = a_table(a_service("blog", "db", "10.0.0.2"), a_service("shop", "db", "10.0.0.3"))
    assert records_for("db", A, shared, stack="shop") == ["10.0.0.3"]
    assert records_for("db", A, shared, stack="blog") == ["10.0.0.2"]
    assert records_for("db", A, shared, stack="third") == ["10.0.0.2", "10.0.0.3"]
    assert records_for("blog_db", A, shared, stack="shop") == ["10.0.0.2"]


def test_dns_prefers_the_own_stacks_service_even_on_another_network_and_without_tasks() -> None:
    shared, own = a_table(a_service("blog", "db", "10.0.0.2")), a_table(a_service("shop", "db"), name="back")
    assert records_for("db", A, shared, own) == []
    assert records_for("db.front", A, shared, own) == ["10.0.0.2"]


# Reverse lookups


@pytest.mark.parametrize(
    ("address", "name"),
    [("2.0.0.10", f"shop_web.1.{'web1'.ljust(25, '0')}.front."), ("9.0.0.10", "shop_web.front.")],
)
def test_ptr_query_returns_the_name_of_the_task_or_service(address: str, name: str) -> None:
    assert records_for(f"{address}.in-addr.arpa", PTR) == [name]


def test_ptr_query_for_an_unassigned_overlay_address_returns_nxdomain() -> None:
    message = response_to("77.0.0.10.in-addr.arpa", PTR)
    assert message is not None
    assert message.rcode() == dns.rcode.NXDOMAIN
    assert response_to("1.1.168.192.in-addr.arpa", PTR) is None
    assert response_to("nonsense.in-addr.arpa", PTR) is None


def test_ptr_query_resolves_an_ipv6_address() -> None:
    table = a_table(a_service("shop", "web", a_member("web", 1, v6="fd00::2")))
    name = "2." + "0." * 29 + "d.f.ip6.arpa"
    assert records_for(name, PTR, table) == [f"shop_web.1.{'web1'.ljust(25, '0')}.front."]


# SRV records


def test_srv_query_for_tasks_returns_the_requested_port_on_each_task() -> None:
    message = response_to("_8080._tcp.tasks.web", SRV)
    assert message is not None
    records = sorted(str(item) for item in message.answer[0])
    assert records == [f"0 0 8080 shop_web.{slot}.{f'web{slot}'.ljust(25, '0')}." for slot in (1, 2)]
    assert sorted(str(group[0]) for group in message.additional) == ["10.0.0.2", "10.0.0.3"]


def test_srv_query_for_a_service_points_to_its_virtual_ip() -> None:
    assert records_for("_8080._tcp.web", SRV) == ["0 0 8080 shop_web."]
    assert response_to("_8080._tcp.example.org", SRV) is None


def test_srv_query_with_an_invalid_port_label_returns_nxdomain() -> None:
    for name in ("_nobody-knows-this._tcp.web", "_99999._tcp.web"):
        message = response_to(name, SRV)
        assert message is not None
        assert message.rcode() == dns.rcode.NXDOMAIN


# Order and size


def test_dns_response_puts_each_task_first_equally_often() -> None:
    view = TaskDnsView("shop", (a_table(DB),))
    firsts = Counter(resolve_query(a_query("db"), view)[-33] for _ in range(3000))  # the last byte of the first address
    assert len(firsts) == 3
    assert min(firsts.values()) > 800


def test_large_dns_response_is_truncated_over_udp_and_complete_over_tcp() -> None:
    many = TaskDnsView("shop", (a_table(a_service("shop", "db", *(f"10.0.1.{number}" for number in range(200)))),))
    wire = resolve_query(a_query("db"), many)
    short = dns.message.from_wire(wire)
    assert short.flags & dns.flags.TC
    assert (len(short.answer[0]), len(wire) <= 512) == (30, True)
    whole = dns.message.from_wire(resolve_query(a_query("db"), many, stream=True))
    assert not whole.flags & dns.flags.TC
    assert len(whole.answer[0]) == 200


def test_edns_client_gets_a_udp_response_larger_than_512_bytes() -> None:
    many = TaskDnsView("shop", (a_table(a_service("shop", "db", *(f"10.0.1.{number}" for number in range(70)))),))
    query = dns.message.make_query("db", "A", use_edns=0, payload=1232)
    wire = dns.message.from_wire(resolve_query(query.to_wire(), many))
    assert wire.edns == 0
    assert len(wire.answer[0]) == 70


def test_dns_ttl_is_30_seconds_for_virtual_ips_and_1_second_for_tasks() -> None:
    lifetimes = {name: response_to(name).answer[0].ttl for name in ("web", "tasks.web", "db")}
    assert lifetimes == {"web": 30, "tasks.web": 1, "db": 1}


# Changes


def test_dns_table_reflects_an_updated_or_removed_service() -> None:
    table = a_table(WEB, DB)
    table.put(a_service("shop", "db", "10.0.1.7"))
    assert records_for("db", A, table) == ["10.0.1.7"]
    assert response_to("postgres", A, table) is None
    assert records_for("7.1.0.10.in-addr.arpa", PTR, table) == [f"shop_db.1.{'db1'.ljust(25, '0')}.front."]
    assert records_for("2.1.0.10.in-addr.arpa", PTR, table) == []
    table.remove(DB.id)
    assert response_to("db", A, table) is None


def test_ptr_record_follows_an_address_that_moves_between_services() -> None:
    table = a_table(a_service("shop", "a", "10.0.0.2"), a_service("shop", "b", "10.0.0.3"))
    table.apply(a_network(a_service("shop", "a", "10.0.0.3"), a_service("shop", "b", "10.0.0.2")))
    assert records_for("2.0.0.10.in-addr.arpa", PTR, table) == [f"shop_b.1.{'b1'.ljust(25, '0')}.front."]
    assert records_for("3.0.0.10.in-addr.arpa", PTR, table) == [f"shop_a.1.{'a1'.ljust(25, '0')}.front."]


def test_change_of_a_large_service_encodes_only_its_changed_task(monkeypatch: pytest.MonkeyPatch) -> None:
    before = a_service("shop", "db", *(f"10.0.1.{number}" for number in range(100)))
    table, encoded, encode = a_table(before), [], table_module._task_names
    monkeypatch.setattr(table_module, "_task_names", lambda service, task: encoded.append(task) or encode(service, task))
    moved = msgspec.structs.replace(before.members[0], v4="10.0.2.1")
    table.put(msgspec.structs.replace(before, members=(moved, *before.members[1:])))
    assert encoded == [moved]
    assert (bool(table.owner(bytes((10, 0, 2, 1)))), table.owner(bytes((10, 0, 1, 0)))) == (True, b"")


def test_absent_member_has_an_empty_answer_until_it_starts() -> None:
    absent = msgspec.structs.replace(a_service("shop", "db"), hostnames=("db-1",))
    starting = msgspec.structs.replace(a_member("db", 1, "10.0.0.2", balanced=False, hostname="db-1"), is_standby=True)
    table = a_table()
    for service, addresses in (
        (absent, []),
        (msgspec.structs.replace(absent, members=(starting,)), ["10.0.0.2"]),
        (absent, []),
    ):
        table.put(service)
        assert [records_for(name, A, table) for name in ("db-1", "db", "db-2")] == [addresses, addresses, None]
