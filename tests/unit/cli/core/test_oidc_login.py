"""Tests of a job's side of the OIDC login: where its token comes from, and when it logs in again."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import jwt
import pytest

from stackd.api.control.service import STATUS
from stackd.api.rpc.method import Empty
from stackd.api.transport.contexts import Context
from stackd.api.transport.join_protocol import OidcLoginRequest, OidcLoginResponse
from stackd.api.transport.oidc_login import OidcSession, RenewingDaemon, job_token
from stackd.base.errors import Refused, StackdError, Unavailable
from stackd.cli.core import reconnect
from tests.support.fakes.oidc_issuer import oidc_issuer

CONTEXT = Context(name="ci", role="deployer", managers=("m",), certificate="", key="", roots="", audience="c1")


class ScriptedSession(OidcSession):
    """A session in virtual time, whose manager numbers its certificates until `refuses` is set."""

    def __init__(self) -> None:
        self.time, self.logins, self.refuses = 0.0, 0, False
        super().__init__(CONTEXT, CONTEXT.managers, {"STACKD_ID_TOKEN": "a.b.c"}, lambda: self.time)

    def _ask_managers(self, request: OidcLoginRequest) -> OidcLoginResponse:
        if self.refuses:
            raise Refused("login.refused", "the token has expired")
        self.logins += 1
        return OidcLoginResponse(certificate=b"%d" % self.logins, roots=b"", life_seconds=900)


def test_oidc_client_uses_its_certificate_until_shortly_before_expiry_and_then_a_renewed_one() -> None:
    session = ScriptedSession()

    def connect(material: Any) -> Any:
        return SimpleNamespace(call=lambda _method, _request: material.certificate)

    def certificate_at(time: float) -> Any:
        session.time = time
        return daemon.call(STATUS, Empty())

    daemon = RenewingDaemon(session, connect)
    assert [certificate_at(time) for time in (1, 599, 601, 1200)] == [b"1", b"1", b"2", b"2"]
    session.refuses = True
    assert [certificate_at(time) for time in (1300, 1495)] == [b"2", b"2"]
    with pytest.raises(Refused):
        certificate_at(1501)


def test_oidc_token_is_read_from_the_environment_or_else_requested_from_the_ci_system() -> None:
    with oidc_issuer() as issuer:
        variables = issuer.actions_variables
        assert job_token({**variables, "STACKD_ID_TOKEN": "a.b.c\n"}, "c1") == "a.b.c"
        assert jwt.decode(job_token(variables, "c&1"), options={"verify_signature": False})["aud"] == "c&1"
        for environment, code in (({**variables, "ACTIONS_ID_TOKEN_REQUEST_TOKEN": "x"}, "unavailable"), ({}, "missing")):
            with pytest.raises(StackdError) as raised:
                job_token(environment, "c1")
            assert raised.value.code == f"login.token.{code}"


def test_idle_stream_is_reopened_each_time_that_the_client_certificate_expires(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = SimpleNamespace(now=0.0, sleep=lambda _seconds: None)
    clock.monotonic = lambda: clock.now
    monkeypatch.setattr(reconnect, "time", clock)

    def connect() -> list[str]:
        clock.now += 900
        if clock.now < 3600:
            raise Unavailable("api.certificate.expired", "the certificate has expired")
        return ["a line"]

    assert list(reconnect.stream_with_reconnect(connect, known=False)) == ["a line"]
