"""The options and errors of DNS providers for ACME."""

from __future__ import annotations

import asyncio

import pytest

from stackd.ingress import dns_provider
from stackd.ingress.dns_hook import HookFailed
from stackd.ingress.lexicon_child import without_credentials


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
