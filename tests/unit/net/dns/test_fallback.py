"""The fallback DNS server, which serves a task while the daemon is down. dnspython parses the responses."""

from __future__ import annotations

import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import dns.message
import dns.rcode
import pytest

import stackd
from stackd.base.ids import NetworkId
from stackd.net.dns.fallback import FallbackDnsServer
from stackd.net.dns.table_files import DnsTableFiles
from tests.support.builders.dns import AAAA, A, a_query, a_service, a_table

NETWORKS = {
    "front": (a_service("shop", "web", "10.0.0.2", "10.0.0.3", v4="10.0.0.9"), a_service("blog", "db", "10.0.0.4")),
    "back": (a_service("shop", "db", "10.0.1.2"), a_service("shop", "away")),
}


@pytest.fixture
def client() -> Iterator[socket.socket]:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as asking:
        asking.bind(("127.0.0.1", 0))
        asking.settimeout(5)
        yield asking


@pytest.fixture
def fallback(tmp_path: Path, client: socket.socket) -> Iterator[FallbackDnsServer]:
    """Yield a fallback DNS server for a task of the stack `shop`, without upstream resolvers."""
    files = DnsTableFiles(tmp_path / "notes")
    for name, services in NETWORKS.items():
        files.save(NetworkId(name), a_table(*services, name=name))
    paths = "".join(f"{files.path(NetworkId(name))}\n" for name in NETWORKS)
    (tmp_path / "names").write_text(f".shop\n{paths}")
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as questions:
        questions.bind(("127.0.0.1", 0))
        client.connect(questions.getsockname())
        yield FallbackDnsServer(questions, str(tmp_path / "names"), None, ())


def response_to(fallback: FallbackDnsServer, client: socket.socket, question: bytes) -> dns.message.Message:
    client.send(question)
    fallback.handle_query()
    return dns.message.from_wire(client.recv(512))


@pytest.mark.parametrize(
    ("name", "addresses"),
    [
        ("web", ["10.0.0.9"]),
        ("TASKS.web", ["10.0.0.2", "10.0.0.3"]),
        ("db", ["10.0.1.2"]),  # the task's own stack takes precedence
        ("blog_db", ["10.0.0.4"]),
        ("away", []),
        (f"shop_web.2.{'web2'.ljust(25, '0')}", ["10.0.0.3"]),
    ],
)
def test_standby_dns_server_resolves_the_names_that_the_daemon_last_saved(
    fallback: FallbackDnsServer, client: socket.socket, name: str, addresses: list[str]
) -> None:
    answer = response_to(fallback, client, a_query(name, A))
    assert answer.rcode() == dns.rcode.NOERROR
    assert sorted(str(item) for group in answer.answer for item in group) == addresses


def test_standby_dns_server_returns_an_empty_response_to_aaaa_queries_for_known_names(
    fallback: FallbackDnsServer, client: socket.socket
) -> None:
    answer = response_to(fallback, client, a_query("web", AAAA))
    assert (answer.rcode(), answer.answer) == (dns.rcode.NOERROR, [])


def test_standby_dns_server_returns_servfail_for_external_names_without_an_upstream_resolver(
    fallback: FallbackDnsServer, client: socket.socket
) -> None:
    assert response_to(fallback, client, a_query("a.example")).rcode() == dns.rcode.SERVFAIL


@pytest.mark.parametrize("garbage", [b"", b"x", bytes(12), a_query("web")[:-5], b"\0\0\x80" + a_query("web")[3:]])
def test_standby_dns_server_ignores_malformed_queries(
    fallback: FallbackDnsServer, client: socket.socket, garbage: bytes
) -> None:
    client.send(garbage)
    fallback.handle_query()
    assert response_to(fallback, client, a_query("db", id=9)).id == 9


def test_standby_dns_server_keeps_answering_when_its_records_file_is_corrupt(
    fallback: FallbackDnsServer, client: socket.socket, tmp_path: Path
) -> None:
    whole = (tmp_path / "names").read_text()
    (tmp_path / "damaged").write_text(".shop x web\n.shop\n")
    (tmp_path / "names").write_text(f".shop\n{tmp_path}/damaged\n")
    client.send(a_query("web"))
    fallback.handle_query()
    (tmp_path / "names").write_text(whole)
    assert response_to(fallback, client, a_query("db", id=9)).id == 9


def test_standby_dns_server_imports_no_additional_python_modules() -> None:
    """The fallback runs in every task's monitor, so its memory use matters."""
    root = str(Path(stackd.__file__).parents[1])
    program = f"import __future__, sys, socket; sys.path.insert(0, {root!r}); known = set(sys.modules)\n"
    program += "import stackd.net.dns.fallback; print(*sorted(set(sys.modules) - known))"
    done = subprocess.run([sys.executable, "-I", "-S", "-c", program], capture_output=True, text=True, check=True)
    assert done.stdout.split() == [
        "stackd",
        "stackd.net",
        "stackd.net.dns",
        "stackd.net.dns.fallback",
        "stackd.net.dns.precedence",
    ]


def test_dns_records_file_is_rewritten_only_on_changes_and_deleted_with_the_last_service(tmp_path: Path) -> None:
    files, front, table = (
        DnsTableFiles(tmp_path / "notes"),
        NetworkId("../front"),
        a_table(a_service("shop", "web", "10.0.0.2")),
    )
    files.save(front, table)
    (file,) = (tmp_path / "notes").iterdir()
    file.write_text("")
    files.save(front, table)
    assert file.read_text() == ""
    table.put(a_service("shop", "web", "10.0.0.3"))
    files.save(front, table)
    assert "\n.shop 10.0.0.3 shop_web " in file.read_text()
    table.remove(a_service("shop", "web").id)
    files.save(front, table)
    assert not file.exists()
