"""Tests of the sign-in commands of `stackd ui`."""

from __future__ import annotations

import json

from stackd.api.control.sign_ins import (
    CREATE_SIGN_IN,
    REVOKE_SIGN_INS,
    SIGN_INS,
    CreateSignInRequest,
    SignInLink,
    SignIns,
    SignInsRequest,
    SignInView,
)
from stackd.api.node import INVITE, Invitation, InviteRequest
from stackd.daemon.listeners.no_dashboard import not_served
from tests.support.fakes.cli_runner import CliRunner

URL = "https://stackd.example.com/#c0de"


def test_ui_invite_prints_a_sign_in_link_for_the_user(stackd: CliRunner) -> None:
    stackd.control.handlers[INVITE] = lambda _: Invitation(url=URL, role="viewer")
    shown = stackd("ui", "invite", "ann", "--for", "30m").out
    assert shown == f"{URL}\nThe link works once, expires in an hour, and signs in as ann (viewer).\n"
    assert stackd.control.requests == [InviteRequest(user="ann", stay_seconds=1800.0)]
    assert json.loads(stackd("ui", "invite", "ann", "-o", "json").out)["url"] == URL
    assert stackd("ui", "invite", "ann", "--for", "0").code == 64


def test_ui_invite_warns_of_a_link_that_the_cluster_could_not_store(stackd):
    stackd.control.handlers[INVITE] = lambda _: Invitation(url=URL, role="viewer", not_stored="no leader")
    assert "ends when the daemon stops: no leader" in stackd("ui", "invite", "ann").err


def test_ui_invite_and_login_link_to_the_clusters_host_name(stackd, monkeypatch):
    def refuse(_request):
        raise not_served()

    monkeypatch.setattr("webbrowser.open", (opened := []).append)
    stackd.control.handlers |= {
        INVITE: refuse,
        CREATE_SIGN_IN: lambda _: SignInLink(id="a1", url=URL, user="ann", role="viewer"),
    }
    for command, user in ((("invite", "ann"), "ann"), (("login", "--no-browser"), ""), (("login",), "")):
        assert stackd("ui", *command, "--for", "1m").out.startswith(URL)
        assert stackd.control.requests[-1] == CreateSignInRequest(user=user, stay_seconds=60)
    assert opened == [URL]


def test_ui_lists_sign_ins_and_revokes_only_what_is_named(stackd):
    link = SignInView(id="a1", user="ann", role="viewer", created_by="root", signed_in_at=None, expires_at=None, address="")
    stackd.control.handlers |= dict.fromkeys((SIGN_INS, REVOKE_SIGN_INS), lambda _: SignIns(items=(link,)))
    assert {stackd("ui", "revoke", *words).code for words in ((), ("--user", ""), ("a1", "--all"))} == {64}
    assert stackd("ui", "revoke", "a1").out == "Revoked 1 sign-in.\n"
    assert "not yet" in stackd("ui", "ls", "--user", "ann").out
    assert stackd.control.requests == [SignInsRequest(ids=("a1",)), SignInsRequest(user="ann")]
