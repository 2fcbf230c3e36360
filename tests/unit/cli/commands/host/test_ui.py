"""Tests of `stackd ui invite`."""

from __future__ import annotations

import json

from stackd.api.node import INVITE, Invitation, InviteRequest
from tests.support.fakes.cli_runner import CliRunner

URL = "https://stackd.example.com/#c0de"


def test_ui_invite_prints_a_sign_in_link_for_the_user(stackd: CliRunner) -> None:
    stackd.control.handlers[INVITE] = lambda _: Invitation(url=URL, role="viewer")
    shown = stackd("ui", "invite", "ann", "--for", "30m").out
    assert shown == f"{URL}\nThe link works once, expires in an hour, and signs in as ann (viewer).\n"
    assert stackd.control.requests == [InviteRequest(user="ann", stay_seconds=1800.0)]
    assert json.loads(stackd("ui", "invite", "ann", "-o", "json").out)["url"] == URL
    assert stackd("ui", "invite", "ann", "--for", "0").code == 64
