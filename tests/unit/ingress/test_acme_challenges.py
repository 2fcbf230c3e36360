"""ACME challenge responses, the DNS hook, and the DNS checks before an order."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization

from stackd.engine.state.values import Acme
from stackd.ingress import dns_hook
from stackd.ingress.acme_challenges import (
    challenge_for,
    dns_record_name,
    dns_record_value,
    is_challenge_certificate,
    make_challenge_certificate,
)
from stackd.ingress.dns_check import host_resolvers
from stackd.ingress.reachability import DnsNotReady, check_reachable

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
def test_acme_uses_dns_01_for_wildcards_and_the_configured_challenge_for_other_names(
    host: str, acme: Acme, challenge: str
) -> None:
    assert challenge_for(host, acme) == challenge


def test_dns_01_record_name_is_the_same_for_a_wildcard_and_its_base_domain() -> None:
    assert dns_record_name("*.example.com") == dns_record_name("example.com") == "_acme-challenge.example.com"
    assert dns_record_value("token.print") == "geGXac0jpnr_GBoGGXIb8nnygzls1TYLC3imeqgZSLw"


def test_tls_alpn_01_certificate_matches_only_its_own_key_authorization() -> None:
    pem = make_challenge_certificate("app.example.com", "token.print")
    certificate = x509.load_pem_x509_certificate(pem)
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert names.get_values_for_type(x509.DNSName) == ["app.example.com"]
    proof = certificate.extensions.get_extension_for_oid(x509.ObjectIdentifier("1.3.6.1.5.5.7.1.31"))
    assert proof.critical
    der = certificate.public_bytes(serialization.Encoding.DER)
    assert is_challenge_certificate(der, "token.print")
    assert not is_challenge_certificate(der, "token.other")


def test_dns_01_propagation_check_reads_resolvers_from_resolv_conf_and_defaults_to_localhost(tmp_path: Path) -> None:
    file = tmp_path / "resolv.conf"
    file.write_text("# nameserver 192.0.2.1\nsearch example.com\nnameserver 192.0.2.2\nnameserver 2001:db8::1\n")
    assert host_resolvers(file) == ("192.0.2.2", "2001:db8::1")
    assert host_resolvers(tmp_path / "none") == ("127.0.0.1",)


def test_dns_hook_must_be_an_absolute_executable_path_that_others_cannot_write(tmp_path: Path) -> None:
    program = tmp_path / "hook"
    program.write_text("#!/bin/sh\necho first\necho no key\nexit 1\n")
    assert dns_hook.hook_problem("hook") == "the path is not absolute"
    assert dns_hook.hook_problem(str(tmp_path / "none")) == "no such file or directory"
    assert dns_hook.hook_problem(str(program)) == "not an executable file"
    program.chmod(0o777)
    assert dns_hook.hook_problem(str(program)) == "the file is writable by other users"
    program.chmod(0o755)
    assert dns_hook.hook_problem(str(program)) == ""


def test_dns_hook_failure_reports_the_last_line_of_output(tmp_path: Path) -> None:
    program = tmp_path / "hook"
    program.write_text('#!/bin/sh\necho "$@" > "$0.said"\necho first\necho no key >&2\nexit 1\n')
    program.chmod(0o755)
    with pytest.raises(dns_hook.HookFailed, match="no key"):
        asyncio.run(dns_hook.run(str(program), "present", "_acme-challenge.example.com", "text"))
    assert Path(f"{program}.said").read_text() == "present _acme-challenge.example.com text\n"
    program.write_text("no shebang, no program")
    with pytest.raises(dns_hook.HookFailed, match="Exec format error"):
        asyncio.run(dns_hook.run(str(program)))


def test_check_before_an_acme_order_fails_unless_the_host_name_resolves_to_an_ingress_node() -> None:
    check_reachable("a.example.com", "token", "answer", {"192.0.2.1"}, "http-01", lambda _host: ["192.0.2.1"])
    with pytest.raises(DnsNotReady, match=r"has no address, but this cluster is at 192.0.2.1 and 192.0.2.2. Set an A record"):
        check_reachable("a.example.com", "token", "answer", {"192.0.2.2", "192.0.2.1"}, "http-01", lambda _host: [])
    with pytest.raises(DnsNotReady, match=r"resolves to 127.0.0.1, but this cluster is at 192.0.2.1\."):
        check_reachable("a.example.com", "token", "answer", {"192.0.2.1"}, "http-01", lambda _host: ["127.0.0.1"])
