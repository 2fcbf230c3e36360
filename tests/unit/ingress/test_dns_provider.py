"""The options and errors of DNS providers for ACME."""

from __future__ import annotations

import asyncio
import time

import pytest

from stackd.ingress import dns_provider
from stackd.ingress.address_records import AddressEdit
from stackd.ingress.dns_hook import HookFailed
from stackd.ingress.lexicon_child import without_credentials
from tests.support.servers.route53 import OPTIONS, REFUSAL, route53

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("line", ["auth_token=a$b#=", "--auth-token = 'a$b#='", 'export LEXICON_DESEC_AUTH_TOKEN="a$b#="'])
def test_options_are_read_as_people_save_them(line: str, encoding: str) -> None:
    assert dns_provider.parse_options("desec", f"# zone\r\n\r\n{line}\r\n".encode(encoding)) == {"auth_token": "a$b#="}


@pytest.mark.parametrize(
    ("provider", "credentials", "cause"),
    [
        ("cloudflare", b"hunter2==", "line 1 is not NAME=VALUE"),
        ("cloudflare", b"hunter2=x", "the options are auth_username, auth_token"),
        ("cloudfare", b"auth_token=hunter2", "similar names: cloudflare"),
    ],
)
def test_mistake_is_named_without_quoting_the_secret(provider: str, credentials: bytes, cause: str) -> None:
    with pytest.raises(HookFailed, match=cause) as raised:
        asyncio.run(dns_provider.run(provider, credentials))
    assert "hunter2" not in raised.value.message


def test_error_of_a_provider_shows_no_token() -> None:
    error = "403 for https://dns.test/update?token=a%2Bb\nwrong token a+b"
    assert without_credentials(error, {"auth_token": "a+b"}) == "403 for https://dns.test/update wrong token ***"


@pytest.fixture
def server(monkeypatch):
    with route53() as server:
        for name, value in server.environment.items():
            monkeypatch.setenv(name, value)
        yield server


def edit(provider: str, action: str, **options: str) -> None:
    lines = "".join(f"{name}={value}\n" for name, value in options.items())
    asyncio.run(dns_provider.run(provider, lines.encode(), action, "_acme-challenge.example.com", "proof"))


def test_route53_gets_and_loses_the_record_and_its_refusal_is_explained(server) -> None:
    edit("route53", "present", **OPTIONS)
    assert ("<Name>_acme-challenge.example.com.<" in server.record, '"proof"' in server.record) == (True, True)
    edit("route53", "cleanup", **OPTIONS)
    assert server.record == ""
    server.is_read_only = True
    with pytest.raises(HookFailed, match=REFUSAL):
        edit("route53", "present", **OPTIONS)


def edit_addresses(edit, name="shop.example.com", seconds=45):
    lines = "".join(f"{option}={value}\n" for option, value in OPTIONS.items())
    return asyncio.run(dns_provider.run_on_addresses("route53", lines.encode(), name, edit, time.time() + seconds))


def test_route53_gets_and_loses_one_of_several_addresses(server) -> None:
    both = ("203.0.113.1", "203.0.113.2")
    assert edit_addresses(AddressEdit(expected=(), add=both)) == (both, 60)
    assert edit_addresses(AddressEdit(expected=both, remove=both[:1])) == (both[1:], 60)


@pytest.mark.parametrize(
    ("mistake", "cause"), [({"seconds": 0}, "timed out"), ({"name": "shop.example.org"}, "not in the zone example.com")]
)
def test_no_address_is_added_after_the_deadline_or_in_another_zone(server, mistake, cause) -> None:
    with pytest.raises(HookFailed, match=cause):
        edit_addresses(AddressEdit(expected=(), add=("203.0.113.1",)), **mistake)
    assert server.record == ""


def test_http_error_keeps_the_body_of_the_response(server) -> None:
    with pytest.raises(HookFailed, match=f"403.*{REFUSAL}"):
        edit("powerdns", "present", auth_token="hunter2", pdns_server=server.url, zone="example.com")


@pytest.mark.parametrize(
    ("options", "doubt"), [({}, "has none of auth_entrypoint"), ({"auth_entrypoint": "eu"}, "one of ovh-eu")]
)
def test_failure_names_the_likely_mistake_in_the_options(options, doubt) -> None:
    with pytest.raises(HookFailed, match=doubt):
        edit("ovh", "present", zone="example.com", **options)
