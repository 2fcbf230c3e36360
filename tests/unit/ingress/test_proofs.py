"""What authorities are shown, and what name servers say of it."""

from __future__ import annotations

import asyncio
import struct
from contextlib import suppress
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization

from stackd.engine.state.values import Acme
from stackd.ingress import dns_hook as hook
from stackd.ingress.acme_challenges import chain_for, challenge_for, is_shown_by, record_of, text_of
from stackd.ingress.dns_check import _records, resolvers
from stackd.ingress.reachability import Elsewhere, check
from stackd.manager.ingress.acme_orders import _lately
from stackd.net.dns.message import wire_name

HOOKED = Acme(email="a@b", challenge="tls-alpn-01", hook="/bin/hook")


@pytest.mark.parametrize(
    ("host", "acme", "challenge"),
    [
        ("a.example.com", Acme(email="a@b"), "http-01"),
        ("a.example.com", HOOKED, "tls-alpn-01"),
        ("*.example.com", HOOKED, "dns-01"),
        ("*.example.com", Acme(email="a@b"), ""),
    ],
)
def test_a_star_is_proved_in_dns_and_other_names_as_people_say(host: str, acme: Acme, challenge: str) -> None:
    assert challenge_for(host, acme) == challenge


def test_a_star_and_the_name_above_it_have_one_record() -> None:
    assert record_of("*.example.com") == record_of("example.com") == "_acme-challenge.example.com"
    assert text_of("token.print") == "geGXac0jpnr_GBoGGXIb8nnygzls1TYLC3imeqgZSLw"


def test_a_certificate_for_an_authority_proves_its_own_answer_alone() -> None:
    pem = chain_for("app.example.com", "token.print")
    certificate = x509.load_pem_x509_certificate(pem)
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert names.get_values_for_type(x509.DNSName) == ["app.example.com"]
    proof = certificate.extensions.get_extension_for_oid(x509.ObjectIdentifier("1.3.6.1.5.5.7.1.31"))
    assert proof.critical
    der = certificate.public_bytes(serialization.Encoding.DER)
    assert is_shown_by(der, "token.print")
    assert not is_shown_by(der, "token.other")


def test_records_are_read_also_where_names_are_shortened() -> None:
    question = wire_name("example.com") + struct.pack(">HH", 2, 1)
    pointed = b"\xc0\x0c" + struct.pack(">HHIH", 2, 1, 60, 5) + b"\x02ns\xc0\x0c"
    text = b"\xc0\x0c" + struct.pack(">HHIH", 16, 1, 60, 6) + b"\x05proof"
    message = struct.pack(">6H", 7, 0x8180, 1, 2, 0, 0) + question + pointed + text
    server, proof = _records(message)
    assert server.name == "ns.example.com"
    assert proof.data == b"\x05proof"
    for length in range(12, len(message)):
        with suppress(struct.error, IndexError, ValueError):  # nothing else comes of one that was cut off
            assert [one.data for one in _records(message[:length])] != [pointed[-5:], text[-6:]]
    with pytest.raises(ValueError, match="without an end"):
        list(_records(struct.pack(">6H", 7, 0x8180, 1, 0, 0, 0) + b"\xc0\x0c\0\0\0\0"))


def test_the_resolvers_are_those_of_the_host(tmp_path: Path) -> None:
    file = tmp_path / "resolv.conf"
    file.write_text("# nameserver 192.0.2.1\nsearch example.com\nnameserver 192.0.2.2\nnameserver 2001:db8::1\n")
    assert resolvers(file) == ("192.0.2.2", "2001:db8::1")
    assert resolvers(tmp_path / "none") == ("127.0.0.1",)


def test_a_program_that_others_may_change_is_not_run(tmp_path: Path) -> None:
    program = tmp_path / "hook"
    program.write_text("#!/bin/sh\necho first\necho no key\nexit 1\n")
    assert hook.lacking("hook") == "it has no absolute path"
    assert hook.lacking(str(tmp_path / "none")) == "no such file or directory"
    assert hook.lacking(str(program)) == "it is no program"
    program.chmod(0o777)
    assert hook.lacking(str(program)) == "others may change it"
    program.chmod(0o755)
    assert hook.lacking(str(program)) == ""


def test_a_program_that_fails_says_why(tmp_path: Path) -> None:
    program = tmp_path / "hook"
    program.write_text('#!/bin/sh\necho "$@" > "$0.said"\necho first\necho no key >&2\nexit 1\n')
    program.chmod(0o755)
    with pytest.raises(hook.HookFailed, match="no key"):
        asyncio.run(hook.run(str(program), "present", "_acme-challenge.example.com", "text"))
    assert Path(f"{program}.said").read_text() == "present _acme-challenge.example.com text\n"
    program.write_text("no shebang, no program")
    with pytest.raises(hook.HookFailed, match="Exec format error"):
        asyncio.run(hook.run(str(program)))


def test_a_name_that_leads_elsewhere_is_told_from_one_that_leads_here() -> None:
    check("a.example.com", "token", "answer", {"192.0.2.1"}, "http-01", lambda _host: ["192.0.2.1"])
    with pytest.raises(Elsewhere, match=r"it has no address, this cluster is 192.0.2.1 and 192.0.2.2. Set an A record"):
        check("a.example.com", "token", "answer", {"192.0.2.2", "192.0.2.1"}, "http-01", lambda _host: [])
    with pytest.raises(Elsewhere, match=r"it points to 127.0.0.1, this cluster is 192.0.2.1\."):
        check("a.example.com", "token", "answer", {"192.0.2.1"}, "http-01", lambda _host: ["127.0.0.1"])


def test_failures_are_counted_as_the_authority_counts_them() -> None:
    """They come 1, 10 and 100 minutes after each other, then daily."""
    assert [_lately(attempts) for attempts in range(1, 7)] == [1, 2, 3, 1, 1, 1]
